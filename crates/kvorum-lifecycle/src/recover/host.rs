//! The member on the command's machine. If it is stopped, the command stands in for it: it takes its lock and its peer port, and
//! runs the same steps.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use kvorum_api::audit::Audit;
use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::port::http::HttpServer;
use kvorum_datadir::claim::Claim;
use kvorum_datadir::moves::create_dir;
use kvorum_datadir::placement::RECOVERY;
use kvorum_datadir::places::Places;
use kvorum_datadir::recovery::journal::{self, Journal, LOCK, VISIT};
use kvorum_datadir::recovery::protocol::Uuid;
use kvorum_datadir::recovery::{leftovers, switch};
use kvorum_datadir::{StartError, incarnation, read_identity};
use kvorum_options::MemberOptions;
use kvorum_runtime::listeners::Listeners;
use kvorum_runtime::peers::dial::{Calls, await_names};
use kvorum_wal::disk::{Disk, LockError, RealDisk, RealLock};
use tokio::runtime::Runtime;

use crate::bootstrap::peer_port::PeerPort;
use crate::recovery::message::{Addresses, NoReport, Question, Report, ask_all};
use crate::recovery::{Participant, Settled};
use crate::serve::replica_runtime;

/// It is longer than the wait of a starting member, because a busy member must not pass for a lost one.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const AUDIT_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_PATIENCE: Duration = Duration::from_secs(2);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Host {
    pub(super) options: MemberOptions,
    stand_in: Option<StandIn>,
    pub(super) runtime: Runtime,
    calls: Calls,
    /// Keeps a second command away from the stage.
    _lock: RealLock,
}

struct StandIn {
    participant: Participant,
    audit: Audit,
    claim: Mutex<Option<Claim>>,
    _peer_port: HttpServer,
}

/// The directory of the new data. It is deleted with this value, unless the member has taken it over.
pub(super) struct Stage {
    pub(super) dir: PathBuf,
    is_handed_over: bool,
}

impl Host {
    /// Fails unless the member's peer address leads to this data directory.
    pub(super) fn open(options: MemberOptions) -> Result<Host, String> {
        let dir = options.data_dir.clone();
        let unusable = |error: io::Error| {
            format!(
                "cannot write to {}: {error}; run the command as its owner, or as root",
                dir.display()
            )
        };
        let runtime = replica_runtime().map_err(|error| error.to_string())?;
        let calls = Listeners::calls_without_ports(&options)?;
        create_dir(&dir.join(RECOVERY)).map_err(unusable)?;
        let _lock = lock(&dir).map_err(|error| match error {
            LockError::Held { pid } => {
                format!("process {pid} is recovering this member already; wait for it")
            }
            LockError::Io(error) => unusable(error),
        })?;
        // Their space must count as free in the survey. `create_stage` reports a stage that stays.
        let _ = leftovers::remove_unproposed(&options);
        let visit = incarnation().map_err(|error| error.to_string())?;
        journal::write(&dir, VISIT, &visit).map_err(unusable)?;

        let mut host = Host {
            options,
            stand_in: None,
            runtime,
            calls,
            _lock,
        };
        let mut answer = host.ask_own(Question::Report);
        if matches!(answer, Err(NoReport::Failed(_))) {
            host.stand_in = host.stand_in().map_err(|error| error.to_string())?;
            answer = host.ask_own(Question::Report);
        }
        let name = &host.options.name;
        let address = host.options.peer_address();
        let if_copy = "if this machine is a copy, create a separate cluster with `kvorum restore`";
        match answer {
            Ok(report) if report.visit == Some(visit) => Ok(host),
            Ok(_) => Err(format!(
                "another process answers as {name} at {address}, and does not use {}; {if_copy}",
                dir.display()
            )),
            Err(NoReport::Unsupported) => {
                // An empty member of an older version refuses a directory that it does not know.
                for file in [VISIT, LOCK] {
                    std::fs::remove_file(journal::path(&dir, file)).map_err(unusable)?;
                }
                Err(unsupported(name))
            }
            Err(NoReport::Failed(why)) => Err(format!(
                "{name} does not answer at its own peer address: {why}; if it is starting, try again; {if_copy}"
            )),
        }
    }

    /// Returns `None` if the member runs.
    fn stand_in(&self) -> Result<Option<StandIn>, StartError> {
        let options = &self.options;
        let claim = match kvorum_datadir::prepare(options) {
            Err(StartError::InUse { .. }) => return Ok(None),
            claim => claim?,
        };
        let identity = read_identity(&options.data_dir).map_err(StartError::other)?;
        match &identity {
            Some(identity) if identity.name != options.name => {
                let why = format!(
                    "it belongs to member `{}`, not `{}`; check the settings",
                    identity.name, options.name
                );
                return Err(StartError::directory(options, why));
            }
            Some(_) => {}
            None => kvorum_datadir::refuse_any_content(options)?,
        }
        let listeners = Listeners::open(options).map_err(StartError::other)?;
        let audit = Audit::start(&options.audit, &options.name).map_err(StartError::Other)?;
        let participant = Participant::new(options, self.calls.clone(), audit.clone());
        let port = PeerPort::new(&options.name);
        port.explain("this member is stopped for a recovery");
        let _peer_port = port.serve(&listeners, participant.add_to(RoutesBuilder::default()))?;
        let is_switching = Journal::load(&options.data_dir)
            .map_err(StartError::other)?
            .record
            .is_switching;
        if let Some(identity) = identity.filter(|_| !is_switching) {
            participant.read_files(&identity, &claim);
        }
        Ok(Some(StandIn {
            participant,
            audit,
            claim: Mutex::new(Some(claim)),
            _peer_port,
        }))
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stand_in.is_some()
    }

    /// Takes the steps of a stopped member, until it has to wait.
    pub(super) fn advance(&self) -> Result<(), StartError> {
        let Some(stand_in) = &self.stand_in else {
            return Ok(());
        };
        let mut held = stand_in.claim.lock().expect("no panic while held");
        loop {
            let claim = held
                .take()
                .map_or_else(|| kvorum_datadir::prepare(&self.options), Ok)?;
            let settled = stand_in.participant.settle(&claim, self.runtime.handle())?;
            if !matches!(settled, Settled::Changed | Settled::Disturbed) {
                *held = Some(claim);
                stand_in.audit.wait_until_written(Instant::now() + AUDIT_TIMEOUT);
                return Ok(());
            }
        }
    }

    pub(super) fn ask(
        &self,
        addresses: Addresses,
        question: Question,
    ) -> BTreeMap<String, Result<Report, NoReport>> {
        let answers = self.runtime.block_on(async {
            await_names(&addresses.values().cloned().collect::<Vec<_>>()).await;
            ask_all(&self.calls, addresses, question, ANSWER_TIMEOUT)
                .all()
                .await
        });
        answers.into_iter().collect()
    }

    pub(super) fn ask_own(&self, question: Question) -> Result<Report, NoReport> {
        let own = [(self.options.name.clone(), self.options.peer_address().to_string())];
        self.ask(own.into(), question)
            .into_values()
            .next()
            .expect("one member was asked")
    }

    /// Whether a process accepts connections at this address.
    pub(super) fn is_listening(&self, address: &str) -> bool {
        let connecting =
            async { tokio::time::timeout(ANSWER_TIMEOUT, tokio::net::TcpStream::connect(address)).await };
        matches!(self.runtime.block_on(connecting), Ok(Ok(_)))
    }

    /// Removes the stages of earlier commands, so call it only while the member hosts no recovery.
    pub(super) fn create_stage(&self, successor: Uuid) -> Result<Stage, String> {
        let created = switch::stages(&self.options)
            .and_then(|stages| stages.iter().try_for_each(std::fs::remove_dir_all))
            .and_then(|()| switch::create_stage(&self.options, successor));
        let dir = created.map_err(|error| format!("cannot create a directory for the new data: {error}"))?;
        // A running member now watches the stage, and removes it if this command is killed. The next survey reports its silence.
        let _ = self.ask_own(Question::Attend);
        Ok(Stage {
            dir,
            is_handed_over: false,
        })
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let dir = &self.options.data_dir;
        if self.is_stopped() && !Places::at(dir).has_identity() {
            // The operator may want to restore into the directory next, and would be told if it is not empty.
            let _ = kvorum_datadir::lock::remove(dir);
        }
    }
}

impl Stage {
    pub(super) fn hand_over(mut self) {
        self.is_handed_over = true;
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        if !self.is_handed_over {
            // The next command removes a stage that stays.
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

/// Takes the lock of the command. The member holds it briefly while it removes the stage of an interrupted command.
fn lock(data_dir: &Path) -> Result<RealLock, LockError> {
    let began = Instant::now();
    loop {
        match RealDisk.lock(&journal::path(data_dir, LOCK)) {
            Err(LockError::Held { .. }) if began.elapsed() < LOCK_PATIENCE => pause(began),
            locked => return locked,
        }
    }
}

/// Sleeps between two questions of a wait. The pauses grow with the wait, because each question costs a busy member a handshake.
pub(super) fn pause(began: Instant) {
    std::thread::sleep((began.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX));
}

pub(super) fn unsupported(name: &str) -> String {
    format!(
        "{name} runs, but cannot take part in a recovery, because it has another version, the flags of another system, or one port \
         for clients and peers; stop it, or restart it with `kvorum serve` of this version; a cluster with etcd's flags is \
         recovered with --force-new-cluster or `etcdutl snapshot restore`"
    )
}
