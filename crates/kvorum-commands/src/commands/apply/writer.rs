//! Writes a plan. Each key is written only if it is still as the plan has read it.

use kvorum_cli::escape;
use kvorum_cli::failure::Failure;
use kvorum_client::{Client, Condition, Op, Txn};
use kvorum_model::limits::TXN_OPS_MAX;
use kvorum_records::folder::Change;

use crate::inspect::words::{count, size};
use crate::one_transaction::{self, RAISE_LIMITS};

/// Consecutive revisions of the writer. An undo of them reverts no write of another client.
pub struct RevisionSpan {
    pub since: i64,
    pub until: i64,
}

enum Attempt {
    Written,
    TooLarge,
}

/// Its public fields tell what was written, also after a failure.
pub struct PlanWriter {
    client: Client,
    pub written: usize,
    pub spans: Vec<RevisionSpan>,
}

impl PlanWriter {
    pub fn new(client: Client) -> Self {
        PlanWriter {
            client,
            written: 0,
            spans: Vec::new(),
        }
    }

    pub async fn write(&mut self, changes: &[Change], may_split: bool) -> Result<(), Failure> {
        // Deletions come last, so that a renamed file has one of its two keys between any two batches.
        let mut changes: Vec<&Change> = changes.iter().collect();
        changes.sort_by_key(|change| change.after.is_none());
        if let Attempt::Written = self.attempt(&changes).await? {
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
                (Attempt::Written, _) => {}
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
        let txn = batch.iter().fold(Txn::new(), |txn, change| {
            txn.when(condition(change)).then(operation(change))
        });
        let revision = match one_transaction::commit(&self.client, txn).await? {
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
        Ok(Attempt::Written)
    }

    /// Finds a file that fits into no batch before the first batch is written.
    async fn check_largest(&self, changes: &[&Change]) -> Result<(), Failure> {
        let Some(largest) = changes.iter().max_by_key(|change| bytes(change)) else {
            return Ok(());
        };
        // A member checks both branches of a transaction, and without a condition it never takes the second one.
        match one_transaction::commit(&self.client, Txn::new().otherwise(operation(largest))).await? {
            Some(_) => Ok(()),
            None => Err(too_large(largest)),
        }
    }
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
    .advise("list its file in .gitignore, or raise the members' --request-bytes-max")
}
