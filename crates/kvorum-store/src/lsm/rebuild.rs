//! Replacing a damaged store: which files are damaged, a new generation beside them, and where they are kept.
//!
//! Nothing here relies on `CURRENT` or any other file of the damaged store, and none of them changes before its replacement
//! is complete. They are then kept aside as hard links, so the switch is the one atomic change of `CURRENT`, as in any install.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::fault::Fault;
use super::layout::{self, CURRENT, Current, InstallRecord, UNFINISHED};
use super::manifest::{MANIFEST, Manifest};
use super::{Installer, LsmStore, Options, install};
use crate::{Store, StoreError};

const ASIDE_PREFIX: &str = "damaged-";
/// How many damaged stores are kept. Without a limit, a disk that damages data again and again would fill up.
const ASIDE_MAX: usize = 2;

/// The files of the store in `dir` that are missing or differ from their checksums. Reads all of them, and changes nothing.
pub fn damaged_files(dir: &Path) -> Vec<PathBuf> {
    let Ok(Some(current)) = Current::read(dir) else {
        return vec![dir.join(CURRENT)];
    };
    let generation = layout::generation_path(dir, current.generation);
    match Manifest::read(&generation) {
        Ok(manifest) => manifest.damaged_files(&generation),
        Err(_) => vec![generation.join(MANIFEST)],
    }
}

impl Installer {
    /// Like [`Installer::begin`], in the directory of a damaged store. [`LsmStore::replace_damaged`] completes it.
    pub fn begin_rebuild(dir: &Path, options: Options) -> Result<Self, StoreError> {
        layout::remove_generations(dir, |_, path| path.join(UNFINISHED).exists())?;
        let current = Current::read(dir)
            .ok()
            .flatten()
            .map(|current| current.generation);
        let taken = [layout::generations(dir)?, layout::numbered(dir, ASIDE_PREFIX)?].concat();
        let newest = taken.into_iter().chain(current).max().unwrap_or(0);
        let store = install::fresh_generation(dir, options, newest + 1)?;
        let marker = store.shared.home.path().join(UNFINISHED);
        fs::write(&marker, [])
            .map_err(|error| Fault::io(format_args!("making {}", marker.display()), &error))?;
        Ok(Self { store })
    }
}

impl LsmStore {
    /// The first damage that a read, a view or a worker has found. The store takes no more writes then.
    pub fn damage(&self) -> Option<String> {
        self.shared.home.damage().cloned()
    }

    /// An empty store that stands in for the one in `dir`, which cannot be opened. It leaves no files, and must not be written.
    pub fn placeholder(dir: &Path) -> Result<Self, StoreError> {
        let own = dir.join("placeholder");
        remove(&own)?;
        let store = Self::create(&own, Options::default())?;
        remove(&own)?;
        Ok(store)
    }

    /// Like [`LsmStore::make_current`], in the place of a damaged store. Returns the directory that keeps the damaged files.
    pub fn replace_damaged(&self, record: InstallRecord) -> Result<PathBuf, StoreError> {
        self.flush()?;
        let (dir, own) = (self.shared.home.dir(), self.shared.home.number);
        let aside = dir.join(format!("{ASIDE_PREFIX}{own}"));
        let others = layout::generations(dir)?
            .into_iter()
            .filter(|number| *number != own);
        let kept = others
            .map(|number| layout::generation_path(dir, number))
            .filter(|path| !path.join(UNFINISHED).exists())
            .chain([dir.join(CURRENT)]);
        remove(&aside)?;
        link_all(kept.collect(), &aside).map_err(|error| {
            Fault::io(
                format_args!("keeping the damaged files in {}", aside.display()),
                &error,
            )
        })?;
        self.switch_to(record)?;
        layout::remove_leftovers(dir, Some(own))?;
        for old in layout::numbered(dir, ASIDE_PREFIX)?
            .into_iter()
            .rev()
            .skip(ASIDE_MAX)
        {
            remove(&dir.join(format!("{ASIDE_PREFIX}{old}")))?;
        }
        Ok(aside)
    }
}

/// Creates the directory `to` with these files and directories in it. Files are linked, or copied where that is not possible.
/// A file that is missing or unreadable is left out, because that may be its damage.
fn link_all(paths: Vec<PathBuf>, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for path in paths {
        let target = to.join(path.file_name().expect("it is an entry of a directory"));
        if let Ok(entries) = fs::read_dir(&path) {
            link_all(entries.flatten().map(|entry| entry.path()).collect(), &target)?;
        } else if fs::hard_link(&path, &target).is_err()
            && let Err(error) = fs::copy(&path, &target)
            && error.kind() == io::ErrorKind::StorageFull
        {
            return Err(error);
        }
    }
    layout::sync_dir(to)
}

/// Removes a directory with its contents, if it exists.
fn remove(dir: &Path) -> Result<(), Fault> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Fault::io(format_args!("removing {}", dir.display()), &error))
        }
        _ => Ok(()),
    }
}
