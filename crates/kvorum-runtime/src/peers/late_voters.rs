//! Decides whether a joiner may take the ID of a voter, as an initial member does that starts late.
//!
//! The joiner may instead have lost its disk, and with it votes and acknowledged entries. The records do not rule that out: a
//! follower's may be stale, and a member votes before it publishes its own. So only the leader gives out such an ID, and only if it
//! has never been connected to that voter. A majority without the voter has then elected it, and has all committed entries.

use kvorum_datadir::recovery::journal::recovery_of;
use kvorum_replica::peers::{Hello, Rejection};
use tonic::Status;

use super::PeerNet;
use super::refusals::{postponement, refusal};

impl PeerNet {
    /// Checks a `joiner` for which the records have the ID `awaited`, if they have any.
    pub(super) async fn check_late_voter(&self, joiner: &Hello, awaited: Option<u64>) -> Result<(), Status> {
        let replica = &self.shared.replica;
        let status = replica.status();
        let configuration = &status.configuration;
        let Some(id) = awaited else {
            // The usual advice, to add the member, would give it a second vote.
            let is_unlisted = replica.identity().founders.iter().any(|(id, name)| {
                *name == joiner.name
                    && configuration.is_voter(*id)
                    && !status.cluster.members.contains_key(id)
            });
            return if is_unlisted {
                Err(unconfirmed(joiner))
            } else {
                Ok(())
            };
        };
        // A recovery gives out its seats by its own protocol, which must work without a leader.
        if !configuration.is_voter(id) || self.is_recovered().await {
            return Ok(());
        }

        // Without --join, a member names the ID that its cluster token gives it. It must not join because of a wrong token.
        let has_other_token = joiner.others.keys().any(|planned| *planned != id);
        if has_other_token && replica.identity().founders.contains_key(&id) {
            return Err(refusal(&Rejection::OtherFounders, status.id));
        }

        // Restored or migrated data may need the joiner for its first election. One of two voters is a part of every majority.
        let is_one_of_two = configuration.voters.len() == 2 && configuration.is_voter(status.id);
        if status.cluster.uuid != 0 && !is_one_of_two {
            if status.leader != status.id {
                return Err(unconfirmed(joiner));
            }
            let barrier = replica.read_barrier(replica.deadline(None)).await;
            if barrier.is_err() || replica.status().term != status.term {
                return Err(unconfirmed(joiner));
            }
        }

        let cluster = replica.state().cluster();
        let has_published = cluster
            .members
            .get(&id)
            .is_some_and(|record| record.incarnation != 0);
        if has_published || self.shared.links().has_run(id) {
            let rejection = Rejection::LostData {
                member: id,
                name: joiner.name.clone(),
            };
            return Err(refusal(&rejection, status.id));
        }
        Ok(())
    }

    async fn is_recovered(&self) -> bool {
        let dir = self.shared.history.options.data_dir.clone();
        let found = tokio::task::spawn_blocking(move || recovery_of(&dir).is_some());
        found.await.unwrap_or(false)
    }
}

fn unconfirmed(joiner: &Hello) -> Status {
    postponement(format!(
        "{} is an initial member, and no leader has confirmed that it has never run; start the other members, or if this is its \
         first start, leave out --join or --initial-cluster-state",
        joiner.name
    ))
}
