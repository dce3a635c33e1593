//! A member's part in the recovery of its cluster: it reports, asks its peers, and carries out the steps of the
//! [`protocol`](kvorum_datadir::recovery::protocol).
//!
//! A running member only [watches](Participant::watch) for a reason to stop. A stopped one [settles](Participant::settle) before
//! each start, with the lock of its directory.

pub(crate) mod message;
pub(crate) mod policy;
mod steps;
mod trial;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kvorum_api::audit::Audit;
use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::grpc::service::Service;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::aside::is_aside;
use kvorum_datadir::free::Free;
use kvorum_datadir::identity::Identity;
use kvorum_datadir::moves::entries;
use kvorum_datadir::placement::{log_dir, store_dir};
use kvorum_datadir::read_identity;
use kvorum_datadir::recovery::history::History;
use kvorum_datadir::recovery::journal::{self, Journal, PROPOSAL, Proposal, VISIT};
use kvorum_datadir::recovery::protocol::{Objection, Standing, Uuid};
use kvorum_mvcc::{FEATURE_LEVEL, LsmStore, Reader};
use kvorum_options::{InitialMember, MemberOptions, StartMode};
use kvorum_runtime::peers::dial::Calls;
use tokio::sync::Notify;
use tonic::{Request, Response, Status};

use self::message::{Addresses, Data, Inspection, Question, Report, ask_all};
use self::policy::Policy;
pub(crate) use self::steps::Settled;

/// How long a member waits for a silent peer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Clones share their state.
#[derive(Clone)]
pub(crate) struct Participant {
    options: Arc<MemberOptions>,
    calls: Calls,
    audit: Audit,
    memory: Arc<Mutex<Memory>>,
    wake: Arc<Notify>,
}

#[derive(Default)]
struct Memory {
    running: Option<(ReplicaHandle, Reader<LsmStore>)>,
    /// What the files with this identity had when they were read. A start of the replica outdates it.
    stored: Option<(Identity, Data)>,
    /// The users and settings in those files.
    stored_policy: Option<Policy>,
    /// Whether a recovery may be under way. Otherwise, a start spends no time on reading the files twice.
    is_attending: bool,
    objection: Option<Objection>,
}

impl Participant {
    pub(crate) fn new(options: &MemberOptions, calls: Calls, audit: Audit) -> Participant {
        Participant {
            options: Arc::new(options.clone()),
            calls,
            audit,
            memory: Arc::default(),
            wake: Arc::default(),
        }
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("no panic while held")
    }

    /// Whether a member takes part in recoveries. A port that serves clients never offers them.
    pub(crate) fn is_offered(options: &MemberOptions) -> bool {
        options.may_wait() && !options.shares_peer_port()
    }

    /// Adds the service to the routes of a peer port.
    pub(crate) fn add_to(&self, routes: RoutesBuilder) -> RoutesBuilder {
        if Participant::is_offered(&self.options) {
            routes.service(self.service())
        } else {
            routes
        }
    }

    fn service(&self) -> Service<Participant> {
        Service::new("kvorum.v1.PeerRecovery", self.clone()).unary("Ask", |own, request: Request<Vec<u8>>| {
            Box::pin(async move {
                let question = serde_json::from_slice(request.get_ref());
                let question = question.map_err(|error| Status::invalid_argument(error.to_string()))?;
                let answer = own.on_disk(move |own| own.answer(question)).await;
                answer
                    .map(Response::new)
                    .map_err(|error| Status::internal(error.to_string()))
            })
        })
    }

    /// A disk that hangs must not hold up the replica, whose thread also serves the peers.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Participant) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let own = self.clone();
        tokio::task::spawn_blocking(move || work(&own)).await?
    }

    fn answer(&self, question: Question) -> io::Result<Vec<u8>> {
        if question == Question::Attend {
            self.memory().is_attending = true;
            self.wake.notify_one();
        }
        let mut report = self.report()?;
        // A switch could move the target of the trial away.
        if question == Question::Inspect && !report.standing.record.is_switching {
            report.inspection = Some(Inspection {
                policy: report.data.replica().and_then(|_| self.policy()),
                obstacle: trial::try_setting_aside(&self.options).err(),
            });
        }
        Ok(serde_json::to_vec(&report)?)
    }

    fn policy(&self) -> Option<Policy> {
        let running = self.memory().running.clone();
        match running {
            Some((handle, _)) => Some(Policy::of(&handle.state().auth(), &handle.state().cluster())),
            None => self.memory().stored_policy.clone(),
        }
    }

    fn proposal(&self) -> io::Result<Option<Proposal>> {
        journal::read(&self.options.data_dir, PROPOSAL)
    }

    fn identity(&self) -> io::Result<Option<Identity>> {
        read_identity(&self.options.data_dir).map_err(io::Error::other)
    }

    fn report(&self) -> io::Result<Report> {
        let options = &*self.options;
        // A decision enters the journal before the proposal is removed. The opposite order here shows it in at least one of them.
        let proposal = self.proposal()?.map(|proposal| proposal.recovery.successor);
        let memory = self.memory();
        let running = memory.running.clone();
        let stored = memory.stored.clone();
        let objection = memory.objection.clone();
        drop(memory);
        let journal = Journal::load(&options.data_dir)?;
        let identity = self.identity()?;

        let cluster = identity.as_ref().map_or(0, |identity| identity.cluster_uuid);
        let data = match (&running, &identity, stored) {
            (Some(_), None, _) => Data::Deleted,
            (Some((handle, state)), ..) => Data::of_running(handle, History::of(&state.view(), cluster)),
            (None, Some(identity), Some((read, data))) if read == *identity => data,
            (None, Some(Identity { started: true, .. }), _) => Data::Unread,
            _ => Data::Empty,
        };
        let free = |dir: PathBuf| {
            Free::of(&dir)
                .or_else(|| Free::of(&options.data_dir))
                .map(|free| free.bytes)
        };
        let is_receiving = running.is_some() && matches!(data, Data::Empty);
        let mut report = Report {
            standing: Standing {
                name: options.name.clone(),
                address: options.peer_address().to_string(),
                cluster: Some(cluster).filter(|uuid| *uuid != 0),
                has_leader: running.is_some_and(|(handle, _)| handle.status().connected),
                last: data
                    .replica()
                    .map(|replica| replica.dataset.last)
                    .unwrap_or_default(),
                record: journal.record,
            },
            token: options.cluster_token.clone(),
            data_dir: std::path::absolute(&options.data_dir)?.display().to_string(),
            backup_to: options.backup.to.clone(),
            data,
            kept: journal.kept.filter(|kept| {
                kept.aside
                    .iter()
                    .all(|aside| options.data_dir.join(aside).exists())
            }),
            cluster_id: identity.as_ref().map(Identity::cluster_id),
            free_log_bytes: free(log_dir(options)),
            free_store_bytes: free(store_dir(options)),
            received_bytes: is_receiving.then(|| disk_bytes(&store_dir(options))),
            stale_settings: stale_settings(options),
            // Only the command needs this file, and it writes it anew.
            visit: journal::read(&options.data_dir, VISIT).unwrap_or(None),
            proposal,
            objection,
            supported_level: FEATURE_LEVEL,
            ..Report::default()
        };
        report.peers = self.peers(&report).into_keys().collect();
        Ok(report)
    }

    /// The members that this one knows by itself. It never takes an address from a caller.
    fn peers(&self, own: &Report) -> Addresses {
        let record = &own.standing.record;
        let replica = own.data.replica();
        // Once the member has the successor's state, that state has the newer list.
        let decided = record.decided.iter().filter(|_| matches!(own.data, Data::Empty));
        let recorded = decided.chain(&record.agreed).map(|recovery| &recovery.seats);
        // The cluster may have grown. Below a domain, most names do not exist, and name servers would remember that.
        let roster = self.options.roster().ok().flatten();
        let listed = roster
            .filter(|roster| roster.is_listed)
            .map(|roster| roster.members.len());
        let mut peers = configured(&self.options, listed);
        for (name, seat) in replica
            .map(|replica| &replica.seats)
            .into_iter()
            .chain(recorded)
            .flatten()
        {
            peers.insert(name.clone(), seat.address.clone());
        }
        peers.remove(&self.options.name);
        peers
    }

    /// Asks all peers. A host thereby tells them to look at its proposal.
    async fn survey(&self, own: &Report) -> Vec<Standing> {
        let standing = &own.standing;
        let question = standing.hosted().map_or(Question::Report, |_| Question::Attend);
        let is_plain_start = matches!(own.data, Data::Unread);
        // A member whose cluster works follows no successor, so its start need not wait for silent peers.
        let works = |peer: &Report| peer.standing.has_leader && peer.standing.cluster == standing.cluster;
        let answers = ask_all(&self.calls, self.peers(own), question, ANSWER_TIMEOUT)
            .until(|(_, report)| is_plain_start && report.as_ref().is_ok_and(works))
            .await;
        let reports = answers.into_iter().filter_map(|(_, report)| report.ok());
        reports
            .filter(|report| report.token == own.token)
            .map(|report| report.standing)
            .collect()
    }
}

/// The members in the settings. `size` is that of a cluster with `discover`, if it is known.
pub(crate) fn configured(options: &MemberOptions, size: Option<usize>) -> Addresses {
    let members: Vec<InitialMember> = match options.roster() {
        Ok(Some(roster)) => roster
            .members
            .into_iter()
            .take(size.unwrap_or(roster.size))
            .collect(),
        _ => options.initial_members(),
    };
    members
        .into_iter()
        .map(|member| (member.name, member.address.to_string()))
        .collect()
}

/// The size of a directory without what is set aside in it. It is only shown as progress, so a file that cannot be read counts as empty.
fn disk_bytes(dir: &Path) -> u64 {
    let size = |entry: &PathBuf| match entry.symlink_metadata() {
        Ok(file) if file.is_dir() => disk_bytes(entry),
        file => file.map_or(0, |file| file.len()),
    };
    let found = entries(dir).unwrap_or_default();
    found.iter().filter(|entry| !is_aside(entry)).map(size).sum()
}

fn stale_settings(options: &MemberOptions) -> Vec<String> {
    let settings = [
        ("join", options.start.mode == StartMode::Join),
        ("join-through", options.start.mode.joins_through()),
        ("initial-backup", !options.formation.initial_backup.is_empty()),
        ("initial-snapshot", options.formation.initial_snapshot.is_some()),
        ("standby-of", options.standby.is_on()),
    ];
    let given = settings.into_iter().filter(|(_, is_given)| *is_given);
    given.map(|(name, _)| name.to_owned()).collect()
}

/// The beginning of a UUID, for people.
pub(crate) fn short(uuid: Uuid) -> String {
    format!("{:08x}", uuid >> 96)
}
