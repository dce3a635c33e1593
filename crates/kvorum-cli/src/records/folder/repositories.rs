//! Decides which paths of a folder are tracked or ignored. The innermost repository around a path answers for it.
//! Where there is none, or git cannot be asked, kvorum reads the [`IgnoreRules`] itself.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::git::{IgnoreCheck, Tracked, WorkTree};
use super::ignored::{IgnoreRules, RuleFiles};
use super::{Placeholder, as_path, parents};
use crate::failure::{self, Failure};

/// Whether git is asked about the repositories of a folder.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Git {
    #[default]
    Asked,
    Unused,
}

enum Repository {
    Open(WorkTree),
    /// git has failed, is unused, or ignores the whole folder.
    Unavailable {
        /// git is missing, or refuses the folder.
        has_failed: bool,
        has_submodules: bool,
    },
}

#[derive(Default)]
pub struct Repositories {
    git: Git,
    /// Each key is the path of a subfolder with a final slash, or empty for the repository around the folder.
    by_prefix: BTreeMap<Vec<u8>, Repository>,
    rules: IgnoreRules,
    /// Only the check that was used last keeps running, because a folder may have hundreds of submodules.
    check: Option<IgnoreCheck>,
}

impl Repositories {
    /// Begins with the repository around the canonical path `root`.
    pub fn around(root: &Path, git: Git) -> Result<Self, Failure> {
        let mut all = Repositories {
            git,
            ..Repositories::default()
        };
        if let Some(top) = root.ancestors().find(|folder| folder.join(".git").exists()) {
            all.by_prefix.insert(Vec::new(), Repository::open(root, top, git));
        }
        all.rules = IgnoreRules::of_folder(root, all.rule_files(b""))?;
        Ok(all)
    }

    /// Adds the repository and the rules of the subfolder `path`, which is at `location`.
    pub fn enter(&mut self, path: &[u8], location: &Path) -> Result<(), Failure> {
        let prefix = [path, b"/"].concat();
        if location.join(".git").exists() {
            self.by_prefix
                .insert(prefix.clone(), Repository::open(location, location, self.git));
        }
        self.rules.enter(path, location, self.rule_files(&prefix))
    }

    fn rule_files(&self, prefix: &[u8]) -> RuleFiles {
        match work_tree(&self.by_prefix, prefix) {
            Some(_) => RuleFiles::MisreadByGit,
            None => RuleFiles::All,
        }
    }

    pub fn tracks(&self, path: &[u8]) -> bool {
        work_tree(&self.by_prefix, path).is_some_and(|(tree, rest)| tree.tracked.contains_key(rest))
    }

    /// Whether the path is in a repository about which git has failed to answer.
    pub fn has_failed_for(&self, path: &[u8]) -> bool {
        matches!(
            innermost(&self.by_prefix, path),
            Some((Repository::Unavailable { has_failed: true, .. }, _))
        )
    }

    pub fn tracks_despite_rule(&self, path: &[u8]) -> bool {
        // A parent is tracked if it is a submodule.
        let mut trees = parents(path)
            .chain([path])
            .filter_map(|path| work_tree(&self.by_prefix, path));
        trees.any(|(tree, rest)| tree.tracked_despite_rule.contains(rest))
    }

    /// The files that git knows to be placeholders, by their locations.
    pub fn placeholders(&self) -> BTreeMap<PathBuf, Placeholder> {
        let of_repository = |repository: &Repository| match repository {
            Repository::Open(tree) => tree.placeholders(),
            Repository::Unavailable { .. } => BTreeMap::new(),
        };
        self.by_prefix.values().flat_map(of_repository).collect()
    }

    /// Whether the path or one of its parents is ignored. It need not exist.
    pub fn ignores(&mut self, path: &[u8], is_folder: bool) -> Result<bool, Failure> {
        if let Some((tree, rest)) = work_tree(&self.by_prefix, path) {
            if tree.tracked.contains_key(rest) || (is_folder && tree.tracks_files_below(rest)) {
                return Ok(false);
            }
            let failure = |error: io::Error| {
                let (folder, why) = (tree.folder.display(), failure::os(&error));
                Failure::error(format!(
                    "cannot ask git which files of {folder} it ignores: {why}"
                ))
                .advise("check the repository with `git status`")
            };
            let check = match self.check.take() {
                Some(check) if check.folder == tree.folder => check,
                _ => IgnoreCheck::start(tree).map_err(failure)?,
            };
            if self.check.insert(check).ignores(rest).map_err(failure)? {
                return Ok(true);
            }
        }
        Ok(self.rules.ignores(path, is_folder))
    }

    /// Whether the subfolder `path`, which is at `location`, only holds the place of a submodule.
    pub fn is_missing_submodule(&self, path: &[u8], location: &Path) -> bool {
        // An interrupted `git submodule update` leaves nothing but `.git`.
        let is_empty = || {
            fs::read_dir(location)
                .is_ok_and(|entries| entries.flatten().all(|entry| entry.file_name() == ".git"))
        };
        match innermost(&self.by_prefix, path) {
            Some((Repository::Open(tree), rest)) => {
                tree.tracked.get(rest) == Some(&Tracked::Submodule)
                    && (!location.join(".git").exists() || is_empty())
            }
            // A checkout creates no other empty folders.
            Some((Repository::Unavailable { has_submodules, .. }, _)) => *has_submodules && is_empty(),
            None => false,
        }
    }

    /// The tracked paths that are not on the disk. `is_found` saves the look at those that the caller has seen.
    pub fn missing(&self, is_found: impl Fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
        let mut missing = Vec::new();
        for (prefix, repository) in &self.by_prefix {
            let Repository::Open(tree) = repository else {
                continue;
            };
            for (rest, kind) in &tree.tracked {
                let path = [&prefix[..], &rest[..]].concat();
                let is_of_kind = |found: fs::Metadata| found.is_dir() == (*kind == Tracked::Submodule);
                if !is_found(&path)
                    && !tree
                        .folder
                        .join(as_path(rest))
                        .symlink_metadata()
                        .is_ok_and(is_of_kind)
                {
                    missing.push(path);
                }
            }
        }
        missing
    }
}

impl Repository {
    /// Opens `folder`, which is in the work tree that begins at `top`.
    fn open(folder: &Path, top: &Path, git: Git) -> Self {
        let has_submodules = top.join(".gitmodules").exists();
        if git == Git::Unused {
            return Repository::Unavailable {
                has_failed: false,
                has_submodules,
            };
        }
        let shown = folder.display();
        match WorkTree::open(folder) {
            // The user has named this folder, so its files are meant although they are not for git.
            Ok(tree) if tree.is_ignored() => {
                eprintln!(
                    "git ignores the folder {shown}, so only the ignore rules for the paths in it apply"
                );
                Repository::Unavailable {
                    has_failed: false,
                    has_submodules: false,
                }
            }
            Ok(tree) => Repository::Open(tree),
            Err(why) => {
                eprintln!(
                    "warning: cannot ask git about {shown} ({why}); kvorum reads the ignore rules itself, and cannot \
                     tell which files are tracked, not checked out, unmerged or in need of a filter"
                );
                Repository::Unavailable {
                    has_failed: true,
                    has_submodules,
                }
            }
        }
    }
}

/// The repository that answers for a path, and the path within it.
fn innermost<'a>(
    by_prefix: &'a BTreeMap<Vec<u8>, Repository>,
    path: &'a [u8],
) -> Option<(&'a Repository, &'a [u8])> {
    let mut prefix_lengths = parents(path).rev().map(|parent| parent.len() + 1).chain([0]);
    prefix_lengths.find_map(|length| Some((by_prefix.get(&path[..length])?, &path[length..])))
}

fn work_tree<'a>(
    by_prefix: &'a BTreeMap<Vec<u8>, Repository>,
    path: &'a [u8],
) -> Option<(&'a WorkTree, &'a [u8])> {
    match innermost(by_prefix, path)? {
        (Repository::Open(tree), rest) => Some((tree, rest)),
        (Repository::Unavailable { .. }, _) => None,
    }
}
