//! What a listing says: which bases are complete, and how far the changes behind them lead without a gap.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::archive::Head;
use crate::names::{Base, Changes, Piece, Point};

/// The objects of a backup at one moment.
#[derive(Debug, Default)]
pub struct Catalog {
    pub(crate) head: Option<Head>,
    /// With the sizes of their objects, in bytes.
    pub(crate) bases: BTreeMap<Base, BTreeMap<Piece, u64>>,
    pub(crate) changes: BTreeMap<Changes, u64>,
    spans: Vec<Span>,
}

/// Moments without a gap between them.
#[derive(Clone, Debug)]
pub struct Span {
    /// The known states, oldest first. The first is that of a base.
    pub(crate) points: Vec<Point>,
    /// The complete bases and their numbers of parts, oldest first.
    pub(crate) bases: Vec<(Base, u64)>,
    /// Each goes on where the one before has ended, or earlier.
    pub(crate) changes: Arc<Vec<Changes>>,
    /// The size of each of those objects.
    pub(crate) changes_bytes: Arc<Vec<u64>>,
    /// The index of the last entry.
    pub(crate) reach: u64,
}

impl Span {
    /// The oldest moment.
    pub fn first(&self) -> Point {
        self.points[0]
    }

    /// The newest moment. Its time is the last one at which the state is known.
    pub fn last(&self) -> Point {
        *self.points.last().expect("a span has the point of its base")
    }

    /// The moments at which there is a snapshot, oldest first.
    pub fn bases(&self) -> impl DoubleEndedIterator<Item = Point> {
        self.bases.iter().map(|(base, _)| base.point)
    }
}

impl std::fmt::Display for Span {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} to {}", self.first(), self.last())
    }
}

/// The number of parts of a base that has all of them.
fn parts(pieces: &BTreeMap<Piece, u64>) -> Option<u64> {
    let &Piece::End { parts } = pieces.keys().next_back()? else {
        return None;
    };
    (0..parts)
        .all(|number| pieces.contains_key(&Piece::Part(number)))
        .then_some(parts)
}

impl Catalog {
    /// Other names than those of bases and changes are left alone.
    pub(crate) fn new(head: Option<Head>, listing: Vec<(String, u64)>) -> Catalog {
        let mut catalog = Catalog {
            head,
            ..Catalog::default()
        };
        for (name, bytes) in listing {
            if let Some(changes) = Changes::parse(&name) {
                catalog.changes.insert(changes, bytes);
            } else if let Some((base, piece)) = Base::parse(&name) {
                catalog.bases.entry(base).or_default().insert(piece, bytes);
            }
        }
        catalog.spans = catalog.find_spans();
        catalog
    }

    /// Counts bases as complete whose ends are not in the listing.
    pub(crate) fn add_ends(&mut self, ends: Vec<(Base, Piece)>) {
        for (base, end) in ends {
            self.bases.entry(base).or_default().insert(end, 0);
        }
        self.spans = self.find_spans();
    }

    /// Takes changes from a later listing. It leaves out those that are newer than all known ones: they may have new holes.
    pub(crate) fn fill_holes(&mut self, listing: Vec<(String, u64)>) {
        let newest = self.changes.keys().next_back().copied();
        for (name, bytes) in listing {
            if let Some(changes) = Changes::parse(&name).filter(|changes| Some(*changes) < newest) {
                self.changes.insert(changes, bytes);
            }
        }
        self.spans = self.find_spans();
    }

    /// The newest moment that can be restored, if a hole cuts later changes off from it.
    pub fn hole_after(&self) -> Option<Point> {
        let span = self.spans.last()?;
        let newest = self.changes.keys().next_back()?;
        (newest.first > span.reach + 1).then(|| span.last())
    }

    fn find_spans(&self) -> Vec<Span> {
        let (mut spans, mut all) = (Vec::<Span>::new(), self.changes.iter().peekable());
        for (base, pieces) in &self.bases {
            let Some(parts) = parts(pieces) else { continue };
            if spans.last().is_none_or(|span| span.reach < base.point.index) {
                spans.push(Span {
                    points: Vec::new(),
                    bases: Vec::new(),
                    changes: Arc::default(),
                    changes_bytes: Arc::default(),
                    reach: base.point.index,
                });
            }
            let span = spans.last_mut().expect("there is one now");
            span.bases.push((*base, parts));
            span.points.push(base.point);
            while let Some((changes, bytes)) = all.next_if(|(changes, _)| changes.first <= span.reach + 1) {
                span.points
                    .extend(changes.end.filter(|end| end.index > base.point.index));
                if changes.last > span.reach {
                    Arc::make_mut(&mut span.changes).push(*changes);
                    Arc::make_mut(&mut span.changes_bytes).push(*bytes);
                    span.reach = changes.last;
                }
            }
        }
        for span in &mut spans {
            span.points.sort();
            span.points.dedup_by_key(|point| point.index);
            let last = span.last();
            // Nothing was written between the last entry and the last head.
            let head = self.head.as_ref().filter(|head| head.point.index == last.index);
            let later = head
                .and_then(|head| Some((head.cluster_ms, head.complete_ms.filter(|ms| *ms > last.wall_ms)?)));
            span.points.extend(later.map(|(cluster_ms, wall_ms)| Point {
                cluster_ms,
                wall_ms,
                ..last
            }));
        }
        spans
    }

    /// What can be restored, oldest first.
    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// Whether the cluster has yet to store its first base. A backup whose bases were lost is not in that state.
    pub fn awaits_first_base(&self) -> bool {
        let mut pieces = self.bases.values().flat_map(BTreeMap::keys);
        !pieces.any(|piece| matches!(piece, Piece::End { .. }))
            && self.head.as_ref().is_none_or(|head| head.base.is_none())
    }

    /// The Raft term of the head's point, if it is known. Changes beyond the head may have a later one.
    pub fn term(&self) -> Option<u64> {
        self.head.as_ref()?.ledger.term
    }

    /// The size of all objects.
    pub fn bytes(&self) -> u64 {
        self.bases
            .values()
            .flat_map(BTreeMap::values)
            .chain(self.changes.values())
            .sum()
    }

    /// The newest state that the cluster is known to have had.
    pub fn newest(&self) -> Option<Point> {
        self.points().max()
    }

    /// The states that the names and the head show, in any order.
    pub(crate) fn points(&self) -> impl Iterator<Item = Point> {
        let ends = self.changes.keys().filter_map(|changes| changes.end);
        let bases = self.bases.keys().map(|base| base.point);
        ends.chain(bases).chain(self.head.as_ref().map(|head| head.point))
    }

    /// The moments that cannot be restored although later ones are known: after the first point, and before the second.
    pub fn gaps(&self) -> Vec<(Point, Point)> {
        let ends = self.spans.iter().skip(1).map(Span::first).chain(self.newest());
        let gaps = self.spans.iter().map(Span::last).zip(ends);
        gaps.filter(|(from, to)| from.index < to.index).collect()
    }
}
