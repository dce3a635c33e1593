//! Makes a directory that of a new member: first its identity, then its log. Until the identity says that the log exists, each start
//! repeats the second step.

use std::io;

use kvorum_wal::{Disk, RealDisk, Wal, WalError, Write};

use super::claim::Claim;
use super::identity::Identity;
use super::moves::{create_dir, move_file, remove_file, remove_if_empty};
use super::places::{Layout, Part, Places};
use super::table::Fate;
use super::{ChangeError, is_initialized, notes};

impl Claim {
    /// Gives the directory its identity, unless data has arrived there since the member found it empty.
    pub fn create(&self, identity: &Identity, layout: Layout) -> Result<(), ChangeError> {
        let found = self.places()?;
        if is_initialized(&found.data) {
            return Err(ChangeError::Occupied);
        }
        notes::clear(&found.data)?;
        let places = found.with(layout);
        choose_root(&places)?;
        Ok(identity.store(&RealDisk, &places.root())?)
    }
}

/// Creates the log of `identity`. After a crash, there is either no log or a complete one.
pub fn create_log(
    disk: impl Disk,
    places: &Places,
    identity: &Identity,
    first: &Write,
) -> Result<(), WalError> {
    let dir = places.dir(Part::Log);
    let mut log = Wal::create(disk, &dir, places.log_options(), &identity.log_mark(), first)?;
    log.prepare_next()?;
    log.close()
}

/// Makes the root of `places` the only one of a directory without data, and takes along the files that outlast an identity.
pub(super) fn choose_root(places: &Places) -> io::Result<()> {
    let former = places.with(match places.layout {
        Layout::Top => Layout::BelowMember,
        Layout::BelowMember => Layout::Top,
    });
    if !former.root().is_dir() {
        return Ok(());
    }
    create_dir(&places.root())?;
    for file in former.small_files(Fate::Outlasts)? {
        let to = places.root().join(file.file_name().unwrap_or_default());
        remove_file(&to)?;
        move_file(&file, &to)?;
    }
    for file in former.small_files(Fate::Cleared)? {
        remove_file(&file)?;
    }
    match former.layout {
        Layout::Top => Ok(()),
        Layout::BelowMember => remove_if_empty(&former.root()),
    }
}
