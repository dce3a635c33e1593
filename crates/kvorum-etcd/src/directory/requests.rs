//! Translates the requests in etcd's log into commands.
//!
//! The log also has the requests that etcd refused when it applied them. The state machine refuses the same ones, because it
//! follows etcd's rules for permissions, leases and alarms. A quota does not matter: etcd applies a write that exceeds it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kvorum_model::{
    AuthCommand, Caller, Command, CommandLimits, Envelope, KeyRange, Origin, RequestOp, Secret, TxnRequest,
    limits,
};
use kvorum_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use prost::{Message, Oneof};

use super::Replay;
use crate::schema::{self, decode};
use crate::{Error, damaged, database};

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
    #[prost(
        oneof = "Change",
        tags = "4, 5, 6, 7, 8, 9, 10, 11, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204"
    )]
    change: Option<Change>,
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
    #[prost(message, tag = "1000")]
    EnableAuth(()),
    #[prost(message, tag = "1011")]
    DisableAuth(()),
    #[prost(message, tag = "1100")]
    AddUser(pb::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    DeleteUser(pb::AuthUserDeleteRequest),
    #[prost(message, tag = "1103")]
    SetPassword(pb::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    GrantRole(pb::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    RevokeRole(pb::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1200")]
    AddRole(pb::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    DeleteRole(pb::AuthRoleDeleteRequest),
    #[prost(message, tag = "1203")]
    GrantPermission(pb::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RevokePermission(pb::AuthRoleRevokePermissionRequest),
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

/// The command of the entry at `index`; `None` if it changes nothing.
pub(super) fn translate(index: u64, data: Bytes, replay: &Replay) -> Result<Option<Envelope>, Error> {
    let Request { header, change } = parse(data)?;
    let unsupported = |why: &dyn std::fmt::Display| {
        Error::Unsupported(format!(
            "kvorum cannot apply entry {index} of the log ({why}); start the cluster with etcd once more, so that etcd \
             applies it, and stop it with SIGTERM"
        ))
    };
    let command = match change {
        Some(Change::Txn(txn)) => {
            Command::Txn(txn.try_into().map_err(|_| unsupported(&"an unknown operation"))?)
        }
        Some(other) => match command(other, replay)? {
            Some(command) => command,
            None => return Ok(None),
        },
        None => return Ok(None),
    };
    let widest = CommandLimits {
        key_bytes_max: limits::KEY_BYTES_CEILING,
        request_bytes_max: usize::MAX,
        txn_ops_max: usize::MAX,
        ..CommandLimits::default()
    };
    if !matches!(command, Command::LeaseGrant { .. }) {
        command.validate(&widest).map_err(|error| unsupported(&error))?;
    }
    let named = header.filter(|header| !header.user.is_empty());
    let named = named.map(|Header { user, auth_revision }| Caller {
        user: database::text(user),
        auth_revision,
    });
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
    Ok(Some(Envelope {
        time_ms: 0,
        origin: Origin::default(),
        session: None,
        caller,
        command,
    }))
}

fn command(change: Change, replay: &Replay) -> Result<Option<Command>, Error> {
    let auth = Command::Auth;
    Ok(Some(match change {
        Change::Txn(_) | Change::Checkpoint(()) => return Ok(None),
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
            (AlarmAction::Get, _) | (_, None) => return Ok(None),
            (action, Some(alarm)) => Command::SetAlarm {
                alarm,
                member: request.member_id,
                raised: action == AlarmAction::Activate,
            },
        },
        Change::EnableAuth(()) => auth(AuthCommand::Enable),
        Change::DisableAuth(()) => auth(AuthCommand::Disable),
        Change::AddUser(user) => {
            let no_password = user.options.is_some_and(|options| options.no_password);
            let password = if no_password {
                Secret::default()
            } else if user.hashed_password.is_empty() {
                hash(&user.password, replay)?
            } else {
                logged_hash(&user.hashed_password)
                    .ok_or_else(|| damaged("a password in the log is malformed"))?
            };
            auth(AuthCommand::UserAdd {
                name: user.name,
                password,
                no_password,
            })
        }
        Change::DeleteUser(user) => auth(AuthCommand::UserDelete { name: user.name }),
        Change::SetPassword(user) => {
            let password = match user.hashed_password.is_empty() && !user.password.is_empty() {
                true => Some(hash(&user.password, replay)?),
                false => logged_hash(&user.hashed_password),
            };
            // This hash can come from a client. etcd refuses a malformed one when it applies the entry.
            let Some(password) = password else { return Ok(None) };
            auth(AuthCommand::UserChangePassword {
                name: user.name,
                password,
            })
        }
        Change::GrantRole(grant) => auth(AuthCommand::UserGrantRole {
            name: grant.user,
            role: grant.role,
        }),
        Change::RevokeRole(grant) => auth(AuthCommand::UserRevokeRole {
            name: grant.name,
            role: grant.role,
        }),
        Change::AddRole(role) => auth(AuthCommand::RoleAdd { name: role.name }),
        Change::DeleteRole(role) => auth(AuthCommand::RoleDelete { name: role.role }),
        Change::GrantPermission(grant) => match grant.perm.and_then(schema::permission) {
            Some(permission) => auth(AuthCommand::RoleGrantPermission {
                name: grant.name,
                permission,
            }),
            None => return Ok(None),
        },
        Change::RevokePermission(grant) => auth(AuthCommand::RoleRevokePermission {
            name: grant.role,
            range: KeyRange {
                key: grant.key,
                end: grant.range_end,
            },
        }),
    }))
}

/// etcd 3.4 logs the password itself, which may be empty.
fn hash(password: &str, replay: &Replay) -> Result<Secret, Error> {
    let hash = bcrypt::hash(password, replay.bcrypt_cost);
    let hash = hash.map_err(|_| damaged("a password in the log is malformed"))?;
    Ok(Secret(hash.into()))
}

/// Later versions log the hash, in base64. Go's decoder skips line ends.
fn logged_hash(base64: &str) -> Option<Secret> {
    let hash = STANDARD.decode(base64.replace(['\r', '\n'], "")).ok()?;
    Some(Secret(hash.into()))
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn stored_hash(change: Change) -> Option<String> {
        let Command::Auth(
            AuthCommand::UserAdd { password, .. } | AuthCommand::UserChangePassword { password, .. },
        ) = command(change, &Replay::new(1000, 4)).unwrap()?
        else {
            panic!("the command sets no password");
        };
        Some(String::from_utf8(password.0.into()).unwrap())
    }

    #[test]
    fn passwords_in_the_log_are_read_as_etcd_reads_them() {
        let empty = stored_hash(Change::AddUser(pb::AuthUserAddRequest::default()));
        assert!(bcrypt::verify("", &empty.unwrap()).unwrap());
        let set = |base64: &str| {
            stored_hash(Change::SetPassword(pb::AuthUserChangePasswordRequest {
                hashed_password: base64.to_owned(),
                ..Default::default()
            }))
        };
        assert_eq!(set("aGFz\naA==\n").as_deref(), Some("hash"));
        assert_eq!(set("$2a$10$not base64"), None);
    }
}
