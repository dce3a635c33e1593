//! The calls to the source.

pub(crate) mod metrics;

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use kvorum_client::proto::EtcdError;
use kvorum_client::proto::etcd::{self, AlarmMember, AlarmType};
use kvorum_client::{
    Bytes, Client, Code, Credentials, Error, Op, Options, Txn, WatchOptions, Watcher, prefix_range,
};
use kvorum_model::Revision;
use kvorum_mvcc::exchange::Accounts;
use kvorum_options::standby::StandbyOptions;

use crate::continuity::Position;
use crate::{Failure, promotion};

/// How long a call may make no progress, if it takes no longer in a large store.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The limit of a hash.
const LONG_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Questions about leases that are asked at once.
const QUESTIONS_MAX: usize = 64;
/// A key for reads whose result does not matter.
const ANY_KEY: &str = "kvorum-follow";

/// Checks the form of the endpoints, and reads the certificates.
pub fn validate(options: &StandbyOptions) -> Result<(), String> {
    Etcd::new(options, &options.endpoints).map(drop)
}

/// The source's cluster ID.
pub fn cluster_id(options: &StandbyOptions) -> BoxFuture<'_, Result<u64, String>> {
    Box::pin(async move {
        let header = Etcd::new(options, &options.endpoints)?.header().await;
        Ok(header.map_err(|error| describe(&error))?.cluster_id)
    })
}

/// Fails if the source has an alarm CORRUPT: its data is then damaged, or older than that of a promoted standby.
pub fn check_unfenced(options: &StandbyOptions) -> BoxFuture<'_, Result<(), String>> {
    Box::pin(async move {
        let fences = Etcd::new(options, &options.endpoints)?.corrupt().await;
        let fences = fences.map_err(|error| describe(&error))?;
        promotion::check_fences(0, 0, &fences).map_err(|failure| failure.to_string())
    })
}

/// Writes a snapshot of the source to `out`.
pub async fn snapshot(options: &StandbyOptions, out: &mut impl Write) -> Result<(), String> {
    let saved = Etcd::new(options, &options.endpoints)?.snapshot(out).await;
    saved.map_err(|error| describe(&error))
}

fn connect(options: &StandbyOptions) -> Result<Client, Error> {
    connect_with(options, TIMEOUT / 2)
}

pub(crate) fn connect_with(options: &StandbyOptions, attempt_timeout: Duration) -> Result<Client, Error> {
    let client = Options {
        endpoints: options.endpoints.clone(),
        timeout: TIMEOUT,
        attempt_timeout,
        sessions: false,
        credentials: options.user.clone().map(|user| Credentials {
            user: user.name,
            password: user.password.unwrap_or_default(),
        }),
    };
    Ok(Client::over_tls(client, &options.tls)?.patient())
}

/// The state of the source, read linearizably.
pub(crate) struct Sighting {
    pub revision: Revision,
    pub position: Position,
    /// The members in its alarms CORRUPT.
    pub fences: Vec<u64>,
}

/// The source's HashKV.
pub(crate) struct Hash {
    pub revision: Revision,
    /// 0 for none.
    pub compacted: Revision,
    pub hash: u32,
}

#[derive(Clone)]
pub(crate) struct Etcd {
    client: Client,
    options: Arc<StandbyOptions>,
}

/// The trouble with a source that refuses the standby.
pub(crate) const REFUSED: &str = "etcd has authentication on, and refuses this standby; give a user with the role root and its \
                                  password in --standby-user, or its certificate in --standby-cert";

fn describe(error: &Error) -> String {
    let refusals = [
        EtcdError::PermissionDenied,
        EtcdError::NoUser,
        EtcdError::AuthenticationFailed,
    ];
    match refusals.into_iter().any(|refusal| error.is(refusal)) {
        true => REFUSED.to_owned(),
        false => error.to_string(),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Compacted { compact_revision } => Failure::Lost(format!(
                "etcd has compacted its history to revision {compact_revision} before this cluster had it, or was restored"
            )),
            error => Failure::Trouble(describe(&error)),
        }
    }
}

fn unless_compacted<T>(answer: Result<T, Error>) -> Result<Option<T>, Error> {
    match answer {
        Err(error) if error.is(EtcdError::Compacted) => Ok(None),
        answer => answer.map(Some),
    }
}

fn position(status: &etcd::StatusResponse) -> Position {
    Position {
        term: status.raft_term,
        index: status.raft_index,
    }
}

/// The member in an error of a status, if that is like `memberID:7 alarm:CORRUPT`. etcd omits the ID 0.
pub(crate) fn fence_in(error: &str) -> Option<u64> {
    let member = error.split([':', ' ']).find_map(|word| word.parse().ok());
    error.contains("CORRUPT").then_some(member.unwrap_or(0))
}

impl Etcd {
    /// A client for some of the endpoints in `options`.
    pub fn new(options: &StandbyOptions, endpoints: &[String]) -> Result<Etcd, String> {
        let mut options = options.clone();
        options.endpoints = endpoints.to_vec();
        Ok(Etcd {
            client: connect(&options).map_err(|error| error.to_string())?,
            options: Arc::new(options),
        })
    }

    /// A client for one long call, at a member that has caught up. Its token is new, and no timeout of another call closes its connection.
    async fn dedicated(&self) -> Result<Client, Error> {
        let client = connect(&self.options)?;
        client.get(ANY_KEY).await?;
        Ok(client)
    }

    async fn snapshot(&self, out: &mut impl Write) -> Result<(), Error> {
        self.dedicated().await?.default_snapshot(out).await.map(drop)
    }

    /// The header of a linearizable read at a revision; 0 is the newest.
    async fn read_at(&self, revision: Revision) -> Result<etcd::ResponseHeader, Error> {
        let request = etcd::RangeRequest {
            key: ANY_KEY.into(),
            revision,
            count_only: true,
            ..Default::default()
        };
        let header = self.client.range(request).await?.header;
        header.ok_or_else(|| Error::Protocol("a response has no header".to_owned()))
    }

    pub async fn header(&self) -> Result<etcd::ResponseHeader, Error> {
        self.read_at(0).await
    }

    /// Fails unless this is the cluster `cluster`, and it has the revision `known`.
    pub async fn look(&self, cluster: u64, known: Revision) -> Result<Sighting, Failure> {
        let header = self.header().await?;
        if header.cluster_id != cluster {
            return Err(Failure::Trouble(format!(
                "--standby-of names etcd's cluster {:x}, but the data is from {cluster:x}; if etcd was restored, keep this data \
                 directory, and begin a new standby with another one",
                header.cluster_id
            )));
        }
        if header.revision < known {
            return Err(Failure::Lost(format!(
                "etcd no longer has revision {known}, so it was restored"
            )));
        }
        // After the read, the same member has applied every earlier alarm. Unlike a list of alarms, its status costs no log entry.
        let status = self.status().await?;
        let fences = match status.header.is_some_and(|of| of.member_id == header.member_id) {
            true => status.errors.iter().filter_map(|error| fence_in(error)).collect(),
            false => self.corrupt().await?,
        };
        Ok(Sighting {
            revision: header.revision,
            position: position(&status),
            fences,
        })
    }

    pub async fn status(&self) -> Result<etcd::StatusResponse, Error> {
        self.client.etcd_status().await
    }

    /// Whether the source has kvorum's own API; `None` if its answer does not tell.
    pub async fn is_kvorum(&self) -> Option<bool> {
        match self.client.status().await {
            Ok(_) => Some(true),
            Err(Error::Rejected {
                code: Code::Unimplemented,
                ..
            }) => Some(false),
            Err(_) => None,
        }
    }

    /// The position of any member of the cluster `cluster`, which may lag. `None` if none answers.
    pub async fn position(&self, cluster: u64) -> Option<Position> {
        let status = self.status().await.ok()?;
        (status.header?.cluster_id == cluster).then(|| position(&status))
    }

    pub async fn members(&self) -> Result<Vec<etcd::Member>, Error> {
        Ok(self.client.etcd_member_list(false).await?.members)
    }

    /// Reads a key at a revision. `None` if that is compacted.
    pub async fn get_at(&self, key: Bytes, revision: Revision) -> Result<Option<etcd::RangeResponse>, Error> {
        let request = etcd::RangeRequest {
            key,
            revision,
            ..Default::default()
        };
        unless_compacted(self.client.range(request).await)
    }

    /// The number of keys at a revision. `None` if that is compacted.
    pub async fn count_at(&self, revision: Revision) -> Result<Option<i64>, Error> {
        let (key, range_end) = prefix_range(b"");
        let request = etcd::RangeRequest {
            key,
            range_end,
            revision,
            count_only: true,
            ..Default::default()
        };
        // A count takes long in a large store. As a transaction, it is sent only once.
        let request = Some(etcd::request_op::Request::RequestRange(request));
        let txn = etcd::TxnRequest {
            success: vec![etcd::RequestOp { request }],
            ..Default::default()
        };
        let client = self.dedicated().await?.with_timeout(LONG_TIMEOUT);
        let Some(mut answer) = unless_compacted(client.txn(txn).await)? else {
            return Ok(None);
        };
        match answer.responses.pop().and_then(|op| op.response) {
            Some(etcd::response_op::Response::ResponseRange(range)) => Ok(Some(range.count)),
            _ => Err(Error::Protocol(
                "a transaction has no answer for its range".to_owned(),
            )),
        }
    }

    /// Watches all keys.
    pub fn watch(&self, start_revision: Revision) -> Watcher {
        let (key, range_end) = prefix_range(b"");
        self.client.watch_in_fragments(WatchOptions {
            key,
            range_end,
            start_revision,
            ..WatchOptions::default()
        })
    }

    /// The revision of the last compaction, if that is above `known`.
    pub async fn compacted_above(&self, known: Revision) -> Result<Option<Revision>, Error> {
        match self.read_at(known.max(1)).await {
            Err(error) if error.is(EtcdError::Compacted) => {}
            other => return other.map(|_| None),
        }
        // Only a refused watch tells the revision.
        let mut watcher = self.watch(known.max(1));
        let refusal = async { watcher.next().await.and(watcher.next().await) };
        match tokio::time::timeout(TIMEOUT, refusal).await {
            Ok(Err(Error::Compacted { compact_revision })) => Ok(Some(compact_revision)),
            _ => Err(Error::Unavailable {
                message: "etcd has not told the revision of its compaction".to_owned(),
            }),
        }
    }

    /// The hash up to a revision; 0 is the newest. `None` if the revision is compacted.
    pub async fn hash(&self, revision: Revision) -> Result<Option<Hash>, Error> {
        let client = self.dedicated().await?.with_timeout(LONG_TIMEOUT);
        let Some(answer) = unless_compacted(client.hash_kv_once(revision).await)? else {
            return Ok(None);
        };
        let newest = answer.header.map_or(0, |header| header.revision);
        Ok(Some(Hash {
            revision: if revision == 0 { newest } else { revision },
            compacted: answer.compact_revision.max(0),
            hash: answer.hash,
        }))
    }

    /// The IDs of all leases, read linearizably. The client must have one endpoint.
    pub async fn leases(&self) -> Result<Vec<i64>, Error> {
        // A member lists what it has. After a linearizable read, that is all.
        self.header().await?;
        Ok(self
            .client
            .leases()
            .await?
            .leases
            .iter()
            .map(|lease| lease.id)
            .collect())
    }

    /// The granted TTL of each lease; 0 if it has ended.
    pub async fn ttls(&self, ids: Vec<i64>) -> Result<Vec<(i64, i64)>, Error> {
        let ask = async |id| Ok((id, self.client.lease_time_to_live(id, false).await?.granted_ttl));
        stream::iter(ids)
            .map(ask)
            .buffered(QUESTIONS_MAX)
            .try_collect()
            .await
    }

    /// Whether authentication is on, and the revision of users and roles. etcd 3.4 does not tell.
    pub async fn auth_status(&self) -> Result<Option<(bool, u64)>, Error> {
        match self.client.auth_status(etcd::AuthStatusRequest {}).await {
            Ok(status) => Ok(Some((status.enabled, status.auth_revision.max(1)))),
            Err(Error::Rejected {
                code: Code::Unimplemented,
                ..
            }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether there is a user or a role.
    pub async fn has_accounts(&self) -> Result<bool, Error> {
        let users = self.client.user_list(etcd::AuthUserListRequest {}).await?.users;
        let roles = self.client.role_list(etcd::AuthRoleListRequest {}).await?.roles;
        Ok(!users.is_empty() || !roles.is_empty())
    }

    /// Users and roles. Only a snapshot has the hashes of passwords, so this downloads one into `scratch`.
    pub async fn accounts(&self, scratch: &Path) -> Result<Accounts, Failure> {
        let failed = |error: &dyn std::fmt::Display| {
            Failure::Trouble(format!("cannot read etcd's users from a snapshot: {error}"))
        };
        let mut file = tempfile::tempfile_in(scratch).map_err(|error| failed(&error))?;
        self.snapshot(&mut file).await.map_err(|error| failed(&error))?;
        let accounts = kvorum_etcd_files::Database::open(file).and_then(|database| database.accounts());
        accounts.map_err(|error| failed(&error))
    }

    /// The members in the alarms CORRUPT.
    pub async fn corrupt(&self) -> Result<Vec<u64>, Error> {
        let alarms = self.client.alarms().await?.alarms.into_iter();
        Ok(alarms
            .filter(|alarm| alarm.alarm() == AlarmType::Corrupt)
            .map(|alarm| alarm.member_id)
            .collect())
    }

    /// Raises or disarms the alarm CORRUPT for a member.
    pub async fn set_corrupt(&self, member_id: u64, is_raised: bool) -> Result<(), Error> {
        let alarm = AlarmMember {
            member_id,
            alarm: AlarmType::Corrupt.into(),
        };
        match is_raised {
            true => self.client.raise_alarm(alarm).await.map(drop),
            false => self.client.disarm_once(alarm).await.map(drop),
        }
    }

    /// Whether a write is refused because of an alarm CORRUPT. The write would change nothing.
    pub async fn refuses_writes(&self) -> Result<bool, Error> {
        match self
            .client
            .commit(Txn::new().otherwise(Op::delete(ANY_KEY)))
            .await
        {
            Err(error) if EtcdError::Corrupt.is_in(&error.to_string()) => Ok(true),
            other => other.map(|_| false),
        }
    }
}
