//! HTTP's conditional requests (RFC 9110, section 13). The entity tag of a key is its `mod_revision`.

use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderName, HeaderValue};
use kvorum_model::{
    Command, Compare, CompareResult, CompareTarget, KeyRange, Reply, RequestOp, ResponseOp, Revision,
    TxnRequest,
};
use kvorum_proto::Outcome;
use tonic::Status;

/// What proxies append to an entity tag when they compress the response.
const ENCODINGS: [&str; 4] = ["-gzip", "-br", "-zstd", "-deflate"];
/// The `mod_revision` of a key that does not exist.
const MISSING: Revision = 0;

/// The error text for a write whose precondition is false.
pub(crate) const FALSE: &str =
    "the key does not meet If-Match or If-None-Match; read the key again, and use its current ETag";

/// A comparison of a key's `mod_revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Test {
    Is(Revision),
    IsNot(Revision),
}

impl Test {
    fn holds(self, mod_revision: Revision) -> bool {
        match self {
            Test::Is(revision) => mod_revision == revision,
            Test::IsNot(revision) => mod_revision != revision,
        }
    }
}

/// The headers `If-Match` and `If-None-Match` of a request. The default is always true.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Precondition {
    if_match: Option<Test>,
    if_none_match: Vec<Test>,
}

impl Precondition {
    /// The precondition of a write.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Precondition, Status> {
        Precondition::with(headers, tags(headers, IF_NONE_MATCH))
    }

    /// The precondition of a read. An unknown tag in `If-None-Match` matches nothing: a cache may have it from another server.
    pub(crate) fn of_read(headers: &HeaderMap) -> Result<Precondition, Status> {
        let mut excluded = tags(headers, IF_NONE_MATCH);
        excluded.retain(|tag| *tag == "*" || revision_of(tag).is_ok());
        Precondition::with(headers, excluded)
    }

    fn with(headers: &HeaderMap, if_none_match: Vec<&str>) -> Result<Precondition, Status> {
        let if_match = match tags(headers, IF_MATCH)[..] {
            [] => None,
            ["*"] => Some(Test::IsNot(MISSING)),
            [tag] => Some(Test::Is(revision_of(tag)?)),
            _ => return Err(invalid("If-Match has several ETags; send one".to_owned())),
        };
        let excluded = |tag| match tag {
            "*" => Ok(Test::Is(MISSING)),
            tag => revision_of(tag).map(Test::IsNot),
        };
        let if_none_match = if_none_match.into_iter().map(excluded);
        Ok(Precondition {
            if_match,
            if_none_match: if_none_match.collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn meets_if_match(&self, mod_revision: Revision) -> bool {
        self.if_match.is_none_or(|test| test.holds(mod_revision))
    }

    pub(crate) fn meets_if_none_match(&self, mod_revision: Revision) -> bool {
        self.if_none_match.iter().all(|test| test.holds(mod_revision))
    }

    /// Makes a command depend on the precondition for `key`, in one transaction. [`Precondition::guarded_reply`] reads its reply.
    pub(crate) fn guard(&self, key: &[u8], command: Command) -> Command {
        if *self == Precondition::default() {
            return command;
        }
        let compare = |test: &Test| {
            let (result, revision) = match *test {
                Test::Is(revision) => (CompareResult::Equal, revision),
                Test::IsNot(revision) => (CompareResult::NotEqual, revision),
            };
            Compare {
                range: KeyRange::point(key.to_vec()),
                result,
                target: CompareTarget::Mod(revision),
            }
        };
        let operation = match command {
            Command::Put(put) => RequestOp::Put(put),
            Command::DeleteRange(delete) => RequestOp::DeleteRange(delete),
            Command::Txn(txn) => RequestOp::Txn(txn),
            _ => unreachable!("only changes of keys have preconditions"),
        };
        Command::Txn(TxnRequest {
            compare: self
                .if_match
                .iter()
                .chain(&self.if_none_match)
                .map(compare)
                .collect(),
            success: vec![operation],
            failure: Vec::new(),
        })
    }

    /// The reply to the command that was [guarded](Precondition::guard); `None` if the precondition was false.
    pub(crate) fn guarded_reply(&self, reply: Reply) -> Option<Reply> {
        match reply {
            Reply::Txn(mut guard) if *self != Precondition::default() => match guard.responses.pop()? {
                ResponseOp::Put(put) => Some(Reply::Put(put)),
                ResponseOp::DeleteRange(delete) => Some(Reply::DeleteRange(delete)),
                ResponseOp::Txn(txn) => Some(Reply::Txn(txn)),
                ResponseOp::Range(_) => unreachable!("a guarded command is no read"),
            },
            reply => Some(reply),
        }
    }
}

/// Refuses a write that has a precondition, but no single key to which it could apply.
pub(crate) fn refuse_any(headers: &HeaderMap) -> Result<(), Status> {
    if headers.contains_key(IF_MATCH) || headers.contains_key(IF_NONE_MATCH) {
        return Err(invalid(
            "this route cannot check If-Match or If-None-Match; use the conditions of POST /v1/txn"
                .to_owned(),
        ));
    }
    Ok(())
}

pub(crate) fn entity_tag(mod_revision: Revision) -> HeaderValue {
    HeaderValue::try_from(format!("\"{mod_revision}\"")).expect("a number in quotes is a header value")
}

fn tags(headers: &HeaderMap, name: HeaderName) -> Vec<&str> {
    let values = headers.get_all(name).into_iter();
    let lists = values.map(|value| value.to_str().unwrap_or_default());
    lists.flat_map(elements).collect()
}

/// Splits a list at the commas that are outside of quotes.
fn elements(list: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let separates = move |character: char| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    };
    list.split(separates).map(str::trim)
}

/// A weak tag counts like a strong one, because nginx weakens the tag of a response that it compresses. A tag that kvorum cannot
/// have issued is refused: an unset variable or a `"*"` in quotes must not make a write unconditional.
fn revision_of(tag: &str) -> Result<Revision, Status> {
    let content = tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"');
    let bare = ENCODINGS.iter().find_map(|suffix| content.strip_suffix(suffix));
    match bare.unwrap_or(content).parse() {
        Ok(revision) if revision > 0 => Ok(revision),
        _ => Err(invalid(format!(
            "the precondition has `{tag}`, but needs * or a revision in quotes such as \"17\"; if a proxy has changed \
             the ETag, send the key's mod_revision"
        ))),
    }
}

fn invalid(text: String) -> Status {
    Outcome::NotApplied.mark(Status::invalid_argument(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the precondition holds for a missing key, and for keys with the revisions 17 and 18.
    fn verdicts(name: HeaderName, value: &'static str) -> Option<[bool; 3]> {
        let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
        let precondition = Precondition::of(&headers).ok()?;
        let holds = |at| precondition.meets_if_match(at) && precondition.meets_if_none_match(at);
        Some([MISSING, 17, 18].map(holds))
    }

    #[test]
    fn a_tag_matches_its_revision_also_after_compression() {
        for tag in ["\"17\"", "17", "W/\"17\"", "\"17-gzip\"", "W/\"17-br\""] {
            assert_eq!(verdicts(IF_MATCH, tag), Some([false, true, false]), "{tag}");
            assert_eq!(verdicts(IF_NONE_MATCH, tag), Some([true, false, true]), "{tag}");
        }
        assert_eq!(verdicts(IF_MATCH, "*"), Some([false, true, true]));
        assert_eq!(verdicts(IF_NONE_MATCH, "*"), Some([true, false, false]));
        assert_eq!(
            verdicts(IF_NONE_MATCH, "\"17\", \"18\""),
            Some([true, false, false])
        );
    }

    #[test]
    fn a_tag_that_cannot_be_checked_is_refused() {
        for tag in ["", "\"\"", "\"0\"", "\"-1\"", "\"other\"", "\"*\"", "W/*"] {
            assert_eq!(verdicts(IF_MATCH, tag), None, "{tag}");
            assert_eq!(verdicts(IF_NONE_MATCH, tag), None, "{tag}");
        }
        assert_eq!(verdicts(IF_MATCH, "\"17\", \"18\""), None);
    }
}
