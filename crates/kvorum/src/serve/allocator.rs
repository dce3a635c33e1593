//! Decides when the allocator of a member returns freed memory to the system.
//!
//! Using freed memory again is much cheaper than a page fault, so mimalloc keeps it for a second. With large values,
//! that can be more than a small budget has. Close to its budget, a member returns the memory at once.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use crate::allocator;

/// The resident memory is checked again before it could reach the threshold at this rate, in bytes per ms.
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;
const PAUSE_MS_MIN: u64 = 10;
const PAUSE_MS_MAX: u64 = 10_000;

/// Starts a thread that watches the resident memory, if the system reports it.
pub fn keep_within(budget: usize) {
    let Ok(statm) = File::open("/proc/self/statm") else {
        return;
    };
    let threshold = budget as u64 / 4 * 3;
    let thread = std::thread::Builder::new().name("allocator".into());
    if let Err(error) = thread.spawn(move || watch(&statm, threshold)) {
        tracing::warn!("cannot watch the resident memory: {error}");
    }
}

fn watch(statm: &File, threshold: u64) {
    loop {
        let resident = resident_bytes(statm).unwrap_or(0);
        if resident > threshold {
            allocator::purge_all();
        } else {
            // The allocator has no timer, so an idle member would keep the memory of its last burst.
            allocator::purge_expired();
        }
        let pause_ms = threshold.saturating_sub(resident) / GROWTH_BYTES_PER_MS;
        let pause_ms = pause_ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        std::thread::sleep(Duration::from_millis(pause_ms));
    }
}

fn resident_bytes(statm: &File) -> Option<u64> {
    let mut buffer = [0; 64];
    let length = statm.read_at(&mut buffer, 0).ok()?;
    let sizes = str::from_utf8(&buffer[..length]).ok()?;
    let pages: u64 = sizes.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}
