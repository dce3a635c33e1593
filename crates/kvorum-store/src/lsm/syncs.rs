//! Keeps the syncs in a row few. On a slow disk, their number decides how many writes the store can take.

use std::panic::resume_unwind;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{io, thread};

use super::fault::Fault;
use super::lock;

pub(super) const PIECE_BYTES_MIN: u64 = 1 << 20;
const PIECE_BYTES_MAX: u64 = 16 << 20;
const PIECE_GROWTH: u64 = 4;
/// A disk whose syncs are faster writes enough of the smallest pieces.
const SLOW_SYNC: Duration = Duration::from_millis(40);

/// Does two jobs at the same time, so that their syncs overlap. Neither may need the other to be durable.
///
/// If both fail, a full disk is not the error: that one is tried again, and a failed sync must not be.
pub(super) fn both<A, B: Send>(
    here: impl FnOnce() -> Result<A, Fault>,
    beside: impl FnOnce() -> Result<B, Fault> + Send,
) -> Result<(A, B), Fault> {
    let beside = Mutex::new(Some(beside));
    let run_beside = || lock(&beside).take().expect("the job runs once")();
    let results = thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, run_beside);
        let first = here();
        let second = match thread {
            Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
            // At the limit of threads, the jobs only take longer.
            Err(_) => run_beside(),
        };
        (first, second)
    });
    match results {
        (Ok(first), Ok(second)) => Ok((first, second)),
        (Ok(_) | Err(Fault::NoSpace(_)), Err(fault)) | (Err(fault), _) => Err(fault),
    }
}

/// Decides when one writer syncs its growing files. The log shares the disk, and its syncs would wait behind a whole file.
///
/// Where a sync is slow whatever its size, small pieces spare the log nothing. So they grow until their size shows in their time.
pub(super) struct Pieces {
    bytes: u64,
    bytes_max: u64,
    fastest: Duration,
}

impl Pieces {
    pub fn new() -> Pieces {
        Pieces {
            bytes: PIECE_BYTES_MIN,
            bytes_max: PIECE_BYTES_MAX,
            fastest: Duration::MAX,
        }
    }

    /// Calls `sync` if a file of this length has grown by a piece since it had `synced_bytes`.
    pub fn sync_if_due(
        &mut self,
        bytes: u64,
        synced_bytes: &mut u64,
        sync: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        if bytes >= *synced_bytes + self.bytes {
            let began = Instant::now();
            sync()?;
            *synced_bytes = bytes;
            self.note_sync(began.elapsed());
        }
        Ok(())
    }

    fn note_sync(&mut self, took: Duration) {
        self.fastest = self.fastest.min(took);
        if self.bytes > PIECE_BYTES_MIN && took >= 2 * self.fastest {
            self.bytes /= PIECE_GROWTH;
            self.bytes_max = self.bytes;
        } else if self.fastest >= SLOW_SYNC {
            self.bytes = self.bytes_max.min(self.bytes * PIECE_GROWTH);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    /// The first pieces, in MiB, on a disk that needs so many milliseconds for each sync and for each MiB.
    fn pieces(sync_ms: u64, mib_ms: u64) -> [u64; 5] {
        let mut pieces = Pieces::new();
        std::array::from_fn(|_| {
            let mib = pieces.bytes >> 20;
            pieces.note_sync(Duration::from_millis(sync_ms + mib * mib_ms));
            mib
        })
    }

    #[test]
    fn pieces_grow_only_while_that_hardly_lengthens_a_slow_sync() {
        assert_eq!(pieces(1, 2), [1; 5]);
        assert_eq!(pieces(10, 20), [1; 5]);
        assert_eq!(pieces(200, 2), [1, 4, 16, 16, 16]);
        assert_eq!(pieces(100, 10), [1, 4, 16, 4, 4]);
        assert_eq!(pieces(1, 100), [1, 4, 1, 1, 1]);
    }

    #[test]
    fn both_jobs_run_at_the_same_time() {
        let barrier = Barrier::new(2);
        let meet = || Ok(barrier.wait().is_leader());
        assert!(matches!(both(meet, meet), Ok((first, second)) if first != second));
    }

    #[test]
    fn full_disk_does_not_hide_a_failed_sync() {
        let full = || Err::<(), _>(Fault::NoSpace(String::new()));
        let failed = || Err::<(), _>(Fault::Io(String::new()));
        assert!(matches!(both(full, failed), Err(Fault::Io(_))));
        assert!(matches!(both(failed, full), Err(Fault::Io(_))));
    }
}
