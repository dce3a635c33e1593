//! Reads what a data directory holds. A disk may be mounted at any moment, so each decision reads it anew.

use std::io;
use std::path::Path;

use kvorum_options::MemberOptions;

use super::identity::Identity;
use super::member_folder::{Vanished, has_vanished};
use super::places::Places;
use super::table::{DISCARDING, UNSWAPPING};
use super::{aside, duplicate, fence, identity_error, is_initialized, notes, read_identity, yielded};
use crate::StartError;

/// A data directory, as of one look at the disk.
pub struct Contents {
    pub identity: Option<Identity>,
    /// Whether it has etcd's log, an unfinished `unswap`, or a migration that has not got the state of its cluster yet.
    pub is_of_etcd: bool,
    pub bar: Option<Bar>,
    pub vanished: Vanished,
    pub has_set_aside: bool,
}

/// Why a member must not run on its data. The message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum Bar {
    #[error("{0}")]
    Yielded(String),
    #[error("{0}")]
    Duplicate(String),
    #[error("{0}; check the file's owner, mode and content")]
    UnreadableNote(io::Error),
}

impl Contents {
    /// Needs no lock, and changes nothing.
    pub fn read(options: &MemberOptions) -> Result<Contents, StartError> {
        let places = Places::of(options);
        let dir = &places.data;
        let identity = read_identity(dir).map_err(|error| identity_error(dir, error))?;

        // A member stores the UUID when it has the state of its cluster.
        let lacks_state = identity
            .as_ref()
            .is_none_or(|identity| identity.cluster_uuid == 0);
        let wal = places.etcd_wal();
        let is_migrating = lacks_state && fence::has_choice(&wal);
        let has_files_of_etcd = kvorum_etcd_files::has_log(&wal) || places.entry(UNSWAPPING).exists();
        Ok(Contents {
            // That operation must finish first, or it would take the files of the migration along.
            is_of_etcd: (is_migrating || has_files_of_etcd) && !is_giving_up(&places),
            bar: identity
                .as_ref()
                .and_then(|identity| Bar::find(options, identity)),
            vanished: identity
                .as_ref()
                .map_or(Vanished::No, |identity| has_vanished(options, identity)),
            has_set_aside: !aside::list(dir).is_empty(),
            identity,
        })
    }
}

/// Like [`is_initialized`], but also true for a directory of etcd, which a member with etcd's flags takes over.
pub fn has_data(dir: &Path) -> bool {
    let places = Places::at(dir);
    let wal = places.default_etcd_wal();
    // `etcd-backup` is no sign of a migration, because it outlasts a reset.
    let is_migrated = fence::has_choice(&wal) || fence::path(&wal).join(fence::MIGRATED).exists();
    is_initialized(dir) || dir.join("member/snap/db").exists() || (is_migrated && !is_giving_up(&places))
}

/// Whether the member was interrupted while it set its data aside, or discarded it.
fn is_giving_up(places: &Places) -> bool {
    aside::unfinished(places).is_some() || places.entry(DISCARDING).exists()
}

impl Bar {
    fn find(options: &MemberOptions, identity: &Identity) -> Option<Bar> {
        let dir = &options.data_dir;
        if let Err(error) = notes::check(dir) {
            return Some(Bar::UnreadableNote(error));
        }
        let yielded = yielded::objection(options, identity).map(Bar::Yielded);
        yielded.or_else(|| duplicate::objection(dir, identity).map(Bar::Duplicate))
    }
}
