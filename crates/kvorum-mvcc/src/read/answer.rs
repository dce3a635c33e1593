//! What a range or a compare answers, on any [`Source`]: etcd's rules (`txn/range.go`, `txn/txn.go`).

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_model::{
    Compare, CompareResult, CompareTarget, KeyValue, RangeRequest, RangeResponse, Revision, SortOrder,
    SortTarget,
};

use super::{ReadError, Reserve, Source, check_bounds, check_revision, kv_bytes};
use crate::layout::corrupt;

/// Records kept beyond twice the limit before a sorted answer is trimmed.
const TRIM_RECORDS: usize = 1024;
/// An answer is measured when it meets a record above this size. For smaller records, that would cost more than it saves.
const MEASURED_RECORD_BYTES: usize = 1024;
/// Searching for one value costs about as much as reading so many in key order.
const RECORDS_PER_SEARCH: u64 = if cfg!(test) { 2 } else { 16 };

/// Answers a read. An answer that would hold more bytes than `reserve` returns is refused.
pub(crate) fn answer_range(
    source: &impl Source,
    request: &RangeRequest,
    reserve: &Reserve<'_>,
) -> Result<RangeResponse, ReadError> {
    check_bounds(&request.range)?;
    let at = check_revision(request.revision, source.revision(), source.compacted())?;
    if request.range.is_point() {
        let found = source.point(&request.range.key, at)?;
        return finish(request, i64::from(found.is_some()), found.into_iter().collect());
    }
    if chooses_few(source, request, at) {
        return choose_then_read(source, request, at, reserve);
    }
    let limit = usize::try_from(request.limit).unwrap_or(0);
    let push_down = takes_first(request);
    let fetch_max = if push_down {
        limit.saturating_add(1)
    } else {
        usize::MAX
    };
    let trim_above = match limit {
        0 => usize::MAX,
        _ => limit.saturating_mul(2).saturating_add(TRIM_RECORDS),
    };
    // What is counted elsewhere need not be walked over.
    let counted = match request.count_only || push_down {
        true => source.count_by_reading(&request.range, at)?,
        false => None,
    };
    let counted = counted.map(|count| i64::try_from(count).unwrap_or(i64::MAX));
    if let Some(count) = counted.filter(|_| request.count_only) {
        return finish(request, count, Vec::new());
    }
    let drop_values = request.keys_only && request.sort_target != SortTarget::Value;

    let (mut kvs, mut count, mut bytes) = (Vec::new(), 0, 0);
    let (mut bytes_max, mut too_large) = (0, false);
    let mut may_measure = !drop_values && !request.is_filtered() && (push_down || limit == 0);
    let each = if drop_values {
        Source::each_without_value
    } else {
        Source::each
    };
    each(source, &request.range, at, &mut |found| {
        count += 1;
        if request.count_only || kvs.len() >= fetch_max {
            return Ok(ControlFlow::Continue(()));
        }
        let kv = if drop_values {
            found.without_value()?
        } else {
            found.into_kv()?
        };
        if !request.admits(&kv) {
            return Ok(ControlFlow::Continue(()));
        }
        // The memory for all records is requested early, so that a refusal wastes few reads.
        let mut least_bytes: usize = 0;
        if may_measure && kv_bytes(&kv) > MEASURED_RECORD_BYTES {
            may_measure = false;
            least_bytes = source.least_bytes(&request.range, at, fetch_max)?;
        }
        bytes += kv_bytes(&kv);
        kvs.push(kv);
        if kvs.len() > trim_above {
            sort(request, &mut kvs);
            kvs.truncate(limit + 1);
            bytes = kvs.iter().map(kv_bytes).sum();
        }
        let needed_bytes = least_bytes.max(bytes);
        if needed_bytes > bytes_max {
            bytes_max = reserve(needed_bytes);
        }
        too_large = needed_bytes > bytes_max;
        let is_complete = counted.is_some() && kvs.len() >= fetch_max;
        Ok(if too_large || is_complete {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    })?;
    if too_large {
        return Err(ReadError::TooLarge { bytes_max });
    }
    finish(request, counted.unwrap_or(count), kvs)
}

/// Returns true if the request keeps a small part of a range, and the index has all that decides which part.
fn chooses_few(source: &impl Source, request: &RangeRequest, at: Option<Revision>) -> bool {
    let returns_values = !request.keys_only && !request.count_only;
    let is_small_part = |count| request.limit.unsigned_abs() <= count / RECORDS_PER_SEARCH;
    returns_values
        && request.limit > 0
        && !takes_first(request)
        && request.sort_target != SortTarget::Value
        && source.count(&request.range, at).is_some_and(is_small_part)
}

/// Sorts and filters the records without their values, and then reads only those that remain.
fn choose_then_read(
    source: &impl Source,
    request: &RangeRequest,
    at: Option<Revision>,
    reserve: &Reserve<'_>,
) -> Result<RangeResponse, ReadError> {
    let keys = RangeRequest {
        keys_only: true,
        ..request.clone()
    };
    let mut response = answer_range(source, &keys, reserve)?;
    let (mut bytes, mut bytes_max) = (0, 0);
    for kv in &mut response.kvs {
        let record = source.point(&kv.key, at)?;
        *kv = record.ok_or_else(|| corrupt("a live key has no record"))?;
        bytes += kv_bytes(kv);
        if bytes > bytes_max {
            bytes_max = reserve(bytes);
        }
        if bytes > bytes_max {
            return Err(ReadError::TooLarge { bytes_max });
        }
    }
    Ok(response)
}

/// Filters (of a point read), sorts, cuts and strips.
fn finish(request: &RangeRequest, count: i64, mut kvs: Vec<KeyValue>) -> Result<RangeResponse, ReadError> {
    if request.count_only {
        return Ok(RangeResponse {
            kvs: Vec::new(),
            more: false,
            count,
        });
    }
    kvs.retain(|kv| request.admits(kv));
    sort(request, &mut kvs);
    let mut more = false;
    if let Ok(limit @ 1..) = usize::try_from(request.limit)
        && kvs.len() > limit
    {
        kvs.truncate(limit);
        more = true;
    }
    if request.keys_only {
        kvs.iter_mut().for_each(drop_value);
    }
    Ok(RangeResponse { kvs, more, count })
}

/// Empties the value. Value and key may be slices of a block of the store, which must not stay in memory for them.
pub(crate) fn drop_value(kv: &mut KeyValue) {
    if !kv.value.is_empty() {
        (kv.key, kv.value) = (Bytes::copy_from_slice(&kv.key), Bytes::new());
    }
}

/// Returns true if only the first records of a range are wanted. As in etcd, a sort target without an order does not keep the
/// limit from being applied first.
pub(crate) fn takes_first(request: &RangeRequest) -> bool {
    request.limit > 0
        && (request.sort_order == SortOrder::None || is_in_key_order(request))
        && !request.is_filtered()
}

fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target == SortTarget::Key && request.sort_order != SortOrder::Descend
}

/// Returns true if the answer consists of the first records of the range, in key order.
pub(super) fn is_plain(request: &RangeRequest) -> bool {
    is_in_key_order(request) && !request.is_filtered() && !request.count_only
}

/// Sorts records that are in key order; equal ones stay in it.
fn sort(request: &RangeRequest, kvs: &mut [KeyValue]) {
    let order = match request.sort_order {
        SortOrder::None if request.sort_target == SortTarget::Key => return,
        SortOrder::None => SortOrder::Ascend,
        order => order,
    };
    kvs.sort_by(|a, b| {
        let ascending = match request.sort_target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if order == SortOrder::Descend {
            ascending.reverse()
        } else {
            ascending
        }
    });
}

/// Whether a compare holds in a state.
pub(crate) fn holds(source: &impl Source, compare: &Compare) -> Result<bool, ReadError> {
    check_bounds(&compare.range)?;
    if let CompareTarget::LiveKeys(operand) = compare.target {
        let live = i64::try_from(source.live_keys()).unwrap_or(i64::MAX);
        return Ok(is_as_asked(compare.result, live.cmp(&operand)));
    }
    if compare.range.is_point() {
        let found = match compare.target {
            CompareTarget::Value(_) => source.point(&compare.range.key, None)?,
            _ => source.point_without_value(&compare.range.key)?,
        };
        return Ok(holds_of_key(compare, found.as_ref()));
    }
    let (mut found_any, mut all) = (false, true);
    let each = match compare.target {
        CompareTarget::Value(_) => Source::each,
        _ => Source::each_without_value,
    };
    each(source, &compare.range, None, &mut |found| {
        found_any = true;
        all = holds_of(compare, &found.into_kv()?);
        Ok(if all {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        })
    })?;
    Ok(if found_any { all } else { holds_of_missing(compare) })
}

/// Whether a compare of one key holds for its record, or for `None` if the key does not exist.
pub fn holds_of_key(compare: &Compare, found: Option<&KeyValue>) -> bool {
    found.map_or_else(|| holds_of_missing(compare), |kv| holds_of(compare, kv))
}

fn holds_of_missing(compare: &Compare) -> bool {
    // There is no word for a missing value, so no comparison with one holds.
    !matches!(compare.target, CompareTarget::Value(_)) && holds_of(compare, &KeyValue::default())
}

fn holds_of(compare: &Compare, kv: &KeyValue) -> bool {
    let ordering = match &compare.target {
        CompareTarget::Version(version) => kv.version.cmp(version),
        CompareTarget::Create(revision) => kv.create_revision.cmp(revision),
        CompareTarget::Mod(revision) => kv.mod_revision.cmp(revision),
        CompareTarget::Value(value) => kv.value.cmp(value),
        CompareTarget::Lease(lease) => kv.lease.cmp(lease),
        CompareTarget::LiveKeys(_) => unreachable!("asked of the whole store, not of a key"),
    };
    is_as_asked(compare.result, ordering)
}

fn is_as_asked(result: CompareResult, ordering: Ordering) -> bool {
    match result {
        CompareResult::Equal => ordering == Ordering::Equal,
        CompareResult::Greater => ordering == Ordering::Greater,
        CompareResult::Less => ordering == Ordering::Less,
        CompareResult::NotEqual => ordering != Ordering::Equal,
    }
}
