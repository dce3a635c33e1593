//! The processes of the system, from `/proc` on Linux and from `ps` elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, RawPid, Signal, getpgid, getpid};

#[derive(Clone, Debug, Default)]
pub(super) struct Process {
    pub(super) pid: RawPid,
    pub(super) parent: RawPid,
    pub(super) group: RawPid,
    pub(super) is_in_our_group: bool,
    pub(super) name: String,
    /// The letter that `ps` shows.
    pub(super) state: char,
    /// The time of the start, in the system's notation.
    pub(super) started: String,
    /// One bit for each signal. `ps` does not report it.
    pub(super) ignored: u64,
    /// Whether the system shows nothing but the IDs of this process.
    pub(super) is_hidden: bool,
}

/// Tells a process from a later one with the same ID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity(RawPid, String);

impl Process {
    /// An entry that stands for all members of a job's own group. As in kill(2), its ID is negative.
    pub(super) fn whole_group(group: Pid) -> Process {
        Process {
            pid: -group.as_raw_pid(),
            name: "the command".to_owned(),
            ..Default::default()
        }
    }

    /// Whether a signal to this entry reaches `other`.
    pub(super) fn includes(&self, other: &Process) -> bool {
        self.pid == other.pid || self.pid == -other.group
    }

    pub(super) fn identity(&self) -> Identity {
        Identity(self.pid, self.started.clone())
    }

    pub(super) fn is_zombie(&self) -> bool {
        self.state == 'Z'
    }

    pub(super) fn ignores(&self, signal: Signal) -> bool {
        self.ignored & (1 << (signal.as_raw() - 1)) != 0
    }

    /// Reads a directory of `/proc`. Returns `None` if the process no longer exists.
    pub(super) fn read(directory: &Path) -> Option<Process> {
        let line = fs::read(directory.join("stat")).ok()?;
        let line = String::from_utf8_lossy(&line);
        // The name may contain spaces and parentheses.
        let (pid, rest) = line.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        // The numbers are those of proc_pid_stat(5).
        let field = |number: usize| fields.get(number - 3).copied();
        let state = match field(3)?.chars().next()? {
            // The state is that of the first thread, which may exit before the others.
            'Z' if field(20)?.parse::<u32>().ok()? > 1 => 'R',
            state => state,
        };
        Some(Process {
            pid: pid.parse().ok()?,
            parent: field(4)?.parse().ok()?,
            group: field(5)?.parse().ok()?,
            is_in_our_group: false,
            name: name.to_owned(),
            state,
            started: field(22)?.to_owned(),
            ignored: field(33)?.parse().ok()?,
            is_hidden: false,
        })
    }

    /// A descendant of `own` that `/proc` does not show. Returns `None` if the process no longer exists.
    fn hidden(pid: RawPid, parent: RawPid, own: &Process) -> Option<Process> {
        let group = match own.group {
            // The group is in an outer PID namespace, and `getpgid` cannot return that.
            0 => 0,
            _ => getpgid(Some(Pid::from_raw(pid)?)).ok()?.as_raw_pid(),
        };
        Some(Process {
            pid,
            parent,
            group,
            name: "a hidden process".to_owned(),
            is_hidden: true,
            ..Default::default()
        })
    }

    fn from_ps(line: &str) -> Option<Process> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let ([pid, parent, group, state], rest) = fields.split_first_chunk::<4>()?;
        let (started, name) = rest.split_at_checked(5)?;
        Some(Process {
            pid: pid.parse().ok()?,
            parent: parent.parse().ok()?,
            group: group.parse().ok()?,
            is_in_our_group: false,
            name: name.join(" "),
            state: state.chars().next()?,
            started: started.join(" "),
            ignored: 0,
            is_hidden: false,
        })
    }
}

/// The processes by their IDs, or `None` if the system does not list them. It has `first` even if that is hidden.
pub(super) fn read(first: Option<Pid>) -> Option<BTreeMap<RawPid, Process>> {
    let processes = match cfg!(target_os = "linux") {
        true => read_proc()?,
        false => run_ps()?,
    };
    let mut table: BTreeMap<_, _> = processes
        .into_iter()
        .map(|process| (process.pid, process))
        .collect();
    let own = table.get(&getpid().as_raw_pid())?.clone();

    add_missed_descendants(&mut table, &own);
    if let Some(first) = first.and_then(|first| Process::hidden(first.as_raw_pid(), 0, &own)) {
        table.entry(first.pid).or_insert(first);
    }
    for process in table.values_mut() {
        process.is_in_our_group = process.group == own.group;
    }
    Some(table)
}

/// With `hidepid`, `/proc` lacks even the user's own processes if they are not dumpable. A visible parent still names them.
fn add_missed_descendants(table: &mut BTreeMap<RawPid, Process>, own: &Process) {
    let mut parents = vec![own.pid];
    let mut visited = BTreeSet::new();
    while let Some(parent) = parents.pop() {
        if !visited.insert(parent) {
            continue;
        }
        let mut children = children_of(parent);
        children.retain(|child| !table.contains_key(child));
        // A child that was born after the listing is not followed, so that a chain of forks cannot prolong this loop.
        let newborn = |pid| Process::read(Path::new(&format!("/proc/{pid}")));
        let missed: Vec<Process> = children
            .into_iter()
            .filter_map(|pid| newborn(pid).or_else(|| Process::hidden(pid, parent, own)))
            .collect();
        let listed = table.values().filter(|process| process.parent == parent);
        let hidden = missed.iter().filter(|process| process.is_hidden);
        parents.extend(listed.chain(hidden).map(|process| process.pid));
        table.extend(missed.into_iter().map(|process| (process.pid, process)));
    }
}

/// The children of all threads of a process. It is empty where the system does not name them.
fn children_of(parent: RawPid) -> Vec<RawPid> {
    let Ok(threads) = fs::read_dir(format!("/proc/{parent}/task")) else {
        return Vec::new();
    };
    let lists: String = threads
        .flatten()
        .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
        .collect();
    lists.split_whitespace().flat_map(str::parse).collect()
}

fn read_proc() -> Option<Vec<Process>> {
    // The `/proc` of another PID namespace has IDs that mean other processes here.
    if Process::read(Path::new("/proc/self"))?.pid != getpid().as_raw_pid() {
        return None;
    }
    let is_process = |entry: &fs::DirEntry| {
        entry
            .file_name()
            .as_encoded_bytes()
            .iter()
            .all(u8::is_ascii_digit)
    };
    let entries = fs::read_dir("/proc").ok()?.flatten().filter(is_process);
    Some(entries.filter_map(|entry| Process::read(&entry.path())).collect())
}

fn run_ps() -> Option<Vec<Process>> {
    let mut command = Command::new("/bin/ps");
    command
        .env_clear()
        .args(["-A", "-o", "pid,ppid,pgid,state,lstart,ucomm"]);
    let child = command.stdout(std::process::Stdio::piped()).spawn().ok()?;
    let ps_pid = child.id().cast_signed();
    let output = child.wait_with_output().ok()?;

    let text = String::from_utf8_lossy(&output.stdout);
    let processes = text.lines().skip(1).filter_map(Process::from_ps);
    // `ps` is a child of this process, but no part of its job.
    Some(processes.filter(|process| process.pid != ps_pid).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_cannot_shift_the_fields_of_proc() {
        let directory = tempfile::tempdir().unwrap();
        let line = b"7 (a) Z 1 (\xff) T 5 6 6 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 4242 0 0 0 0 0 0 0 0 0 0 2 0\n";
        fs::write(directory.path().join("stat"), line).unwrap();
        let process = Process::read(directory.path()).unwrap();
        assert_eq!((process.pid, process.parent, process.group), (7, 5, 6));
        assert_eq!(process.started, "4242");
        assert!(process.state == 'T' && process.ignores(Signal::INT) && !process.ignores(Signal::HUP));
    }

    #[test]
    fn process_lives_as_long_as_its_last_thread() {
        let directory = tempfile::tempdir().unwrap();
        for (threads, is_zombie) in [(2, false), (1, true)] {
            let line =
                format!("7 (a) Z 5 6 6 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 1 0 0 0 0 0 0 0 0 0 0 0 0");
            fs::write(directory.path().join("stat"), line).unwrap();
            assert_eq!(Process::read(directory.path()).unwrap().is_zombie(), is_zombie);
        }
    }

    #[test]
    fn line_of_ps_has_a_date_and_a_name_with_spaces() {
        let process = Process::from_ps("  7   5   6 Z+   Mon Jan  4 09:00:00 2027   my job ").unwrap();
        assert_eq!((process.pid, process.parent, process.group), (7, 5, 6));
        assert_eq!(process.name, "my job");
        assert!(process.is_zombie());
    }
}
