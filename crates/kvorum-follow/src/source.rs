//! The calls to the source.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use kvorum_client::proto::etcd::{self, AlarmMember, AlarmType};
use kvorum_client::{
    Client, Code, Credentials, Error, Op, Options, TlsOptions, Txn, WatchOptions, Watcher, prefix_range,
};
use kvorum_model::Revision;
use kvorum_mvcc::exchange::Accounts;

use crate::Failure;

/// The limit of a call that takes no longer in a large store.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The limit of a hash or a snapshot.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Questions about leases that are asked at once.
const QUESTIONS_MAX: usize = 64;
/// A key for reads whose result does not matter.
const ANY_KEY: &str = "kvorum-follow";

/// How to reach the source.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct FollowOptions {
    /// The client URLs of its members.
    pub endpoints: Vec<String>,
    /// The certificates for them.
    pub tls: TlsOptions,
    /// A user with the role `root`, if authentication is on and no certificate names one.
    pub credentials: Option<Credentials>,
}

impl FollowOptions {
    /// Checks the form of the endpoints, and reads the certificates.
    pub fn validate(&self) -> Result<(), String> {
        Etcd::new(self, &self.endpoints).map(drop)
    }

    /// The source's cluster ID.
    pub async fn cluster_id(&self) -> Result<u64, String> {
        let header = Etcd::new(self, &self.endpoints)?.header().await;
        Ok(header.map_err(|error| describe(&error))?.cluster_id)
    }

    /// Writes a snapshot of the source to `out`.
    pub async fn snapshot(&self, out: &mut impl Write) -> Result<(), String> {
        let saved = Etcd::new(self, &self.endpoints)?
            .patient
            .default_snapshot(out)
            .await;
        saved.map(drop).map_err(|error| describe(&error))
    }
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
    patient: Client,
}

/// The trouble with a source that refuses the follower.
pub(crate) const REFUSED: &str = "etcd has authentication on, and refuses this follower; give a user with the role root and its \
                                  password in --follow-user, or its certificate in --follow-cert";

fn describe(error: &Error) -> String {
    let (text, refusals) = (
        error.to_string(),
        ["permission denied", "user name is empty", "authentication failed"],
    );
    match matches!(error, Error::Rejected { .. }) && refusals.iter().any(|words| text.contains(words)) {
        true => REFUSED.to_owned(),
        false => text,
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

fn is_compacted(error: &Error) -> bool {
    matches!(error, Error::Rejected { message, .. } if message.ends_with("has been compacted"))
}

impl Etcd {
    /// A client for some of the endpoints in `options`.
    pub fn new(options: &FollowOptions, endpoints: &[String]) -> Result<Etcd, String> {
        let client = |timeout, attempt_timeout| {
            let with = Options {
                endpoints: endpoints.to_vec(),
                timeout,
                attempt_timeout,
                sessions: false,
                credentials: options.credentials.clone(),
            };
            Client::over_tls(with, &options.tls).map_err(|error| error.to_string())
        };
        Ok(Etcd {
            client: client(TIMEOUT, TIMEOUT / 2)?,
            patient: client(LONG_TIMEOUT, LONG_TIMEOUT)?,
        })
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

    async fn header(&self) -> Result<etcd::ResponseHeader, Error> {
        self.read_at(0).await
    }

    /// The newest revision. Fails unless this is the cluster `cluster`, and it has the revision `known`.
    pub async fn revision(&self, cluster: u64, known: Revision) -> Result<Revision, Failure> {
        let header = self.header().await?;
        if header.cluster_id != cluster {
            return Err(Failure::Trouble(format!(
                "--follow names etcd's cluster {:x}, but the data is from {cluster:x}; if etcd was restored, follow anew with an \
                 empty data directory",
                header.cluster_id
            )));
        }
        match header.revision < known {
            true => Err(Failure::Lost(format!(
                "etcd no longer has revision {known}, so it was restored"
            ))),
            false => Ok(header.revision),
        }
    }

    /// Whether the source is a kvorum, which serves no reads during an alarm CORRUPT.
    pub async fn is_kvorum(&self) -> bool {
        self.client.status().await.is_ok()
    }

    /// Watches all keys.
    pub fn watch(&self, start_revision: Revision) -> Watcher {
        let (key, range_end) = prefix_range(b"");
        self.client.watch(WatchOptions {
            key,
            range_end,
            start_revision,
            ..WatchOptions::default()
        })
    }

    /// The revision of the last compaction, if that is above `known`.
    pub async fn compacted_above(&self, known: Revision) -> Result<Option<Revision>, Error> {
        match self.read_at(known.max(1)).await {
            Err(error) if is_compacted(&error) => {}
            other => return other.map(|_| None),
        }
        // Only a refused watch tells the revision. Another member may not have the compaction yet.
        let mut watcher = self.watch(known.max(1));
        let refusal = async { watcher.next().await.and(watcher.next().await) };
        match tokio::time::timeout(TIMEOUT, refusal).await {
            Ok(Err(Error::Compacted { compact_revision })) => Ok(Some(compact_revision)),
            _ => Ok(None),
        }
    }

    /// The hash up to a revision; 0 is the newest. `None` if the revision is compacted.
    pub async fn hash(&self, revision: Revision) -> Result<Option<Hash>, Error> {
        let answer = match self.patient.hash_kv(revision).await {
            Err(error) if is_compacted(&error) => return Ok(None),
            answer => answer?,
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
        self.patient
            .default_snapshot(&mut file)
            .await
            .map_err(|error| failed(&error))?;
        let accounts = kvorum_etcd::Database::open(file).and_then(|database| database.accounts());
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
            false => self.client.disarm(alarm).await.map(drop),
        }
    }

    /// Whether a write is refused because of an alarm CORRUPT. The write would change nothing.
    pub async fn refuses_writes(&self) -> Result<bool, Error> {
        match self
            .client
            .commit(Txn::new().otherwise(Op::delete(ANY_KEY)))
            .await
        {
            Err(error) if error.to_string().contains("corrupt cluster") => Ok(true),
            other => other.map(|_| false),
        }
    }
}
