//! A prefix as a folder: the key is the prefix and the path of a file, and the value is the file's content.
//!
//! `export` writes only paths that `apply` reads back as the same keys. Paths within a folder are bytes, separated by `/`.

mod ignored;
mod listing;
mod new_folder;
mod plan;

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use kvorum_cli::escape;
use kvorum_cli::failure::{self, Failure};

pub use self::listing::{Listing, SkipReason};
pub(crate) use self::new_folder::NewFolder;
pub use self::plan::{Change, Plan};

/// No member accepts a write of this size, whatever its settings.
pub const WRITE_BYTES_CEILING: usize = 16 << 20;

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

/// The rest of `path`, if it is in `folder`.
fn relative<'a>(path: &'a Path, folder: &Path) -> Option<&'a [u8]> {
    Some(path.strip_prefix(folder).ok()?.as_os_str().as_bytes())
}

fn cannot_read(path: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("cannot read {}: {}", path.display(), failure::os(error)))
}
