//! A prefix as a folder: the key is the prefix and the path of a file, and the value is the file's content.
//!
//! `export` writes only paths that `apply` reads back as the same keys, or warns. Paths within a folder are bytes, separated by `/`.

mod git;
mod ignored;
mod listing;
mod new_folder;
mod placeholder;
mod plan;
mod repositories;
mod volume;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::{fs, io};

pub use self::listing::{Listing, SkipReason};
pub(crate) use self::new_folder::NewFolder;
pub use self::placeholder::Placeholder;
pub use self::plan::{Change, Plan, PlanOptions};
pub use self::repositories::Git;
use crate::escape;
use crate::failure::{self, Failure};

const NAMES_OF_GIT: [&str; 5] = [".git", ".gitattributes", ".gitignore", ".gitkeep", ".gitmodules"];
/// An export has a name that begins like this until it is complete.
const PARTIAL_EXPORT: &str = ".kvorum-";

/// Refuses a prefix such as `app`, which would turn the file `port` into `appport`, and include the keys of `apple/`.
pub fn check_prefix(prefix: &[u8]) -> Result<(), Failure> {
    if prefix.is_empty() || prefix.ends_with(b"/") {
        return Ok(());
    }
    let message = format!("the prefix `{}` does not name a folder", escape::key(prefix));
    Err(Failure::usage(message).advise("end it with a slash, as in --prefix app/"))
}

/// Whether a file or folder of this name never stands for keys. Some file systems ignore case, so this does too.
fn is_reserved(name: &[u8]) -> bool {
    name.starts_with(PARTIAL_EXPORT.as_bytes())
        || NAMES_OF_GIT
            .iter()
            .any(|git| name.eq_ignore_ascii_case(git.as_bytes()))
}

/// Whether the path is that of a backup, swap or lock file of Vim, Emacs, nano, Kate or a JetBrains editor.
fn is_editor_leftover(path: &[u8]) -> bool {
    const ENDINGS: [&str; 4] = ["~", ".kate-swp", "___jb_old___", "___jb_tmp___"];
    match names(path).last().unwrap_or_default() {
        [b'#', _, .., b'#'] | [b'.', b'#', _, ..] | [b'.', .., b'.', b's', b'w', b'a'..=b'p'] => true,
        name => ENDINGS.iter().any(|ending| name.ends_with(ending.as_bytes())),
    }
}

fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

/// The folders on the way to a path, outermost first: `a` and `a/b` for `a/b/c`.
fn parents(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    (0..path.len())
        .filter(move |at| path[*at] == b'/')
        .map(move |at| &path[..at])
}

fn as_path(path: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(path))
}

fn entries(folder: &Path) -> io::Result<Vec<fs::DirEntry>> {
    fs::read_dir(folder)?.collect()
}

fn cannot_read(path: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("cannot read {}: {}", path.display(), failure::os(error)))
}
