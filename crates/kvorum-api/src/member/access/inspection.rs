//! Authorizes and runs the questions of [`Inspector`]. They see only the keys that the caller may read.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{Access, Alarm, Caller, Error, KeyRange};
use kvorum_mvcc::inspect::{Inspector, Scope};
use kvorum_mvcc::{AuthState, ReadError};
use kvorum_proto::status_of;
use tonic::Status;

use super::reads::state_status;
use crate::activity::trace;
use crate::audit::Subject;
use crate::context::Context;
use crate::member::MemberApi;
use crate::time::rfc_3339;

/// One state of the store, and the part of it that a caller may see.
#[derive(Debug)]
pub struct Inspection {
    /// The state.
    pub inspector: Inspector,
    /// The keys of the request that the caller may read.
    pub scope: Scope,
    auth: Arc<AuthState>,
    caller: Option<Caller>,
}

impl Inspection {
    /// Whether the caller may write a key. The write itself is checked again.
    pub fn may_write(&self, key: &Bytes) -> bool {
        let key = KeyRange::point(key.clone());
        self.auth.check(self.caller.as_ref(), &key, Access::Write).is_ok()
    }
}

impl MemberApi {
    /// Runs `ask` on a blocking thread. Fails if the caller may read no key of `scope`. The state is current, unless the caller
    /// accepts stale reads.
    pub async fn inspect<T: Send + 'static>(
        &self,
        context: &Context,
        scope: Scope,
        ask: impl FnOnce(&Inspection) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, Status> {
        let asked = &scope.ranges()[0];
        trace::note_key(&asked.key);
        self.require_token(context, Subject::Range(asked))?;
        self.await_current_state(context).await?;
        let mut readable = None;
        let check = |auth: &AuthState, caller: Option<&Caller>| {
            readable = Some(auth.readable(caller, &scope)?);
            Ok(())
        };
        let passed = self.permit(context, Subject::Range(asked), check).await;
        let passed = passed.map_err(|error| status_of(&error))?;
        let (api, caller) = (self.clone(), passed.0.clone());
        let work = move || {
            let inspection = Inspection {
                inspector: api.inspector()?,
                scope: readable.expect("the check has passed"),
                auth: api.handle.state().auth(),
                caller,
            };
            ask(&inspection).map_err(|error| match error {
                ReadError::Request(Error::Compacted) => not_kept("the revision", &inspection.inspector),
                error => state_status(error.into()),
            })
        };
        let answer = self.reads.on_thread(work).await?;
        self.confirm(context, passed).map_err(|error| status_of(&error))?;
        answer
    }

    /// An inspector for questions that name no keys, such as the times of revisions. Any user may ask them.
    pub async fn inspect_times<T>(
        &self,
        context: &Context,
        ask: impl FnOnce(&Inspector) -> T,
    ) -> Result<T, Status> {
        self.require_token(context, Subject::Nothing)?;
        self.require_user(context).await?;
        self.await_current_state(context).await?;
        Ok(ask(&self.inspector()?))
    }

    /// Waits for all acknowledged writes, in a standby for those of the primary, unless the caller accepts stale reads.
    async fn await_current_state(&self, context: &Context) -> Result<(), Status> {
        if !context.local {
            self.await_acknowledged_writes(context).await?;
        }
        Ok(())
    }

    fn inspector(&self) -> Result<Inspector, Status> {
        let state = self.handle.state();
        if state.cluster().has_alarm(Alarm::Corrupt) {
            return Err(status_of(&Error::Corrupt));
        }
        Ok(state.inspector())
    }
}

/// The error for a moment that is older than the kept history. It says how far the history reaches.
pub fn not_kept(what: &str, inspector: &Inspector) -> Status {
    let oldest = inspector.oldest();
    let time = inspector
        .time_of(oldest)
        .map(|ms| format!(" ({})", rfc_3339(ms.div_ceil(1000))));
    Status::out_of_range(format!(
        "kvorum: {what} has been compacted: the history reaches back to revision {oldest}{}",
        time.unwrap_or_default()
    ))
}
