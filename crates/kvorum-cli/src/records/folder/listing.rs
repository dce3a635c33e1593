//! Finds the files of a folder that stand for keys.
//!
//! A listing is complete or fails: a subfolder that cannot be read must not look like one whose keys are to be pruned.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use super::repositories::{Git, Repositories};
use super::volume::Volume;
use super::{Placeholder, cannot_read, entries, is_editor_leftover, is_reserved, names, parents};
use crate::failure::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    Ignored,
    NotCheckedOut,
    MissingSubmodule,
    EditorLeftover,
    Link,
    Special,
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SkipReason::Ignored => "it matches an ignore rule of git",
            SkipReason::NotCheckedOut => {
                "git tracks it, but it is not checked out (`git rm` removes it for good)"
            }
            SkipReason::MissingSubmodule => {
                "the submodule is not checked out (`git submodule update --init` does that)"
            }
            SkipReason::EditorLeftover => "it is an editor's backup or swap file",
            SkipReason::Link => "it is a link, and its target is not one of the applied files",
            SkipReason::Special => "it is not a regular file",
        })
    }
}

pub struct Listing {
    /// For each path in the folder, the regular file that has its content.
    pub(super) files: BTreeMap<Vec<u8>, PathBuf>,
    /// The skipped paths, without git's own files and without the contents of skipped folders.
    pub skipped: BTreeMap<Vec<u8>, SkipReason>,
    pub(super) repositories: Repositories,
}

/// A link or a folder that the walk has yet to follow.
struct Pending {
    path: Vec<u8>,
    location: PathBuf,
}

impl Listing {
    pub fn of(folder: &Path, git: Git) -> Result<Self, Failure> {
        let root = fs::canonicalize(folder).map_err(|error| cannot_read(folder, &error))?;
        if !root.is_dir() {
            let failure = Failure::usage(format!("{} is not a folder", folder.display()));
            return Err(
                failure.advise("`kvorum put` stores one file, and `kvorum import` reads a file of records")
            );
        }
        let mut listing = Listing {
            files: BTreeMap::new(),
            skipped: BTreeMap::new(),
            repositories: Repositories::around(&root, git)?,
        };
        let links = listing.walk(root)?;
        listing.add_links(links);

        let is_found = |path: &[u8]| listing.files.contains_key(path) || listing.has_skipped(path);
        for path in listing.repositories.missing(is_found) {
            listing.skipped.insert(path, SkipReason::NotCheckedOut);
        }
        Ok(listing)
    }

    /// Records everything but the links, which it returns.
    fn walk(&mut self, root: PathBuf) -> Result<Vec<Pending>, Failure> {
        let mut links = Vec::new();
        let mut volumes = Vec::new();
        let mut folders = vec![Pending {
            path: Vec::new(),
            location: root,
        }];
        while let Some(folder) = folders.pop() {
            let read = |location: &Path| entries(location).map_err(|error| cannot_read(location, &error));
            let mut found = read(&folder.location)?;
            if let Some(volume) = Volume::at(&folder.location) {
                found.retain(|entry| !Volume::is_of_kubelet(entry));
                found.extend(read(&volume.version)?);
                volumes.push(volume);
            }

            for entry in found {
                let name = entry.file_name().into_encoded_bytes();
                if is_reserved(&name) {
                    continue;
                }
                let path = if folder.path.is_empty() {
                    name
                } else {
                    [&folder.path[..], &name[..]].join(&b'/')
                };
                let location = entry.path();
                let kind = entry
                    .file_type()
                    .map_err(|error| cannot_read(&location, &error))?;

                if let Some(reason) = self.reason_to_skip(&path, &location, kind)? {
                    self.skipped.insert(path, reason);
                } else if kind.is_dir() {
                    self.repositories.enter(&path, &location)?;
                    folders.push(Pending { path, location });
                } else if kind.is_symlink() {
                    links.push(Pending { path, location });
                } else {
                    self.files.insert(path, location);
                }
            }
        }
        volumes.iter().try_for_each(Volume::check_unchanged)?;
        Ok(links)
    }

    fn reason_to_skip(
        &mut self,
        path: &[u8],
        location: &Path,
        kind: fs::FileType,
    ) -> Result<Option<SkipReason>, Failure> {
        Ok(if self.repositories.ignores(path, kind.is_dir())? {
            Some(SkipReason::Ignored)
        } else if kind.is_dir() {
            let is_missing = self.repositories.is_missing_submodule(path, location);
            is_missing.then_some(SkipReason::MissingSubmodule)
        } else if is_editor_leftover(path) && !self.repositories.tracks(path) {
            Some(SkipReason::EditorLeftover)
        } else if !kind.is_file() && !kind.is_symlink() {
            Some(SkipReason::Special)
        } else {
            None
        })
    }

    /// A link counts only if the walk has accepted its target. So it leads neither out of the folder nor to an ignored file.
    fn add_links(&mut self, links: Vec<Pending>) {
        if links.is_empty() {
            return;
        }
        let accepted: BTreeSet<PathBuf> = self.files.values().cloned().collect();
        for link in links {
            if let Ok(target) = fs::canonicalize(&link.location)
                && accepted.contains(&target)
            {
                self.files.insert(link.path, target);
            } else {
                self.skipped.insert(link.path, SkipReason::Link);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The paths whose files git knows to be placeholders. That includes the links to them.
    pub(super) fn placeholders(&self) -> BTreeMap<Vec<u8>, Placeholder> {
        let by_location = self.repositories.placeholders();
        self.files
            .iter()
            .filter_map(|(path, file)| by_location.get(file).map(|found| (path.clone(), found.clone())))
            .collect()
    }

    /// Whether a file at this path was skipped, or would be ignored if it existed.
    pub(super) fn skips(&mut self, path: &[u8]) -> Result<bool, Failure> {
        Ok(self.has_skipped(path)
            || self.repositories.tracks(path)
            || self.repositories.ignores(path, false)?)
    }

    fn has_skipped(&self, path: &[u8]) -> bool {
        names(path).any(is_reserved)
            || parents(path)
                .chain([path])
                .any(|path| self.skipped.contains_key(path))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    fn folder_with(files: &[(&str, &str)]) -> TempDir {
        let folder = TempDir::new().unwrap();
        for (path, content) in files {
            let file = folder.path().join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }
        folder
    }

    fn paths(listing: &Listing) -> Vec<&str> {
        listing
            .files
            .keys()
            .map(|path| str::from_utf8(path).unwrap())
            .collect()
    }

    #[test]
    fn nearest_ignore_rule_decides_also_for_missing_files() {
        let repository = folder_with(&[
            (".git/info/exclude", "mine"),
            (".gitignore", "*.key\n/app/local/\n/port"),
            ("app/.hidden", ""),
            ("app/local/port", ""),
            ("app/mine", ""),
            ("app/port", ""),
            ("app/tls/.git/HEAD", ""),
            ("app/tls/.gitignore", "!/public.key"),
            ("app/tls/private.key", ""),
            ("app/tls/public.key", ""),
        ]);
        let mut listing = Listing::of(&repository.path().join("app"), Git::Asked).unwrap();

        assert_eq!(paths(&listing), [".hidden", "port", "tls/public.key"]);
        for path in ["absent/a.key", "local/absent", "tls/.git/HEAD", ".gitignore"] {
            assert!(listing.skips(path.as_bytes()).unwrap(), "{path}");
        }
        for path in ["absent", "localhost", "", "/", "tls//a"] {
            assert!(!listing.skips(path.as_bytes()).unwrap(), "{path}");
        }
    }

    #[test]
    fn ignore_rules_saved_on_windows_hold() {
        let text = "\u{feff}secret\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for rules in [text.as_bytes(), utf16.as_slice()] {
            let folder = folder_with(&[("secret", "")]);
            fs::write(folder.path().join(".gitignore"), rules).unwrap();
            assert!(Listing::of(folder.path(), Git::Asked).unwrap().is_empty());
        }
    }

    #[test]
    fn leftovers_of_editors_are_skipped() {
        let leftovers = ["#port#", ".#port", ".port.swp", "db/.host.swo", "port~"];
        let others = ["#channel", "a~/b", "movie.swf", "port"];
        let files: Vec<_> = leftovers.iter().chain(&others).map(|path| (*path, "")).collect();
        let folder = folder_with(&files);
        let mut listing = Listing::of(folder.path(), Git::Asked).unwrap();

        assert_eq!(paths(&listing), others);
        for path in leftovers {
            assert!(listing.skips(path.as_bytes()).unwrap(), "{path}");
        }
    }

    #[test]
    fn volume_reads_as_the_folder_that_it_shows() {
        let outer = folder_with(&[
            ("app/..1/old", ""),
            ("app/..2/db/host", ""),
            ("app/..2/port", ""),
            ("app/mounted", ""),
        ]);
        let folder = outer.path().join("app");
        for (link, target) in [("..data", "..2"), ("db", "..data/db"), ("port", "..data/port")] {
            symlink(target, folder.join(link)).unwrap();
        }
        assert_eq!(
            paths(&Listing::of(&folder, Git::Asked).unwrap()),
            ["db/host", "mounted", "port"]
        );
        assert_eq!(
            paths(&Listing::of(outer.path(), Git::Asked).unwrap()),
            ["app/db/host", "app/mounted", "app/port"]
        );

        let volume = Volume::at(&folder).unwrap();
        for (target, is_volume) in [("..1", true), ("..", false), ("../..1", false)] {
            fs::remove_file(folder.join("..data")).unwrap();
            symlink(target, folder.join("..data")).unwrap();
            assert!(volume.check_unchanged().is_err());
            assert_eq!(Volume::at(&folder).is_some(), is_volume, "{target}");
        }
    }

    #[test]
    fn links_lead_only_to_applied_files() {
        let outer = folder_with(&[
            ("other", ""),
            ("app/.gitignore", "secret"),
            ("app/secret", ""),
            ("app/port", ""),
        ]);
        let folder = outer.path().join("app");
        for (link, target) in [
            ("alias", "port"),
            ("away", "../other"),
            ("up", ".."),
            ("leak", "secret"),
            ("loop", "loop"),
        ] {
            symlink(target, folder.join(link)).unwrap();
        }
        let mut listing = Listing::of(&folder, Git::Asked).unwrap();

        assert_eq!(paths(&listing), ["alias", "port"]);
        for path in ["away", "up/other", "leak", "loop"] {
            assert!(listing.skips(path.as_bytes()).unwrap(), "{path}");
        }
    }
}
