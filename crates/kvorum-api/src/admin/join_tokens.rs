//! Handles administrators' requests to create, list and delete join tokens.

use kvorum_model::{Command, Error, Reply, limits};
use kvorum_options::join_token::{JoinToken, hash_of};
use kvorum_proto::kvorum::v1 as pb;
use kvorum_proto::{Outcome, refused};
use tonic::Status;

use crate::audit::Subject;
use crate::context::Context;
use crate::errors::unexpected_reply;
use crate::member::MemberApi;

/// Callers must check [`MemberApi::require_admin`] first.
impl MemberApi {
    /// Creates a join token that expires after `valid_ms` milliseconds.
    pub async fn create_join_token(&self, context: &Context, valid_ms: u64) -> Result<JoinToken, Status> {
        if !(1..=limits::JOIN_TOKEN_MS_MAX).contains(&valid_ms) {
            let days = limits::JOIN_TOKEN_MS_MAX / (24 * 60 * 60 * 1000);
            let text = format!("kvorum: the lifetime of a join token must be 1 ms to {days} days");
            return Err(Outcome::NotApplied.mark(Status::invalid_argument(text)));
        }
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).map_err(|error| {
            let text = format!("kvorum: cannot create a secret: {error}");
            Outcome::NotApplied.mark(Status::internal(text))
        })?;
        let secret = u128::from_be_bytes(secret);
        let hash = hash_of(secret);
        let command = Command::CreateJoinToken { hash, valid_ms };
        let id = self.change_join_tokens(context, command).await?;
        context.audit.administers(Subject::JoinToken(id));
        tracing::info!(token = id, valid_ms, "created a join token");
        Ok(JoinToken::new(id, secret, self.handle.status().cluster.uuid))
    }

    /// Deletes a token.
    pub async fn delete_join_token(&self, context: &Context, id: u64) -> Result<(), Status> {
        self.change_join_tokens(context, Command::DeleteJoinToken(id))
            .await?;
        tracing::info!(token = id, "deleted a join token");
        Ok(())
    }

    /// Returns the log index of the change.
    async fn change_join_tokens(&self, context: &Context, command: Command) -> Result<u64, Status> {
        self.require_join_tokens(context).await?;
        let answer = self.write(context, command).await?;
        match answer.reply {
            Reply::Done => Ok(answer.index),
            _ => Err(unexpected_reply()),
        }
    }

    /// Fails if any member may still run a version without support for join tokens.
    pub(crate) async fn require_join_tokens(&self, context: &Context) -> Result<(), Status> {
        // Catch up with the leader first: this member may not have applied the entry that enables join tokens yet.
        let barrier = self.barrier(context).await;
        barrier.map_err(|error| Outcome::NotApplied.mark(error.into()))?;
        match self.handle.state().cluster().has_join_tokens() {
            true => Ok(()),
            false => Err(refused(&Error::FeatureLevelTooLow)),
        }
    }

    /// The tokens that have not expired, without their secrets.
    pub async fn join_tokens(&self, context: &Context) -> Result<Vec<pb::JoinToken>, Status> {
        self.barrier(context).await?;
        let (cluster, time_ms) = (self.handle.state().cluster(), self.handle.status().time_ms);
        let tokens = cluster.join_tokens.iter().map(|(id, token)| pb::JoinToken {
            id,
            valid_ms: token.expires_ms.saturating_sub(time_ms),
            member_id: token.member,
            member: cluster
                .members
                .get(&token.member)
                .map_or_else(String::new, |member| member.name.clone()),
        });
        Ok(tokens.filter(|token| token.valid_ms > 0).collect())
    }
}
