//! Writes each wave in one transaction if the members accept it, and otherwise in halves.
//!
//! Each put has the condition that its key is missing. Each transaction has the condition that the namespace is as it was just read,
//! so that no object lands in a namespace that is being deleted again.

use std::time::Duration;

use kvorum_cli::failure::Failure;
use kvorum_cli::progress::Steps;
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_client::{Client, Condition, Op, Txn};

use super::keys::Namespace;
use super::object;
use super::order::Wave;
use super::plan::{Plan, PlannedObject};
use crate::one_transaction;
use crate::record::revision;

/// The time that controllers get to see a wave, before the next wave or the final check.
const WAVE_PAUSE: Duration = Duration::from_secs(2);
/// How often a transaction is tried while controllers keep changing the Namespace object.
const ATTEMPTS_MAX: usize = 10;

/// Reads the Namespace object, and fails if it is terminating.
pub async fn read_active(client: &Client, namespace: &Namespace) -> Result<Option<KeyValue>, Failure> {
    let record = client.get(namespace.key()).await?;
    if record
        .as_ref()
        .is_some_and(|record| object::is_marked(&record.value))
    {
        let name = &namespace.name;
        let failure = Failure::error(format!(
            "namespace {name} is still terminating, so Kubernetes would delete the objects again"
        ));
        return Err(failure.advise(format!(
            "run the undo when it is gone; `kubectl describe namespace {name}` shows what it waits for"
        )));
    }
    Ok(record)
}

pub struct NamespaceWriter<'a> {
    client: &'a Client,
    namespace: &'a Namespace,
    progress: Steps,
    objects: u64,
    revisions: Vec<i64>,
}

impl<'a> NamespaceWriter<'a> {
    pub fn new(client: &'a Client, plan: &'a Plan) -> Self {
        NamespaceWriter {
            client,
            namespace: &plan.namespace,
            progress: Steps::new("objects written", Some(plan.to_restore().count() as u64)),
            objects: 0,
            revisions: Vec::new(),
        }
    }

    /// The revisions of the acknowledged transactions, also after a failure.
    pub fn into_revisions(self) -> Vec<i64> {
        self.revisions
    }

    pub async fn write(&mut self, waves: &[Wave<'_>]) -> Result<(), Failure> {
        for wave in waves {
            let mut waiting = vec![wave.clone()];
            while let Some(mut units) = waiting.pop() {
                let batch = units.concat();
                if let Some(revision) = self.commit(&batch).await? {
                    self.revisions.push(revision);
                    self.objects += batch.len() as u64;
                    self.progress.report(self.objects);
                    continue;
                }
                if units.len() == 1 {
                    units = batch.into_iter().map(|item| vec![item]).collect();
                }
                let second = units.split_off(units.len() / 2);
                waiting.extend([second, units]);
            }
            tokio::time::sleep(WAVE_PAUSE).await;
        }
        Ok(())
    }

    /// Returns the revision, or `None` if the batch has several objects and is too large.
    async fn commit(&self, batch: &[&PlannedObject]) -> Result<Option<i64>, Failure> {
        let bytes = batch
            .iter()
            .map(|item| item.key.len() + item.state.value.len())
            .sum();
        if batch.len() > 1 && !one_transaction::may_fit(bytes) {
            return Ok(None);
        }

        let key = self.namespace.key();
        let name = &self.namespace.name;
        for _ in 0..ATTEMPTS_MAX {
            let guard = match read_active(self.client, self.namespace).await? {
                Some(record) => Condition::unchanged(&record),
                None if batch.iter().any(|item| item.key == key) => Condition::missing(&key),
                None => return Err(Failure::error(format!("namespace {name} was deleted meanwhile"))),
            };
            match (
                one_transaction::commit(self.client, create_all(batch).when(guard)).await?,
                batch,
            ) {
                (Some(committed), _) if committed.succeeded => return Ok(Some(committed.revision)),
                (Some(_), _) => {}
                // The largest values fit only into this form of a transaction, which has no room for the guard.
                (None, [item]) => {
                    let response = self.client.inspect().revert(create(item).into()).await?;
                    return Ok(Some(revision(response.header.as_ref())));
                }
                (None, _) => return Ok(None),
            }
        }
        Err(Failure::error(format!(
            "another client keeps changing namespace {name}"
        )))
    }
}

fn create(item: &PlannedObject) -> Txn {
    Txn::new()
        .when(Condition::modified_at(&item.key, 0))
        .then(Op::put(&item.key, &item.state.value))
}

/// `--max-txn-ops` limits the sum of the widths of nested transactions, so a square holds the most objects.
fn create_all(batch: &[&PlannedObject]) -> Txn {
    let nest = |outer: Txn, inner: Txn| outer.then(Request::RequestTxn(inner.into()).into());
    let rows = batch.chunks(batch.len().isqrt());
    rows.map(|row| row.iter().map(|item| create(item)).fold(Txn::new(), nest))
        .fold(Txn::new(), nest)
}
