//! Default sizes of caches and buffers, derived from the memory budget.
//!
//! The budget is `--memory-budget`, or half of the memory available to this process. The default sizes are chosen for a
//! budget of 2 GiB. With a smaller budget, each size shrinks, down to its own minimum.
//!
//! With a budget of 128 MiB or more, the limits of the caches, buffers and key index add up to at most the budget. This
//! holds even if the store has its maximum of five memtables.

use std::fs;
use std::path::{Path, PathBuf};

use kvorum_model::units::{format_size, parse_size};
use kvorum_options::{MEMORY_BUDGET, MemberOptions};

pub use crate::settings::assignment::format_memory as format;
use crate::settings::assignment::{Assignment, Origin};

/// The settings whose defaults scale with the memory budget, as `(name, default, minimum)`. Sizes are in bytes. The
/// default applies when the budget is [`MEMORY_BUDGET`].
const SHARES: [(&str, u64, u64); 5] = [
    ("memtable-bytes", 16 << 20, 4 << 20),
    ("cache-bytes", 32 << 20, 8 << 20),
    ("write-bytes-max", 256 << 20, 16 << 20),
    ("range-bytes-max", 512 << 20, 32 << 20),
    ("watch-ring-bytes", 4 << 20, 1 << 20),
];
/// The settings whose defaults also scale up if the user sets a budget above [`MEMORY_BUDGET`]. The other settings do
/// not benefit from more memory.
const GROWING: [&str; 2] = ["cache-bytes", "range-bytes-max"];

/// The settings that limit the memory for clients. Below [`MEMORY_BUDGET`], they scale with the part of the budget above
/// [`FIXED_BYTES`].
const FOR_CLIENTS: [&str; 2] = ["write-bytes-max", "range-bytes-max"];
/// Memory that does not shrink with the budget: the program, the buffers of log and store, and freed memory that the
/// allocator keeps for a while.
const FIXED_BYTES: u64 = 128 << 20;
/// The default of `connections-max` at [`MEMORY_BUDGET`] and above, and its minimum at a smaller budget.
const CONNECTIONS: (u64, u64) = (16_384, 1024);

/// The memory available to this process, in bytes: the machine's memory or the cgroup limit, whichever is lower. `None`
/// if neither can be read.
pub fn available() -> Option<u64> {
    let machine = machine_bytes().filter(|bytes| *bytes > 0);
    machine.into_iter().chain(lowest_limit(Path::new("/"))).min()
}

#[cfg(target_os = "linux")]
fn machine_bytes() -> Option<u64> {
    let information = rustix::system::sysinfo();
    Some(information.totalram as u64 * u64::from(information.mem_unit))
}

/// Asks the program `sysctl` of macOS, because the function of that name needs unsafe code.
#[cfg(not(target_os = "linux"))]
fn machine_bytes() -> Option<u64> {
    let mut sysctl = std::process::Command::new("/usr/sbin/sysctl");
    let answer = sysctl.args(["-n", "hw.memsize"]).output().ok()?;
    String::from_utf8(answer.stdout).ok()?.trim().parse().ok()
}

/// The lowest limit that `proc` and `sys` below `root` show. An LXC container sees the host's memory in sysinfo(2), and
/// its limit is on a cgroup above the ones it sees; only its `/proc/meminfo` has the limit.
fn lowest_limit(root: &Path) -> Option<u64> {
    let total = field(&root.join("proc/meminfo"), "MemTotal:").map(|kib| kib.saturating_mul(1024));
    let own = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limit = cgroup_limit(&own, &root.join("sys/fs/cgroup"));
    total.into_iter().chain(limit).filter(|bytes| *bytes > 0).min()
}

/// The number after `label` at the beginning of a line of the file.
fn field(file: &Path, label: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// The lowest memory limit of this process' cgroup and its ancestors (cgroup v2 or v1). `own` is the content of
/// `/proc/self/cgroup`; `root` is the directory of the cgroup file system.
fn cgroup_limit(own: &str, root: &Path) -> Option<u64> {
    // Files and labels. Above `memory.high`, the kernel slows a process down until it hardly runs.
    const V2: [(&str, &str); 2] = [("memory.max", ""), ("memory.high", "")];
    const V1: [(&str, &str); 2] = [
        ("memory.limit_in_bytes", ""),
        ("memory.stat", "hierarchical_memory_limit "),
    ];
    let limits = own.lines().filter_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, path) = (fields.next().unwrap_or(""), fields.next().unwrap_or("/"));
        let (base, files) = match controllers {
            "" => (root.to_owned(), V2),
            list if list.split(',').any(|name| name == "memory") => (root.join("memory"), V1),
            _ => return None,
        };
        // `path` may be the host's cgroup path, which does not exist inside a container. The container's limit is then
        // at the cgroup mount point, `base`, so search all ancestors up to there.
        let own: PathBuf = base.join(path.trim_start_matches('/'));
        let parents = own.ancestors().take_while(|dir| dir.starts_with(&base));
        let limits = parents.flat_map(|dir| files.map(|(file, label)| field(&dir.join(file), label)));
        limits.flatten().min()
    });
    limits.min()
}

/// The effective value of `memory-budget`. `layers` has the values of each configuration source, and later sources win.
///
/// Returns `None` if the value is unset or invalid. An invalid value is reported later, when all settings are parsed.
pub(super) fn budget(layers: &[Vec<Assignment>]) -> Option<u64> {
    let mut values = layers.iter().flatten().rev();
    let chosen = values.find(|assignment| assignment.key == "memory-budget")?;
    parse_size(chosen.value.trim()).ok()
}

/// Scales the default sizes to `budget`. If `budget` is `None`, half of the `available` memory is used. Returns only
/// the settings whose default changes.
pub(super) fn defaults(budget: Option<u64>, available: Option<u64>) -> Vec<Assignment> {
    let (budget, origin, may_grow) = match (budget, available) {
        (Some(budget), _) => (budget, Origin::Budget(budget), true),
        (None, Some(available)) => (available / 2, Origin::Memory(available), false),
        (None, None) => return Vec::new(),
    };
    let shares = SHARES.iter().map(|(key, full, least)| {
        let is_small = budget < MEMORY_BUDGET as u64;
        let fixed = if is_small && FOR_CLIENTS.contains(key) {
            FIXED_BYTES
        } else {
            0
        };
        let (part, whole) = (budget.saturating_sub(fixed), MEMORY_BUDGET as u64 - fixed);
        let share = u128::from(*full) * u128::from(part) / u128::from(whole);
        // Round down to whole MiB for readability.
        let share = (share >> 20 << 20) as u64;
        match may_grow && GROWING.contains(key) {
            true => (*key, *full, share.max(*least)),
            false => (*key, *full, share.clamp(*least, *full)),
        }
    });
    let (full, least) = CONNECTIONS;
    let connections = (budget / (MEMORY_BUDGET as u64 / full)).max(least);
    let connections = (connections < full).then(|| ("connections-max", connections.to_string()));
    [("memory-budget", MEMORY_BUDGET as u64, budget)]
        .into_iter()
        .chain(shares)
        .filter(|(_, full, size)| full != size)
        .map(|(key, _, size)| (key, format_size(size)))
        .chain(connections)
        .map(|(key, value)| Assignment {
            key,
            value,
            origin: origin.clone(),
        })
        .collect()
}

/// The log line that a starting member writes: the available memory, and the sizes of caches and buffers.
pub fn summary(options: &MemberOptions) -> String {
    let available = available().map_or("unknown".to_owned(), format);
    let size = |bytes: usize| format_size(bytes as u64);
    format!(
        "memory: {available} available; limits: memtable {}, cache {}, writes {}, range responses {}, watch events {}",
        size(options.storage.memtable_bytes),
        size(options.storage.cache_bytes),
        size(options.limits.write_bytes_max),
        size(options.limits.range_bytes_max),
        size(options.limits.watch_ring_bytes),
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn little_memory_makes_small_defaults() {
        let sizes = |budget: Option<u64>, available: Option<u64>| -> Vec<String> {
            let defaults = defaults(budget, available).into_iter();
            defaults
                .map(|assignment| format!("{}={}", assignment.key, assignment.value))
                .collect()
        };
        assert!(sizes(None, None).is_empty() && sizes(None, Some(4 << 30)).is_empty());
        assert_eq!(sizes(None, Some(8 << 30)), ["memory-budget=4GiB"]);
        let small = [
            "memory-budget=512MiB",
            "memtable-bytes=4MiB",
            "cache-bytes=8MiB",
            "write-bytes-max=51MiB",
            "range-bytes-max=102MiB",
            "watch-ring-bytes=1MiB",
            "connections-max=4096",
        ];
        assert_eq!(sizes(None, Some(1 << 30)), small);
        assert_eq!(sizes(Some(512 << 20), Some(8 << 30)), small);
        let tiny = sizes(Some(1 << 20), None);
        assert_eq!(
            tiny[1..],
            [
                "memtable-bytes=4MiB",
                "cache-bytes=8MiB",
                "write-bytes-max=16MiB",
                "range-bytes-max=32MiB",
                "watch-ring-bytes=1MiB",
                "connections-max=1024"
            ]
        );
        let large = ["memory-budget=8GiB", "cache-bytes=128MiB", "range-bytes-max=2GiB"];
        assert_eq!(sizes(Some(8 << 30), None), large);
    }

    #[test]
    fn the_last_budget_counts() {
        let layer = |value: &str| {
            vec![Assignment {
                key: "memory-budget",
                value: value.to_owned(),
                origin: Origin::Default,
            }]
        };
        assert_eq!(
            budget(&[vec![], layer("1GiB"), layer("2MiB"), vec![]]),
            Some(2 << 20)
        );
        assert_eq!(budget(&[vec![], layer("much")]), None);
    }

    #[test]
    fn the_lowest_limit_of_all_cgroups_counts() {
        let root = tempfile::tempdir().unwrap();
        let write = |dir: &str, file: &str, text: &str| {
            fs::create_dir_all(root.path().join(dir)).unwrap();
            fs::write(root.path().join(dir).join(file), text).unwrap();
        };
        assert_eq!(cgroup_limit("0::/a/b\n", root.path()), None);
        write("a/b", "memory.max", "max\n");
        write("a", "memory.max", "536870912\n");
        assert_eq!(cgroup_limit("0::/a/b\n", root.path()), Some(512 << 20));
        write("", "memory.max", "268435456\n");
        assert_eq!(cgroup_limit("0::/not/visible\n", root.path()), Some(256 << 20));
        write("memory/c", "memory.limit_in_bytes", "1048576\n");
        let both = "5:cpu,cpuacct:/c\n4:memory:/c\n";
        assert_eq!(cgroup_limit(both, root.path()), Some(1 << 20));
    }

    #[test]
    fn limits_of_lxc_and_of_memory_high_are_seen() {
        let limit = |files: &[(&str, &str)]| {
            let root = tempfile::tempdir().unwrap();
            for (path, text) in files {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            lowest_limit(root.path())
        };
        let total = ("proc/meminfo", "MemTotal:        1048576 kB\nMemFree: 5 kB\n");
        let (v2, unlimited) = (
            ("proc/self/cgroup", "0::/a\n"),
            ("sys/fs/cgroup/a/memory.max", "max\n"),
        );
        assert_eq!(limit(&[total, v2, unlimited]), Some(1 << 30));
        let high = ("sys/fs/cgroup/a/memory.high", "268435456\n");
        assert_eq!(limit(&[total, v2, unlimited, high]), Some(256 << 20));
        let above = (
            "sys/fs/cgroup/memory/memory.stat",
            "rss 1\nhierarchical_memory_limit 1048576\n",
        );
        assert_eq!(
            limit(&[total, ("proc/self/cgroup", "4:memory:/\n"), above]),
            Some(1 << 20)
        );
    }
}
