//! The ignore rules of git for the paths of a folder, where git itself does not apply them.
//!
//! The rules also answer for paths that do not exist. A fresh checkout lacks the ignored files, and must not prune their keys.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ignore::gitignore::{Gitignore, GitignoreBuilder, gitconfig_excludes_path};

use super::{as_path, cannot_read, parents};
use crate::failure::Failure;
use crate::text;

/// Which files of rules kvorum reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RuleFiles {
    All,
    /// git finds no rules in a file that was saved as UTF-16 or with CR line ends, but they may protect a secret.
    MisreadByGit,
}

#[derive(Default)]
pub struct IgnoreRules {
    /// The rules of subfolders, by the subfolder's path.
    inner: BTreeMap<Vec<u8>, Gitignore>,
    /// The rules for the whole folder in order of precedence, each with the path by which it refers to the folder.
    outer: Vec<(PathBuf, Gitignore)>,
}

impl IgnoreRules {
    /// Reads the rules of the canonical path `root`, and those of the repository around it.
    pub fn of_folder(root: &Path, which: RuleFiles) -> Result<Self, Failure> {
        let repository = root.ancestors().find(|folder| folder.join(".git").exists());
        let top = repository.unwrap_or(root);
        let mut sources: Vec<(&Path, PathBuf)> = root
            .ancestors()
            .take_while(|folder| folder.starts_with(top))
            .filter_map(|folder| Some((folder, gitignore_in(folder)?)))
            .collect();
        if repository.is_some() {
            sources.push((top, top.join(".git/info/exclude")));
            sources.extend(gitconfig_excludes_path().map(|file| (top, file)));
        }

        let mut rules = IgnoreRules::default();
        for (base, file) in sources {
            let way = root.strip_prefix(base).expect("the base is an ancestor");
            rules
                .outer
                .extend(read(&file, which)?.map(|found| (way.to_owned(), found)));
        }
        Ok(rules)
    }

    /// Adds the rules of the subfolder `path`, which is at `location`.
    pub fn enter(&mut self, path: &[u8], location: &Path, which: RuleFiles) -> Result<(), Failure> {
        if let Some(file) = gitignore_in(location)
            && let Some(rules) = read(&file, which)?
        {
            self.inner.insert(path.to_vec(), rules);
        }
        Ok(())
    }

    /// Whether the path or one of its parents is ignored.
    pub fn ignores(&self, path: &[u8], is_folder: bool) -> bool {
        self.nearest_rule_ignores(path, is_folder)
            || parents(path).any(|parent| self.nearest_rule_ignores(parent, true))
    }

    fn nearest_rule_ignores(&self, path: &[u8], is_folder: bool) -> bool {
        let inner = parents(path).rev().filter_map(|parent| {
            let rest = as_path(&path[parent.len() + 1..]);
            Some(self.inner.get(parent)?.matched(rest, is_folder))
        });
        let outer = self
            .outer
            .iter()
            .map(|(way, rules)| rules.matched(way.join(as_path(path)), is_folder));
        inner
            .chain(outer)
            .find(|found| !found.is_none())
            .is_some_and(|found| found.is_ignore())
    }
}

/// Like git, this does not follow a `.gitignore` that is a link.
fn gitignore_in(folder: &Path) -> Option<PathBuf> {
    let file = folder.join(".gitignore");
    (!file.is_symlink()).then_some(file)
}

/// Reads a file of rules, if it exists. An unreadable rule is an error, because it may be the one that protects a secret.
fn read(file: &Path, which: RuleFiles) -> Result<Option<Gitignore>, Failure> {
    let bytes = match fs::read(file) {
        Ok(bytes) => bytes,
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory
            ) =>
        {
            return Ok(None);
        }
        Err(error) => return Err(cannot_read(file, &error)),
    };
    let has_cr_line_ends = bytes.contains(&b'\r') && !bytes.contains(&b'\n');
    if which == RuleFiles::MisreadByGit {
        let cause = match (text::is_utf16(&bytes), has_cr_line_ends) {
            (true, _) => "is UTF-16",
            (_, true) => "has CR line ends",
            _ => return Ok(None),
        };
        eprintln!(
            "warning: {} {cause}, so kvorum follows its rules but git does not; save it as UTF-8 with LF line ends",
            file.display()
        );
    }

    let invalid = |why: String| Failure::usage(format!("cannot read {}: {why}", file.display()));
    let mut text = text::decode(&bytes).map_err(invalid)?;
    if has_cr_line_ends {
        text = text.replace('\r', "\n");
    }

    let mut builder = GitignoreBuilder::new(".");
    for (index, line) in text.lines().enumerate() {
        let Some(rule) = for_library(line) else { continue };
        builder
            .add_line(None, &rule)
            .map_err(|error| invalid(format!("line {}: {error}", index + 1)))?;
    }
    builder
        .build()
        .map(Some)
        .map_err(|error| invalid(error.to_string()))
}

/// Braces are ordinary characters for git, but the library reads `{a,b}` as a choice. It also refuses a rule that ends
/// with a lone backslash, which matches nothing for git.
fn for_library(rule: &str) -> Option<String> {
    let mut escaped = String::new();
    let mut follows_backslash = false;
    for character in rule.chars() {
        if matches!(character, '{' | '}') && !follows_backslash {
            escaped.push('\\');
        }
        escaped.push(character);
        follows_backslash = character == '\\' && !follows_backslash;
    }
    (!follows_backslash).then_some(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn braces_match_only_themselves() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(".gitignore"), "*.{a,b}\n{{name}}\n\\{open\n").unwrap();
        let rules = IgnoreRules::of_folder(folder.path(), RuleFiles::All).unwrap();
        for (path, is_ignored) in [
            ("x.a", false),
            ("x.{a,b}", true),
            ("{{name}}", true),
            ("{open", true),
        ] {
            assert_eq!(rules.ignores(path.as_bytes(), false), is_ignored, "{path}");
        }
    }
}
