//! Writes records as files. They go into a temporary folder first, so a failed export leaves no part that `apply --prune` could
//! take for the whole.
//!
//! Whoever may write a key chooses its path. No path leaves the folder, reaches git's files, or replaces a file.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::{as_path, entries, is_editor_leftover, is_reserved, names, parents};
use crate::escape;
use crate::failure::{self, Failure};
use crate::new_file::follow_links;
use crate::scratch::Scratch;

pub struct NewFolder {
    target: PathBuf,
    /// An existing folder is filled and not replaced, because it may be a mount point or a working directory.
    target_exists: bool,
    /// The folder in the scratch directory that gets the files.
    partial: PathBuf,
    _scratch: Scratch,
    prefix_bytes: usize,
    /// The subfolders made so far. The file system cannot tell, because it may take `a` and `A` for the same name.
    subfolders: BTreeSet<Vec<u8>>,
}

impl NewFolder {
    /// Prepares `target` for the keys of `prefix`. It must be missing, or empty but for git's files.
    pub fn at(target: &Path, prefix: &[u8]) -> Result<Self, Failure> {
        let failure = |error: io::Error| cannot_write(target, &error);
        let target = follow_links(target).map_err(failure)?;
        let target_exists = target.exists();
        let place = if target_exists {
            check_empty(&target)?;
            target.as_path()
        } else {
            target.parent().unwrap_or(&target)
        };
        let scratch = Scratch::create(&Path::new(".").join(place)).map_err(failure)?;
        let partial = scratch.path().join("folder");
        fs::create_dir(&partial).map_err(failure)?;
        Ok(NewFolder {
            target,
            target_exists,
            partial,
            _scratch: scratch,
            prefix_bytes: prefix.len(),
            subfolders: BTreeSet::new(),
        })
    }

    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        let refusal = |why: &str| {
            Failure::error(format!(
                "cannot export the key `{}` as a file: {why}",
                escape::key(key)
            ))
            .advise("choose another --prefix, or export to a file of JSON lines")
        };
        let path = &key[self.prefix_bytes..];
        if let Some(why) = names(path).find_map(why_unsafe) {
            return Err(refusal(why));
        }
        if is_editor_leftover(path) {
            eprintln!(
                "warning: `{}` is named like an editor's backup or swap file, which is applied only if git tracks it",
                escape::key(key)
            );
        }
        self.create(path, value).map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => {
                refusal("another key has taken the name of the file or of one of its folders")
            }
            ErrorKind::InvalidFilename => refusal(&failure::os(&error)),
            _ => cannot_write(&self.target.join(as_path(path)), &error),
        })
    }

    fn create(&mut self, path: &[u8], value: &[u8]) -> io::Result<()> {
        for parent in parents(path) {
            if self.subfolders.insert(parent.to_vec()) {
                fs::create_dir(self.partial.join(as_path(parent)))?;
            }
        }
        // Values may be secrets, so only the owner can read them.
        let file = self.partial.join(as_path(path));
        File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(file)?
            .write_all(value)
    }

    /// Moves the files to the target.
    pub fn commit(self) -> Result<(), Failure> {
        let failure = |error: io::Error| cannot_write(&self.target, &error);
        if !self.target_exists {
            return fs::rename(&self.partial, &self.target).map_err(failure);
        }

        // A file may have appeared during the export, and a rename would replace it.
        check_empty(&self.target)?;
        for entry in entries(&self.partial).map_err(failure)? {
            fs::rename(entry.path(), self.target.join(entry.file_name())).map_err(failure)?;
        }
        Ok(())
    }
}

fn why_unsafe(name: &[u8]) -> Option<&'static str> {
    match name {
        b"" => Some("its path after the prefix is empty, or has a leading, trailing or double slash"),
        b"." | b".." => Some("its path contains `.` or `..`"),
        _ if name.contains(&0) => Some("it contains a zero byte"),
        _ if is_reserved(name) => Some("its path contains a name that is reserved for git or kvorum"),
        _ => None,
    }
}

fn check_empty(folder: &Path) -> Result<(), Failure> {
    let entries = entries(folder).map_err(|error| cannot_write(folder, &error))?;
    if entries
        .iter()
        .all(|entry| is_reserved(entry.file_name().as_encoded_bytes()))
    {
        return Ok(());
    }
    let failure = Failure::error(format!(
        "cannot export to {}: the folder is not empty",
        folder.display()
    ));
    Err(failure.advise("name a new folder, or remove its files first"))
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("cannot write {}: {}", path.display(), failure::os(error)))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn keys_that_are_no_safe_paths_leave_nothing_behind() {
        let outer = TempDir::new().unwrap();
        let absolute = format!("{}/a", outer.path().display());
        let long = "n".repeat(256);
        for path in [
            "",
            &absolute,
            "a/",
            "a//b",
            "../a",
            "./a",
            "a\0",
            ".GIT/config",
            "a/.gitignore",
            "file/a",
            &long,
        ] {
            let mut folder = NewFolder::at(&outer.path().join("new"), b"app/").unwrap();
            folder.add(b"app/file", b"").unwrap();
            let failure = folder.add(format!("app/{path}").as_bytes(), b"").unwrap_err();
            assert!(
                failure.to_string().starts_with("cannot export the key"),
                "{failure}"
            );

            drop(folder);
            assert!(entries(outer.path()).unwrap().is_empty(), "{path}");
        }
    }

    #[test]
    fn export_fills_a_new_repository_and_replaces_no_file() {
        let target = TempDir::new().unwrap();
        fs::create_dir(target.path().join(".git")).unwrap();
        let [first, second] = [b"1", b"2"].map(|value| {
            let mut folder = NewFolder::at(target.path(), b"").unwrap();
            folder.add(b"port", value).unwrap();
            folder
        });

        first.commit().unwrap();
        assert!(second.commit().is_err());
        assert_eq!(fs::read(target.path().join("port")).unwrap(), b"1");
        assert_eq!(entries(target.path()).unwrap().len(), 2);
    }
}
