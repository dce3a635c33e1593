//! Notices that the files of a running store were deleted, or replaced by those of a copy.
//!
//! The check reads the directory as a start would, and takes no lock, so it follows flushes, merges and installs by itself. They remove
//! a file only after the pointers have stopped naming it. So a finding counts only if it repeats with pointers that were read after it.
//!
//! Wrong bytes and failed reads are no finding. They are damage, which reads and the scrub report.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::layout::{CURRENT, Current, VALUES, generation_path};
use super::manifest::{MANIFEST, Manifest};
use super::version::{self, Version};

/// A file or directory that is no longer what its owner has written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LostFile {
    /// Its path leads nowhere.
    #[error("{} was deleted or moved", .0.display())]
    Missing(PathBuf),
    /// Its path leads to something else.
    #[error("{} was replaced or overwritten", .0.display())]
    Replaced(PathBuf),
}

impl LostFile {
    /// Fails if `path` leads nowhere, or to something that `is_expected` rejects. Any other error proves nothing, and passes.
    pub fn check(path: &Path, is_expected: impl FnOnce(&Metadata) -> bool) -> Result<(), LostFile> {
        match path.metadata() {
            Ok(found) if !is_expected(&found) => Err(LostFile::Replaced(path.to_owned())),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Err(LostFile::Missing(path.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Fails unless `path` leads to the open file with the metadata `own`.
    pub fn check_same(path: &Path, own: io::Result<Metadata>) -> Result<(), LostFile> {
        Self::check(path, |found| {
            own.ok()
                .is_none_or(|own| own.dev() == found.dev() && own.ino() == found.ino())
        })
    }
}

/// Checks the directory of a store again and again.
pub struct Presence {
    dir: PathBuf,
    /// `None` until the store was complete once. One that lacks files at its start is damaged, and is being rebuilt.
    last: Option<SeenStore>,
}

struct SeenStore {
    generation: u64,
    version: u64,
    /// The directory of the generation. While it is open, no other one gets its inode.
    home: File,
}

/// What the small files of a store say. A part is `None` if it cannot be read.
#[derive(Default)]
struct Pointers {
    generation: Option<u64>,
    manifest: Option<Manifest>,
    version: Option<Version>,
}

impl Pointers {
    fn read(dir: &Path) -> Pointers {
        let Ok(Some(Current { generation, .. })) = Current::read(dir) else {
            return Pointers::default();
        };
        let home = generation_path(dir, generation);
        Pointers {
            generation: Some(generation),
            manifest: Manifest::read(&home).ok(),
            version: Version::read(&home.join("tree")).ok(),
        }
    }
}

impl Presence {
    /// Notes what is in `dir` now.
    pub fn new(dir: PathBuf) -> Presence {
        let mut presence = Presence { dir, last: None };
        presence
            .check()
            .expect("the first check has nothing to compare with");
        presence
    }

    /// Fails if a file of the store is gone, or if the store has gone back since the last check. Reads no table or value file.
    pub fn check(&mut self) -> Result<(), LostFile> {
        let mut suspected = None;
        loop {
            let pointers = Pointers::read(&self.dir);
            let Err(lost) = self.compare(&pointers) else {
                self.remember(&pointers);
                return Ok(());
            };
            if self.last.is_none() {
                return Ok(());
            }
            if suspected.as_ref() == Some(&lost) {
                return Err(lost);
            }
            suspected = Some(lost);
        }
    }

    fn compare(&self, pointers: &Pointers) -> Result<(), LostFile> {
        let exists = |path: PathBuf| LostFile::check(&path, |_| true);
        let Some(generation) = pointers.generation else {
            return exists(self.dir.join(CURRENT));
        };
        let home = generation_path(&self.dir, generation);
        let Some(manifest) = &pointers.manifest else {
            return exists(home.join(MANIFEST));
        };

        // A copy is complete in itself, but it is older, or in another directory.
        if let Some(last) = &self.last {
            if (generation, manifest.version) < (last.generation, last.version) {
                return Err(LostFile::Replaced(home.join(MANIFEST)));
            }
            if generation == last.generation {
                LostFile::check_same(&home, last.home.metadata())?;
            }
        }

        // The version may be ahead of the manifest, so only the version says which tables are needed.
        let tree = home.join("tree");
        let Some(version) = &pointers.version else {
            exists(tree.join(version::POINTER))?;
            return exists(version::path(&tree, manifest.version));
        };
        for table in &version.tables {
            let path = tree.join("tables").join(table.id.to_string());
            let stated = manifest.table_bytes(table.id);
            LostFile::check(&path, |found| stated.is_none_or(|bytes| bytes == found.len()))?;
        }
        for file in &manifest.values {
            LostFile::check(&file.path(&home.join(VALUES)), |found| found.len() == file.bytes)?;
        }
        Ok(())
    }

    fn remember(&mut self, pointers: &Pointers) {
        if let (Some(generation), Some(manifest)) = (pointers.generation, &pointers.manifest)
            && let Ok(home) = File::open(generation_path(&self.dir, generation))
        {
            self.last = Some(SeenStore {
                generation,
                version: manifest.version,
                home,
            });
        }
    }
}
