//! Measures the free bytes and inodes of the log's and the store's disk, and warns long before they run out. It refuses nothing.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kvorum_api::clock;
use kvorum_api::condition::Condition;
use kvorum_api::metrics::Metrics;
use kvorum_api::prometheus::Exposition;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::free::Free;
use kvorum_datadir::space::{SpaceWatch, mebibytes};
use kvorum_replica::space::{Disks, Reserve};

use crate::inbox::{Notice, NoticeSender};

const INTERVAL: Duration = Duration::from_secs(1);
/// How often the log repeats a warning.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// A disk is low with less than this beyond the reserve, or less than a tenth of the store.
const BYTES_LOW: u64 = 512 << 20;

/// One measurement of the disk of the log or of the store.
struct Measured {
    part: &'static str,
    dir: String,
    free: Free,
    reserve: Reserve,
    /// 0 for the log.
    store_bytes: u64,
}

impl Measured {
    fn has_few_bytes(&self) -> bool {
        self.free.bytes < self.reserve.bytes + BYTES_LOW.max(self.store_bytes / 10)
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.has_few_bytes() {
            let reserve = match self.reserve {
                Reserve { is_reduced: true, .. } => {
                    ", too little for the whole reserve that deleting and compacting need".to_owned()
                }
                Reserve { bytes: 0, .. } => String::new(),
                Reserve { bytes, .. } => format!(", and writes stop at {}", mebibytes(bytes)),
            };
            warnings.push(format!(
                "{} has {} left{reserve}",
                self.dir,
                mebibytes(self.free.bytes)
            ));
        }
        if self.free.has_few_inodes() {
            warnings.push(format!("{} has {} inodes left", self.dir, self.free.inodes));
        }
        warnings
    }
}

fn measure(space: &SpaceWatch, store_bytes: u64) -> Vec<Measured> {
    let of = |part, dir: &Path, reserve, store_bytes| {
        Some(Measured {
            part,
            dir: dir.display().to_string(),
            free: Free::of(dir)?,
            reserve,
            store_bytes,
        })
    };
    let log = of("log", space.log_dir(), Reserve::default(), 0);
    log.into_iter()
        .chain(of("store", space.store_dir(), space.reserve(), store_bytes))
        .collect()
}

/// Tells the replica, the log, the metrics and `doctor` how the disks stand, until the runtime stops.
pub(crate) async fn report_free_space(
    space: Arc<SpaceWatch>,
    replica: ReplicaHandle,
    metrics: Arc<Metrics>,
    notices: NoticeSender,
) {
    let shown = Arc::new(Mutex::new(Vec::<Measured>::new()));
    metrics.source({
        let shown = shown.clone();
        move |page| render(&shown.lock().expect("no panic while held"), page)
    });
    // The applier has measured the reserve by then.
    let mut warn_from = Instant::now() + INTERVAL / 2;
    loop {
        let store_bytes = replica.store_metrics().disk_bytes;
        let watched = space.clone();
        let disks = tokio::task::spawn_blocking(move || measure(&watched, store_bytes))
            .await
            .unwrap_or_default();
        // If the free space is unknown, the log stays within its limit.
        let free_bytes = disks
            .iter()
            .find(|disk| disk.part == "log")
            .map_or(0, |disk| disk.free.bytes);
        let reserved = if space.is_one_disk() {
            space.reserve().bytes
        } else {
            0
        };
        notices(Notice::Writable(space.full_parts().is_writable()));
        notices(Notice::Space {
            free_bytes: free_bytes.saturating_sub(reserved),
            store_bytes,
        });

        let distinct = disks
            .iter()
            .filter(|disk| disk.part == "store" || !space.is_one_disk());
        let warnings: Vec<String> = distinct.flat_map(Measured::warnings).collect();
        if !warnings.is_empty() && Instant::now() >= warn_from {
            warn_from = Instant::now() + WARNING_INTERVAL;
            tracing::warn!(
                "{}; free space, or enlarge the disk",
                Condition::LowDisk.with(warnings.join("; "))
            );
        }
        let activity = metrics.activity();
        let least = disks.iter().map(|disk| disk.free.bytes).min();
        activity
            .disk_free_bytes
            .store(least.unwrap_or(0), Ordering::Relaxed);
        replica.noted().set_reserve_bytes(space.reserve().bytes);
        replica.noted().set(Condition::LowDisk, warnings);
        replica.noted().set(Condition::DiskFull, space.remedy());
        *shown.lock().expect("no panic while held") = disks;
        clock::next_tick(INTERVAL).await;
    }
}

fn render(disks: &[Measured], page: &mut Exposition) {
    let mut family = page.gauge(
        "kvorum_disk_free_bytes",
        "Free space on the disk of the log or the store.",
    );
    for disk in disks {
        family.sample(&[("part", disk.part)], disk.free.bytes);
    }
    let mut family = page.gauge(
        "kvorum_disk_free_inodes",
        "Free inodes on the disk of the log or the store, if it limits them.",
    );
    for disk in disks.iter().filter(|disk| disk.free.inodes_max > 0) {
        family.sample(&[("part", disk.part)], disk.free.inodes);
    }
    let reserve: u64 = disks.iter().map(|disk| disk.reserve.bytes).sum();
    page.gauge(
        "kvorum_disk_reserve_bytes",
        "Free space on the store's disk at which writes stop.",
    )
    .sample(&[], reserve);
    let mut family = page.gauge("kvorum_disk_low", "1 while a disk has few free bytes or inodes.");
    family.sample(
        &[("of", "bytes")],
        u64::from(disks.iter().any(Measured::has_few_bytes)),
    );
    family.sample(
        &[("of", "inodes")],
        u64::from(disks.iter().any(|disk| disk.free.has_few_inodes())),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_bytes_and_few_inodes_are_warned_of() {
        let warning = |mib: u64, inodes, inodes_max| {
            let disk = Measured {
                part: "store",
                dir: "/data".to_owned(),
                free: Free {
                    bytes: mib << 20,
                    inodes,
                    inodes_max,
                },
                reserve: Reserve {
                    bytes: 64 << 20,
                    ..Reserve::default()
                },
                store_bytes: 0,
            };
            disk.warnings().concat()
        };
        assert_eq!(warning(576, 10_000, 1 << 20), "");
        assert_eq!(warning(576, 0, 0), "", "btrfs has no limit");
        assert_eq!(warning(576, 100, 1000), "");
        assert_eq!(warning(576, 9_999, 1 << 20), "/data has 9999 inodes left");
        assert_eq!(
            warning(575, 0, 0),
            "/data has 575 MiB left, and writes stop at 64 MiB"
        );
    }
}
