//! Creates the data directory of a restored member.
//!
//! The data is written to a temporary sibling directory, which is renamed at the end. No member can therefore start
//! from an interrupted restore. If the target is an existing empty directory, such as a mounted volume, the temporary
//! directory is created inside the target. The files are then moved up one level, `identity` last.

use std::path::{Path, PathBuf};

use kvorum_api::activity::now_ms;
use kvorum_node::recovery::founding_write;
use kvorum_options::MemberOptions;
use kvorum_wal::disk::RealDisk;
use kvorum_wal::{Wal, Write};

use super::error::Cause;
use super::{Error, ErrorKind};
use crate::directory::identity::Identity;
use crate::directory::places::{Part, Places};
use crate::directory::{notes, placement};

/// Creates `options.data_dir`: fills a temporary directory first, and moves it into place when it is complete.
pub(super) fn make<T>(
    options: &MemberOptions,
    fill: impl FnOnce(&Path) -> Result<T, Error>,
) -> Result<T, Error> {
    let place = &options.data_dir;
    let directory_error = |why: String| ErrorKind::Target.in_directory(place, why);
    let exists = place.exists();
    if exists && !is_empty(place) {
        return Err(directory_error(
            "it exists and is not empty; choose another --data-dir".into(),
        ));
    }
    if let Some(log_dir) = options
        .log_dir
        .as_ref()
        .filter(|dir| dir.exists() && !is_empty(dir))
    {
        return Err(directory_error(format!(
            "the directory for its log, {}, exists and is not empty; choose another one",
            log_dir.display()
        )));
    }
    let parent = match place.parent() {
        _ if exists => place,
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let partial = partial(place);
    let made = std::fs::create_dir(&partial).and_then(|()| private(&partial));
    made.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => directory_error(format!(
            "an earlier restore did not finish; remove {} and try again",
            partial.display()
        )),
        _ => directory_error(format!("cannot create {}: {error}", partial.display())),
    })?;
    let result = fill(&partial).and_then(|restored| {
        let moved = if exists {
            move_content(&partial, place)
        } else {
            std::fs::rename(&partial, place)
        };
        let moved = moved.and_then(|()| std::fs::File::open(parent)?.sync_all());
        moved.map_err(|error| directory_error(format!("cannot move it into place: {error}")))?;
        Ok(restored)
    });
    if result.is_err() {
        // If the cleanup fails, the next restore reports the leftover directory.
        let _ = std::fs::remove_dir_all(&partial);
    }
    result
}

/// The temporary directory for the data directory `place`.
fn partial(place: &Path) -> PathBuf {
    match place.exists() {
        true => placement::restoring_inside(place),
        false => placement::restoring_beside(place),
    }
}

/// Removes what an interrupted restore into `place` has left. If that fails, the next restore says so.
pub(crate) fn discard_partial(place: &Path) {
    let _ = std::fs::remove_dir_all(partial(place));
}

/// Whether a directory is empty, apart from entries that hold no data.
fn is_empty(path: &Path) -> bool {
    !path.join("lock").exists()
        && std::fs::read_dir(path).is_ok_and(|mut entries| {
            entries.all(|entry| entry.is_ok_and(|entry| placement::holds_nothing(&entry.path())))
        })
}

/// Moves the content of `from` into `to`. The file `identity` moves last, so that no member can start from an
/// incomplete directory.
fn move_content(from: &Path, to: &Path) -> std::io::Result<()> {
    // A restore takes long: a disk may have been mounted, or a member started.
    if !is_empty(to) {
        return Err(std::io::Error::other("it is no longer empty"));
    }
    notes::clear(to)?;
    let mut names = std::fs::read_dir(from)?
        .map(|entry| Ok(entry?.file_name()))
        .collect::<std::io::Result<Vec<_>>>()?;
    names.sort_by_key(|name| name == "identity");
    for name in names {
        // `to` may already have an empty subdirectory with this name. That is harmless: `rename` replaces it.
        std::fs::rename(from.join(&name), to.join(&name))?;
    }
    std::fs::File::open(to)?.sync_all()?;
    std::fs::remove_dir(from)
}

fn private(path: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))
}

/// Begins the log in a term above all terms of the old cluster.
///
/// With the same members and token, the new cluster has the old one's ID, and clients such as Patroni refuse a lower term under it.
/// The source does not show later elections or earlier restores, and a snapshot of etcd shows no term. But no cluster holds an
/// election in each millisecond, so the Unix time is high enough. Members need not agree on it: Raft goes on with the highest.
fn first_write(identity: &Identity) -> Write {
    let mut write = founding_write(&identity.initial_members);
    if let Some(state) = &mut write.hard_state {
        state.term = state.term.max(now_ms());
    }
    write
}

/// Completes the temporary directory `dir` with an empty log and the identity.
pub(super) fn complete(options: &MemberOptions, dir: &Path, identity: Identity) -> Result<(), Error> {
    let places = Places {
        log: options.log_dir.clone(),
        ..Places::at(dir)
    };
    let first = first_write(&identity);
    let mut wal = Wal::create(
        RealDisk,
        &places.dir(Part::Log),
        places.log_options(),
        &identity.log_mark(),
        &first,
    )?;
    wal.prepare_next()?;
    wal.close()?;
    let identity = Identity {
        started: true,
        ..identity
    };
    identity
        .store(&RealDisk, dir)
        .map_err(|error| ErrorKind::Target.caused_by(Cause::Identity(error)))
}
