//! Metrics of the process, from `/proc`.

use std::sync::OnceLock;

use super::Exposition;

/// Adds the metrics of the process. Values that cannot be read are left out.
pub(super) fn render(page: &mut Exposition) {
    let ticks_per_second = rustix::param::clock_ticks_per_second() as f64;
    let read = |name: &str| std::fs::read_to_string(format!("/proc/self/{name}")).ok();
    // In `/proc/self/stat`, field 2 is the command name in parentheses. The name may itself contain spaces or `)`, but
    // no later field does. Split at the last `)`, so that `fields` starts at field 3.
    let stat = read("stat");
    let fields: Option<Vec<&str>> = stat
        .as_deref()
        .and_then(|stat| stat.rsplit_once(") "))
        .map(|(_, rest)| rest.split(' ').collect());
    let field = |number: usize| fields.as_ref()?.get(number - 3)?.parse::<u64>().ok();
    if let (Some(user), Some(system)) = (field(14), field(15)) {
        let seconds = (user + system) as f64 / ticks_per_second;
        page.counter("process_cpu_seconds_total", "CPU time of the process.")
            .sample_float(&[], seconds);
    }
    if let Some(threads) = field(20) {
        page.gauge("process_threads", "Threads of the process.")
            .sample(&[], threads);
    }
    if let Some(bytes) = field(23) {
        page.gauge("process_virtual_memory_bytes", "Virtual memory.")
            .sample(&[], bytes);
    }
    let address_space = rustix::process::getrlimit(rustix::process::Resource::As);
    page.gauge("process_virtual_memory_max_bytes", "The limit of virtual memory.")
        .sample(&[], address_space.current.unwrap_or(u64::MAX));
    if let Some(pages) = field(24) {
        page.gauge("process_resident_memory_bytes", "Resident memory.")
            .sample(&[], pages * rustix::param::page_size() as u64);
    }
    if let (Some(boot), Some(start)) = (boot_seconds(), field(22)) {
        let seconds = boot + start as f64 / ticks_per_second;
        page.gauge("process_start_time_seconds", "Unix time of the process start.")
            .sample_float(&[], seconds);
    }
    if let Some(open) = open_descriptors() {
        page.gauge("process_open_fds", "Open file descriptors.")
            .sample(&[], open);
        page.gauge("os_fd_used", "Open file descriptors.")
            .sample(&[], open);
    }
    let limits = read("limits");
    let limit = limits
        .as_deref()
        .and_then(|limits| limits.lines().find(|line| line.starts_with("Max open files")));
    if let Some(limit) = limit.and_then(|line| line.split_whitespace().nth(3)?.parse::<u64>().ok()) {
        page.gauge("process_max_fds", "Maximum number of open file descriptors.")
            .sample(&[], limit);
        page.gauge("os_fd_limit", "Maximum number of open file descriptors.")
            .sample(&[], limit);
    }
}

/// The system's boot time as a Unix time. Cached, because `/proc/stat` is long: it lists every processor and interrupt.
fn boot_seconds() -> Option<f64> {
    static BOOT: OnceLock<Option<f64>> = OnceLock::new();
    *BOOT.get_or_init(|| {
        let stat = std::fs::read_to_string("/proc/stat").ok()?;
        let boot = stat.lines().find_map(|line| line.strip_prefix("btime "));
        boot?.parse().ok()
    })
}

/// Counts the open file descriptors. Linux 6.2 and later report the count as the size of `/proc/self/fd`. Older kernels
/// report 0, so the directory must be listed.
fn open_descriptors() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    match std::fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(std::fs::read_dir(DIRECTORY).ok()?.count() as u64),
        open => Some(open),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn open_descriptors_are_counted() {
        let files: Vec<_> = (0..200)
            .map(|_| std::fs::File::open("/dev/null").unwrap())
            .collect();
        let open = open_descriptors().unwrap();
        // Other tests open and close files at the same time.
        assert!(
            open >= files.len() as u64 && open < files.len() as u64 + 1000,
            "{open}"
        );
    }
}
