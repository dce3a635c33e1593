//! The processes of the system, from `/proc` on Linux and from `ps` elsewhere.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::{RawPid, Signal, getpid};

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
}

/// Tells a process from a later one with the same ID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity(RawPid, String);

impl Process {
    pub(super) fn identity(&self) -> Identity {
        Identity(self.pid, self.started.clone())
    }

    pub(super) fn is_zombie(&self) -> bool {
        self.state == 'Z'
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.state == 'T'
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
        })
    }
}

/// All visible processes by their IDs, or `None` if the system does not list them.
pub(super) fn read() -> Option<BTreeMap<RawPid, Process>> {
    let mut processes = match cfg!(target_os = "linux") {
        true => read_proc()?,
        false => run_ps()?,
    };
    let own_pid = getpid().as_raw_pid();
    let our_group = processes.iter().find(|process| process.pid == own_pid)?.group;
    for process in &mut processes {
        process.is_in_our_group = process.group == our_group;
    }
    Some(
        processes
            .into_iter()
            .map(|process| (process.pid, process))
            .collect(),
    )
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
        assert!(process.is_suspended() && process.ignores(Signal::INT) && !process.ignores(Signal::HUP));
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
