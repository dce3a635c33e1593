//! The end of a backup, found without listing all of its objects.

use kvorum_raft::EntryKind;
use xxhash_rust::xxh3::xxh3_64;

use crate::{Archive, Catalog, Error, Mark, Plan, Point};

/// The newest objects may begin so many entries before the last object that the head names.
const ENTRIES_BEFORE_HEAD: u64 = 900;
/// So many objects beyond the head are searched for a mark. A busy writer stores fewer between two heads.
const OBJECTS_BEYOND_HEAD_MAX: usize = 64;

/// The newest state in a backup, with the facts that identify its history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tip {
    /// The state.
    pub point: Point,
    /// The term of its entry, if that is known.
    pub term: Option<u64>,
    /// The last mark up to its entry, if that is known.
    pub mark: Option<Mark>,
    /// The time of the first recent point with its revision, in Unix ms.
    pub written_ms: Option<u64>,
}

impl Archive {
    /// Returns `None` if the backup is empty. It writes nothing.
    ///
    /// # Errors
    /// The location does not answer.
    pub fn tip(&self) -> Result<Option<Tip>, Error> {
        let catalog = self.recent_catalog()?;
        let Some(point) = catalog.newest() else {
            return Ok(None);
        };
        let head = catalog.head.as_ref();
        let term = match head.filter(|head| head.point.index == point.index) {
            Some(head) => head.ledger.term,
            None => self.stored_term(&catalog, point.index)?,
        };
        let mark = match term {
            Some(term) => self.last_mark(&catalog, term, point.index)?,
            None => None,
        };
        let written = catalog
            .points()
            .filter(|known| known.revision == point.revision)
            .min();
        Ok(Some(Tip {
            point,
            term,
            mark,
            written_ms: written.map(|written| written.wall_ms).filter(|ms| *ms > 0),
        }))
    }

    /// The least age that the backup has at the Unix time `now_ms`, according to its head. A writer in S3 may store changes for
    /// minutes without a new head. Returns `None` if the head has no time, or reports damage, which stops that time.
    ///
    /// # Errors
    /// The location does not answer.
    pub fn age_min_ms(&self, now_ms: u64) -> Result<Option<u64>, Error> {
        let head = self.head()?.filter(|head| head.ledger.damage.is_none());
        Ok(head.and_then(|head| Some(now_ms.saturating_sub(head.complete_ms? + head.ledger.quiet_ms))))
    }

    /// The mark of the entry at `index`, which has this `term`. The head lacks it if it is older than that term's first command.
    fn last_mark(&self, catalog: &Catalog, term: u64, index: u64) -> Result<Option<Mark>, Error> {
        let Some(head) = &catalog.head else {
            return Ok(None);
        };
        let is_in_head = head.ledger.term == Some(term) && !head.ledger.awaits_mark;
        if is_in_head || head.ledger.mark.is_none() {
            return Ok(head.ledger.mark);
        }
        let mut read_to = head.point.index;
        let later = catalog
            .changes
            .keys()
            .filter(|changes| changes.last > head.point.index);
        for changes in later.take(OBJECTS_BEYOND_HEAD_MAX) {
            if changes.first > read_to + 1 {
                break;
            }
            let entries = match self.entries(changes) {
                Err(Error::Damaged { .. }) => break,
                entries => entries?,
            };
            let first = entries
                .iter()
                .find(|entry| entry.term == term && entry.kind == EntryKind::Command && entry.index <= index);
            if let Some(first) = first {
                return Ok(Some(Mark {
                    index: first.index,
                    hash: xxh3_64(&first.data),
                }));
            }
            read_to = read_to.max(changes.last);
        }
        // A term without a command has no mark of its own.
        Ok(head.ledger.mark.filter(|_| read_to >= index))
    }

    /// The term of an entry with which an object of changes ends.
    fn stored_term(&self, catalog: &Catalog, index: u64) -> Result<Option<u64>, Error> {
        let Some(changes) = catalog.changes.keys().rfind(|changes| changes.last == index) else {
            return Ok(None);
        };
        match self.entries(changes) {
            Err(Error::Damaged { .. }) => Ok(None),
            entries => Ok(entries?.last().map(|entry| entry.term)),
        }
    }

    /// The compressed size of the snapshot with which a plan begins.
    ///
    /// # Errors
    /// The location does not answer.
    pub fn base_bytes(&self, plan: &Plan) -> Result<u64, Error> {
        let catalog = Catalog::new(None, self.list_bases()?);
        Ok(catalog
            .bases
            .get(&plan.base)
            .map_or(0, |pieces| pieces.values().sum()))
    }

    /// Lists the bases, and the changes from shortly before the head. The listing of a whole week has hundreds of pages.
    pub(crate) fn recent_catalog(&self) -> Result<Catalog, Error> {
        let Some(head) = self.head()? else {
            return self.catalog();
        };
        let first = head.last.map_or(head.point.index, |last| last.first);
        let after = format!("changes/{:020}", first.saturating_sub(ENTRIES_BEFORE_HEAD));
        let mut listing = self.location.objects.list_after(self.cluster(), &after)?;
        listing.extend(self.list_bases()?);
        Ok(Catalog::new(Some(head), listing))
    }

    pub(crate) fn list_bases(&self) -> Result<Vec<(String, u64)>, Error> {
        let bases = self.location.objects.list(&self.path("bases"))?.into_iter();
        Ok(bases
            .map(|(name, bytes)| (format!("bases/{name}"), bytes))
            .collect())
    }
}
