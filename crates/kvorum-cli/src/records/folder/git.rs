//! Asks git which files of a folder it tracks, which it ignores, and which are placeholders.
//!
//! The repository may come from anybody, so git runs no program that its configuration names: see [`git`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use super::{Placeholder, as_path, names};
use crate::{escape, failure};

/// A hook inherits these from the git that runs it. They would select another repository, or change the meaning of paths.
const INHERITED_VARIABLES: [&str; 9] = [
    "GIT_COMMON_DIR",
    "GIT_DIR",
    "GIT_INDEX_FILE",
    "GIT_OBJECT_DIRECTORY",
    "GIT_WORK_TREE",
    "GIT_GLOB_PATHSPECS",
    "GIT_ICASE_PATHSPECS",
    "GIT_LITERAL_PATHSPECS",
    "GIT_NOGLOB_PATHSPECS",
];
const NAME_BYTES_MAX: usize = 255;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tracked {
    File,
    Submodule,
}

/// The part of a work tree that is in one folder. All paths are relative to that folder.
pub struct WorkTree {
    pub folder: PathBuf,
    pub tracked: BTreeMap<Vec<u8>, Tracked>,
    /// The tracked paths that match an ignore rule.
    pub tracked_despite_rule: BTreeSet<Vec<u8>>,
    unmerged: BTreeSet<Vec<u8>>,
    /// Whether a sparse checkout has left out a `.gitignore`. Its rules still hold.
    has_rules_in_index: bool,
}

impl WorkTree {
    /// Reads git's index. The error says why git cannot be asked.
    pub fn open(folder: &Path) -> Result<Self, String> {
        if output(folder, &["rev-parse", "--is-inside-work-tree"])?.trim_ascii() != b"true" {
            return Err("it is outside the work tree of its repository".to_owned());
        }
        let matching = output(
            folder,
            &["ls-files", "-z", "--cached", "--ignored", "--exclude-standard"],
        )?;
        let mut tree = WorkTree {
            folder: folder.to_owned(),
            tracked: BTreeMap::new(),
            tracked_despite_rule: items(&matching).map(<[u8]>::to_vec).collect(),
            unmerged: BTreeSet::new(),
            has_rules_in_index: false,
        };

        // An item is `STATUS MODE OBJECT STAGE`, a tab, and the path. The last argument adds the rules outside the folder.
        let index = output(folder, &["ls-files", "-z", "-t", "--stage", ".", ":/*.gitignore"])?;
        for item in items(&index) {
            let mut parts = item.splitn(2, |byte| *byte == b'\t');
            let (Some([status, b' ', mode @ ..]), Some(path)) = (parts.next(), parts.next()) else {
                return Err(format!("git lists `{}`, which is no file", escape::line(item)));
            };
            tree.has_rules_in_index |= *status == b'S' && path.ends_with(b".gitignore");
            if !path.starts_with(b"../") {
                let kind = if mode.starts_with(b"160000") {
                    Tracked::Submodule
                } else {
                    Tracked::File
                };
                tree.tracked.insert(path.to_vec(), kind);
                if !mode.ends_with(b" 0") {
                    tree.unmerged.insert(path.to_vec());
                }
            }
        }
        Ok(tree)
    }

    /// The files that are unmerged, or whose filter is not set up, by their locations.
    pub fn placeholders(&self) -> BTreeMap<PathBuf, Placeholder> {
        let filters = self.filters().unwrap_or_else(|error| {
            let (folder, why) = (self.folder.display(), failure::os(&error));
            eprintln!("warning: cannot ask git which files of {folder} need a filter ({why})");
            BTreeMap::new()
        });
        let mut found = BTreeMap::new();
        for (filter, files) in filters {
            if !Placeholder::is_recognizable(&filter) && !self.has_filter(&filter) {
                found.extend(
                    files
                        .into_iter()
                        .map(|file| (file, Placeholder::Unfiltered(filter.clone()))),
                );
            }
        }
        for path in &self.unmerged {
            found.insert(self.folder.join(as_path(path)), Placeholder::Unmerged);
        }
        found
    }

    /// The locations of the tracked files that have a filter, by its name.
    fn filters(&self) -> io::Result<BTreeMap<String, Vec<PathBuf>>> {
        let mut process = git(&self.folder)
            .args(["check-attr", "--stdin", "-z", "filter"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let mut input = process.stdin.take().expect("the input is piped");
        let paths: Vec<u8> = self
            .tracked
            .keys()
            .flat_map(|path| path.iter().copied().chain([0]))
            .collect();
        // git responds while it reads, so one thread could block on a full pipe.
        let writer = std::thread::spawn(move || input.write_all(&paths));
        let ran = process.wait_with_output()?;
        writer.join().expect("writing does not panic")?;
        if !ran.status.success() {
            return Err(io::Error::other(format!("git failed with {}", ran.status)));
        }

        let mut filters: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
        let fields: Vec<&[u8]> = ran.stdout.split(|byte| *byte == 0).collect();
        for &[path, _attribute, filter] in fields.as_chunks::<3>().0 {
            if !matches!(filter, b"" | b"set" | b"unset" | b"unspecified") {
                let files = filters.entry(String::from_utf8_lossy(filter).into_owned());
                files.or_default().push(self.folder.join(as_path(path)));
            }
        }
        Ok(filters)
    }

    fn has_filter(&self, name: &str) -> bool {
        let is_set = |part| {
            output(
                &self.folder,
                &["config", "--get", &format!("filter.{name}.{part}")],
            )
            .is_ok()
        };
        ["smudge", "process", "clean"].into_iter().any(is_set)
    }

    pub fn tracks_files_below(&self, path: &[u8]) -> bool {
        let folder = [path, b"/"].concat();
        let next = self.tracked.range(folder.clone()..).next();
        next.is_some_and(|(path, _)| path.starts_with(&folder))
    }

    /// Whether git ignores the folder itself, as it does with the output of a build.
    pub fn is_ignored(&self) -> bool {
        if !self.tracked.is_empty() || self.folder.join(".git").exists() {
            return false;
        }
        let checked = git(&self.folder).arg("check-ignore").arg(&self.folder).output();
        checked.is_ok_and(|checked| checked.status.success())
    }
}

/// A running `git check-ignore`, which also answers for paths that do not exist.
pub struct IgnoreCheck {
    pub folder: PathBuf,
    reads_index: bool,
    process: Child,
    answers: BufReader<ChildStdout>,
}

impl IgnoreCheck {
    pub fn start(tree: &WorkTree) -> io::Result<Self> {
        let mut command = git(&tree.folder);
        command.args(["check-ignore", "--stdin", "-z", "--verbose", "--non-matching"]);
        // With the index, git compares each path with every tracked file.
        if !tree.has_rules_in_index {
            command.arg("--no-index");
        }
        let mut process = command
            .env("GIT_FLUSH", "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        Ok(IgnoreCheck {
            folder: tree.folder.clone(),
            reads_index: tree.has_rules_in_index,
            answers: BufReader::new(process.stdout.take().expect("the output is piped")),
            process,
        })
    }

    /// Whether git ignores an untracked path, or one of its parents.
    pub fn ignores(&mut self, path: &[u8]) -> io::Result<bool> {
        let mut question = self.acceptable(path);
        question.push(0);
        self.process
            .stdin
            .as_mut()
            .expect("the input is piped")
            .write_all(&question)?;

        let [_file, _line, rule, _path] = [self.field()?, self.field()?, self.field()?, self.field()?];
        Ok(!rule.is_empty() && !rule.starts_with(b"!"))
    }

    /// A key can be any bytes, but git exits at a path that no file of a work tree can have. This puts `_` in place of
    /// each name that git would refuse, so that the rules for the other names still hold.
    fn acceptable(&self, path: &[u8]) -> Vec<u8> {
        // After `./`, a colon has no special meaning.
        let mut accepted = b".".to_vec();
        let mut names = names(path).peekable();
        while let Some(name) = names.next() {
            let is_link = || {
                self.folder
                    .join(as_path(&accepted))
                    .join(as_path(name))
                    .is_symlink()
            };
            let is_refused = matches!(name, b"" | b"." | b"..")
                || name.contains(&0)
                || name.len() > NAME_BYTES_MAX
                || (names.peek().is_some() && is_link());
            accepted.push(b'/');
            accepted.extend_from_slice(if is_refused { b"_" } else { name });
        }
        // git would take a path with wildcards for the tracked files that it matches.
        if self.reads_index {
            for wildcard in accepted.iter_mut().filter(|byte| matches!(byte, b'*' | b'?')) {
                *wildcard = b'_';
            }
        }
        accepted
    }

    fn field(&mut self) -> io::Result<Vec<u8>> {
        let mut field = Vec::new();
        self.answers.read_until(0, &mut field)?;
        match field.pop() {
            Some(0) => Ok(field),
            _ => Err(io::Error::other("git has exited")),
        }
    }
}

impl Drop for IgnoreCheck {
    fn drop(&mut self) {
        // This closes the input, which ends git. Its exit code only repeats the answers.
        let _ = self.process.wait();
    }
}

/// The commands of this module read no file's content, so they run no filter. That leaves the pager, hooks, the file system
/// monitor, and the transport by which a partial clone fetches a missing object.
fn git(folder: &Path) -> Command {
    let mut command = Command::new("git");
    command.arg("-C").arg(folder);
    command.args([
        "--no-pager",
        "-c",
        "core.hooksPath=/dev/null",
        "-c",
        "core.fsmonitor=",
    ]);
    // Older versions of git lack the first variable, and the second leaves them no transport.
    command
        .env("GIT_NO_LAZY_FETCH", "1")
        .env("GIT_ALLOW_PROTOCOL", "");
    for variable in INHERITED_VARIABLES {
        command.env_remove(variable);
    }
    command
}

fn output(folder: &Path, arguments: &[&str]) -> Result<Vec<u8>, String> {
    let ran = git(folder).args(arguments).output();
    let ran = ran.map_err(|error| format!("cannot run git: {}", failure::os(&error)))?;
    if ran.status.success() {
        return Ok(ran.stdout);
    }
    let complaint = String::from_utf8_lossy(&ran.stderr);
    Err(match complaint.lines().next() {
        Some(line) => escape::line(line.trim_start_matches("fatal: ").as_bytes()),
        None => format!("git failed with {}", ran.status),
    })
}

fn items(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| *byte == 0).filter(|item| !item.is_empty())
}
