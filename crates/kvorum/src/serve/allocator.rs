//! Makes the allocator return freed memory to the system while the process is close to its memory budget.
//!
//! mimalloc keeps freed memory for a second, because using it again is much cheaper than a page fault. With large values, a
//! second of freed memory can be a hundred MiB, which a small budget does not have.

use std::time::Duration;

/// The resident memory is checked again before it could reach the threshold at this rate, in bytes per ms.
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;
const PAUSE_MS: (u64, u64) = (10, 1000);

// SAFETY: this is the declaration in `mimalloc.h`. Any thread may call the function at any time.
#[allow(unsafe_code, reason = "the crate `mimalloc` has no function for this")]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Starts a thread that watches the resident memory. It ends on a system that does not report it.
pub fn keep_within(budget: usize) {
    let threshold = budget as u64 / 4 * 3;
    let watch = move || {
        while let Some(resident) = resident_bytes() {
            if resident > threshold {
                mi_collect(true);
            }
            let pause_ms = threshold.saturating_sub(resident) / GROWTH_BYTES_PER_MS;
            std::thread::sleep(Duration::from_millis(pause_ms.clamp(PAUSE_MS.0, PAUSE_MS.1)));
        }
    };
    if let Err(error) = std::thread::Builder::new().name("allocator".into()).spawn(watch) {
        tracing::warn!("cannot watch the resident memory: {error}");
    }
}

/// `None` if the system has no such file. Any other failure, such as a lack of file descriptors, counts as 0 bytes.
fn resident_bytes() -> Option<u64> {
    let sizes = match std::fs::read_to_string("/proc/self/statm") {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
        read => read.unwrap_or_default(),
    };
    let pages = sizes
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse::<u64>().ok());
    Some(pages.unwrap_or(0) * rustix::param::page_size() as u64)
}
