//! Finds the processes of a job, and signals them.
//!
//! On Linux, they are exactly the descendants of the keeper. Other systems give orphans to `init`, so a process also counts
//! if it is in the first process's own group, or if an earlier listing found it.
//!
//! A listing can be incomplete, so a signal reaches the first process and its own group without it.

use std::collections::BTreeSet;
use std::iter::successors;

use rustix::io::Errno;
use rustix::process::{
    Pid, RawPid, Signal, WaitId, WaitIdOptions, WaitOptions, getpid, kill_process, kill_process_group,
    test_kill_process_group, waitid, waitpgid,
};

use super::table::{self, Identity, Process};

/// Limits the attempts to suspend a job, because processes of another user cannot be kept from forking.
const SUSPEND_ROUNDS_MAX: usize = 16;
const NAMES_MAX: usize = 5;

/// The processes of one job. An ID is forgotten when its process or group has ended, because the system may reuse it.
#[derive(Default)]
pub(super) struct Processes {
    first: Option<Pid>,
    /// The process group that has the ID of the first process.
    group: Option<Pid>,
    /// The process that adopts the job's orphans.
    keeper: Option<Pid>,
    /// Processes that were older than the job.
    bystanders: BTreeSet<Identity>,
    listed: BTreeSet<Identity>,
}

impl Processes {
    /// Call it before the job starts. This process may have other children, as after `sidecar & exec kvorum …`.
    pub(super) fn excluding_present() -> Self {
        // The system gives this process only its own descendants, unless it is the first process of a container.
        if !has_children() && !getpid().is_init() {
            return Processes::default();
        }
        let table = table::read(None).unwrap_or_default();
        Processes {
            bystanders: table.values().map(Process::identity).collect(),
            ..Default::default()
        }
    }

    pub(super) fn started(self, first: Option<Pid>, keeper: Option<Pid>) -> Self {
        Processes {
            first,
            group: first,
            keeper,
            ..self
        }
    }

    pub(super) fn forget_first(&mut self) {
        self.first = None;
    }

    pub(super) fn forget_keeper(&mut self) {
        self.keeper = None;
    }

    /// Takes the place of a killed keeper, whose children the system gives to this process.
    pub(super) fn inherit_from_keeper(&mut self) {
        self.keeper = Some(getpid());
        // Nothing will report the exit of the first process, so from now on only listings follow it.
        self.list();
        self.forget_first();
    }

    /// One listing misses a process that is born during it, and may find its parent dead already. But that leaves a zombie,
    /// which the only thread of this process cannot reap meanwhile. So a second listing must find nothing new.
    pub(super) fn have_exited(&mut self) -> bool {
        if !self.list().iter().all(Process::is_zombie) {
            return false;
        }
        let zombies = self.listed.clone();
        self.list()
            .iter()
            .all(|process| zombies.contains(&process.identity()))
    }

    /// The running processes for a message, if there are any.
    pub(super) fn names(&mut self) -> Option<String> {
        let mut running = self.list();
        running.retain(|process| !process.is_zombie());
        let name = |process: &Process| format!("{} ({})", process.name.escape_debug(), process.pid.abs());
        let mut names: Vec<String> = running.iter().take(NAMES_MAX).map(name).collect();
        if running.len() > NAMES_MAX {
            names.push(format!("and {} more", running.len() - NAMES_MAX));
        }
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// Some programs, such as `timeout`, leave the group in which they were started.
    pub(super) fn first_is_in_our_group(&mut self) -> bool {
        let Some(first) = self.first else { return false };
        let has_left =
            |process: &Process| process.pid.abs() == first.as_raw_pid() && !process.is_in_our_group;
        !self.list().iter().any(has_left)
    }

    pub(super) fn signal_first(&mut self, signal: Signal) {
        // The signal may make orphans of the other processes.
        self.list();
        if let Some(first) = self.first {
            send(first.as_raw_pid(), signal);
        }
    }

    /// Signals each selected process once, and spares the commands that a signal handler starts. Suspended processes
    /// continue, so that they can react. It suspends nothing, because parents such as `su` would follow their child.
    pub(super) fn signal(&mut self, signal: Signal, is_selected: impl Fn(&Process) -> bool) {
        let recipients = self.recipients(is_selected);
        for process in &recipients {
            send(process.pid, signal);
        }
        resume(&recipients);
    }

    /// Kills all processes. They are suspended first, so that none escapes by forking.
    pub(super) fn kill(&mut self) {
        for process in self.suspend() {
            send(process.pid, Signal::KILL);
        }
    }

    /// Suspends all processes, and returns them.
    fn suspend(&mut self) -> Vec<Process> {
        let mut suspended = Vec::new();
        let mut handled = BTreeSet::new();
        for _ in 0..SUSPEND_ROUNDS_MAX {
            let mut found = self.recipients(|_| true);
            found.retain(|process| handled.insert(process.pid));
            if found.is_empty() {
                break;
            }
            for process in &found {
                send(process.pid, Signal::STOP);
            }
            suspended.append(&mut found);
        }
        suspended
    }

    /// The selected processes, each once. If all of the job's own group is selected, one entry stands for it, because a
    /// signal to a group also reaches the members that are hidden or just being born.
    fn recipients(&mut self, is_selected: impl Fn(&Process) -> bool) -> Vec<Process> {
        let (mut selected, spared): (Vec<_>, Vec<_>) = self.list().into_iter().partition(&is_selected);
        if let Some(group) = self.group.map(Process::whole_group)
            && is_selected(&group)
            && !spared.iter().any(|process| group.includes(process))
        {
            selected.retain(|process| !group.includes(process));
            selected.insert(0, group);
        }
        selected
    }

    /// The job's processes, parents first.
    fn list(&mut self) -> Vec<Process> {
        let Some(table) = table::read(self.first) else {
            return Vec::from_iter(self.without_table());
        };
        // The table is not read at one moment, so a reused ID could form a cycle.
        let lineage =
            |pid: RawPid| successors(table.get(&pid), |child| table.get(&child.parent)).take(table.len());
        let mut found: Vec<Process> = table
            .values()
            .filter(|process| lineage(process.pid).any(|ancestor| self.is_known(ancestor)))
            .cloned()
            .collect();
        found.sort_by_cached_key(|process| lineage(process.pid).count());

        self.listed = found.iter().map(Process::identity).collect();
        self.group
            .take_if(|group| test_kill_process_group(*group).is_err());
        found
    }

    fn is_known(&self, process: &Process) -> bool {
        let is = |known: Option<Pid>, pid: RawPid| known.is_some_and(|known| known.as_raw_pid() == pid);
        is(self.first, process.pid)
            || is(self.group, process.group)
            || (is(self.keeper, process.parent) && !self.bystanders.contains(&process.identity()))
            // A hidden process has no start time, which would tell it from a later one with the same ID.
            || (!process.is_hidden && self.listed.contains(&process.identity()))
    }

    /// Where `/proc` is missing, one entry stands for the job's own group, or else for its first process.
    fn without_table(&mut self) -> Option<Process> {
        if let (Some(group), None) = (self.group, self.first) {
            // The first process of a container inherits orphans, and they stay in their group until it reaps them.
            while let Ok(Some(_)) = waitpgid(group, WaitOptions::NOHANG) {}
        }
        self.group
            .take_if(|group| test_kill_process_group(*group).is_err());
        let first = self.first.map(|first| Process {
            pid: first.as_raw_pid(),
            is_in_our_group: true,
            name: "the command".to_owned(),
            ..Default::default()
        });
        self.group.map(Process::whole_group).or(first)
    }
}

fn has_children() -> bool {
    let without_effect = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::All, without_effect), Err(Errno::CHILD))
}

/// Children continue before their parents, so that a shell does not take their suspension for Ctrl-Z.
fn resume(suspended: &[Process]) {
    for process in suspended.iter().rev() {
        send(process.pid, Signal::CONT);
    }
}

/// As in kill(2), a negative ID means a process group.
fn send(id: RawPid, signal: Signal) {
    let Some(pid) = Pid::from_raw(id.abs()) else {
        return;
    };
    // Ignore the error: either the process has exited, or it belongs to another user and the shutdown waits for it.
    let _ = match id < 0 {
        true => kill_process_group(pid, signal),
        false => kill_process(pid, signal),
    };
}
