//! The names of objects. They say what an object holds, so a listing is enough to find the way to any moment.
//!
//! ```text
//! changes/FIRST-LAST            entries, by their indexes
//! changes/FIRST-POINT           entries up to a point
//! bases/POINT_ATTEMPT/NUMBER    a part of a snapshot, from 0
//! bases/POINT_ATTEMPT/end-COUNT written last: the base has so many parts
//! POINT = INDEX-REVISION-CLUSTER_MS-WALL_MS-DIGEST
//! ```

use std::fmt;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The state after one entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Point {
    /// The index of the entry.
    pub index: u64,
    /// The revision of the keys.
    pub revision: i64,
    /// The cluster time of the entry. No wall clock moves it, so retention goes by it.
    pub cluster_ms: u64,
    /// The time of the entry by the leader's wall clock, in Unix ms; 0 if it is not known.
    pub wall_ms: u64,
    /// The digest of all entries up to here.
    pub digest: u128,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.wall_ms {
            0 => write!(f, "revision {}", self.revision),
            ms => write!(f, "revision {} ({})", self.revision, time_text(ms)),
        }
    }
}

/// A Unix time in ms as RFC 3339. It is exact, so that it can be given as a moment.
pub fn time_text(ms: u64) -> String {
    let instant = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000).ok();
    let text = instant.and_then(|instant| instant.format(&Rfc3339).ok());
    text.unwrap_or_else(|| format!("{ms} ms after 1970"))
}

impl Point {
    fn name(&self) -> String {
        let Point {
            index,
            revision,
            cluster_ms,
            wall_ms,
            digest,
        } = self;
        format!("{index:020}-{revision}-{cluster_ms}-{wall_ms}-{digest:032x}")
    }

    fn parse(name: &str) -> Option<Point> {
        let [index, revision, cluster_ms, wall_ms, digest] = name.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Point {
            index: index.parse().ok()?,
            revision: revision.parse().ok()?,
            cluster_ms: cluster_ms.parse().ok()?,
            wall_ms: wall_ms.parse().ok()?,
            digest: u128::from_str_radix(digest, 16).ok()?,
        })
    }
}

/// An object with the entries `first..=last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Changes {
    pub first: u64,
    pub last: u64,
    /// The state after the last one, if the writer has seen it.
    pub end: Option<Point>,
}

impl Changes {
    pub fn name(&self) -> String {
        match &self.end {
            Some(end) => format!("changes/{:020}-{}", self.first, end.name()),
            None => format!("changes/{:020}-{:020}", self.first, self.last),
        }
    }

    pub fn parse(name: &str) -> Option<Changes> {
        let (first, rest) = name.strip_prefix("changes/")?.split_once('-')?;
        let end = Point::parse(rest);
        let changes = Changes {
            first: first.parse().ok()?,
            last: end.map(|end| end.index).or_else(|| rest.parse().ok())?,
            end,
        };
        let is_valid = 0 < changes.first && changes.first <= changes.last && changes.last < u64::MAX;
        (is_valid && changes.name() == name).then_some(changes)
    }
}

/// One attempt to store a snapshot. Those of two members differ at the same point, because each removes history at its own pace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Base {
    pub point: Point,
    pub attempt: u64,
}

/// An object of a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Piece {
    Part(u64),
    End { parts: u64 },
}

impl Base {
    pub fn name(&self, piece: Piece) -> String {
        let folder = format!("bases/{}_{:016x}", self.point.name(), self.attempt);
        match piece {
            Piece::Part(number) => format!("{folder}/{number:08}"),
            Piece::End { parts } => format!("{folder}/end-{parts}"),
        }
    }

    pub fn parse(name: &str) -> Option<(Base, Piece)> {
        let (folder, piece) = name.strip_prefix("bases/")?.split_once('/')?;
        let (point, attempt) = folder.split_once('_')?;
        let base = Base {
            point: Point::parse(point).filter(|point| point.index < u64::MAX)?,
            attempt: u64::from_str_radix(attempt, 16).ok()?,
        };
        let piece = match piece.strip_prefix("end-") {
            Some(parts) => Piece::End {
                parts: parts.parse().ok()?,
            },
            None => Piece::Part(piece.parse().ok()?),
        };
        (base.name(piece) == name).then_some((base, piece))
    }
}
