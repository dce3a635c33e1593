//! Writes each wave in one transaction if the members accept it, and otherwise in halves.
//!
//! Each put has the condition that its key is missing. Each transaction has the condition that the namespace is as it was just read,
//! so that no object lands in a namespace that is being deleted again.
//!
//! Kubernetes assumes that a revision changes one object. If the API server drops a slow watcher in the middle of a revision, the
//! watcher resumes after that revision, and never sees the rest. So each object is then *announced*: it is written once more, with
//! the same value and in a revision of its own.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use kvorum_cli::failure::Failure;
use kvorum_cli::progress::Steps;
use kvorum_cli::records::record::revision;
use kvorum_client::proto::etcd::compare::{CompareTarget, TargetUnion};
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::{Compare, PutRequest};
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_client::{Client, Condition, Op, Txn};

use super::keys::{NAMESPACES, Namespace};
use super::object;
use super::order::Wave;
use super::plan::{Plan, PlannedObject};
use crate::one_transaction;

/// The time that controllers get to see a wave, before the next wave or the final check.
const WAVE_PAUSE: Duration = Duration::from_secs(2);
/// How often a transaction is tried while controllers keep changing the Namespace object.
const ATTEMPTS_MAX: usize = 10;
const ANNOUNCEMENTS_AT_ONCE: usize = 32;

/// Reads the Namespace object, and fails if it is terminating.
pub async fn read_active(client: &Client, namespace: &Namespace) -> Result<Option<KeyValue>, Failure> {
    let record = client.get(namespace.key()).await?;
    check_active(namespace, record.as_ref())?;
    Ok(record)
}

pub fn check_active(namespace: &Namespace, record: Option<&KeyValue>) -> Result<(), Failure> {
    if record.is_some_and(|record| object::is_marked(&record.value)) {
        let name = &namespace.name;
        let failure = Failure::error(format!(
            "namespace {name} is still terminating, so Kubernetes would delete the objects again"
        ));
        return Err(failure.advise(format!(
            "run the undo when it is gone; `kubectl describe namespace {name}` shows what it waits for"
        )));
    }
    Ok(())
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
            self.announce(wave).await?;
            tokio::time::sleep(WAVE_PAUSE).await;
        }
        Ok(())
    }

    async fn announce(&self, wave: &Wave<'_>) -> Result<(), Failure> {
        let items = wave
            .iter()
            .flatten()
            .filter(|item| item.path.resource != NAMESPACES);
        let writes = stream::iter(items).map(|item| self.client.commit(announcement(item)));
        let mut writes = writes.buffered(ANNOUNCEMENTS_AT_ONCE);
        while writes.try_next().await?.is_some() {}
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

/// Whether an interrupted undo has created this record, but not announced it. The Namespace object is alone in its resource.
pub fn is_unannounced(item: &PlannedObject, now: &KeyValue) -> bool {
    item.path.resource != NAMESPACES && now.version == 1 && now.value == item.state.value
}

/// Gives a key a new revision and keeps its value, unless a later write has already given it one.
fn announcement(item: &PlannedObject) -> Txn {
    let is_new = Compare {
        key: item.key.clone(),
        target: CompareTarget::Version.into(),
        target_union: Some(TargetUnion::Version(1)),
        ..Compare::default()
    };
    let put = PutRequest {
        key: item.key.clone(),
        ignore_value: true,
        ..PutRequest::default()
    };
    Txn::new()
        .when(is_new.into())
        .then(Request::RequestPut(put).into())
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
