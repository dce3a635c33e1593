//! Exchanges the data of a member for that of its successor. Files are only renamed, and a second call completes an interrupted one.
//!
//! The host's new data waits in a *stage*: a directory `.recovering-UUID` with an identity and a store. It lies in `recovery`, or in
//! the store's directory if that is on another mount.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_mvcc::FEATURE_LEVEL;
use kvorum_options::MemberOptions;

use super::journal::{self, Journal};
use super::protocol::{Recovery, Uuid};
use crate::claim::Claim;
use crate::moves::{create_dir, crosses_mount, entries_named, rename};
use crate::placement::{RECOVERY, STAGE, store_dir};
use crate::places::Layout;
use crate::{aside, notes, read_identity};

fn stage_name(successor: Uuid) -> String {
    format!("{STAGE}{successor:032x}")
}

/// Creates an empty stage from which files can be renamed into the store's directory.
pub fn create_stage(options: &MemberOptions, successor: Uuid) -> io::Result<PathBuf> {
    let usual = journal::path(&options.data_dir, &stage_name(successor));
    let in_store = store_dir(options).join(stage_name(successor));
    create_dir(&usual)?;
    if options.storage.store_dir.is_none() && !store_dir(options).exists() {
        return Ok(usual);
    }
    create_dir(&store_dir(options))?;
    // Only a rename tells whether two directories are on one mount.
    match rename(&usual, &in_store) {
        Err(error) if crosses_mount(&error) => {
            std::fs::remove_dir(&usual)?;
            create_dir(&in_store).map(|()| in_store)
        }
        moved => moved.and_then(|()| rename(&in_store, &usual)).map(|()| usual),
    }
}

/// All stages, including those that an interrupted command has left.
pub fn stages(options: &MemberOptions) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for dir in [options.data_dir.join(RECOVERY), store_dir(options)] {
        found.extend(entries_named(&dir, |name| name.starts_with(STAGE))?);
    }
    Ok(found)
}

pub(crate) fn find_stage(options: &MemberOptions, successor: Uuid) -> io::Result<Option<PathBuf>> {
    Ok(stages(options)?
        .into_iter()
        .find(|stage| stage.ends_with(stage_name(successor))))
}

/// Deletes a stage, which holds only a copy of its source.
pub fn discard_stage(options: &MemberOptions, successor: Uuid) -> io::Result<()> {
    find_stage(options, successor)?.map_or(Ok(()), std::fs::remove_dir_all)
}

/// Sets the old data aside, and installs the stage if this member has one. The journal keeps the member from starting in between.
pub fn run(options: &MemberOptions, claim: &Claim, recovery: &Recovery) -> io::Result<()> {
    let dir = &options.data_dir;
    let present = read_identity(dir).map_err(io::Error::other)?;
    if let Some(old) = present.filter(|identity| identity.cluster_uuid != recovery.successor) {
        let place = place_for(dir, old.cluster_uuid)?;
        claim.set_aside(&place)?;
        tracing::warn!(
            "set aside the data from before the recovery, in {}",
            place.display()
        );
    }
    let layout = Layout::of_new_member(options, FEATURE_LEVEL);
    match find_stage(options, recovery.successor)? {
        Some(stage) => claim
            .install(&stage, layout, recovery.origin.term)
            .map_err(io::Error::other)?,
        None => notes::clear(dir)?,
    }
    note_predecessor(dir, recovery)
}

/// Where the data of `cluster` is set aside. The journal has named the place if that data is usable.
fn place_for(data_dir: &Path, cluster: Uuid) -> io::Result<PathBuf> {
    let kept = Journal::load(data_dir)?
        .kept
        .filter(|kept| kept.cluster == cluster);
    let named = kept.and_then(|kept| kept.aside).map(|name| data_dir.join(name));
    Ok(named
        .filter(|place| aside::is_vacant(place))
        .unwrap_or_else(|| aside::next_place(data_dir)))
}

/// Lets a member with `discover` start although a peer still runs the old cluster.
pub fn note_predecessor(data_dir: &Path, recovery: &Recovery) -> io::Result<()> {
    notes::REPLACES.write(data_dir, recovery.origin.predecessor)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use kvorum_wal::{RealDisk, Wal};

    use super::*;
    use crate::identity::Identity;
    use crate::moves::move_into;
    use crate::placement::log_dir;
    use crate::prepare;

    fn identity(cluster_uuid: Uuid) -> Identity {
        Identity {
            member: 1,
            name: "a".to_owned(),
            token: "kvorum".to_owned(),
            token_hash: cluster_uuid,
            cluster_uuid,
            incarnation: cluster_uuid,
            initial_members: vec![1],
            started: true,
        }
    }

    #[test]
    fn switch_goes_on_from_each_point_and_sets_aside_only_the_old_data()
    -> Result<(), Box<dyn std::error::Error>> {
        let mut recovery = Recovery {
            successor: 2,
            ..Recovery::default()
        };
        recovery.origin.term = 9;
        for done in 0..=4 {
            let dir = tempfile::tempdir()?;
            let mut options = MemberOptions::default();
            options.data_dir = dir.path().to_owned();
            let store = store_dir(&options);
            let stage = create_stage(&options, 2)?;
            for (place, cluster) in [(dir.path(), 1), (stage.as_path(), 2)] {
                identity(cluster).store(&RealDisk, place)?;
                fs::create_dir(place.join("store"))?;
                fs::write(place.join("store/CURRENT"), cluster.to_string())?;
                fs::write(place.join("store/g-1"), cluster.to_string())?;
            }

            let claim = || prepare(&options).map_err(io::Error::other);
            let steps: [&dyn Fn() -> io::Result<()>; 4] = [
                &|| claim()?.set_aside(&aside::next_place(dir.path())),
                &|| fs::copy(stage.join("identity"), dir.path().join("identity")).map(drop),
                &|| move_into(&[stage.join("store/CURRENT")], &store),
                &|| run(&options, &claim()?, &recovery),
            ];
            steps[..done].iter().try_for_each(|step| step())?;
            run(&options, &claim()?, &recovery)?;

            let old = dir.path().join("set-aside-1");
            assert_eq!(aside::list(dir.path()).len(), 1);
            for file in ["store/CURRENT", "store/g-1"] {
                assert_eq!(fs::read_to_string(old.join(file))?, "1");
                assert_eq!(fs::read_to_string(dir.path().join(file))?, "2");
            }
            assert!(Wal::exists(&RealDisk, &log_dir(&options))?);
        }
        Ok(())
    }
}
