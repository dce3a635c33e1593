//! The response to a transaction that has run, with the records of its gets.
//!
//! Its writes cannot be taken back, so a response is never refused for its size. Once it has a page's worth of values, each further
//! record names the revision at which its value can be read.

use kvorum_api::member::access::entries::PAGE_BYTES;
use kvorum_model::{KeyValue, ResponseOp, Revision};
use kvorum_mvcc::Values;

use crate::v1::json;

/// `values` is given if the records have placeholders. It may then block.
pub(super) fn body_of(revision: Revision, responses: Vec<ResponseOp>, values: Option<&Values>) -> String {
    let before = revision - Revision::from(responses.iter().any(has_written));
    let gets = responses.into_iter().filter_map(|response| match response {
        ResponseOp::Range(mut get) => Some(get.kvs.pop()),
        _ => None,
    });

    let (mut body, mut value_bytes) = (format!(r#"{{"revision":{revision}"#), 0);
    let mut has_gets = false;
    for found in gets {
        body += if has_gets { "," } else { r#","keys":["# };
        has_gets = true;
        let Some(kv) = found else {
            body += "null";
            continue;
        };
        body += "{";
        match (value_bytes < PAGE_BYTES).then(|| whole(&kv, values)).flatten() {
            Some(kv) => {
                value_bytes += kv.value.len();
                body.extend(json::record(&kv));
            }
            None => {
                body.extend(json::record_without_value(&kv));
                // A get sees the earlier writes of its transaction, but not the later ones.
                body += &format!(r#","value_at":{}"#, kv.mod_revision.max(before));
            }
        }
        body += "}";
    }
    body + if has_gets { "]}" } else { "}" }
}

fn has_written(response: &ResponseOp) -> bool {
    match response {
        ResponseOp::Put(_) => true,
        ResponseOp::DeleteRange(deletion) => deletion.deleted > 0,
        ResponseOp::Range(_) | ResponseOp::Txn(_) => false,
    }
}

/// The record with its value; `None` if that cannot be read. The client's own read then reports the cause.
fn whole(kv: &KeyValue, values: Option<&Values>) -> Option<KeyValue> {
    let value = match values {
        Some(values) => values.read(&kv.key, kv.mod_revision).ok()?,
        None => kv.value.clone(),
    };
    Some(KeyValue { value, ..kv.clone() })
}
