//! Search for a text in keys and values.

use std::ops::ControlFlow;

use bytes::Bytes;
use memchr::memmem::Finder;

use super::walk::{Work, each_key};
use super::{Inspector, Items, Part, Scope};
use crate::read::ReadError;

/// Bytes of an excerpt on each side of the match.
const CONTEXT_BYTES: usize = 40;

/// What to search for, and where.
#[derive(Clone, Debug)]
pub struct Query {
    /// The bytes to find.
    pub text: Bytes,
    /// Whether keys are searched.
    pub in_keys: bool,
    /// Whether values are searched.
    pub in_values: bool,
    /// Whether the case of ASCII letters is ignored.
    pub ignore_case: bool,
}

impl Query {
    /// A search for exactly this text in keys and values.
    pub fn new(text: Bytes) -> Query {
        Query {
            text,
            in_keys: true,
            in_values: true,
            ignore_case: false,
        }
    }
}

/// A key that a search found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    /// The key.
    pub key: Bytes,
    /// Whether the key contains the text.
    pub in_key: bool,
    /// The first match in the value with its surroundings, and their offset.
    pub excerpt: Option<(usize, Bytes)>,
    /// The size of the value.
    pub value_bytes: usize,
}

struct Matcher {
    finder: Finder<'static>,
    /// A buffer for text in lower case, if the case is ignored.
    lower: Option<Vec<u8>>,
}

impl Matcher {
    fn new(query: &Query) -> Matcher {
        let text = match query.ignore_case {
            true => query.text.to_ascii_lowercase(),
            false => query.text.to_vec(),
        };
        Matcher {
            finder: Finder::new(&text).into_owned(),
            lower: query.ignore_case.then(Vec::new),
        }
    }

    fn find(&mut self, bytes: &[u8]) -> Option<usize> {
        let Some(lower) = &mut self.lower else {
            return self.finder.find(bytes);
        };
        bytes.clone_into(lower);
        lower.make_ascii_lowercase();
        self.finder.find(lower)
    }

    fn excerpt(&mut self, value: &[u8]) -> Option<(usize, Bytes)> {
        let at = self.find(value)?;
        let from = at.saturating_sub(CONTEXT_BYTES);
        let to = (at + self.finder.needle().len() + CONTEXT_BYTES).min(value.len());
        Some((from, Bytes::copy_from_slice(&value[from..to])))
    }
}

impl Inspector {
    /// The keys that match, in order, and the number of keys that were searched.
    pub fn search(
        &self,
        scope: &Scope,
        query: &Query,
        part: &Part,
    ) -> Result<(Items<Match>, u64), ReadError> {
        let at = self.check(scope, part)?;
        let (mut found, mut searched, mut matcher) = (Items::new(at), 0, Matcher::new(query));
        let mut look_at = |key: &[u8], value: Option<&[u8]>, value_bytes: usize| {
            if found.is_full(part) {
                return ControlFlow::Break(());
            }
            searched += 1;
            let in_key = query.in_keys && matcher.find(key).is_some();
            let excerpt = value.and_then(|value| matcher.excerpt(value));
            if in_key || excerpt.is_some() {
                let bytes = key.len() + excerpt.as_ref().map_or(0, |(_, excerpt)| excerpt.len());
                let found_key = Match {
                    key: Bytes::copy_from_slice(key),
                    in_key,
                    excerpt,
                    value_bytes,
                };
                found.push(found_key, bytes);
            }
            ControlFlow::Continue(())
        };
        let (mut work, mut next) = (Work::of_a_part(), None);
        for range in scope.from(&part.start) {
            next = match query.in_values {
                true => each_key(&*self.source, &range, at, &mut work, |versions| {
                    Ok(match versions.live_at(at)? {
                        Some(kv) => look_at(&kv.key, Some(&kv.value), kv.value.len()),
                        None => ControlFlow::Continue(()),
                    })
                })?,
                false => self.each_live(&range, at, &mut work, |key, metadata| {
                    look_at(key, None, metadata.value_bytes)
                })?,
            };
            if next.is_some() {
                break;
            }
        }
        found.next = next;
        Ok((found, searched))
    }
}
