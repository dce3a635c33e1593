//! Rebuilds a damaged store from a healthy peer, and tells the operator how that stands.
//!
//! The damaged member asks its peers in the order that the replica gives. A healthy peer sends it a snapshot in the usual
//! way (`snapshots`). The replica decides when the snapshot is installed, and the applier installs it.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kvorum_api::replica::handle::ReplicaPort;
use kvorum_datadir::damaged_store::describe;
use kvorum_mvcc::{StoreError, lsm};
use kvorum_replica::{Health, Input, Rebuild};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::inbox::{Notice, NoticeSender};
use crate::peers::PeerNet;

/// The pause before each round of requests to the peers. Before the first one, a damaged leader hands over.
const PAUSE: Duration = Duration::from_secs(1);
/// After a failed round, the pause doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(16);

/// Tracks whether the store is damaged, and runs the task that rebuilds it.
#[derive(Clone)]
pub(crate) struct Rebuilder(Arc<Shared>);

struct Shared {
    store_dir: PathBuf,
    net: PeerNet,
    port: ReplicaPort,
    notices: NoticeSender,
    health: watch::Receiver<Health>,
    /// The task, while the store is damaged. Held while the damage is published, so that a late task publishes nothing.
    task: Mutex<Option<AbortHandle>>,
    /// Why this member could not store the last snapshot. Its sender may only see a broken stream.
    own_failure: Mutex<Option<StoreError>>,
}

impl Rebuilder {
    pub(crate) fn new(
        store_dir: PathBuf,
        net: PeerNet,
        port: ReplicaPort,
        notices: NoticeSender,
        health: watch::Receiver<Health>,
    ) -> Self {
        let task = Mutex::default();
        Rebuilder(Arc::new(Shared {
            store_dir,
            net,
            port,
            notices,
            health,
            task,
            own_failure: Mutex::default(),
        }))
    }

    fn task(&self) -> MutexGuard<'_, Option<AbortHandle>> {
        self.0.task.lock().expect("no panic while held")
    }

    fn own_failure(&self) -> MutexGuard<'_, Option<StoreError>> {
        self.0.own_failure.lock().expect("no panic while held")
    }

    /// This member cannot store a snapshot that it receives.
    pub(crate) fn note_own_failure(&self, error: StoreError) {
        if !self.is_damaged() {
            tracing::error!(
                "this member cannot catch up; {}",
                obstacle(&self.0.store_dir, &error)
            );
        }
        *self.own_failure() = Some(error);
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.task().is_some()
    }

    /// The store is damaged: tells the replica, and starts the rebuild.
    pub(crate) fn begin(&self, why: String) {
        let mut task = self.task();
        let text = message(
            &describe(&self.0.store_dir, &why, &[]),
            "it checks the store's files",
        );
        tracing::error!("{text}");
        self.0.port.publish_damage(Some(text));
        (self.0.notices)(Notice::Input(Input::StoreDamaged));
        *task = Some(
            self.0
                .net
                .shared
                .runtime
                .spawn(self.clone().run(why))
                .abort_handle(),
        );
    }

    /// Stops asking for snapshots and reporting the damage. The store still counts as damaged.
    pub(crate) fn cancel(&self) {
        if let Some(task) = &*self.task() {
            task.abort();
            self.0.port.publish_damage(None);
        }
    }

    /// A snapshot has replaced the store, and the damaged files are in `aside`.
    pub(crate) fn end(&self, aside: &Path) {
        let mut task = self.task();
        if let Some(task) = task.take() {
            task.abort();
        }
        self.0.port.publish_damage(None);
        tracing::warn!(
            "rebuilt the damaged store from a peer's snapshot; check this member's disk, then delete the damaged files in {}",
            aside.display()
        );
    }

    /// Runs until [`Self::end`] aborts it.
    async fn run(self, why: String) {
        let dir = self.0.store_dir.clone();
        let files = tokio::task::spawn_blocking(move || lsm::damaged_files(&dir)).await;
        let damage = describe(&self.0.store_dir, &why, &files.unwrap_or_default());
        let (mut pause, mut shown) = (PAUSE, String::new());
        let mut show = |step: &str| {
            let task = self.task();
            if step != shown && task.as_ref().is_some_and(|task| task.id() == tokio::task::id()) {
                step.clone_into(&mut shown);
                let text = message(&damage, step);
                tracing::error!("{text}");
                self.0.port.publish_damage(Some(text));
            }
        };
        show("it rebuilds the store from a healthy peer by itself");
        let mut peer_start = pin!(self.0.net.next_peer_start());
        loop {
            // A peer that starts may be the healthy one, so it ends the backoff. The least pause lets it learn who leads.
            if timeout(pause - PAUSE, &mut peer_start).await.is_ok() {
                peer_start.set(self.0.net.next_peer_start());
                pause = PAUSE;
            }
            sleep(PAUSE).await;

            let wanted = self.0.health.borrow().rebuild.clone();
            let Some(wanted) = wanted.filter(|wanted| !wanted.has_snapshot) else {
                continue;
            };
            pause = match self.fetch(&wanted).await {
                Fetched::Snapshot => {
                    show("it has a peer's snapshot, and installs it as soon as its log has caught up");
                    PAUSE
                }
                Fetched::Later(peer) => {
                    show(&format!("it waits until {peer} has sent another snapshot"));
                    PAUSE
                }
                Fetched::NotStored(error) => {
                    show(&obstacle(&self.0.store_dir, &error));
                    PAUSE_MAX.min(pause * 2)
                }
                Fetched::Nothing(reasons) => {
                    show(&format!(
                        "no healthy peer can send a snapshot ({reasons}), so it changes nothing and keeps asking: start \
                         the other members, or restore the cluster from a backup with `kvorum recover` if none is healthy"
                    ));
                    PAUSE_MAX.min(pause * 2)
                }
            };
        }
    }

    /// Asks the sources one after the other, until one has sent a snapshot or is busy.
    async fn fetch(&self, wanted: &Rebuild) -> Fetched {
        let mut reasons = Vec::new();
        for &source in &wanted.sources {
            *self.own_failure() = None;
            let Err(status) = self.0.net.request_rebuild(source, wanted.at_least).await else {
                return Fetched::Snapshot;
            };
            if let Some(error) = self.own_failure().take() {
                return Fetched::NotStored(error);
            }
            let peer = self.0.net.shared.label(source);
            reasons.push(match status.code() {
                Code::ResourceExhausted => return Fetched::Later(peer),
                _ => format!("{peer}: {}", status.message()),
            });
        }
        Fetched::Nothing(match reasons.is_empty() {
            true => "there is no leader, or no other member".to_owned(),
            false => reasons.join("; "),
        })
    }
}

enum Fetched {
    Snapshot,
    /// This peer is healthy, but busy with another transfer.
    Later(String),
    /// A peer has sent a snapshot, but this member's disk did not take it.
    NotStored(StoreError),
    /// Contains why each peer failed.
    Nothing(String),
}

fn obstacle(store_dir: &Path, error: &StoreError) -> String {
    let dir = store_dir.display();
    match error {
        StoreError::NoSpace => format!(
            "its own disk has no room for a peer's snapshot, a second copy of the store: free space in {dir}, and it goes on by \
             itself, or use `kvorum member replace`"
        ),
        error => format!("it cannot write a peer's snapshot to {dir} ({error}): check its own disk"),
    }
}

fn message(damage: &str, step: &str) -> String {
    format!("{damage}; this member serves no requests; {step}")
}
