//! Gives keys their state of an earlier revision back, by new writes.
//!
//! Each write compares the key with the version that the plan saw, so no later change is overwritten. A key that has the
//! wanted state is no part of any plan, so an undo can be repeated after any failure.
//!
//! A key with a live lease belongs to a running program, and may be a held lock. It is left alone unless the caller includes it.
//! A key gets a lease only by a write, so the comparison also protects a lock that is taken after the plan.

use futures_util::{StreamExt, TryStreamExt, stream};
use kvorum_api::context::Context;
use kvorum_api::errors::unexpected_reply;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::inspection::Inspection;
use kvorum_model::{
    Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest, Error, KeyRange, PutRequest, Reply,
    RequestOp, TxnRequest,
};
use kvorum_mvcc::ReadError;
use kvorum_mvcc::inspect::{Difference, Part, Scope, Span};
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1 as pb;
use kvorum_proto::kvorum::v1::undo_step::Verdict;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::{LIMIT_MAX, difference, invalid, limit, one_key};

/// What a key takes in a transaction beside its value and two copies of its name, in bytes.
const STEP_OVERHEAD_BYTES: usize = 128;
const ROUNDS: usize = 3;
const WRITES_AT_ONCE: usize = 16;

/// What happens to keys that have a live lease now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leased {
    Keep,
    Include,
}

impl Leased {
    pub(super) fn of(metadata: &MetadataMap) -> Result<Leased, Status> {
        match metadata
            .get("kvorum-include-leased")
            .map(|value| value.as_bytes())
        {
            None | Some(b"false") => Ok(Leased::Keep),
            Some(b"true") => Ok(Leased::Include),
            Some(_) => {
                Err(Outcome::NotApplied.mark(invalid("kvorum-include-leased must be `true` or `false`")))
            }
        }
    }
}

pub(super) async fn plan(
    api: &MemberApi,
    context: &Context,
    request: pb::UndoRequest,
    leased: Leased,
) -> Result<pb::UndoResponse, Status> {
    let value_bytes_max = request.value_bytes_max as usize;
    planned(api, context, request, leased, value_bytes_max).await
}

pub(super) async fn undo(
    api: &MemberApi,
    context: &Context,
    request: pb::UndoRequest,
    leased: Leased,
) -> Result<pb::UndoResponse, Status> {
    // A session's number stands for one write, and this request makes several.
    let context = Context {
        session: None,
        local: false,
        ..context.clone()
    };
    let value_bytes_max = request.value_bytes_max as usize;
    let plan = planned(api, &context, request.clone(), leased, usize::MAX).await;
    let plan = plan.map_err(|status| Outcome::NotApplied.mark(status))?;
    // After a failure, some keys may have been written.
    let mut plan = carry_out(api, &context, request, leased, plan)
        .await
        .map_err(|status| Outcome::Unknown.mark(status))?;
    for difference in plan.steps.iter_mut().flat_map(|step| &mut step.difference) {
        let versions = difference.before.iter_mut().chain(&mut difference.after);
        versions.for_each(|version| version.value.truncate(value_bytes_max));
    }
    Ok(plan)
}

async fn planned(
    api: &MemberApi,
    context: &Context,
    request: pb::UndoRequest,
    leased: Leased,
    value_bytes_max: usize,
) -> Result<pb::UndoResponse, Status> {
    let is_before = |revision: i64| revision != 0 && revision < request.to;
    if request.to < 1 || is_before(request.until) || is_before(request.revision) {
        return Err(invalid(
            "`to` must be a revision of at least 1, and not after `until` or `revision`",
        ));
    }
    let scope = match request.is_key {
        true => one_key(request.prefix)?,
        false => Scope::prefix(request.prefix),
    };
    let part = Part::new(
        request.revision,
        request.start,
        limit(request.limit, 1000, LIMIT_MAX),
    );
    let span = Span::new(request.to, (request.until != 0).then_some(request.until));
    api.inspect(context, scope, move |seen| {
        let found = seen
            .inspector
            .differences(&seen.scope, span, &part.with_values(value_bytes_max))?;
        let mut steps = Vec::new();
        for found in found.items.into_iter().filter(|found| !found.is_reverted) {
            steps.push(pb::UndoStep {
                verdict: verdict(seen, &found, span, request.force, leased)?.into(),
                difference: Some(difference(found)),
            });
        }
        Ok(pb::UndoResponse {
            revision: found.revision,
            steps,
            next: found.next.unwrap_or_default(),
            is_restricted: seen.scope.is_restricted(),
        })
    })
    .await
}

fn verdict(
    seen: &Inspection,
    found: &Difference,
    span: Span,
    force: bool,
    leased: Leased,
) -> Result<Verdict, ReadError> {
    let lease = found
        .before
        .as_ref()
        .and_then(|before| before.metadata)
        .map_or(0, |before| before.lease);
    // The end of a lease deletes its keys, so the lease of a key's newest version is alive.
    let is_leased = found.after.metadata.is_some_and(|after| after.lease != 0);
    Ok(match span.until {
        _ if !seen.may_write(&found.key) => Verdict::NotPermitted,
        _ if found.is_outdated => Verdict::ChangedMeanwhile,
        _ if lease != 0 && !seen.inspector.has_lease(lease)? => Verdict::LeaseEnded,
        // A new verdict would break programs that match the released enum. Callers see the reason in `after.lease`.
        _ if is_leased && leased == Leased::Keep => Verdict::Unspecified,
        _ if force || !found.has_other_changes => Verdict::Revert,
        Some(_) => Verdict::ChangedAfterUntil,
        None => Verdict::ChangedMoreThanOnce,
    })
}

/// Divides steps into transactions.
fn groups(steps: Vec<pb::UndoStep>, keys_max: usize, bytes_max: usize) -> Vec<Vec<pb::UndoStep>> {
    let (mut groups, mut room): (Vec<Vec<_>>, usize) = (Vec::new(), 0);
    for step in steps {
        let bytes = step.difference.as_ref().map_or(0, |difference| {
            let value_bytes = difference.before.as_ref().map_or(0, |before| before.value.len());
            2 * difference.key.len() + value_bytes + STEP_OVERHEAD_BYTES
        });
        match groups.last_mut() {
            Some(group) if group.len() < keys_max && bytes <= room => group.push(step),
            _ => {
                room = bytes_max;
                groups.push(vec![step]);
            }
        }
        room = room.saturating_sub(bytes);
    }
    groups
}

/// Reverts the keys of a plan, many in each transaction. If one fails, a new plan tells which key was in the way, and leaves out
/// those that another undo has reverted meanwhile. In the last round each key has its own transaction, and so its own verdict.
async fn carry_out(
    api: &MemberApi,
    context: &Context,
    mut request: pb::UndoRequest,
    leased: Leased,
    mut plan: pb::UndoResponse,
) -> Result<pb::UndoResponse, Status> {
    let (limits, mut done) = (api.handle.limits(), Vec::new());
    request.revision = plan.revision;
    for round in 1..=ROUNDS {
        let steps = plan
            .steps
            .extract_if(.., |step| step.verdict() == Verdict::Revert)
            .collect();
        let keys_max = if round < ROUNDS { limits.txn_ops_max } else { 1 };
        let writes = groups(steps, keys_max, limits.request_bytes_max / 2).into_iter();
        let writes =
            writes.map(|group| async { Ok::<_, Status>((write(api, context, &group).await?, group)) });
        let results: Vec<_> = stream::iter(writes)
            .buffer_unordered(WRITES_AT_ONCE)
            .try_collect()
            .await?;
        let mut is_complete = true;
        for (verdict, mut group) in results {
            if verdict == Verdict::Revert || round == ROUNDS {
                group.iter_mut().for_each(|step| step.set_verdict(verdict));
                done.append(&mut group);
            }
            is_complete &= group.is_empty();
        }
        if is_complete {
            break;
        }
        plan = planned(api, context, request.clone(), leased, usize::MAX).await?;
    }
    let key = |step: &pb::UndoStep| step.difference.as_ref().map(|difference| difference.key.clone());
    // A key that was reverted, and then changed by somebody else, is in the new plan, too. The sort keeps its first verdict in front.
    done.append(&mut plan.steps);
    done.sort_by_key(key);
    done.dedup_by_key(|step| key(step));
    Ok(pb::UndoResponse { steps: done, ..plan })
}

async fn write(api: &MemberApi, context: &Context, group: &[pb::UndoStep]) -> Result<Verdict, Status> {
    let txn = transaction(group.iter().flat_map(|step| &step.difference));
    // A value that just fitted into a put must fit here with its comparison.
    let context = Context {
        extra_bytes: txn.compare[0].range.key.len() + STEP_OVERHEAD_BYTES,
        ..context.clone()
    };
    match api.write(&context, Command::Txn(txn)).await {
        Ok(answer) => match answer.reply {
            Reply::Txn(txn) if txn.succeeded => Ok(Verdict::Revert),
            Reply::Txn(_) => Ok(Verdict::ChangedMeanwhile),
            _ => Err(unexpected_reply()),
        },
        Err(error) => match error.refusal() {
            Some(Error::LeaseNotFound) => Ok(Verdict::LeaseEnded),
            Some(Error::PermissionDenied) => Ok(Verdict::NotPermitted),
            _ => Err(error.into()),
        },
    }
}

fn transaction<'a>(differences: impl IntoIterator<Item = &'a pb::Difference>) -> TxnRequest {
    let mut txn = TxnRequest::default();
    for pb::Difference { key, before, after } in differences {
        let live = after.as_ref().filter(|after| !after.deleted);
        txn.compare.push(Compare {
            range: KeyRange::point(key.clone()),
            result: CompareResult::Equal,
            target: CompareTarget::Mod(live.map_or(0, |after| after.revision)),
        });
        txn.success.push(match before {
            Some(before) => RequestOp::Put(PutRequest {
                key: key.clone(),
                value: before.value.clone(),
                lease: before.lease,
                ..PutRequest::default()
            }),
            None => RequestOp::DeleteRange(DeleteRangeRequest {
                range: KeyRange::point(key.clone()),
                prev_kv: false,
            }),
        });
    }
    txn
}
