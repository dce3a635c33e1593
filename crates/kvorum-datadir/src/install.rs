//! Installs new data from a *stage*: a directory with a store, which is complete once it has an identity.
//!
//! 1. The identity is copied to the root. This commits the installation. Until then, nothing outside the stage has changed.
//! 2. The store moves.
//! 3. The log is created. It comes last, because no release starts a member whose log is missing.
//!
//! An installation goes on only while the root has exactly the stage's identity. So it never writes over other data, and does not
//! bring back a member that an operator has deleted meanwhile.

use std::io;
use std::path::Path;

use kvorum_replica::recovery::founding_write;
use kvorum_wal::disk::sync_parent;
use kvorum_wal::{HardState, RealDisk, Wal};

use super::claim::Claim;
use super::create::create_log;
use super::identity::Identity;
use super::moves::{copy, create_dir, crosses_mount, entries, move_into, remove_all, remove_file, rename};
use super::notes::{Note, REPLACES};
use super::places::{Layout, Part, Places};
use super::table::{IDENTITY, RESTORING, STORE};
use super::{ChangeError, fence, read_identity};

/// In the stage of a restore, the term in which the log begins. A second attempt to create the log must use the same one.
pub const FIRST_TERM: Note = Note(".first-term");
/// In the store's directory, the store while it is copied from another mount.
const COPYING: &str = ".copying";

impl Claim {
    /// Installs a complete stage, with a log that begins in `term`. A second call completes an interrupted one.
    pub fn install(&self, stage: &Path, layout: Layout, term: u64) -> Result<(), ChangeError> {
        let staged = read_identity(stage)?.ok_or_else(|| ChangeError::Incomplete(stage.to_owned()))?;
        if read_identity(&self.places()?.data)?.as_ref() != Some(&staged) {
            self.create(&staged, layout)?;
        }
        complete(&self.places()?, stage, &staged, term)
    }
}

/// Completes a restore that a crash has interrupted after its commit. A running restore has the lock.
pub(super) fn resume(places: &Places) -> Result<(), ChangeError> {
    let stage = places.entry(RESTORING);
    if !stage.exists() {
        return Ok(());
    }
    let Ok(Some(own)) = read_identity(&places.data) else {
        return Ok(());
    };
    if !read_identity(&stage).is_ok_and(|staged| staged.as_ref() == Some(&own)) {
        // These remains are only a copy of their source. They must not stop a member, even if root owns them.
        let _ = remove_stage(&stage);
        return Ok(());
    }
    let term = FIRST_TERM
        .read(&stage)
        .ok_or_else(|| ChangeError::Incomplete(stage.clone()))?;
    // A restore puts the store into the root. A configured directory may hold another one.
    let places = Places {
        store: None,
        ..places.clone()
    };
    complete(&places, &stage, &own, term as u64)?;
    remove_stage(&stage)?;
    Ok(())
}

/// Removes a stage, if it exists. The identity goes first, so that the remains never look complete.
pub fn remove_stage(stage: &Path) -> io::Result<()> {
    remove_file(&stage.join(IDENTITY))?;
    remove_all(stage)
}

fn complete(places: &Places, stage: &Path, identity: &Identity, term: u64) -> Result<(), ChangeError> {
    if let Some(replaced) = REPLACES.read(stage) {
        REPLACES.write(&places.data, replaced)?;
    }
    if places.layout == Layout::BelowMember {
        fence::store(&places.default_etcd_wal(), &[])?;
    }
    move_store(&stage.join(STORE), &places.dir(Part::Store))?;
    if !Wal::exists(&RealDisk, &places.dir(Part::Log))? {
        let mut first = founding_write(&identity.initial_members);
        first.hard_state = Some(HardState { term, vote: 0 });
        create_log(RealDisk, places, identity, &first)?;
    }
    Ok(())
}

/// Copies the store only if it cannot be renamed, as when `member` is a mount point.
fn move_store(from: &Path, dir: &Path) -> io::Result<()> {
    create_dir(dir)?;
    let copied = dir.join(COPYING);
    let is_copied = copied.exists() && !from.exists();
    if !is_copied {
        match move_into(&entries(from)?, dir) {
            Err(error) if crosses_mount(&error) => {}
            moved => return moved,
        }
        remove_all(&copied)?;
        copy(from, &copied)?;
        sync_parent(&RealDisk, &copied)?;
        rename(from, &from.with_extension("copied"))?;
    }
    move_into(&entries(&copied)?, dir)?;
    remove_all(&copied)
}
