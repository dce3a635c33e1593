//! Writes a plan. Each key is written only if it is still as the plan has read it.
//!
//! A dry run takes the same steps, with a [`Rehearsal`] in place of each transaction.

use kvorum_cli::escape;
use kvorum_cli::failure::Failure;
use kvorum_cli::records::folder::Change;
use kvorum_cli::records::rehearsal::Rehearsal;
use kvorum_client::{Client, Condition, ErrorKind, Op, Txn};
use kvorum_model::limits::TXN_OPS_MAX;

use crate::inspect::words::{count, size};
use crate::one_transaction::{self, RAISE_LIMITS};

/// Consecutive revisions of the writer. An undo of them reverts no write of another client.
pub struct RevisionSpan {
    pub since: i64,
    pub until: i64,
}

enum Attempt {
    Accepted,
    TooLarge,
}

/// Its public fields tell what was written, also after a failure.
pub struct PlanWriter {
    client: Client,
    is_dry_run: bool,
    pub written: usize,
    pub spans: Vec<RevisionSpan>,
}

impl PlanWriter {
    pub fn new(client: Client, is_dry_run: bool) -> Self {
        PlanWriter {
            client,
            is_dry_run,
            written: 0,
            spans: Vec::new(),
        }
    }

    pub async fn write(&mut self, changes: &[Change], may_split: bool) -> Result<(), Failure> {
        // Deletions come last, so that a renamed file has one of its two keys between any two batches.
        let mut changes: Vec<&Change> = changes.iter().collect();
        changes.sort_by_key(|change| change.after.is_none());
        if let Attempt::Accepted = self.attempt(&changes).await? {
            return Ok(());
        }

        self.check_largest(&changes).await?;
        if !may_split {
            let keys = count(changes.len() as u64, "key");
            let bytes = size(total_bytes(&changes) as u64);
            let failure = Failure::error(format!(
                "the change ({keys}, {bytes}) does not fit into one transaction"
            ));
            return Err(failure.advise(format!("add --in-batches to allow several, or {RAISE_LIMITS}")));
        }

        let mut waiting: Vec<&[&Change]> = changes.chunks(TXN_OPS_MAX).rev().collect();
        while let Some(batch) = waiting.pop() {
            match (self.attempt(batch).await?, batch) {
                (Attempt::Accepted, _) => {}
                (Attempt::TooLarge, [change]) => return Err(too_large(change)),
                (Attempt::TooLarge, _) => {
                    let (first, second) = batch.split_at(batch.len() / 2);
                    waiting.extend([second, first]);
                }
            }
        }
        Ok(())
    }

    async fn attempt(&mut self, batch: &[&Change]) -> Result<Attempt, Failure> {
        if !one_transaction::may_fit(total_bytes(batch)) {
            return Ok(Attempt::TooLarge);
        }
        if self.is_dry_run {
            return self.rehearse(batch).await;
        }
        let revision = match one_transaction::commit(&self.client, transaction(batch)).await? {
            Some(committed) if committed.succeeded => committed.revision,
            Some(_) => {
                let failure =
                    Failure::error("another client has changed one of the keys since they were compared");
                return Err(failure.advise("review the new difference with --dry-run, and apply again"));
            }
            None => return Ok(Attempt::TooLarge),
        };

        self.written += batch.len();
        match self.spans.last_mut() {
            Some(span) if span.until == revision - 1 => span.until = revision,
            _ => self.spans.push(RevisionSpan {
                since: revision - 1,
                until: revision,
            }),
        }
        Ok(Attempt::Accepted)
    }

    /// Finds a file that fits into no batch before the first batch is written.
    async fn check_largest(&self, changes: &[&Change]) -> Result<(), Failure> {
        let Some(largest) = changes.iter().max_by_key(|change| bytes(change)) else {
            return Ok(());
        };
        match self.rehearse(&[*largest]).await? {
            Attempt::Accepted => Ok(()),
            Attempt::TooLarge => Err(too_large(largest)),
        }
    }

    async fn rehearse(&self, batch: &[&Change]) -> Result<Attempt, Failure> {
        let rehearsal = Rehearsal::of(transaction(batch));
        match rehearsal.check_request(&self.client).await {
            Err(error) if error.kind() == ErrorKind::TooLarge => return Ok(Attempt::TooLarge),
            outcome => outcome?,
        }
        // The room is an estimate, so a real run leaves that decision to the member.
        if self.is_dry_run {
            rehearsal.check_room(&self.client).await?;
        }
        Ok(Attempt::Accepted)
    }
}

fn transaction(batch: &[&Change]) -> Txn {
    batch.iter().fold(Txn::new(), |txn, change| {
        txn.when(condition(change)).then(operation(change))
    })
}

fn condition(change: &Change) -> Condition {
    match &change.before {
        Some(record) => Condition::unchanged(record),
        None => Condition::missing(&change.key),
    }
}

fn operation(change: &Change) -> Op {
    match &change.after {
        Some(value) => Op::put(&change.key, value),
        None => Op::delete(&change.key),
    }
}

fn bytes(change: &Change) -> usize {
    change.key.len() + change.after.as_ref().map_or(0, |value| value.len())
}

fn total_bytes(changes: &[&Change]) -> usize {
    changes.iter().copied().map(bytes).sum()
}

fn too_large(change: &Change) -> Failure {
    let key = escape::key(&change.key);
    Failure::error(format!(
        "`{key}` ({}) is too large for a request",
        size(bytes(change) as u64)
    ))
    .advise("move its file out of the folder, or raise the members' --request-bytes-max")
}
