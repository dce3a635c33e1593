//! Translates the requests in etcd's log into commands.
//!
//! The log also has the requests that etcd refused when it applied them. The state machine refuses the same ones, because it
//! follows etcd's rules for permissions, leases and alarms. A quota does not matter: etcd applies a write that exceeds it.

use bytes::Bytes;
use kvorum_model::{Caller, Command, CommandLimits, LogEntry, Origin, RequestOp, TxnRequest, limits};
use kvorum_mvcc::AuthState;
use kvorum_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use prost::{Message, Oneof};

use super::Replay;
use super::accounts::{AccountChange, AccountReplay};
use crate::schema::{self, decode};
use crate::{Error, database};

/// The part that a request of the v2 API has, whether it is wrapped in a [`Request`] or not.
#[derive(Clone, Message)]
struct V2 {
    #[prost(bytes = "bytes", optional, tag = "2")]
    method: Option<Bytes>,
}

#[derive(Clone, Message)]
struct Header {
    #[prost(bytes = "vec", tag = "2")]
    user: Vec<u8>,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// etcd's `InternalRaftRequest`, without the requests that change none of the data.
#[derive(Clone, Message)]
struct Request {
    #[prost(message, optional, tag = "100")]
    header: Option<Header>,
    #[prost(oneof = "Change", tags = "4, 5, 6, 7, 8, 9, 10, 11")]
    change: Option<Change>,
    #[prost(
        oneof = "AccountChange",
        tags = "1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204"
    )]
    account_change: Option<AccountChange>,
}

#[derive(Clone, Oneof)]
enum Change {
    #[prost(message, tag = "4")]
    Put(pb::PutRequest),
    #[prost(message, tag = "5")]
    Delete(pb::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(pb::TxnRequest),
    #[prost(message, tag = "7")]
    Compact(pb::CompactionRequest),
    #[prost(message, tag = "8")]
    Grant(pb::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    Revoke(pb::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(pb::AlarmRequest),
    #[prost(message, tag = "11")]
    Checkpoint(()),
}

fn parse(data: Bytes) -> Result<Request, Error> {
    match decode::<V2>(data.clone(), "a request in the log")?.method {
        Some(_) => Ok(Request::default()),
        None => decode(data, "a request in the log"),
    }
}

/// Whether the request changes the remaining time of leases.
pub(super) fn is_checkpoint(data: Bytes) -> Result<bool, Error> {
    Ok(matches!(parse(data)?.change, Some(Change::Checkpoint(()))))
}

/// The request, if it concerns an alarm.
pub(super) fn alarm(data: Bytes) -> Result<Option<pb::AlarmRequest>, Error> {
    match parse(data)?.change {
        Some(Change::Alarm(request)) => Ok(Some(request)),
        _ => Ok(None),
    }
}

/// The command of the entry at `index`; `None` if it changes nothing. `auth` is the state before the entry.
pub(super) fn translate(
    index: u64,
    data: Bytes,
    replay: &Replay,
    accounts: &mut AccountReplay,
    auth: &AuthState,
) -> Result<Option<LogEntry>, Error> {
    let request = parse(data)?;
    let named = request.header.filter(|header| !header.user.is_empty());
    let named = named.map(|Header { user, auth_revision }| Caller {
        user: database::text(user),
        auth_revision,
    });
    let unsupported = |why: &dyn std::fmt::Display| {
        Error::Unsupported(format!(
            "kvorum cannot apply entry {index} of the log ({why}); start the cluster with etcd once more, so that etcd \
             applies it, and stop it with SIGTERM"
        ))
    };
    let command = match (request.change, request.account_change) {
        (Some(Change::Txn(txn)), _) => Some(Command::Txn(
            txn.try_into().map_err(|_| unsupported(&"an unknown operation"))?,
        )),
        (Some(other), _) => command(other, replay),
        // `accounts` must not see a change that etcd has refused.
        (None, Some(change)) if auth.check_admin(named.as_ref()).is_ok() => accounts
            .command(change)
            .map_err(|error| unsupported(&error))?
            .map(Command::Auth),
        (None, _) => None,
    };
    let Some(command) = command else { return Ok(None) };
    let widest = CommandLimits {
        key_bytes_max: limits::KEY_BYTES_CEILING,
        request_bytes_max: usize::MAX,
        txn_ops_max: usize::MAX,
        ..CommandLimits::default()
    };
    if !matches!(command, Command::LeaseGrant { .. }) {
        command.validate(&widest).map_err(|error| unsupported(&error))?;
    }
    let caller = match command {
        // etcd checks these before the log only.
        Command::Compact(_) | Command::SetAlarm { .. } => None,
        // etcd applies these without a user, unless the lease has keys. This user is known and has no permissions.
        Command::LeaseGrant { .. } | Command::LeaseRevoke { .. } => named.or(Some(Caller {
            user: "\0".to_owned(),
            auth_revision: 1,
        })),
        _ => named,
    };
    Ok(Some(LogEntry {
        time_ms: 0,
        origin: Origin::default(),
        once: None,
        caller,
        command,
    }))
}

fn command(change: Change, replay: &Replay) -> Option<Command> {
    Some(match change {
        Change::Txn(_) | Change::Checkpoint(()) => return None,
        Change::Put(put) => Command::Put(put.into()),
        Change::Delete(delete) => Command::DeleteRange(delete.into()),
        Change::Compact(compaction) => Command::Compact(compaction.revision),
        Change::Grant(grant) => Command::LeaseGrant {
            id: grant.id,
            ttl_s: grant.ttl.max(limits::lease_ttl_s_min(replay.election_timeout_ms)),
        },
        Change::Revoke(revoke) => Command::LeaseRevoke {
            id: revoke.id,
            expiry: None,
        },
        Change::Alarm(request) => match (request.action(), schema::alarm(request.alarm())) {
            (AlarmAction::Get, _) | (_, None) => return None,
            (action, Some(alarm)) => Command::SetAlarm {
                alarm,
                member: request.member_id,
                raised: action == AlarmAction::Activate,
            },
        },
    })
}

/// The length of the longest key that a command may put.
pub(super) fn key_bytes(command: &Command) -> usize {
    fn of_txn(txn: &TxnRequest) -> usize {
        let lengths = txn.success.iter().chain(&txn.failure).map(|op| match op {
            RequestOp::Put(put) => put.key.len(),
            RequestOp::Txn(nested) => of_txn(nested),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => 0,
        });
        lengths.max().unwrap_or(0)
    }
    match command {
        Command::Put(put) => put.key.len(),
        Command::Txn(txn) => of_txn(txn),
        _ => 0,
    }
}
