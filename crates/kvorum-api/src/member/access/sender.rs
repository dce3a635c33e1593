//! The check of a caller before its body is read.
//!
//! Anyone may send a [small](crate::methods::request_limits::ANONYMOUS_BYTES_MAX) request. It is read first, so that its errors
//! come in etcd's order, and the audit log can name the keys that it was denied.

use kvorum_mvcc::AuthState;
use tonic::Status;

use crate::audit::Subject;
use crate::context::Context;
use crate::member::MemberApi;
use crate::replica::need::Need;

impl MemberApi {
    /// Refuses a caller without valid credentials, unless authentication is off. A transport calls this before it reads a large body.
    pub async fn require_known_sender(&self, context: &Context) -> Result<(), Status> {
        if !self.handle.state().auth().is_enabled() {
            return Ok(());
        }
        self.handle.require(Need::STATE, context.deadline).await?;
        if context.token.is_none() && self.check(context, AuthState::check_known).await.is_err() {
            // This member may not have applied the end of authentication yet. Without a leader it refuses at once.
            let impatient = Context {
                require_leader: true,
                ..context.clone()
            };
            let _ = self.barrier(&impatient).await;
        }
        self.named_caller(context, Subject::Nothing).await.map(drop)
    }
}
