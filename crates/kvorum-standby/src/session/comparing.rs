//! Compares the standby with its source: by a few reads if they suffice, and otherwise by HashKV.
//!
//! A member of etcd applies no write while it hashes. So a hash is never sent twice, and one that no operator has asked for waits for
//! the pause after the last one.

use std::time::Instant;

use futures_util::future::join_all;
use kvorum_api::replica::local::{LocalState, StateError};
use kvorum_client::Bytes;
use kvorum_model::{KeyRange, KeyValue, RangeRequest, Revision};
use kvorum_mvcc::KeyspaceHash;
use kvorum_mvcc::follow::Step;
use kvorum_mvcc::inspect::{Part, Scope};
use tokio::time::sleep;

use super::{Session, record};
use crate::Failure;
use crate::continuity::{self, Continuity, Evidence, LastChanges, Position};
use crate::promotion::{self, Standby};
use crate::source::{Etcd, Hash};

/// The hashes must differ so many times in a row. During a compaction, etcd's hash of an empty keyspace changes.
const COMPARISONS: usize = 3;
/// A session looks for the changes of so many revisions in the source, and for so many changes of each.
const SAMPLED_REVISIONS: usize = 4;
const SAMPLED_CHANGES: usize = 2;

impl Session<'_> {
    /// Checks the source before anything is copied, because the history of a restored one must not be joined to ours. Returns `false`
    /// if a compaction leaves only a later revision to compare.
    pub(super) async fn verify(&self, known: Option<Position>, found: Position) -> Result<bool, Failure> {
        let has_proof = self.log.state().proof.revision != 0;
        let last_changes = self.last_changes().await?;
        let doubt = match continuity::judge(Evidence {
            has_proof,
            known,
            found,
            last_changes,
        }) {
            Continuity::Same => return Ok(true),
            Continuity::InDoubt(doubt) => doubt,
            Continuity::Broken(revision) => {
                return Err(Failure::Lost(format!(
                    "etcd has another change at revision {revision} than this cluster: etcd was restored, or one of the two is damaged"
                )));
            }
        };
        if has_proof {
            self.log
                .apply(Step::Trouble(format!("{doubt}, so HashKV is compared first")))
                .await?;
            self.withdraw_proof().await?;
        }
        let pause = self.notes.hashes.remaining();
        tracing::info!(wait_s = pause.as_secs(), "comparing HashKV, because {doubt}");
        sleep(pause).await;
        let own = self.local().facts();
        let compacted = self.etcd.compacted_above(own.compacted).await?;
        if compacted.unwrap_or(own.compacted) >= own.revision {
            return Ok(false);
        }
        self.prove(own.revision, &[]).await.map(|()| true)
    }

    /// Makes every later session hash, on any member, until the hashes are equal.
    async fn withdraw_proof(&self) -> Result<(), Failure> {
        self.log.apply(Step::Proof { revision: 0, hash: 0 }).await
    }

    async fn last_changes(&self) -> Result<LastChanges, Failure> {
        let own = self.local().facts();
        if own.revision == 1 {
            // Every history begins with this empty revision.
            return Ok(LastChanges::Present);
        }
        let mut found = LastChanges::Compacted;
        for revision in (own.compacted.max(2)..=own.revision)
            .rev()
            .take(SAMPLED_REVISIONS)
        {
            for key in self.read(move |state| changed_keys(state, revision)).await? {
                // A missing key shows a deletion only together with the record before it.
                for at in (own.compacted.max(revision - 1)..=revision).rev() {
                    let Some(mut theirs) = self.etcd.get_at(key.clone(), at).await? else {
                        return Ok(found);
                    };
                    let ours = self.own_record(key.clone(), at).await?;
                    if ours != theirs.kvs.pop().map(record) {
                        return Ok(LastChanges::Differ(revision));
                    }
                    if ours.is_some() {
                        found = LastChanges::Present;
                        break;
                    }
                }
            }
        }
        Ok(found)
    }

    async fn own_record(&self, key: Bytes, revision: Revision) -> Result<Option<KeyValue>, Failure> {
        let request = RangeRequest {
            range: KeyRange::point(key),
            revision,
            ..RangeRequest::default()
        };
        let mut found = self.read(move |state| state.range(&request, usize::MAX)).await?;
        Ok(found.answer.kvs.pop())
    }

    /// Compares the number of keys at the revision of a compaction. See [`omits_deletions`].
    pub(super) async fn check_deletions(&self, revision: Revision) -> Result<(), Failure> {
        let Some(theirs) = self.etcd.count_at(revision).await? else {
            return Err(Failure::Trouble(
                "etcd has compacted again during a comparison".to_owned(),
            ));
        };
        let request = RangeRequest {
            range: KeyRange::prefix(b""),
            revision,
            count_only: true,
            ..RangeRequest::default()
        };
        let ours = self
            .read(move |state| state.range(&request, usize::MAX))
            .await?
            .answer
            .count;
        if ours != theirs {
            return Err(Failure::Lost(format!(
                "etcd has compacted its history to revision {revision} before this cluster had all of it: etcd has {theirs} keys \
                 there, and this cluster {ours}"
            )));
        }
        Ok(())
    }

    /// This member's hash up to a revision; `None` if that is compacted.
    async fn own_hash(&self, revision: Revision) -> Result<Option<KeyspaceHash>, Failure> {
        let hash = self.read(move |state| match state.hash_kv(revision) {
            Err(_) if state.facts().compacted > revision => Ok(None),
            own => own.map(|own| Some(own.answer)),
        });
        hash.await
    }

    /// The hash of this session's member of the source, unless the `others` outvote it.
    async fn source_hash(&self, at: Revision, others: &[Etcd]) -> Result<Option<Hash>, Failure> {
        // At the revision of a compaction, etcd refuses, or answers with the hash from before it. That includes a compaction at 0, so
        // 0 stands for the newest revision only where nothing else works.
        let asked = if at == self.local().facts().compacted {
            0
        } else {
            at
        };
        let _hashing = self.hashing.write().await;
        let hashes = async {
            tokio::join!(
                self.etcd.hash(asked),
                join_all(others.iter().map(|other| other.hash(asked)))
            )
        };
        let (hash, votes) = self.notes.hashes.after(hashes).await;
        let Some(hash) = hash? else { return Ok(None) };
        let votes = votes
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?
            .into_iter()
            .flatten();
        let votes = votes.filter(|vote| vote.revision == hash.revision && vote.compacted == hash.compacted);
        promotion::check_majority(hash.hash, &Vec::from_iter(votes.map(|vote| vote.hash)))?;
        Ok(Some(hash))
    }

    /// Compares the hashes at the source's newest revision. Changes must be copied meanwhile.
    pub(super) async fn prove_newest(&self) -> Result<(), Failure> {
        self.copy_compaction().await?;
        let revision = self.source_revision().await?;
        self.reach(revision).await?;
        self.prove(revision, &[]).await
    }

    /// Compares the hashes once, at a revision that this member has, and commits the proof.
    pub(super) async fn prove(&self, at: Revision, others: &[Etcd]) -> Result<(), Failure> {
        let incomparable = || {
            let why =
                "a compaction keeps etcd's HashKV from being compared; if this lasts, write any key to etcd";
            Failure::Trouble(why.to_owned())
        };
        let started = Instant::now();
        let (theirs, early) = tokio::join!(self.source_hash(at, others), self.own_hash(at));
        let Hash {
            revision,
            compacted,
            hash,
        } = theirs?.ok_or_else(incomparable)?;
        self.reach(revision).await?;
        self.compact(compacted).await?;
        let is_comparable =
            |own: &KeyspaceHash| own.revision == revision && own.compacted.max(0) == compacted;
        let own = match early?.filter(is_comparable) {
            None => self.own_hash(revision).await?.filter(is_comparable),
            early => early,
        };
        let own = own.ok_or_else(incomparable)?.hash;
        if own == hash {
            self.notes.differences.set(0);
            self.notes.proof_took.set(started.elapsed());
            return self.log.apply(Step::Proof { revision, hash }).await;
        }
        self.notes.differences.update(|count| count + 1);
        self.withdraw_proof().await?;
        let why = format!("at revision {revision}, etcd's HashKV is {hash} and this cluster's is {own}");
        Err(match self.notes.differences.get() {
            COMPARISONS.. => Failure::Lost(format!("{why}: etcd was restored, or one of the two is damaged")),
            _ => Failure::Trouble(format!("{why}; they are compared again after a pause")),
        })
    }
}

/// Whether a watch of this version of etcd omits the deletions at the revision of a compaction, if it is behind.
pub(crate) fn omits_deletions(version: &str) -> bool {
    let patch = |minor: &str| version.strip_prefix(minor)?.parse::<u32>().ok();
    patch("3.4.").is_some_and(|patch| patch < 34) || patch("3.5.").is_some_and(|patch| patch < 16)
}

/// The first keys that a revision has changed.
fn changed_keys(state: &dyn LocalState, revision: Revision) -> Result<Vec<Bytes>, StateError> {
    let inspector = state.inspector();
    let part = Part::new(revision, Bytes::new(), SAMPLED_CHANGES);
    let changes = inspector.changes(&Scope::prefix(Bytes::new()), revision - 1, &part)?;
    Ok(changes.items.into_iter().map(|(key, _)| key).collect())
}
