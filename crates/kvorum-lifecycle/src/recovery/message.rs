//! The one call of a recovery, `kvorum.v1.PeerRecovery/Ask`. Question and answer are JSON in a `google.protobuf.BytesValue`, so
//! that the journal and the wire share one form.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::recovery::history::History;
use kvorum_datadir::recovery::journal::Dataset;
use kvorum_datadir::recovery::protocol::{Objection, Role, Seat, Seats, Standing, Uuid};
use kvorum_mvcc::follow::Following;
use kvorum_mvcc::{ClusterState, site};
use kvorum_proto::OUTCOME;
use kvorum_raft::Configuration;
use kvorum_replica::ReplicaStatus;
use kvorum_replica::discovery::{Content, Size};
use kvorum_runtime::peers::dial::{Calls, explained, reply_within, unary};
use kvorum_runtime::peers::questions::{self, Questions};
use serde::{Deserialize, Serialize};
use tonic::{Code, Request, Response};

use super::policy::Policy;

/// Peer addresses by the names of their members.
pub(crate) type Addresses = BTreeMap<String, String>;

/// No question changes a member's data by itself, so a caller who is no peer of that member can do no harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Question {
    Report,
    /// The member also reads its files if it waits, looks for a proposal, and asks its own peers at once.
    Attend,
    /// The report also has an [`Inspection`].
    Inspect,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) standing: Standing,
    pub(crate) token: String,
    pub(crate) data_dir: String,
    /// Its setting `backup-to`, which may be empty.
    pub(crate) backup_to: String,
    pub(crate) data: Data,
    pub(crate) kept: Option<Dataset>,
    /// The members that it asks.
    pub(crate) peers: BTreeSet<String>,
    /// The cluster ID that its clients see.
    pub(crate) cluster_id: Option<u64>,
    pub(crate) free_log_bytes: Option<u64>,
    pub(crate) free_store_bytes: Option<u64>,
    /// The size of its store on the disk, while it receives its first snapshot.
    pub(crate) received_bytes: Option<u64>,
    /// Its settings for a first start, which a successor outranks.
    pub(crate) stale_settings: Vec<String>,
    /// The content of its file `recovery/visit`.
    pub(crate) visit: Option<u128>,
    /// The recovery that it was asked to host, until that is decided or withdrawn.
    pub(crate) proposal: Option<Uuid>,
    /// Why it has withdrawn its last proposal.
    pub(crate) objection: Option<Objection>,
    /// The highest feature level of its binary.
    pub(crate) supported_level: u32,
    pub(crate) inspection: Option<Inspection>,
}

impl Report {
    /// Where this member has `dataset`, on its own machine.
    pub(crate) fn dir_of(&self, dataset: &Dataset) -> String {
        match &dataset.aside {
            Some(aside) => format!("{}/{aside}", self.data_dir),
            None => self.data_dir.clone(),
        }
    }
}

/// What only the command needs, and what would cost too much in every report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Inspection {
    /// It is `None` without usable data.
    pub(crate) policy: Option<Policy>,
    /// Why the member could not set its data aside.
    pub(crate) obstacle: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Data {
    /// The member has not received the state of a cluster.
    #[default]
    Empty,
    /// The member is starting or stopping.
    Unread,
    Unreadable(String),
    /// The files of the running member are gone, so a stop would lose what it has.
    Deleted,
    Usable(Box<ReplicaReport>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub(crate) dataset: Dataset,
    pub(crate) term: u64,
    pub(crate) feature_level: u32,
    /// It is empty if the member does not know the names of all voters.
    pub(crate) seats: Seats,
    pub(crate) size: Option<usize>,
    /// It is `None` while the member waits.
    pub(crate) running: Option<RunningReport>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RunningReport {
    pub(crate) leads: bool,
    pub(crate) is_ready: bool,
    pub(crate) has_auth: bool,
    pub(crate) client_urls: Vec<String>,
    pub(crate) sites: SiteReport,
    /// Whether it has found another cluster, or another history, in its backup location.
    #[serde(default)]
    pub(crate) has_foreign_backup: bool,
    /// The free space on its store's disk at which it refuses writes.
    pub(crate) reserve_bytes: u64,
}

/// The place of a cluster among its sites.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SiteReport {
    /// Whether it is a standby, is fenced, or is in a switchover.
    pub(crate) takes_no_writes: bool,
    /// The client URLs of the other sites, by their IDs.
    pub(crate) others: BTreeMap<site::SiteId, Vec<String>>,
}

impl SiteReport {
    pub(crate) fn of(following: Option<&Following>) -> SiteReport {
        match following.and_then(|following| following.site.as_ref()) {
            Some(site) => SiteReport {
                takes_no_writes: site.role != site::Role::Writer,
                others: site
                    .others
                    .iter()
                    .map(|other| (other.id, other.urls.clone()))
                    .collect(),
            },
            None => SiteReport {
                takes_no_writes: following.is_some_and(Following::is_active),
                others: BTreeMap::new(),
            },
        }
    }
}

impl Data {
    pub(super) fn of_running(handle: &ReplicaHandle, history: History) -> Data {
        if handle.lost_files().is_some() {
            return Data::Deleted;
        }
        if let Some(damage) = handle.damage() {
            return Data::Unreadable(damage);
        }
        let status = handle.status();
        let record = status.cluster.members.get(&status.id);
        let running = RunningReport {
            leads: status.connected && status.leader == status.id,
            is_ready: status.connected && status.is_published && handle.is_ready(),
            has_auth: handle.state().auth().is_enabled(),
            client_urls: record
                .map(|record| record.client_urls.clone())
                .unwrap_or_default(),
            sites: SiteReport::of(handle.state().following().as_deref()),
            has_foreign_backup: handle.noted().is_backup_foreign(),
            reserve_bytes: handle.noted().reserve_bytes(),
        };
        Data::of(&status, Dataset::of(&status, history), Some(running))
    }

    pub(super) fn of(status: &ReplicaStatus, dataset: Dataset, running: Option<RunningReport>) -> Data {
        if !Content::of(status).has_state {
            return Data::Empty;
        }
        Data::Usable(Box::new(ReplicaReport {
            dataset,
            term: status.term,
            feature_level: status.cluster.feature_level,
            seats: seats(&status.configuration, &status.cluster),
            size: Size::of(&status.cluster).map(Size::get),
            running,
        }))
    }

    pub(crate) fn replica(&self) -> Option<&ReplicaReport> {
        match self {
            Data::Usable(replica) => Some(replica),
            _ => None,
        }
    }

    pub(crate) fn running(&self) -> Option<&RunningReport> {
        self.replica()?.running.as_ref()
    }
}

/// They are empty unless all voters have a record.
pub(crate) fn seats(configuration: &Configuration, cluster: &ClusterState) -> Seats {
    if !configuration
        .voters
        .iter()
        .all(|id| cluster.members.contains_key(id))
    {
        return Seats::new();
    }
    let named = cluster.members.values().filter(|member| !member.name.is_empty());
    let seats = named.filter_map(|member| {
        let role = if configuration.is_voter(member.id) {
            Role::Voter
        } else if member.promote_when_ready {
            Role::Newcomer
        } else {
            Role::Learner
        };
        let address = member.peer_addresses.first()?.clone();
        Some((member.name.clone(), Seat { address, role }))
    });
    seats.collect()
}

/// Why a member has sent no report.
#[derive(Clone, Debug)]
pub(crate) enum NoReport {
    /// A kvorum runs there, but does not offer the call.
    Unsupported,
    Failed(String),
}

/// Asks all members at once. Each result comes with the member's name.
pub(crate) fn ask_all(
    calls: &Calls,
    addresses: Addresses,
    question: Question,
    timeout: Duration,
) -> Questions<(String, Result<Report, NoReport>)> {
    questions::ask_all(addresses, |(name, address)| {
        let calls = calls.clone();
        async move {
            let answer = match ask(&calls, &address, question, timeout).await {
                // A stale address may lead to another member, whose answer must not count twice.
                Ok(report) if report.standing.name != name => Err(NoReport::Failed(format!(
                    "{} answers at {address}",
                    report.standing.name
                ))),
                answer => answer,
            };
            (name, answer)
        }
    })
}

async fn ask(
    calls: &Calls,
    address: &str,
    question: Question,
    timeout: Duration,
) -> Result<Report, NoReport> {
    let request = Request::new(serde_json::to_vec(&question).expect("a question has no map"));
    let call = async {
        let channel = calls.channel(address).await?;
        reply_within(timeout, unary(channel, "/kvorum.v1.PeerRecovery/Ask", request)).await
    };
    let response: Response<Vec<u8>> = call.await.map_err(|status| {
        // A waiting member answers an unknown service with the reason for its wait, and with an outcome.
        match status.code() == Code::Unimplemented || status.metadata().contains_key(OUTCOME) {
            true => NoReport::Unsupported,
            false => NoReport::Failed(explained(status).message().to_owned()),
        }
    })?;
    serde_json::from_slice(response.get_ref()).map_err(|_| NoReport::Unsupported)
}
