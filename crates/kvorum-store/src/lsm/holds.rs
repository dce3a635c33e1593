//! The files that long readers keep on the disk.
//!
//! A view holds the files of its moment. A copy of such a file frees nothing until the view ends, and a replaced one is not free space.
//! A view is *long* if its reader has [named itself](crate::View::held_by), as snapshots and backups do, or if it was superseded
//! [`LONG_READ`] ago.
//!
//! The store ends a named view only when its reader has stalled. A snapshot that makes progress may be the last copy of deleted data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use super::host::Host;
use super::shape::Shape;
use super::view::ViewState;
use super::{LsmStore, Shared, lock};

pub(super) const LONG_READ: Duration = Duration::from_secs(10);
/// While writes wait for space, a named reader may make no progress for so long.
pub(super) const STALL_WHILE_SHORT: Duration = Duration::from_secs(60);

/// A reader that keeps the store from freeing space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Who it is, such as "a full backup".
    pub name: String,
    /// For how long it has held its files.
    pub age: Duration,
    /// The size of its files that the store no longer needs.
    pub replaced_bytes: u64,
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} has held the store's files for {}s, including {} MiB of obsolete ones; their space cannot be freed until it ends",
            self.name,
            self.age.as_secs(),
            self.replaced_bytes.div_ceil(1 << 20)
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileId {
    Table(u64),
    Values(u64),
}

/// The views whose readers have named themselves.
pub(super) struct NamedViews {
    host: Arc<dyn Host>,
    all: Mutex<Vec<NamedView>>,
}

struct NamedView {
    name: String,
    state: Weak<ViewState>,
    since: Instant,
    progressed_at: Instant,
}

impl NamedViews {
    pub fn new(host: Arc<dyn Host>) -> NamedViews {
        NamedViews {
            host,
            all: Mutex::default(),
        }
    }

    pub fn add(&self, name: &str, state: &Arc<ViewState>) {
        let now = self.host.now();
        lock(&self.all).push(NamedView {
            name: name.to_owned(),
            state: Arc::downgrade(state),
            since: now,
            progressed_at: now,
        });
    }
}

/// What one view holds.
struct Hold {
    name: Option<String>,
    age: Duration,
    shape: Arc<Shape>,
}

impl Hold {
    fn is_long(&self) -> bool {
        self.name.is_some() || self.age >= LONG_READ
    }
}

/// The size of the files that only these views keep on the disk. Each file counts once.
fn replaced_bytes<'a>(holds: impl IntoIterator<Item = &'a Hold>) -> u64 {
    let mut sizes = BTreeMap::new();
    for Hold { shape, .. } in holds {
        for table in shape.tables.all().iter().filter(|table| !table.file.is_kept()) {
            sizes.insert(FileId::Table(table.file.id()), table.file.bytes);
        }
        for file in shape.values.files().filter(|file| !file.is_kept()) {
            sizes.insert(FileId::Values(file.listing.id), file.listing.bytes);
        }
    }
    sizes.values().sum()
}

impl LsmStore {
    /// The long readers, if the disk has so little room that their files matter. This reads no file.
    pub fn holders(&self) -> Vec<Holder> {
        if !self.shared.are_holds_costly() {
            return Vec::new();
        }
        let holds = self.shared.long_holds();
        let mut by_name = BTreeMap::<&str, Vec<&Hold>>::new();
        for hold in &holds {
            let name = hold.name.as_deref().unwrap_or("a long read");
            by_name.entry(name).or_default().push(hold);
        }
        let holders = by_name.into_iter().map(|(name, holds)| Holder {
            name: name.to_owned(),
            age: holds.iter().map(|hold| hold.age).max().unwrap_or_default(),
            replaced_bytes: replaced_bytes(holds),
        });
        holders.collect()
    }
}

impl Shared {
    fn holds(&self) -> Vec<Hold> {
        let now = self.host.now();
        let mut holds = Vec::new();
        for (since, shape) in self.published.superseded_shapes() {
            holds.push(Hold {
                name: None,
                age: now - since,
                shape,
            });
        }
        for view in lock(&self.named_views.all).iter() {
            if let Some(shape) = view.state.upgrade().and_then(|state| state.shape().ok()) {
                holds.push(Hold {
                    name: Some(view.name.clone()),
                    age: now - view.since,
                    shape,
                });
            }
        }
        holds
    }

    fn long_holds(&self) -> Vec<Hold> {
        self.holds().into_iter().filter(Hold::is_long).collect()
    }

    /// All files of the long views.
    pub(super) fn held_files(&self) -> BTreeSet<FileId> {
        let mut files = BTreeSet::new();
        for Hold { shape, .. } in self.long_holds() {
            files.extend(
                shape
                    .tables
                    .all()
                    .iter()
                    .map(|table| FileId::Table(table.file.id())),
            );
            files.extend(shape.values.files().map(|file| FileId::Values(file.listing.id)));
        }
        files
    }

    /// The size of the replaced files that long views hold.
    pub(super) fn held_bytes(&self) -> u64 {
        replaced_bytes(&self.long_holds())
    }

    /// The size of the replaced files that only short views hold. Within [`LONG_READ`], they are either freed or count as held.
    pub(super) fn returning_bytes(&self) -> u64 {
        let holds = self.holds();
        replaced_bytes(&holds).saturating_sub(replaced_bytes(holds.iter().filter(|hold| hold.is_long())))
    }

    /// Ends the named views whose readers have made no progress for too long.
    pub(super) fn end_stalled_views(&self) {
        let mut stall_max = self.options.view_age_max;
        if self.is_short() {
            stall_max = stall_max.min(STALL_WHILE_SHORT);
        }
        lock(&self.named_views.all).retain_mut(|view| {
            let Some(state) = view.state.upgrade() else {
                return false;
            };
            let now = self.host.now();
            if state.take_renewal() {
                view.progressed_at = now;
            }
            let stalled_for = now - view.progressed_at;
            if stalled_for <= stall_max {
                return true;
            }
            tracing::warn!(
                reader = view.name,
                ?stalled_for,
                "ended a stalled reader that held the store's files"
            );
            state.end();
            false
        });
    }
}
