//! Finds the files of a folder that stand for keys.
//!
//! A listing is complete or fails: a subfolder that cannot be read must not look like one whose keys are to be pruned.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use kvorum_cli::failure::Failure;
use walkdir::WalkDir;

use super::ignored::IgnoreRules;
use super::{as_path, cannot_read, is_reserved, names, parents, relative};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    Ignored,
    Link,
    Special,
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SkipReason::Ignored => "it matches an ignore rule of git",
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
    rules: IgnoreRules,
}

impl Listing {
    pub fn of(folder: &Path) -> Result<Self, Failure> {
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
            rules: IgnoreRules::of_folder(&root)?,
        };

        // A link counts only if the walk has accepted its target. So it leads neither out of the folder nor to an ignored file.
        for link in listing.walk(&root)? {
            let target = fs::canonicalize(root.join(as_path(&link))).ok();
            let is_listed = |target: &PathBuf| {
                relative(target, &root).is_some_and(|path| listing.files.contains_key(path))
            };
            if let Some(target) = target.filter(is_listed) {
                listing.files.insert(link, target);
            } else {
                listing.skipped.insert(link, SkipReason::Link);
            }
        }
        Ok(listing)
    }

    /// Records everything but the links, whose paths it returns.
    fn walk(&mut self, root: &Path) -> Result<Vec<Vec<u8>>, Failure> {
        let mut links = Vec::new();
        let mut entries = WalkDir::new(root)
            .min_depth(1)
            .into_iter()
            .filter_entry(|entry| !is_reserved(entry.file_name().as_encoded_bytes()));
        while let Some(entry) = entries.next() {
            let entry = entry.map_err(|error| {
                let cause = error
                    .io_error()
                    .expect("only a walk that follows links finds loops");
                cannot_read(error.path().unwrap_or(root), cause)
            })?;
            let path = relative(entry.path(), root)
                .expect("the walk stays in the folder")
                .to_vec();
            let kind = entry.file_type();

            if self.rules.ignores(&path, kind.is_dir()) {
                self.skipped.insert(path, SkipReason::Ignored);
                if kind.is_dir() {
                    entries.skip_current_dir();
                }
            } else if kind.is_dir() {
                self.rules.enter(&path, entry.path())?;
            } else if kind.is_file() {
                self.files.insert(path, entry.into_path());
            } else if kind.is_symlink() {
                links.push(path);
            } else {
                self.skipped.insert(path, SkipReason::Special);
            }
        }
        Ok(links)
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Whether a file at this path was skipped, or would be if it existed.
    pub(super) fn skips(&self, path: &[u8]) -> bool {
        let is_skipped =
            |path: &[u8], is_folder| self.skipped.contains_key(path) || self.rules.ignores(path, is_folder);
        names(path).any(is_reserved)
            || is_skipped(path, false)
            || parents(path).any(|parent| is_skipped(parent, true))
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
        let listing = Listing::of(&repository.path().join("app")).unwrap();

        assert_eq!(paths(&listing), [".hidden", "port", "tls/public.key"]);
        for path in ["absent/a.key", "local/absent", "tls/.git/HEAD", ".gitignore"] {
            assert!(listing.skips(path.as_bytes()), "{path}");
        }
        for path in ["absent", "localhost", "", "/", "tls//a"] {
            assert!(!listing.skips(path.as_bytes()), "{path}");
        }
    }

    #[test]
    fn ignore_rules_saved_on_windows_hold() {
        let text = "\u{feff}secret\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for rules in [text.as_bytes(), utf16.as_slice()] {
            let folder = folder_with(&[("secret", "")]);
            fs::write(folder.path().join(".gitignore"), rules).unwrap();
            assert!(Listing::of(folder.path()).unwrap().is_empty());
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
        let listing = Listing::of(&folder).unwrap();

        assert_eq!(paths(&listing), ["alias", "port"]);
        for path in ["away", "up/other", "leak", "loop"] {
            assert!(listing.skips(path.as_bytes()), "{path}");
        }
    }
}
