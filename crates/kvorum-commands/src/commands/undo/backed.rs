//! `undo --from`: the old keys come from a backup, so this command makes the plan and the writes that a member makes otherwise.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kvorum_cli::failure::{Failure, revision_failure};
use kvorum_cli::progress;
use kvorum_client::proto::etcd::compare::{CompareTarget, TargetUnion};
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_client::proto::v1::undo_step::Verdict;
use kvorum_client::proto::v1::{Difference, UndoRequest, UndoResponse, UndoStep, Version};
use kvorum_client::{Client, Code, Error};
use kvorum_model::KeyRange;
use kvorum_runtime::restore::Past;

use super::UndoArgs;
use crate::commands::backup::{self, failure};

const PAGE_KEYS: usize = 256;
const WRITES_AT_ONCE: usize = 64;

pub(super) struct Backed {
    client: Client,
    range: KeyRange,
    include_leased: bool,
    pub(super) past: Past,
    /// The cluster's revision that the plan compares with.
    pub(super) revision: i64,
}

impl Backed {
    pub(super) async fn open(
        client: Client,
        args: &UndoArgs,
        location: &str,
        prefix: &Bytes,
    ) -> Result<Backed, Failure> {
        let archive = args.key.open(location)?;
        let uuid: String = client
            .status()
            .await?
            .cluster_uuid
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        if uuid != archive.cluster() {
            return Err(Failure::error(format!(
                "{location} holds the backup of another cluster, or of this one before a restore; restore it beside this \
                 cluster, and copy the keys with `kvorum export` and `kvorum import`"
            )));
        }
        let range = match args.exact {
            true => KeyRange::point(prefix.clone()),
            false => KeyRange::prefix(prefix),
        };
        let to = backup::find(&archive, Some(args.to)).map_err(|failure| failure.context("--to"))?;
        let until = args
            .until
            .map(|until| backup::find(&archive, Some(until)))
            .transpose();
        let until = until.map_err(|failure| failure.context("--until"))?;
        // This also finds out early whether the user may read the keys.
        let revision = args.plan_rev.unwrap_or(0);
        let first = read(&client, &range, revision, 1).await?;
        let revision = args
            .plan_rev
            .or(first.header.map(|header| header.revision))
            .unwrap_or_default();
        let scratch = std::env::temp_dir();
        let past =
            progress::shown(|progress| to.past(&range, (until.as_ref(), revision), &scratch, progress));
        let past = past.map_err(failure)?;
        if revision < past.moment.revision
            || past
                .until
                .is_some_and(|until| until.revision <= past.moment.revision)
        {
            return Err(Failure::usage(format!(
                "--until and --plan-rev must be after --to, {}",
                backup::point_text(&past.moment)
            )));
        }
        Ok(Backed {
            client,
            range,
            include_leased: args.include_leased,
            past,
            revision,
        })
    }

    /// The page of the plan that begins at `request.start`.
    pub(super) async fn plan(&self, request: &UndoRequest) -> Result<UndoResponse, Failure> {
        let mut range = self.range.clone();
        range.key = range.key.max(request.start.clone());
        let old = self.past.page(&range, PAGE_KEYS).map_err(failure)?;
        let live = read(&self.client, &range, self.revision, PAGE_KEYS as i64).await?;
        // Both sides are known up to here.
        let live_next = live
            .kvs
            .last()
            .filter(|_| live.more)
            .map(|kv| Bytes::from([&kv.key[..], &[0]].concat()));
        let next = old.next.into_iter().chain(live_next).min();
        let mut keys = BTreeMap::<Bytes, (Option<KeyValue>, Option<KeyValue>)>::new();
        for kv in old.kvs {
            let key = kv.key.clone();
            keys.entry(key).or_default().0 = Some(kv.into());
        }
        for kv in live.kvs {
            let key = kv.key.clone();
            keys.entry(key).or_default().1 = Some(kv);
        }
        let (mut steps, mut leases) = (Vec::new(), BTreeMap::new());
        for (key, (before, now)) in keys {
            if next.as_ref().is_some_and(|next| key >= next) || is_same(before.as_ref(), now.as_ref()) {
                continue;
            }
            let lease = before.as_ref().map_or(0, |kv| kv.lease);
            if lease != 0 && !leases.contains_key(&lease) {
                leases.insert(
                    lease,
                    self.client.lease_time_to_live(lease, false).await?.ttl >= 0,
                );
            }
            let is_leased = now.as_ref().is_some_and(|kv| kv.lease != 0);
            let verdict = match leases.get(&lease) {
                Some(false) => Verdict::LeaseEnded,
                // As in a member's plan, the lease in `after` is the reason.
                _ if is_leased && !self.include_leased => Verdict::Unspecified,
                _ if request.force => Verdict::Revert,
                _ => self.verdict(&key, now.as_ref())?,
            };
            let (before, after) = (before.map(version), now.map(version));
            steps.push(UndoStep {
                difference: Some(Difference { key, before, after }),
                verdict: verdict.into(),
            });
        }
        Ok(UndoResponse {
            steps,
            next: next.unwrap_or_default(),
            ..UndoResponse::default()
        })
    }

    fn verdict(&self, key: &[u8], now: Option<&KeyValue>) -> Result<Verdict, Failure> {
        let (fate, seen) = self.past.fate(key).map_err(failure)?;
        // The changes after the backup's end, at least.
        let later = match (seen, now) {
            (Some(seen), Some(now)) if seen.create_revision == now.create_revision => {
                now.version - seen.version
            }
            (seen, now) => i64::from(seen.is_some()) + now.map_or(0, |now| now.version),
        };
        Ok(match self.past.until {
            Some(until) if later > 0 || fate.last > until.revision => Verdict::ChangedAfterUntil,
            None if i64::from(fate.changes) + later > 1 => Verdict::ChangedMoreThanOnce,
            _ => Verdict::Revert,
        })
    }

    /// Carries out a page of the plan. Keys that have the wanted state by now are left out.
    pub(super) async fn undo(&self, request: &UndoRequest) -> Result<UndoResponse, Failure> {
        let mut page = self.plan(request).await?;
        let writes = stream::iter(page.steps).map(|step| self.revert(step));
        let done: Vec<Option<UndoStep>> = writes.buffered(WRITES_AT_ONCE).try_collect().await?;
        page.steps = done.into_iter().flatten().collect();
        Ok(page)
    }

    async fn revert(&self, mut step: UndoStep) -> Result<Option<UndoStep>, Error> {
        let Some(Difference { key, before, after }) = step
            .difference
            .clone()
            .filter(|_| step.verdict() == Verdict::Revert)
        else {
            return Ok(Some(step));
        };
        let wanted = before.map(|Version { value, lease, .. }| KeyValue {
            value,
            lease,
            ..KeyValue::default()
        });
        let request = match wanted.clone() {
            Some(KeyValue { value, lease, .. }) => Request::RequestPut(PutRequest {
                key: key.clone(),
                value,
                lease,
                ..PutRequest::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key: key.clone(),
                ..DeleteRangeRequest::default()
            }),
        };
        let unchanged = Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(after.map_or(0, |after| after.revision))),
            ..Compare::default()
        };
        let txn = TxnRequest {
            compare: vec![unchanged],
            success: vec![RequestOp {
                request: Some(request),
            }],
            failure: Vec::new(),
        };
        step.set_verdict(match self.client.txn(txn).await {
            Ok(done) if done.succeeded => Verdict::Revert,
            Ok(_) if is_same(wanted.as_ref(), self.client.get(key).await?.as_ref()) => return Ok(None),
            Ok(_) => Verdict::ChangedMeanwhile,
            Err(Error::Rejected {
                code: Code::NotFound, ..
            }) => Verdict::LeaseEnded,
            Err(Error::Rejected {
                code: Code::PermissionDenied,
                ..
            }) => Verdict::NotPermitted,
            Err(error) => return Err(error),
        });
        Ok(Some(step))
    }
}

async fn read(
    client: &Client,
    range: &KeyRange,
    revision: i64,
    limit: i64,
) -> Result<RangeResponse, Failure> {
    let request = RangeRequest {
        key: range.key.clone(),
        range_end: range.end.clone(),
        revision,
        limit,
        ..RangeRequest::default()
    };
    match client.range(request).await {
        Ok(found) => Ok(found),
        Err(error) => Err(revision_failure(client, revision, error).await),
    }
}

fn is_same(one: Option<&KeyValue>, other: Option<&KeyValue>) -> bool {
    one.map(|kv| (&kv.value, kv.lease)) == other.map(|kv| (&kv.value, kv.lease))
}

fn version(kv: KeyValue) -> Version {
    Version {
        value_bytes: kv.value.len() as u64,
        value: kv.value,
        revision: kv.mod_revision,
        create_revision: kv.create_revision,
        version: kv.version,
        lease: kv.lease,
        ..Version::default()
    }
}
