//! Tells the operator what a member waits for.

use kvorum_model::shell::word;
use kvorum_options::MemberOptions;
use kvorum_replica::migration::{Evidence, Keys, Step};

use super::survey::Round;

pub(super) const AFTER_PARTIAL_UNSWAP: &str = "to roll back to etcd's data, run `kvorum unswap` on the other members too; to keep \
    the writes since the migration, replace this member with `kvorum member replace`, or if kvorum has no quorum, stop all members and \
    run `kvorum restore` with the newest of their data directories and set-aside-swap-* directories";

/// What callers are told, among them a new member that wants to join.
pub(super) const LACKS_MAJORITY: &str = "this member waits for a majority of the members to start as kvorum on their etcd data; a \
    voter that was added and never started must first run as etcd, together with the others";

/// The way out for a directory without a database.
pub(super) fn without_database(is_log_complete: bool) -> &'static str {
    match is_log_complete {
        true => "start etcd here once more, which builds it from the log, and stop it with SIGTERM",
        false => {
            "mount its disk; if it is lost, start the other members and replace this one, or restore a snapshot"
        }
    }
}

pub(super) fn describe(options: &MemberOptions, wait: Step, own: &Evidence, round: &Round) -> String {
    let absent = match round.absent.is_empty() {
        true => String::new(),
        false => format!(" ({})", round.absent.join("; ")),
    };
    match wait {
        Step::WaitForEtcd => format!(
            "kvorum and etcd cannot be members of one cluster{absent}; this member has changed nothing and serves \
             nothing: stop all members and start all as kvorum, or start etcd here again"
        ),
        Step::WaitFor(id) => format!(
            "waiting for member {}, whose etcd data the cluster takes over{absent}",
            round.name(id)
        ),
        Step::WaitForAll => format!(
            "`kvorum unswap` has run here, and etcd has not run since; waiting for all voters, because one may still have \
             kvorum's later writes{absent}; {AFTER_PARTIAL_UNSWAP}; to begin again from etcd's data without a lost member, \
             start the others as etcd first"
        ),
        Step::Compare => "waiting for the other members to hash their keys".to_owned(),
        Step::WaitForOperator => format!(
            "no majority agrees on etcd's data, and etcd can still start here: {}; start any missing member{absent}, or run \
             `kvorum choose --data-dir {}` with the directory of the member whose data all shall get; writes that it lacks are dropped",
            findings(own, round),
            word(&options.data_dir.to_string_lossy())
        ),
        _ => format!(
            "waiting for a majority of the members to start as kvorum on their etcd data{absent}; a voter that was added \
             and never started must first run as etcd, together with the others; if they are lost for good, start this member with --force-new-cluster"
        ),
    }
}

/// Names each member with its revision, and what speaks against it.
pub(super) fn findings(own: &Evidence, round: &Round) -> String {
    let all = || [own].into_iter().chain(&round.peers);
    let describe = |member: &Evidence| {
        let mut facts = Vec::from_iter(
            member
                .keys
                .span()
                .map(|span| format!("revision {}", span.revision)),
        );
        facts.push(format!("log up to entry {}", member.standing.rank.index));
        if all().any(|other| other.corrupt.contains(&member.id())) {
            facts.push("named by the alarm CORRUPT".to_owned());
        }
        if member.keys == Keys::Damaged {
            facts.push("damaged".to_owned());
        } else {
            let opponents = all().filter(|other| member.keys.differ_from(&other.keys) == Some(true));
            facts.extend(opponents.map(|other| format!("differs from {}", round.name(other.id()))));
        }
        format!("{} ({})", round.name(member.id()), facts.join(", "))
    };
    all().map(describe).collect::<Vec<_>>().join(", ")
}
