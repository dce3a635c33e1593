//! The settings of a cluster, each with its kind, its feature level and its bytes (`docs/internals/design/entry-format.md`).

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::codec::DecodeError;
use crate::codec::primitive::{Reader, Sink};

/// A setting that all members must agree on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Setting {
    /// Longest key in bytes.
    KeyBytesMax(u64),
    /// How much history automatic compaction keeps, in ms; 0: all of it.
    HistoryMs(u64),
    /// The feature level of replicated behaviour. It never falls: a lower one changes nothing. Members that cannot run it
    /// stop at this entry.
    FeatureLevel(u32),
    /// The size of a cluster with `--discover`.
    Size(ClusterSize),
    /// The values of `--standby-of` under which a site has learned the addresses of its primary.
    StandbyOf(AgreedSources),
    /// The limits on the size of the store.
    Quotas(Quotas),
}

impl Setting {
    const KEY_BYTES_MAX: u8 = 1;
    const HISTORY_MS: u8 = 2;
    const FEATURE_LEVEL: u8 = 3;
    /// The kind of [`Setting::Size`].
    pub const SIZE: u8 = 4;
    /// The kind of [`Setting::StandbyOf`].
    pub const STANDBY_OF: u8 = 5;
    /// The kind of [`Setting::Quotas`].
    pub const QUOTAS: u8 = 6;

    /// Its first byte.
    pub fn kind(&self) -> u8 {
        match self {
            Setting::KeyBytesMax(_) => Setting::KEY_BYTES_MAX,
            Setting::HistoryMs(_) => Setting::HISTORY_MS,
            Setting::FeatureLevel(_) => Setting::FEATURE_LEVEL,
            Setting::Size(_) => Setting::SIZE,
            Setting::StandbyOf(_) => Setting::STANDBY_OF,
            Setting::Quotas(_) => Setting::QUOTAS,
        }
    }

    /// See [`Command::feature_level`](crate::Command::feature_level).
    pub(crate) fn feature_level(&self) -> Option<u32> {
        match self {
            Setting::KeyBytesMax(_) | Setting::HistoryMs(_) | Setting::FeatureLevel(_) => None,
            Setting::Size(_) => Some(7),
            Setting::StandbyOf(_) => Some(9),
            Setting::Quotas(_) => Some(10),
        }
    }

    pub(crate) fn write(&self, out: &mut impl Sink) {
        out.u8(self.kind());
        match self {
            Setting::KeyBytesMax(bytes) => out.u64(*bytes),
            Setting::HistoryMs(ms) => out.u64(*ms),
            Setting::FeatureLevel(level) => out.u32(*level),
            Setting::Size(size) => {
                out.u32(size.changes);
                out.u8(size.members);
            }
            Setting::StandbyOf(sources) => sources.write(out),
            Setting::Quotas(quotas) => quotas.write(out),
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Setting, DecodeError> {
        const WHAT: &str = "the setting";
        match reader.u8(WHAT)? {
            Setting::KEY_BYTES_MAX => reader.u64(WHAT).map(Setting::KeyBytesMax),
            Setting::HISTORY_MS => reader.u64(WHAT).map(Setting::HistoryMs),
            Setting::FEATURE_LEVEL => reader.u32(WHAT).map(Setting::FeatureLevel),
            Setting::SIZE => Ok(Setting::Size(ClusterSize {
                changes: reader.u32("the size")?,
                members: reader.u8("the size")?,
            })),
            Setting::STANDBY_OF => AgreedSources::read(reader).map(Setting::StandbyOf),
            Setting::QUOTAS => Quotas::read(reader).map(Setting::Quotas),
            kind => Err(DecodeError::Newer {
                what: "cluster setting",
                value: kind.into(),
            }),
        }
    }

    /// Its kind and its value, as a record of the store has them.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.write(&mut out);
        out.into()
    }

    /// Reads what [`Setting::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Setting, DecodeError> {
        let mut reader = Reader::new(bytes, 0);
        let setting = Setting::read(&mut reader)?;
        reader.finish()?;
        Ok(setting)
    }
}

/// The limits on the size of the store that an operator has set for the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Quotas {
    /// How often the value has changed. Of two proposals with the same number, the first one counts.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClusterSize {
    /// How often an operator has set the size.
    pub changes: u32,
    /// The number of members.
    pub members: u8,
}

/// For each member of a site, the `--standby-of` that has last agreed with the stored addresses of the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AgreedSources {
    /// How often the value has changed. Of two proposals with the same number, the first one counts.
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
