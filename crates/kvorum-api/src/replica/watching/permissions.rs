//! Ends the watchers whose users may no longer read their ranges, or whose API tokens have ended.
//!
//! The applier reports the revision after which permissions have changed. The hub checks all watchers against the newest
//! permissions before it publishes a later revision. A watcher that lags reads only published revisions, so it gets none of those
//! either. While permissions are unchanged, nothing is checked.
//!
//! etcd's clients hide the reason of a single canceled watcher, but report the error of a stream. So a stream that loses all its
//! watchers fails as a whole.

use std::sync::{Arc, Weak};
use std::time::Duration;

use kvorum_model::{Caller, Error, TokenHash};
use kvorum_mvcc::{AuthState, Store};
use kvorum_proto::status_of;

use super::WatchDriver;
use crate::activity::now_ms;
use crate::auth::api_tokens::{has_ended, valid};

/// Proof that the caller may watch a range; required to create a watcher.
#[derive(Clone, Debug)]
pub struct MayWatch {
    pub(crate) caller: Option<Caller>,
    pub(crate) api_token: Option<TokenHash>,
    /// The permissions at the start of the check.
    pub(crate) checked: Weak<AuthState>,
}

#[cfg(test)]
impl MayWatch {
    pub(crate) fn in_a_test() -> Self {
        MayWatch {
            caller: None,
            api_token: None,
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
            (outlet.caller, outlet.api_token) = (Some(caller), may_watch.api_token);
        }
        let auth = self.reader.view().auth();
        if let Some(token) = may_watch.api_token.and_then(|hash| auth.api_token(&hash)) {
            self.first_expiry_ms = self.first_expiry_ms.into_iter().chain([token.expires_ms]).min();
        }
        if may_watch.checked.as_ptr() != Arc::as_ptr(&auth) || has_ended(&auth, may_watch.api_token.as_ref())
        {
            self.check_permissions(vec![id]);
        }
    }

    /// How long the hub may sleep before it must call [`Self::end_expired`].
    pub(super) fn until_first_expiry(&self) -> Duration {
        self.first_expiry_ms.map_or(Duration::MAX, |first_ms| {
            Duration::from_millis(first_ms.saturating_sub(now_ms()))
        })
    }

    /// Ends the streams whose API tokens have expired.
    pub(super) fn end_expired(&mut self) {
        if !self.until_first_expiry().is_zero() {
            return;
        }
        let auth = self.reader.view().auth();
        let (mut expired, mut expiries) = (Vec::new(), Vec::new());
        for (id, outlet) in &self.outlets {
            match outlet.api_token.map(|hash| valid(&auth, &hash)) {
                Some(Some(token)) => expiries.push(token.expires_ms),
                Some(None) => expired.push(*id),
                None => {}
            }
        }
        self.first_expiry_ms = expiries.into_iter().min();
        self.check_permissions(expired);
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
        let has_lost_token = has_ended(auth, outlet.api_token.as_ref());
        let denied: Vec<i64> = self
            .hub
            .ranges_of(stream)
            .filter(|(_, range)| has_lost_token || !auth.may_still_read(outlet.caller.as_ref(), range))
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
            outlet.flow_control.denial.get_or_init(|| match has_lost_token {
                true => Error::InvalidToken,
                false => Error::PermissionDenied,
            });
            // A client that keeps up still gets the events from before the change.
            if self.hub.has_output(stream) {
                self.move_output(stream);
            }
            self.close(id);
        }
        denied.len()
    }
}
