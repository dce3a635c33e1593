//! Writes with an idempotency key, which take effect once however often they are sent. `docs/internals/design/idempotency.md` has the rules.

use kvorum_model::{Command, Error, IdempotencyKey};
use kvorum_mvcc::IDEMPOTENCY_KEYS;
use kvorum_proto::Outcome;
use tonic::Status;

use super::MemberApi;
use super::access::answers::Answer;
use crate::context::{Context, Idempotency};
use crate::errors::{Cause, RequestError};

/// How a client has named a write. The fields are those of [`IdempotencyKey`].
#[derive(Clone, Copy, Debug)]
pub struct Keyed {
    /// The hash of the client's key.
    pub name: [u8; 16],
    /// The hash of its request.
    pub request: u64,
    /// Whether a refusal is final.
    pub keeps_refusal: bool,
}

impl MemberApi {
    /// Like [`MemberApi::write`], but if the key is known, returns the answer of its first write instead.
    ///
    /// # Errors
    /// The outcome is `not-applied` only for a refusal that is recorded under the key. After any other, an earlier or later attempt
    /// may take effect.
    pub async fn write_once(
        &self,
        context: &Context,
        keyed: Keyed,
        command: Command,
    ) -> Result<Answer, RequestError> {
        let key = IdempotencyKey {
            name: keyed.name,
            request: keyed.request,
            keys_max: self.options.idempotency_keys_max(),
            keeps_refusal: keyed.keeps_refusal,
        };
        let written = self.write_or_replay(context, key, command).await;
        written.map_err(|error| match error.refusal() {
            Some(refusal) if key.keeps(refusal) => error,
            _ => error.with_outcome(Outcome::Unknown),
        })
    }

    async fn write_or_replay(
        &self,
        context: &Context,
        key: IdempotencyKey,
        command: Command,
    ) -> Result<Answer, RequestError> {
        if !self.has_idempotency_keys() {
            Box::pin(self.await_idempotency_keys(context)).await?;
        }
        let with = |key| Context {
            idempotency: Idempotency::Key(key),
            ..context.clone()
        };
        let no_space = match self.write(&with(key), command.clone()).await {
            Err(error) if error.refusal() == Some(&Error::NoSpace) => error,
            written => return written,
        };

        // The first attempt may have taken the last room itself.
        let only_known = with(IdempotencyKey { keys_max: 0, ..key });
        match Box::pin(self.write(&only_known, command)).await {
            Err(error) if error.refusal() == Some(&Error::TooManyIdempotencyKeys) => Err(no_space),
            replayed => replayed,
        }
    }

    fn has_idempotency_keys(&self) -> bool {
        self.handle.state().cluster().feature_level >= IDEMPOTENCY_KEYS
    }

    /// An entry with a key would stop an older member. This member may only be behind, so it catches up before it refuses.
    async fn await_idempotency_keys(&self, context: &Context) -> Result<(), RequestError> {
        self.barrier(context).await?;
        if self.has_idempotency_keys() {
            return Ok(());
        }
        let text = format!(
            "kvorum: Idempotency-Key needs feature level {IDEMPOTENCY_KEYS}; upgrade all members, and run `kvorum upgrade finish`"
        );
        Err(Cause::Worded(Status::failed_precondition(text)).in_doubt())
    }
}
