//! Keeps expensive calls to the source apart.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The shortest pause.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Work pauses this many times as long as it took.
const PAUSE_FACTOR: u32 = 20;

/// The pause after one kind of work.
#[derive(Default)]
pub(crate) struct Pause {
    until: Cell<Option<Instant>>,
}

impl Pause {
    pub fn remaining(&self) -> Duration {
        let until = self.until.get();
        until.map_or(Duration::ZERO, |until| {
            until.saturating_duration_since(Instant::now())
        })
    }

    /// Runs `work` at once. The pause also follows work that fails or is dropped, because the source has paid for it.
    pub async fn after<T>(&self, work: impl Future<Output = T>) -> T {
        let _running = RunningWork {
            pause: self,
            started: Instant::now(),
        };
        work.await
    }
}

struct RunningWork<'a> {
    pause: &'a Pause,
    started: Instant,
}

impl Drop for RunningWork<'_> {
    fn drop(&mut self) {
        let pause = PAUSE_MIN.max(PAUSE_FACTOR * self.started.elapsed());
        self.pause.until.set(Some(Instant::now() + pause));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn abandoned_work_is_followed_by_a_pause() {
        let pause = Pause::default();
        assert_eq!(pause.after(std::future::pending::<()>()).now_or_never(), None);
        assert!(pause.until.get().is_some());
    }
}
