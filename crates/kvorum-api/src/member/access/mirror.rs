//! One mirror of a lock's queue serves all requests for that lock at this member.
//!
//! The store orders keys by name, so finding the oldest key scans the whole queue. A mirror scans it once, and then follows it
//! with one watch. Each change wakes only the requests that it concerns. The mirror reads with the rights of `root`, because it
//! outlives its first caller; each caller is checked when it subscribes.

mod order;

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use kvorum_model::{Caller, Event, KeyRange, ROOT_USER, RangeRequest, Revision, SortOrder, SortTarget};
use tokio::sync::watch;
use tonic::Status;

pub use self::order::Place;
use self::order::{Order, PLACES_MAX};
use super::MayWatch;
use super::admission::Admission;
use super::changes::Changes;
use crate::member::MemberApi;
use crate::mutex::lock;

/// A mirror ends after it was not used for this long. Callers that poll a lock therefore share its scan, too.
const LINGER: Duration = Duration::from_secs(1);

/// The mirrors, by the start of their ranges. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Mirrors(Arc<Mutex<HashMap<Bytes, Arc<Mutex<Mirror>>>>>);

#[derive(Debug, Default)]
struct Mirror {
    order: Order,
    /// Why the mirror has stopped following its queue.
    failure: Option<Status>,
    /// Each is notified when its key is written, is deleted, or becomes the oldest.
    waiters: HashMap<Bytes, watch::Sender<()>>,
    /// Notified when another key becomes the oldest.
    observers: watch::Sender<()>,
    was_used: bool,
}

impl Mirror {
    fn apply(&mut self, events: &[Event]) {
        let before = self.order.oldest().cloned();
        for event in events {
            self.order.apply(event);
            self.notify(&event.kv.key);
        }
        let oldest = self.order.oldest();
        if oldest != before.as_ref() {
            self.observers.send_replace(());
            if let Some(oldest) = oldest {
                self.notify(&oldest.key);
            }
        }
    }

    fn notify(&self, key: &[u8]) {
        if let Some(waiters) = self.waiters.get(key) {
            waiters.send_replace(());
        }
    }

    fn notify_all(&self) {
        for subscribers in self.waiters.values().chain([&self.observers]) {
            subscribers.send_replace(());
        }
    }
}

/// A request's view of a mirror.
pub(crate) struct Subscription {
    mirror: Arc<Mutex<Mirror>>,
    notifications: watch::Receiver<()>,
}

impl Subscription {
    /// The oldest key at `revision` or later. `revision` is 0, or that of a write of the subscribed key.
    pub async fn oldest_since(&mut self, revision: Revision) -> Result<Option<Place>, Status> {
        loop {
            {
                let mirror = lock(&self.mirror);
                self.notifications.mark_unchanged();
                if let Some(failure) = &mirror.failure {
                    return Err(failure.clone());
                }
                if mirror.order.is_known() && mirror.order.revision() >= revision {
                    return Ok(mirror.order.oldest().cloned());
                }
            }
            self.changed().await;
        }
    }

    /// Waits for a notification that is newer than the last result of [`Subscription::oldest_since`].
    pub async fn changed(&mut self) {
        let changed = self.notifications.changed().await;
        changed.expect("the mirror keeps a sender while it has receivers");
    }
}

impl MemberApi {
    /// Subscribes to what happens to `key` in `queue`, or without a key to the changes of the oldest one. `queue` is the range of
    /// a prefix, and the one that `admission` may read.
    pub(crate) fn subscribe(
        &self,
        admission: &Admission,
        queue: &KeyRange,
        key: Option<&Bytes>,
    ) -> Result<Subscription, Status> {
        admission.check(self)?;
        let start = || {
            let mirror = Arc::<Mutex<Mirror>>::default();
            tokio::spawn(self.clone().run_mirror(queue.clone(), mirror.clone()));
            mirror
        };
        // While the table is locked, the mirror cannot end as unused.
        let mut mirrors = lock(&self.reads.mirrors.0);
        let mirror = mirrors.entry(queue.key.clone()).or_insert_with(start).clone();
        drop(mirrors);

        let mut state = lock(&mirror);
        state.was_used = true;
        let notifications = match key {
            Some(key) => state.waiters.entry(key.clone()).or_default().subscribe(),
            None => state.observers.subscribe(),
        };
        drop(state);
        Ok(Subscription {
            mirror,
            notifications,
        })
    }

    async fn run_mirror(self, queue: KeyRange, mirror: Arc<Mutex<Mirror>>) {
        let failure = tokio::select! {
            () = self.reads.mirrors.remove_when_unused(&queue.key, &mirror) => return,
            Err(failure) = self.follow(&queue, &mirror) => failure,
            // The site may get another history.
            failure = self.handle.demoted() => failure,
        };
        lock(&self.reads.mirrors.0).remove(&queue.key);
        let mut mirror = lock(&mirror);
        mirror.failure = Some(failure);
        mirror.notify_all();
    }

    async fn follow(&self, queue: &KeyRange, mirror: &Mutex<Mirror>) -> Result<Infallible, Status> {
        loop {
            let order = self.read_order(queue).await?;
            let from = order.revision() + 1;
            {
                let mut mirror = lock(mirror);
                mirror.order = order;
                mirror.notify_all();
            }

            let mut changes = Changes::open(self, as_root(), queue.clone(), from).await;
            while let Some((_, events)) = changes.next().await? {
                let mut mirror = lock(mirror);
                mirror.apply(&events);
                if !mirror.order.is_known() {
                    break;
                }
            }
        }
    }

    async fn read_order(&self, queue: &KeyRange) -> Result<Order, Status> {
        let oldest = RangeRequest {
            range: queue.clone(),
            limit: PLACES_MAX as i64,
            keys_only: true,
            sort_order: SortOrder::Ascend,
            sort_target: SortTarget::Create,
            ..RangeRequest::default()
        };
        let seen = self.reads.whole(oldest, self.handle.deadline(None)).await?.seen;
        Ok(Order::new(&seen.answer, seen.revision))
    }
}

impl Mirrors {
    async fn remove_when_unused(&self, start: &Bytes, mirror: &Arc<Mutex<Mirror>>) {
        loop {
            tokio::time::sleep(LINGER).await;
            let mut mirrors = lock(&self.0);
            let mut state = lock(mirror);
            // The table and the mirror's task have one reference each.
            if !std::mem::take(&mut state.was_used) && Arc::strong_count(mirror) == 2 {
                mirrors.remove(start);
                return;
            }
            drop(mirrors);
            state.waiters.retain(|_, waiters| !waiters.is_closed());
        }
    }
}

fn as_root() -> MayWatch {
    MayWatch {
        caller: Some(Caller {
            user: ROOT_USER.to_owned(),
            auth_revision: Caller::INTERNAL_REVISION,
        }),
        api_token: None,
        checked: Weak::new(),
    }
}
