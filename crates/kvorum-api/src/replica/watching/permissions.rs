//! Ends the watchers whose users may no longer read their ranges.
//!
//! The applier reports the revision after which permissions have changed. The hub checks all watchers against the newest
//! permissions before it publishes a later revision. A watcher that lags reads only published revisions, so it gets none of those
//! either. While permissions are unchanged, nothing is checked.
//!
//! etcd's clients hide the reason of a single canceled watcher, but report the error of a stream. So a stream that loses all its
//! watchers fails as a whole.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use kvorum_model::{Caller, Error};
use kvorum_mvcc::{AuthState, Store};
use kvorum_proto::status_of;

use super::WatchDriver;

/// Proof that the caller may watch a range; required to create a watcher.
#[derive(Clone, Debug)]
pub struct MayWatch {
    pub(crate) caller: Option<Caller>,
    /// The permissions at the start of the check.
    pub(crate) checked: Weak<AuthState>,
}

#[cfg(test)]
impl MayWatch {
    pub(crate) fn in_a_test() -> Self {
        MayWatch {
            caller: None,
            checked: Weak::new(),
        }
    }
}

/// Formats an error as Go's gRPC does. etcd's clients expect this format in the field `cancel_reason`.
pub fn cancel_reason(error: &Error) -> String {
    let status = status_of(error);
    format!(
        "rpc error: code = {:?} desc = {}",
        status.code(),
        status.message()
    )
}

impl<S: Store> WatchDriver<S> {
    /// Records the user of a new watcher, and checks it again if permissions have changed while its request was on the way.
    pub(super) fn note_permission(&mut self, id: u64, may_watch: MayWatch) {
        if let Some(caller) = may_watch.caller {
            let outlet = self.outlets.get_mut(&id).expect("the stream is open");
            outlet.account.set_user(&caller.user);
            outlet.caller = Some(caller);
        }
        if may_watch.checked.as_ptr() != Arc::as_ptr(&self.reader.view().auth()) {
            self.check_permissions(vec![id]);
        }
    }

    /// Ends the watchers of these open streams that lack their permission.
    pub(super) fn check_permissions(&mut self, streams: Vec<u64>) {
        let auth = self.reader.view().auth();
        if !auth.is_enabled() {
            return;
        }
        let watchers: usize = streams.into_iter().map(|id| self.end_denied(id, &auth)).sum();
        if watchers > 0 {
            tracing::info!(watchers, "auth: ended watches that have lost their permission");
        }
    }

    /// Returns the number of watchers that have ended.
    fn end_denied(&mut self, id: u64, auth: &AuthState) -> usize {
        let outlet = &self.outlets[&id];
        let stream = outlet.stream;
        let denied: Vec<i64> = self
            .hub
            .ranges_of(stream)
            .filter(|(_, range)| !auth.may_still_read(outlet.caller.as_ref(), range))
            .map(|(watch_id, _)| watch_id)
            .collect();
        if denied.is_empty() {
            return 0;
        }

        if denied.len() < self.hub.watchers_of(stream) {
            let reason = cancel_reason(&Error::PermissionDenied);
            for &watch_id in &denied {
                self.hub.cancel_because(stream, watch_id, reason.clone());
            }
        } else {
            outlet.flow_control.is_denied.store(true, Ordering::Release);
            // A client that keeps up still gets the events from before the change.
            if self.hub.has_output(stream) {
                self.move_output(stream);
            }
            self.close(id);
        }
        denied.len()
    }
}
