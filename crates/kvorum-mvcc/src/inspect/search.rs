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
    /// Whether the case of letters is ignored.
    pub ignore_case: bool,
    /// The size of [`Match::beginning`].
    pub beginning_bytes: usize,
}

impl Query {
    /// A search for exactly this text in keys and values.
    pub fn new(text: Bytes) -> Query {
        Query {
            text,
            in_keys: true,
            in_values: true,
            ignore_case: false,
            beginning_bytes: 0,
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
    /// The first bytes of a value that has a match.
    pub beginning: Bytes,
    /// The size of the value.
    pub value_bytes: usize,
}

/// Which letters are compared without their case.
#[derive(Clone, Copy)]
enum Folding {
    /// For a text in ASCII, which no other letter folds to, and for bytes that are no text.
    Ascii,
    Unicode,
}

impl Folding {
    fn of(text: &[u8]) -> Folding {
        match str::from_utf8(text) {
            Ok(text) if !text.is_ascii() => Folding::Unicode,
            _ => Folding::Ascii,
        }
    }

    /// Each byte keeps its offset.
    fn fold(self, bytes: &[u8], folded: &mut Vec<u8>) {
        folded.clear();
        if matches!(self, Folding::Ascii) || bytes.is_ascii() {
            folded.extend(bytes.iter().map(u8::to_ascii_lowercase));
            return;
        }
        for chunk in bytes.utf8_chunks() {
            for letter in chunk.valid().chars() {
                folded.extend_from_slice(without_case(letter).encode_utf8(&mut [0; 4]).as_bytes());
            }
            folded.extend_from_slice(chunk.invalid());
        }
    }
}

/// The way through the upper case joins `ς` and `σ`. A letter stays if its other case has another length, as with `ß` and `SS`.
fn without_case(letter: char) -> char {
    let (mut upper, length) = (letter.to_uppercase(), letter.len_utf8());
    let upper = upper.next().filter(|_| upper.len() == 0).unwrap_or(letter);
    let mut lower = upper.to_lowercase();
    let lower = lower
        .next()
        .filter(|first| lower.len() == 0 && first.len_utf8() == length);
    lower.unwrap_or(letter)
}

/// The first of these offsets that is not inside a character; the very first one in bytes that are no text.
fn boundary(value: &[u8], offsets: [usize; 4]) -> usize {
    let is_inside = |at: usize| value.get(at).is_some_and(|byte| byte & 0xc0 == 0x80);
    offsets
        .into_iter()
        .find(|at| !is_inside(*at))
        .unwrap_or(offsets[0])
}

struct Matcher {
    finder: Finder<'static>,
    /// `None` if the case counts.
    folding: Option<Folding>,
    /// A buffer for folded text.
    folded: Vec<u8>,
}

impl Matcher {
    fn new(query: &Query) -> Matcher {
        let folding = query.ignore_case.then(|| Folding::of(&query.text));
        let mut folded = query.text.to_vec();
        if let Some(folding) = folding {
            folding.fold(&query.text, &mut folded);
        }
        Matcher {
            finder: Finder::new(&folded).into_owned(),
            folding,
            folded,
        }
    }

    fn find(&mut self, bytes: &[u8]) -> Option<usize> {
        let Some(folding) = self.folding else {
            return self.finder.find(bytes);
        };
        folding.fold(bytes, &mut self.folded);
        self.finder.find(&self.folded)
    }

    fn excerpt(&mut self, value: &[u8]) -> Option<(usize, Bytes)> {
        let start = self.find(value)?;
        let end = start + self.finder.needle().len();
        let (from, to) = (
            start.saturating_sub(CONTEXT_BYTES),
            (end + CONTEXT_BYTES).min(value.len()),
        );
        let from = boundary(value, [0, 1, 2, 3].map(|step| (from + step).min(start)));
        let to = boundary(value, [0, 1, 2, 3].map(|step| to.saturating_sub(step).max(end)));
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
                let matching = value.filter(|_| excerpt.is_some()).unwrap_or_default();
                let beginning =
                    Bytes::copy_from_slice(&matching[..matching.len().min(query.beginning_bytes)]);
                let bytes =
                    key.len() + beginning.len() + excerpt.as_ref().map_or(0, |(_, excerpt)| excerpt.len());
                let found_key = Match {
                    key: Bytes::copy_from_slice(key),
                    in_key,
                    excerpt,
                    beginning,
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

#[cfg(test)]
mod tests {
    use super::*;

    fn excerpt(text: &str, value: &[u8]) -> Option<(usize, Bytes)> {
        let mut query = Query::new(Bytes::copy_from_slice(text.as_bytes()));
        query.ignore_case = true;
        Matcher::new(&query).excerpt(value)
    }

    #[test]
    fn the_case_of_all_letters_is_ignored() {
        for (text, value) in [
            ("ÜBER", "über"),
            ("мир", "МИР"),
            ("ΟΔΟΣ", "οδος"),
            ("STRAßE", "straße"),
        ] {
            let value = [b"\xff\xc3 ", "İẞ ".as_bytes(), value.as_bytes()].concat();
            assert_eq!(excerpt(text, &value), Some((0, value.clone().into())), "{text}");
        }
        assert_eq!(excerpt("ÜBER", b"uber"), None);
    }

    #[test]
    fn an_excerpt_has_whole_characters() {
        let value = format!("{0}pin{0}", "你".repeat(20));
        let expected = format!("{0}pin{0}", "你".repeat(13));
        assert_eq!(excerpt("PIN", value.as_bytes()), Some((21, expected.into())));
    }
}
