//! From what is on disk to a running replica.
//!
//! The store says what it has applied, the log says the rest; the core checks that they fit (RS2–RS4). A store
//! ahead of its log is legal only right after an install whose log reset a crash prevented: then the store
//! carries an install record, and the log is reset to it here.

use kvorum_model::{Command, LogEntry, MemberRecord, Origin};
use kvorum_mvcc::{ClusterState, StateMachine, Store};
use kvorum_raft::{
    ConfigEntry, Configuration, Entry, EntryKind, Index, LogId, Micros, Raft, Restored, SnapshotMeta, Term,
    founders_entry,
};
use kvorum_wal::{Base, Disk, Recovered, Wal, WalError, Write};

use crate::apply_driver::{ApplyDriver, ApplyError, configuration};
use crate::interface::{ApplyReport, Options};
use crate::log_driver::{LogDriver, encoded, entry_from_log, entry_to_log};
use crate::replica::Replica;
use crate::reserved_ids::record_forcing;

/// A forced cluster skips at least so many terms. The lost members may have held elections without the survivor, and clients such as Patroni
/// refuse a term below one that they have seen.
pub const FORCED_TERMS: Term = 1000;

/// Why a replica cannot start from its directory.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The log cannot be read or written.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The store cannot be read.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// Log, store and settings do not fit together.
    #[error("{0}")]
    Start(String),
}

/// A replica with its drivers, ready to step.
pub struct Assembly<D: Disk, S: Store> {
    /// The event loop.
    pub replica: Replica,
    /// Its log.
    pub log: LogDriver<D>,
    /// Its state.
    pub apply: ApplyDriver<S>,
}

/// The first write of a founder's log: the entry that all founders agree on (MB12), and its term, below which
/// the current term never is (RS2).
pub fn founding_write(founders: &[u64]) -> Write {
    let entry = entry_to_log(&founders_entry(founders.iter().copied()));
    Write {
        hard_state: Some(kvorum_wal::HardState {
            term: entry.term,
            vote: 0,
        }),
        entries: vec![entry],
        ..Write::default()
    }
}

/// The term in which a forced cluster begins. The time raises it above the terms of earlier recoveries, of which an old disk
/// knows nothing: no cluster holds an election in each millisecond.
pub fn forced_term(term: Term, unix_ms: u64) -> Term {
    unix_ms.max(term + FORCED_TERMS)
}

/// The write with which an operator makes a member the only one of its cluster, without the consent of a majority, in the
/// [`forced_term`] of this time. The member then elects itself, and commits its whole log.
pub fn sole_voter_write(raft: &Raft, unix_ms: u64) -> Write {
    let id = raft.id();
    let old = raft.latest_configuration();
    let term = forced_term(raft.term(), unix_ms);
    let index = raft.last().index + 1;
    let others = || old.members().into_iter().filter(move |other| *other != id);
    let mut configuration = Configuration::of_voters([id]);
    configuration.removed = old.removed.iter().copied().chain(others()).collect();
    // The log may contain the first step of this member's own removal, which is now committed with the rest.
    let readmission = is_being_removed(raft).then(|| {
        Command::AddMember(MemberRecord {
            id,
            ..MemberRecord::default()
        })
    });
    let removal = LogEntry {
        time_ms: 0,
        origin: Origin {
            member: id,
            boot: 0,
            seq: Replica::INTERNAL,
        },
        once: None,
        caller: None,
        command: Command::Batch(
            others()
                .map(Command::RemoveMember)
                .chain(readmission)
                .chain([record_forcing(id, index)])
                .collect(),
        ),
    };
    let context = removal.encode();
    let entry = Entry {
        term,
        index,
        kind: EntryKind::Config,
        data: ConfigEntry {
            configuration,
            context,
        }
        .encode(),
    };
    Write {
        hard_state: Some(kvorum_wal::HardState { term, vote: id }),
        entries: vec![entry_to_log(&entry)],
        ..Write::default()
    }
}

/// Whether this member's removal has gone too far for [`sole_voter_write`]. `cluster` is the state at its commit index.
pub fn is_removal_final(raft: &Raft, cluster: &ClusterState) -> bool {
    raft.latest_configuration().removed.contains(&raft.id())
        || (is_being_removed(raft) && !cluster.can_cancel_removal())
}

fn is_being_removed(raft: &Raft) -> bool {
    raft.latest_configuration().leaving().any(|id| id == raft.id())
}

/// The base of a log that begins after the last entry of this store, for [`kvorum_wal::salvage`].
pub fn stored_base<S: Store>(machine: &StateMachine<S>) -> Result<Base, ApplyError> {
    let (term, index) = machine.applied();
    Ok(Base {
        index,
        term,
        configuration: encoded(&configuration(machine)?),
    })
}

/// Assembles a replica from an open log, what it recovered, and an open state machine.
///
/// `install` is the store's install record, if it has one: (index, term) of a snapshot that was installed and
/// to which the log was perhaps not reset yet.
pub fn assemble<D: Disk, S: Store>(
    options: Options,
    mut wal: Wal<D>,
    mut recovered: Recovered,
    machine: StateMachine<S>,
    install: Option<(Index, Term)>,
    now: Micros,
) -> Result<Assembly<D, S>, RecoveryError> {
    let (term, index) = machine.applied();
    let applied = LogId { term, index };
    let stored = stored_base(&machine)?;
    if let Some((index, term)) = install
        && applied == (LogId { term, index })
        && !log_holds(&recovered, applied)
    {
        recovered = reset_log(&mut wal, recovered, stored)?;
    }
    let time_ms = recovered_time(&recovered).max(machine.time_ms());
    let restored = restore(recovered, applied)?;
    let raft = Raft::new(options.raft.clone(), restored, now)
        .map_err(|error| RecoveryError::Start(error.to_string()))?;
    let apply = ApplyDriver::new(machine);
    let report = apply.report();
    let cluster = apply.machine().cluster();
    let replica = Replica::new(options, raft, report, cluster, time_ms, now);
    Ok(Assembly {
        replica,
        log: LogDriver::new(wal),
        apply,
    })
}

/// Assembles a replica whose store is so damaged that it cannot be opened. `placeholder` is an empty state machine that
/// takes the store's place until the rebuild. The replica begins as after [`Input::StoreDamaged`](crate::Input::StoreDamaged).
pub fn assemble_damaged<D: Disk, S: Store>(
    options: Options,
    wal: Wal<D>,
    recovered: Recovered,
    placeholder: StateMachine<S>,
    now: Micros,
) -> Result<Assembly<D, S>, RecoveryError> {
    // Any state from the log's base on can be brought up to date from the log.
    let applied = LogId {
        term: recovered.base.term,
        index: recovered.base.index,
    };
    let time_ms = recovered_time(&recovered);
    let raft = Raft::new(options.raft.clone(), restore(recovered, applied)?, now)
        .map_err(|error| RecoveryError::Start(error.to_string()))?;
    let report = ApplyReport {
        applied,
        flushed: applied.index,
        ..ApplyReport::default()
    };
    let replica = Replica::new(
        options,
        raft.with_damaged_state(),
        report,
        placeholder.cluster(),
        time_ms,
        now,
    );
    Ok(Assembly {
        replica,
        log: LogDriver::new(wal),
        apply: ApplyDriver::new(placeholder),
    })
}

/// Whether the log has exactly this entry, or begins right after it.
fn log_holds(recovered: &Recovered, id: LogId) -> bool {
    if recovered.base.index == id.index {
        return recovered.base.term == id.term;
    }
    let in_entries = recovered
        .entries
        .iter()
        .any(|entry| entry.index == id.index && entry.term == id.term);
    let below = recovered.entries.first().map_or(0, |entry| entry.index);
    let run = recovered.terms.iter().rev().find(|(first, _)| *first <= id.index);
    in_entries || (id.index < below && run.is_some_and(|(_, term)| *term == id.term))
}

/// Finishes an install that a crash cut between the store's switch and the log's reset.
fn reset_log<D: Disk>(
    wal: &mut Wal<D>,
    recovered: Recovered,
    base: Base,
) -> Result<Recovered, RecoveryError> {
    let term = recovered.hard_state.term.max(base.term);
    let vote = if term == recovered.hard_state.term {
        recovered.hard_state.vote
    } else {
        0
    };
    let hard_state = kvorum_wal::HardState { term, vote };
    wal.append(&[Write {
        hard_state: Some(hard_state),
        reset: Some(base.clone()),
        commit_mark: base.index,
        ..Write::default()
    }])?;
    Ok(Recovered {
        hard_state,
        entries: Vec::new(),
        terms: Vec::new(),
        kinds_kept: Vec::new(),
        last_index: base.index,
        commit_mark: base.index,
        base,
        ..recovered
    })
}

fn recovered_time(recovered: &Recovered) -> u64 {
    let stamps = recovered
        .entries
        .iter()
        .rev()
        .filter(|entry| entry.kind == EntryKind::Command as u8);
    stamps
        .filter_map(|entry| LogEntry::peek_time(&entry.data).ok())
        .next()
        .unwrap_or(0)
}

fn restore(recovered: Recovered, applied: LogId) -> Result<Restored, RecoveryError> {
    let malformed = |error: kvorum_raft::DecodeError| {
        RecoveryError::Start(format!("the log holds a malformed configuration: {error}"))
    };
    let base_configuration = if recovered.base.configuration.is_empty() {
        Configuration::default()
    } else {
        Configuration::decode(&recovered.base.configuration).map_err(malformed)?
    };
    let mut configs = Vec::new();
    for entry in recovered.kinds_kept {
        let config = ConfigEntry::decode(&entry.data).map_err(malformed)?;
        configs.push((entry.index, config.configuration));
    }
    Ok(Restored {
        hard_state: kvorum_raft::HardState {
            term: recovered.hard_state.term,
            vote: recovered.hard_state.vote,
        },
        base: SnapshotMeta {
            last: LogId {
                term: recovered.base.term,
                index: recovered.base.index,
            },
            configuration: base_configuration,
        },
        entries: recovered
            .entries
            .into_iter()
            .map(entry_from_log)
            .collect::<Result<_, _>>()?,
        terms: recovered.terms,
        configs,
        commit_mark: recovered.commit_mark,
        applied,
    })
}
