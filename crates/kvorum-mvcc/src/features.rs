//! Feature levels: how replicated behaviour changes while members are upgraded one at a time.
//!
//! Replicas must reach the same state, reply and digest from the same entry, also while they run different versions of
//! kvorum. So a state machine takes what an entry does from the cluster's feature level, which is replicated state, and
//! never from its own version:
//! - Each member publishes the newest level that it can run (`MemberRecord::feature_level`).
//! - Once every member can run a newer level, an operator or a timer raises the cluster's level (`Setting::FeatureLevel`;
//!   see `upgrade` in `kvorum-replica`). Until then the cluster works at the old level, and members can go back.
//! - The level never falls. A member that cannot run it stops at the entry that raises it, and refuses a store or a
//!   snapshot of that level.
//!
//! **To change what an entry does:** add a constant below with the next level, set [`FEATURE_LEVEL`] to it, ask
//! `ClusterState::has` where the behaviours differ, and keep the old behaviour. It can go when no release runs it any
//! more. Values in `kvorum_model::limits` that decide what an entry does are behaviour, too.
//!
//! Formats have their levels beside them: `Command::feature_level` for entries, `kvorum_store::lsm` for files.

use kvorum_model::{Command, Setting};

/// The newest feature level that this version can run.
pub const FEATURE_LEVEL: u32 = 11;
/// The level of an empty state, and of clusters that were founded before there was another one.
pub(crate) const FIRST_LEVEL: u32 = 1;

/// From this level on, a full table of sessions makes room for a new one instead of refusing it.
pub(crate) const SESSIONS_MAKE_ROOM: u32 = 2;

/// From this level on, a compaction forgets the deletions at its own revision, too: a prefix that was deleted in one
/// revision and compacted there is as fast to read as one that never had keys.
pub(crate) const COMPACTION_FORGETS_DELETIONS: u32 = 2;

/// From this level on, the state knows in which terms its entries were written, so that a member whose history is another
/// does not take a snapshot for its own future.
pub(crate) const TERMS_KNOWN: u32 = 2;

/// From this level on, new members can join with tokens. Earlier versions cannot read entries about them,
pub(crate) const JOIN_TOKENS: u32 = 3;
/// but some versions propose such entries from this level on, so that all apply them there.
pub(crate) const JOIN_TOKENS_APPLIED: u32 = 2;

/// From this level on, members report how far their appliers lag. Earlier versions cannot read that message.
pub(crate) const LAG_REPORTS: u32 = 4;

/// From this level on, neither the digest nor a session needs the records that a write asks for. Only the member that answers
/// reads them.
pub(crate) const READS_NOT_REPLICATED: u32 = 5;

/// From this level on, a large revision may reach the store in parts. Earlier versions do not remove them after a crash.
pub(crate) const REVISIONS_IN_PARTS: u32 = 5;

/// From this level on, `Maintenance.Snapshot` sends etcd's format by default. Earlier versions cannot restore it.
pub(crate) const ETCD_SNAPSHOTS: u32 = 5;

/// From this level on, leaders write their wall clock into the log, and revisions have times. Earlier versions cannot read
/// that entry.
pub(crate) const REVISION_TIMES: u32 = 6;

/// From this level on, clients know a session by an ID that other clusters do not give out. Earlier versions do not know that ID.
pub(crate) const MASKED_SESSIONS: u32 = 6;

/// From this level on, the state has a mark of each term, so that members notice a term that was led twice.
pub(crate) const TERMS_MARKED: u32 = 7;

/// From this level on, the ID of a session depends on the process that has registered it. A forced cluster or an old disk uses
/// indexes again, and must not give a new client the session of an old one.
pub(crate) const SESSIONS_BY_PROCESS: u32 = 7;

/// From this level on, the limit on keys falls only at the founding of an empty cluster. Otherwise the later of two changes, or a
/// restore with an old flag, could leave keys that no request can name.
pub(crate) const KEY_LIMIT_ONLY_RISES: u32 = 7;

/// From this level on, a cluster can be a [site](crate::site). Earlier versions ignore its orders.
pub const SITES: u32 = 7;

/// From this level on, the store drops compacted history by itself, and snapshots leave it out. Earlier versions find that history
/// only through its change records, which the store may drop first.
pub(crate) const HISTORY_EXPIRES: u32 = kvorum_store::lsm::HISTORY_EXPIRES;

/// From this level on, a site that began as a standby shows clients a cluster ID of its own. All members must show the same one.
pub(crate) const SITES_HAVE_OWN_IDS: u32 = 8;

/// From this level on, versions record their [author](crate::Author). Earlier versions of kvorum take such records for damaged.
pub(crate) const AUTHORS: u32 = 8;

/// From this level on, a member that forces a new cluster can cancel its own unfinished removal.
pub(crate) const REMOVAL_CANCELED: u32 = 10;

/// From this level on, entries can have idempotency keys, and sites hand those over. Earlier versions cannot read either.
pub const IDEMPOTENCY_KEYS: u32 = 11;

/// From this level on, users can have API tokens, and a login can end at all members. Earlier versions cannot read those entries,
/// nor accounts with tokens.
pub const API_TOKENS: u32 = 11;

/// The highest feature level that a command asks for, if any.
pub(crate) fn asked_level(command: &Command) -> Option<u32> {
    match command {
        Command::ClusterSetting(Setting::FeatureLevel(level)) => Some(*level),
        Command::Batch(commands) => commands.iter().filter_map(asked_level).max(),
        _ => None,
    }
}
