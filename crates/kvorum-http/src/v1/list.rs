//! Lists the keys and folders of a prefix, in pages that all have the revision of the first.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use kvorum_api::member::access::reads::Answered;
use kvorum_api::rpc;
use kvorum_model::{Error, Revision};
use kvorum_mvcc::{Entries, EntriesRequest, Entry};
use kvorum_proto::status_of;

use super::bookmark::Bookmark;
use super::call::Call;
use super::{Answer, Failure, json};
use crate::answers::{holding, in_json_text};

/// The most keys of a page.
const LIMIT_MAX: i64 = 8192;

/// The content of the parameter `page`.
struct PageToken {
    bookmark: Bookmark,
    /// The last key or folder of the page before.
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
    let token = call
        .query
        .parsed("page", "the field `next` of the page before", PageToken::parse)?;
    let request = request_of(call, token.as_ref())?;

    let read = async {
        let page = api.read_entries(&call.context, request.clone()).await;
        let has_caught_up = page
            .as_ref()
            .err()
            .is_none_or(|error| error.refusal() == Some(&Error::FutureRevision));
        if has_caught_up && token.is_some_and(|token| !token.bookmark.is_known(api)) {
            // The cluster no longer has the state of the earlier pages, just as after a compaction.
            return Err(status_of(&Error::Compacted));
        }
        Ok(page?)
    };
    let Answered { seen, held } = api.counted(rpc!("KV/Range"), read).await?.into_inner();
    let revision = match request.revision {
        0 => seen.revision,
        asked => asked,
    };
    let Entries { entries, has_more } = seen.answer;
    let next = entries.last().filter(|_| has_more).map(|last| PageToken {
        bookmark: Bookmark::at(api, revision),
        after: last.name().clone(),
    });
    let body = body_of(&request, revision, &entries, next);
    Ok(holding(in_json_text(body), held))
}

fn request_of(call: &Call<'_>, token: Option<&PageToken>) -> Result<EntriesRequest, Failure> {
    let query = &call.query;
    let mut request = EntriesRequest {
        prefix: query.bytes("prefix").unwrap_or_default(),
        after: query.bytes("after"),
        delimiter: query.bytes("delimiter"),
        keys_only: query.is_set("keys_only")?,
        revision: query.positive("revision")?.unwrap_or(0),
        limit: query.positive("limit")?.unwrap_or(LIMIT_MAX).min(LIMIT_MAX) as usize,
    };
    if request.delimiter.as_ref().is_some_and(Bytes::is_empty) {
        return Err(Failure::invalid(
            "`delimiter` is empty; send for example delimiter=/, or leave it out",
        ));
    }
    if let Some(PageToken { bookmark, after }) = token {
        if !after.starts_with(&request.prefix) || ![0, bookmark.revision].contains(&request.revision) {
            return Err(Failure::invalid(
                "`page` belongs to another list; repeat `prefix` and `revision` of the first page",
            ));
        }
        (request.after, request.revision) = (Some(after.clone()), bookmark.revision);
    }
    Ok(request)
}

fn body_of(
    request: &EntriesRequest,
    revision: Revision,
    entries: &[Entry],
    next: Option<PageToken>,
) -> String {
    let mut body = format!(r#"{{"revision":{revision},"keys":["#);
    let mut folders = String::from("[");
    for entry in entries {
        match entry {
            Entry::Key(kv) if request.keys_only => push_object(&mut body, json::record_without_value(kv)),
            Entry::Key(kv) => push_object(&mut body, json::record(kv)),
            Entry::Folder(prefix) => push_object(&mut folders, json::field("prefix", prefix)),
        }
    }
    body += "]";
    if request.delimiter.is_some() {
        body += &format!(r#","folders":{folders}]"#);
    }
    if let Some(next) = next {
        body += &format!(r#","next":"{}""#, next.encode());
    }
    body + "}"
}

/// Appends an object with these fields to the open array at the end of `text`.
fn push_object(text: &mut String, fields: impl Iterator<Item = String>) {
    *text += if text.ends_with('[') { "{" } else { ",{" };
    text.extend(fields);
    *text += "}";
}
