//! Lists the keys of a prefix, in pages that all have the revision of the first.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use kvorum_api::context::Context;
use kvorum_api::member::access::reads::Answered;
use kvorum_api::rpc;
use kvorum_model::{Error, KeyRange, KeyValue, RangeRequest, Revision};
use kvorum_proto::status_of;

use super::bookmark::Bookmark;
use super::call::Call;
use super::{Answer, Failure, json};
use crate::answers::{holding, in_json_text};

/// The content of the parameter `page`.
struct PageToken {
    bookmark: Bookmark,
    /// The last key of the page before.
    after: Bytes,
}

impl PageToken {
    fn parse(text: &str) -> Option<PageToken> {
        let (bookmark, after) = text.split_once('.')?;
        Some(PageToken {
            bookmark: Bookmark::parse(bookmark)?,
            after: BASE64.decode(after).ok()?.into(),
        })
    }

    fn encode(&self) -> String {
        format!("{}.{}", self.bookmark, BASE64.encode(&self.after))
    }
}

pub(super) async fn page(call: &Call<'_>) -> Answer {
    let api = call.api;
    let context = Context {
        in_parts: true,
        ..call.context.clone()
    };
    let limit = call.query.positive("limit")?;
    let token = call
        .query
        .parsed("page", "the field `next` of the page before", PageToken::parse)?;
    let request = request_of(call, token.as_ref())?;
    let asked_revision = request.revision;

    let read = async {
        let list = api.read(&context, request).await;
        let has_caught_up = list
            .as_ref()
            .err()
            .is_none_or(|error| error.refusal() == Some(&Error::FutureRevision));
        if has_caught_up && token.is_some_and(|token| !token.bookmark.is_known(api)) {
            // The cluster no longer has the state of the earlier pages, just as after a compaction.
            return Err(status_of(&Error::Compacted));
        }
        Ok(list?)
    };
    // A page is the first part of the rest of the list. That bounds its size, and saves counting the other keys.
    let list = api.counted(rpc!("KV/Range"), read).await?.into_inner();
    let is_last_part = list.is_whole();
    let Answered { seen, held } = list.into_first();
    let revision = if asked_revision > 0 {
        asked_revision
    } else {
        seen.revision
    };
    let part = seen.answer.kvs;
    let records = &part[..limit.map_or(part.len(), |limit| part.len().min(limit as usize))];

    let has_more = !is_last_part || records.len() < part.len();
    let next = has_more.then(|| PageToken {
        bookmark: Bookmark::at(api, revision),
        after: records.last().expect("only the last part is empty").key.clone(),
    });
    Ok(holding(in_json_text(body_of(revision, records, next)), held))
}

fn request_of(call: &Call<'_>, token: Option<&PageToken>) -> Result<RangeRequest, Failure> {
    let mut range = KeyRange::prefix(&call.query.bytes("prefix").unwrap_or_default());
    let mut revision = call.query.positive("revision")?;
    if let Some(PageToken { bookmark, after }) = token {
        if !range.contains(after) || revision.is_some_and(|revision| revision != bookmark.revision) {
            return Err(Failure::invalid(
                "`page` belongs to another list; repeat `prefix` and `revision` of the first page",
            ));
        }
        range.key = [&after[..], &[0]].concat().into();
        revision = Some(bookmark.revision);
    }
    Ok(RangeRequest {
        range,
        revision: revision.unwrap_or(0),
        ..RangeRequest::default()
    })
}

fn body_of(revision: Revision, records: &[KeyValue], next: Option<PageToken>) -> String {
    let mut body = format!(r#"{{"revision":{revision},"keys":["#);
    for (at, kv) in records.iter().enumerate() {
        body += if at == 0 { "{" } else { ",{" };
        body.extend(json::record(kv));
        body += "}";
    }
    body += "]";
    if let Some(next) = next {
        body += &format!(r#","next":"{}""#, next.encode());
    }
    body + "}"
}
