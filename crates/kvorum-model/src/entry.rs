//! The kinds of log entry, each with its tag, its feature level and its bytes (`docs/design/entry-format.md`).
//!
//! A new kind is a variant of [`Content`], and a new setting of the cluster is a variant of [`Note`]. The compiler asks for all of
//! its arms but those in `read` and `name`. The header before the content is encoded in `codec`.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::auth::Caller;
use crate::codec::DecodeError;
use crate::codec::primitive::{Reader, Sink};
use crate::codec::request::{self, CLUSTER_SETTING};
use crate::command::{Command, Origin, SessionRef};

/// A decoded entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Cluster time in ms, stamped by the leader ([`LogEntry::stamp`]).
    pub time_ms: u64,
    /// The request that waits for the reply.
    pub origin: Origin,
    /// The session, if the caller uses one.
    pub session: Option<SessionRef>,
    /// The user; `None` for the cluster itself, and for a request without a user.
    pub caller: Option<Caller>,
    /// What the entry does.
    pub content: Content,
}

impl LogEntry {
    /// An entry without a time, a session or a caller.
    pub fn new(origin: Origin, content: Content) -> LogEntry {
        LogEntry {
            time_ms: 0,
            origin,
            session: None,
            caller: None,
            content,
        }
    }
}

/// What an entry does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// Changes keys, leases, sessions, users or members.
    Command(Command),
    /// Changes a setting of the cluster.
    Note(Note),
    /// A part of a standby's step. Only the state machine reads these bytes.
    StandbyPart(Bytes),
    /// Relates cluster time to the leader's wall clock.
    WallClock {
        /// The wall clock at the entry's time.
        unix_ms: u64,
    },
}

// Commands have the tags below these.
const STANDBY_PART: u8 = 25;
const WALL_CLOCK: u8 = 26;

impl Content {
    /// The command, if it is one.
    #[inline]
    pub fn command(&self) -> Option<&Command> {
        match self {
            Content::Command(command) => Some(command),
            _ => None,
        }
    }

    /// The feature level from which all members can read this kind of entry.
    pub fn feature_level(&self) -> u32 {
        match self {
            // The proposers of later commands check the level themselves.
            Content::Command(_) => 1,
            Content::Note(note) => note.feature_level(),
            // Only versions that read it can found a standby.
            Content::StandbyPart(_) => 1,
            Content::WallClock { .. } => 6,
        }
    }

    /// A word or two for people about the entry with this tag.
    pub(crate) fn name(tag: u8) -> &'static str {
        match tag {
            STANDBY_PART => "copy from etcd",
            WALL_CLOCK => "clock",
            tag => request::kind(tag),
        }
    }

    pub(crate) fn write(&self, out: &mut impl Sink) {
        match self {
            Content::Command(command) => request::command(out, command),
            Content::Note(note) => {
                out.u8(CLUSTER_SETTING);
                note.write(out);
            }
            Content::StandbyPart(part) => {
                out.u8(STANDBY_PART);
                out.put(part);
            }
            Content::WallClock { unix_ms } => {
                out.u8(WALL_CLOCK);
                out.u64(*unix_ms);
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Content, DecodeError> {
        Ok(match reader.u8("the command")? {
            CLUSTER_SETTING if reader.peek().is_some_and(|kind| kind >= Note::FIRST_KIND) => {
                Content::Note(Note::read(reader)?)
            }
            STANDBY_PART => Content::StandbyPart(reader.rest()),
            WALL_CLOCK => Content::WallClock {
                unix_ms: reader.u64("the wall clock")?,
            },
            tag => Content::Command(request::read_tagged(reader, tag)?),
        })
    }
}

impl From<Command> for Content {
    #[inline]
    fn from(command: Command) -> Content {
        Content::Command(command)
    }
}

/// The kinds of `ClusterSetting` beyond those of [`crate::Setting`]. The state keeps one note of each kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// The size of a cluster with `--discover`.
    Size(ClusterSize),
    /// The values of `--standby-of` under which a site has learned the addresses of its primary.
    StandbyOf(AgreedSources),
    /// The limits on the size of the store.
    Quotas(Quotas),
}

/// The limits on the size of the store that an operator has set for the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quotas {
    /// How often the note has changed. Of two proposals with the same number, the first one counts.
    pub changes: u32,
    /// The quota, where 0 is no limit. With `None`, each member's own option counts.
    pub quota_bytes: Option<u64>,
    /// The size from which the prefix that fills the store is refused, or 0.
    pub soft_quota_bytes: u64,
}

impl Quotas {
    fn write(&self, out: &mut impl Sink) {
        out.u32(self.changes);
        out.u64(self.soft_quota_bytes);
        out.u8(self.quota_bytes.is_some().into());
        if let Some(bytes) = self.quota_bytes {
            out.u64(bytes);
        }
    }

    fn read(reader: &mut Reader) -> Result<Quotas, DecodeError> {
        const WHAT: &str = "the quotas";
        Ok(Quotas {
            changes: reader.u32(WHAT)?,
            soft_quota_bytes: reader.u64(WHAT)?,
            quota_bytes: match reader.u8(WHAT)? {
                0 => None,
                1 => Some(reader.u64(WHAT)?),
                _ => return Err(reader.malformed(WHAT)),
            },
        })
    }
}

/// How many members a cluster wants. The greater of two values is the newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterSize {
    /// How often an operator has set the size.
    pub changes: u32,
    /// The number of members.
    pub members: u8,
}

/// For each member of a site, the `--standby-of` that has last agreed with the stored addresses of the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgreedSources {
    /// How often the note has changed. Of two proposals with the same number, the first one counts.
    pub changes: u32,
    /// The sorted, comma-separated addresses of the setting, by the name of the member.
    pub by_member: BTreeMap<String, String>,
}

impl AgreedSources {
    fn write(&self, out: &mut impl Sink) {
        out.u32(self.changes);
        out.count(self.by_member.len());
        for (member, setting) in &self.by_member {
            out.bytes(member.as_bytes());
            out.bytes(setting.as_bytes());
        }
    }

    fn read(reader: &mut Reader) -> Result<AgreedSources, DecodeError> {
        const WHAT: &str = "the sources of a standby";
        let changes = reader.u32(WHAT)?;
        let pairs = reader.list(8, WHAT, |reader| Ok((reader.string(WHAT)?, reader.string(WHAT)?)))?;
        if !pairs.is_sorted_by(|(one, _), (next, _)| one < next) {
            return Err(reader.malformed(WHAT));
        }
        Ok(AgreedSources {
            changes,
            by_member: pairs.into_iter().collect(),
        })
    }
}

impl Note {
    const FIRST_KIND: u8 = Note::SIZE;
    /// The kind of [`Note::Size`].
    pub const SIZE: u8 = 4;
    /// The kind of [`Note::StandbyOf`].
    pub const STANDBY_OF: u8 = 5;
    /// The kind of [`Note::Quotas`].
    pub const QUOTAS: u8 = 6;

    /// Its number among the kinds of `ClusterSetting`.
    pub fn kind(&self) -> u8 {
        match self {
            Note::Size(_) => Note::SIZE,
            Note::StandbyOf(_) => Note::STANDBY_OF,
            Note::Quotas(_) => Note::QUOTAS,
        }
    }

    fn feature_level(&self) -> u32 {
        match self {
            Note::Size(_) => 7,
            Note::StandbyOf(_) => 9,
            Note::Quotas(_) => 10,
        }
    }

    /// Whether it takes the place of the `present` note of its kind. A proposal can reach the log after a later one.
    pub fn replaces(&self, present: &Note) -> bool {
        match self {
            Note::Size(size) => matches!(present, Note::Size(present) if size > present),
            Note::StandbyOf(sources) => {
                matches!(present, Note::StandbyOf(present) if sources.changes > present.changes)
            }
            Note::Quotas(quotas) => {
                matches!(present, Note::Quotas(present) if quotas.changes > present.changes)
            }
        }
    }

    fn write(&self, out: &mut impl Sink) {
        out.u8(self.kind());
        match self {
            Note::Size(size) => {
                out.u32(size.changes);
                out.u8(size.members);
            }
            Note::StandbyOf(sources) => sources.write(out),
            Note::Quotas(quotas) => quotas.write(out),
        }
    }

    fn read(reader: &mut Reader) -> Result<Note, DecodeError> {
        match reader.u8("the setting")? {
            Note::SIZE => Ok(Note::Size(ClusterSize {
                changes: reader.u32("the size")?,
                members: reader.u8("the size")?,
            })),
            Note::STANDBY_OF => AgreedSources::read(reader).map(Note::StandbyOf),
            Note::QUOTAS => Quotas::read(reader).map(Note::Quotas),
            kind => Err(DecodeError::Newer {
                what: "cluster setting",
                value: kind.into(),
            }),
        }
    }

    /// Its kind and its value: its record in the store.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.write(&mut out);
        out.into()
    }

    /// Reads what [`Note::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Note, DecodeError> {
        let mut reader = Reader::new(bytes, 0);
        let note = Note::read(&mut reader)?;
        reader.finish()?;
        Ok(note)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(content: Content) -> Bytes {
        LogEntry::new(Origin::default(), content).encode()
    }

    #[test]
    fn each_kind_has_the_bytes_of_the_document() {
        let size = ClusterSize {
            changes: 2,
            members: 5,
        };
        let sources = AgreedSources {
            changes: 2,
            by_member: [("b".to_owned(), "a".to_owned())].into(),
        };
        let quotas = Quotas {
            changes: 2,
            quota_bytes: Some(5),
            soft_quota_bytes: 4,
        };
        let kinds: [(Content, &[u8]); _] = [
            (
                Command::ClusterSetting(crate::Setting::FeatureLevel(7)).into(),
                &[11, 3, 7, 0, 0, 0],
            ),
            (Content::Note(Note::Size(size)), &[11, 4, 2, 0, 0, 0, 5]),
            (
                Content::Note(Note::StandbyOf(sources)),
                &[11, 5, 2, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, b'b', 1, 0, 0, 0, b'a'],
            ),
            (
                Content::Note(Note::Quotas(quotas)),
                &[
                    11, 6, 2, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 1, 5, 0, 0, 0, 0, 0, 0, 0,
                ],
            ),
            (Content::StandbyPart(Bytes::from_static(&[8, 9])), &[25, 8, 9]),
            (Content::StandbyPart(Bytes::new()), &[25]),
            (Content::WallClock { unix_ms: 258 }, &[26, 2, 1, 0, 0, 0, 0, 0, 0]),
        ];
        for (content, expected) in kinds {
            let bytes = encoded(content.clone());
            assert_eq!(LogEntry::peek_content(&bytes), Ok(expected));
            assert_eq!(LogEntry::decode(bytes).map(|entry| entry.content), Ok(content));
        }
    }

    #[test]
    fn cut_extended_and_unknown_contents_are_refused() {
        let register = encoded(Command::Register.into());
        let header = &register[..register.len() - 1];
        let decode = |content: &[u8]| LogEntry::decode([header, content].concat().into());
        for cut in [&[11][..], &[11, 4, 2, 0, 0, 0], &[26, 2]] {
            assert!(
                matches!(decode(cut), Err(DecodeError::Truncated { .. })),
                "{cut:?}"
            );
        }
        assert!(matches!(
            decode(&[11, 4, 2, 0, 0, 0, 5, 0]),
            Err(DecodeError::Malformed { .. })
        ));
        assert!(matches!(
            decode(&[11, 200]),
            Err(DecodeError::Newer { value: 200, .. })
        ));
    }
}
