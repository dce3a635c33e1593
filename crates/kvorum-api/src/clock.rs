//! The replica's monotonic clock. On Linux it keeps counting while the machine is suspended (CLOCK_BOOTTIME). After a
//! suspend, a leader therefore does not serve reads under an expired leader lease.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use kvorum_raft::Micros;

/// Now, in µs since the machine booted.
pub fn now() -> Micros {
    #[cfg(target_os = "linux")]
    let id = rustix::time::ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let id = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(id);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}

/// Converts a caller's deadline from an [`Instant`] to this clock. `now` and `instant_now` are the same moment on the
/// two clocks.
pub fn deadline(now: Micros, at: Instant, instant_now: Instant) -> Micros {
    now + at.saturating_duration_since(instant_now).as_micros() as u64
}

/// Sleeps for at most `interval`, until its next multiple since the first call. Periodic checks thereby share their wake-ups.
pub async fn next_tick(interval: Duration) {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    let epoch = *EPOCH;
    let now = Instant::now();
    let passed = Duration::from_nanos(((now - epoch).as_nanos() % interval.as_nanos()) as u64);
    tokio::time::sleep_until((now - passed + interval).into()).await;
}
