//! The kept history: the versions of a key, the changes in order, and the differences between two revisions.

use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_model::{Error, EventKind, KeyValue, Revision};
use kvorum_store::StoreError;

use super::walk::{Record, Versions, Work, each_key};
use super::{Inspector, Items, Part, Scope};
use crate::author::Author;
use crate::keys::Metadata;
use crate::layout::{corrupt, data_key, history_key, read_author, read_change, read_record};
use crate::read::{ReadError, check_revision};

/// A put or a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The revision that wrote it.
    pub revision: Revision,
    /// The time of that revision in Unix ms, if it is known.
    pub time_ms: Option<u64>,
    /// `None` for a deletion.
    pub metadata: Option<Metadata>,
    /// The value, cut to [`Part::value_bytes_max`].
    pub value: Bytes,
    /// `None` if the revision was written without authentication, or below feature level 8.
    pub author: Option<Author>,
}

impl Version {
    /// The bytes that count against the size of an answer.
    fn bytes(&self) -> usize {
        self.value.len() + self.author.as_ref().map_or(0, |author| author.name().len())
    }
}

/// The revisions whose changes count as one mistake.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The last revision before them.
    pub from: Revision,
    /// The last of them; `None` for the revision of the call.
    pub until: Option<Revision>,
}

impl Span {
    /// The revisions after `from`, up to `until`.
    pub fn new(from: Revision, until: Option<Revision>) -> Span {
        Span { from, until }
    }
}

/// A key that has another value or lease than before a [`Span`], both at its end and at the revision of the call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The key.
    pub key: Bytes,
    /// Its version before the span; `None` if it did not live.
    pub before: Option<Version>,
    /// Its version at the revision of the call.
    pub after: Version,
    /// It has changed after the end of the span, or more than once in a span without an end.
    pub has_other_changes: bool,
    /// It has changed after the revision of the call.
    pub is_outdated: bool,
    /// Its newest version equals `before`.
    pub is_reverted: bool,
}

impl Inspector {
    /// The versions of the scope's key up to the part's revision, the newest first, and the revision of the next older one.
    pub fn versions(
        &self,
        scope: &Scope,
        part: &Part,
    ) -> Result<(Vec<Version>, Option<Revision>), ReadError> {
        // The version at the last compaction is older than that compaction, and may begin a part.
        let newest = Part {
            revision: 0,
            ..part.clone()
        };
        let newest = self.check(scope, &newest)?;
        let mut at = if part.revision > 0 {
            part.revision.min(newest)
        } else {
            newest
        };
        let (mut found, mut next) = (Items::new(at), None);
        for range in &scope.ranges {
            each_key(
                &*self.source,
                range,
                self.compacted,
                &mut Work::of_a_part(),
                |versions| {
                    while let Some(record) = versions.at(at.max(self.compacted))? {
                        let (live, is_oldest) = (record.live()?, record.revision <= self.compacted);
                        if is_oldest && (live.is_none() || record.revision > at) {
                            break;
                        }
                        if found.is_full(part) {
                            next = Some(record.revision);
                            break;
                        }
                        let version = self.version(record.revision, live.as_ref(), record.author()?, part);
                        let bytes = version.bytes() + scope.prefix.len();
                        found.push(version, bytes);
                        if is_oldest {
                            break;
                        }
                        at = record.revision - 1;
                    }
                    Ok(ControlFlow::Break(()))
                },
            )?;
        }
        Ok((found.items, next))
    }

    /// The changes after a revision (0: all that are kept), up to the part's revision, in the order in which they were made.
    pub fn changes(
        &self,
        scope: &Scope,
        after: Revision,
        part: &Part,
    ) -> Result<Items<(Bytes, Version)>, ReadError> {
        let at = check_revision(part.revision, self.revision, self.compacted)?.unwrap_or(self.revision);
        let (revision, sub) = match position(&part.start) {
            Some(position) => position,
            None if after > 0 => (after.saturating_add(1), 0),
            None => (self.compacted, 0),
        };
        if revision < self.compacted {
            return Err(Error::Compacted.into());
        }
        let mut found = Items::<(Bytes, Version)>::new(at);
        let mut work = Work::of_a_part();
        for item in self
            .source
            .range(history_key(revision, sub), history_key(at + 1, 0))
        {
            let (stored, record) = item?;
            let change = read_change(&stored, &record)?;
            if work.is_spent() || found.is_full(part) {
                found.next = Some(
                    [&change.main.to_be_bytes()[..], &change.sub.to_be_bytes()]
                        .concat()
                        .into(),
                );
                break;
            }
            if !scope.contains(&change.key) {
                continue;
            }
            let version = match change.kind {
                EventKind::Put => self.put(&change.key, change.main, part, &mut work)?,
                EventKind::Delete => {
                    // A revision has one author, so the deletion of a large prefix needs only one read.
                    let author = match found.items.last() {
                        Some((_, last)) if last.revision == change.main => last.author.clone(),
                        _ => self.author_of(&change.key, change.main)?,
                    };
                    self.version(change.main, None, author, part)
                }
            };
            let bytes = change.key.len() + version.bytes();
            found.push((Bytes::copy_from_slice(&change.key), version), bytes);
        }
        Ok(found)
    }

    /// The author of the version that a revision gave a key, if that version is kept and has one. No scope limits this call.
    pub fn author_of(&self, key: &[u8], revision: Revision) -> Result<Option<Author>, StoreError> {
        let record = self.source.get(&data_key(key, revision))?;
        record.map_or(Ok(None), |record| read_author(&record))
    }

    /// The keys that a span has changed, in order.
    pub fn differences(
        &self,
        scope: &Scope,
        span: Span,
        part: &Part,
    ) -> Result<Items<Difference>, ReadError> {
        let at = self.check(scope, part)?;
        check_revision(span.from.max(1), self.revision, self.compacted)?;
        let (mut found, mut work) = (Items::new(at), Work::of_a_part());
        for range in scope.from(&part.start) {
            let next = each_key(&*self.source, &range, self.compacted, &mut work, |versions| {
                if found.is_full(part) {
                    return Ok(ControlFlow::Break(()));
                }
                if let Some(difference) = self.difference(versions, span, at, part)? {
                    let before = difference.before.as_ref().map_or(0, Version::bytes);
                    let bytes = difference.key.len() + before + difference.after.bytes();
                    found.push(difference, bytes);
                }
                Ok(ControlFlow::Continue(()))
            })?;
            if next.is_some() {
                found.next = next;
                break;
            }
        }
        Ok(found)
    }

    fn difference(
        &self,
        versions: &mut Versions<'_>,
        span: Span,
        at: Revision,
        part: &Part,
    ) -> Result<Option<Difference>, StoreError> {
        let live = |record: &Option<Record>| record.as_ref().map_or(Ok(None), Record::live);
        let newest = versions.at(self.revision)?;
        let Some(after) = versions.at(at)?.filter(|after| after.revision > span.from) else {
            return Ok(None);
        };
        let (ended, has_other_changes) = match span.until {
            Some(until) => (versions.at(until.clamp(span.from, at))?, after.revision > until),
            None => {
                let previous = versions.at(after.revision - 1)?;
                (
                    Some(after.clone()),
                    previous.is_some_and(|previous| previous.revision > span.from),
                )
            }
        };
        let before_record = versions.at(span.from)?;
        let (before, after_live) = (live(&before_record)?, after.live()?);
        if is_same(&before, &after_live) || is_same(&before, &live(&ended)?) {
            return Ok(None);
        }
        let before_author = before_record.as_ref().map_or(Ok(None), Record::author)?;
        Ok(Some(Difference {
            key: Bytes::copy_from_slice(&versions.key),
            has_other_changes,
            is_outdated: newest.as_ref().is_some_and(|newest| newest.revision > at),
            is_reverted: is_same(&before, &live(&newest)?),
            before: before.map(|kv| self.version(kv.mod_revision, Some(&kv), before_author, part)),
            after: self.version(after.revision, after_live.as_ref(), after.author()?, part),
        }))
    }

    fn put(
        &self,
        key: &[u8],
        revision: Revision,
        part: &Part,
        work: &mut Work,
    ) -> Result<Version, StoreError> {
        let (stored, missing) = (data_key(key, revision), || {
            corrupt("a put in the history has no record")
        });
        let record = self.source.get(&stored)?.ok_or_else(missing)?;
        work.note_record(record.len());
        let kv = read_record(&stored, &record)?.ok_or_else(missing)?;
        Ok(self.version(revision, Some(&kv), read_author(&record)?, part))
    }

    /// It shares no memory with the blocks of the store.
    fn version(
        &self,
        revision: Revision,
        live: Option<&KeyValue>,
        author: Option<Author>,
        part: &Part,
    ) -> Version {
        let value = live.map_or(&[][..], |kv| &kv.value);
        Version {
            revision,
            time_ms: self.time_of(revision),
            metadata: live.map(Metadata::of),
            value: Bytes::copy_from_slice(&value[..value.len().min(part.value_bytes_max)]),
            author,
        }
    }
}

fn is_same(one: &Option<KeyValue>, other: &Option<KeyValue>) -> bool {
    one.as_ref().map(|kv| (&kv.value, kv.lease)) == other.as_ref().map(|kv| (&kv.value, kv.lease))
}

/// The revision and the number of the change that a `next` of [`Inspector::changes`] names.
pub(super) fn position(start: &[u8]) -> Option<(Revision, u32)> {
    let (revision, sub) = start.split_first_chunk()?;
    Some((
        Revision::from_be_bytes(*revision),
        u32::from_be_bytes(sub.try_into().ok()?),
    ))
}
