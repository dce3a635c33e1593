//! The note of a member that has yielded to another history of its cluster. Without it, a supervisor would restart a sole voter,
//! which would take writes again until the next contact.
//!
//! The note is one line: the incarnation of the directory, and the cause. A note of an earlier member means nothing.

use std::io;
use std::path::Path;

use kvorum_node::shell::word;

use super::identity::Identity;
use super::notes::{Notes, YIELDED};

pub(crate) fn note(dir: &Path, incarnation: u128, cause: &str) -> io::Result<()> {
    YIELDED.write_text(dir, &format!("{incarnation:032x} {cause}\n"))
}

pub(super) fn is_valid(line: &str) -> bool {
    line.split_once(' ').is_some_and(|(incarnation, _)| {
        incarnation.len() == 32 && u128::from_str_radix(incarnation, 16).is_ok()
    })
}

/// Why the member in `dir` must not start, and what to do.
pub(crate) fn objection(dir: &Path, identity: &Identity) -> Option<String> {
    let line = match Notes::read(dir).yielded {
        Ok(line) => line?,
        Err(error) => return Some(error.to_string()),
    };
    let cause = line.strip_prefix(&format!("{:032x} ", identity.incarnation))?;
    Some(advice(dir, &identity.name, cause.trim_end()))
}

pub(crate) fn advice(dir: &Path, name: &str, cause: &str) -> String {
    let file = YIELDED.path(dir);
    let file = file.strip_prefix(dir).unwrap_or(&file).display();
    format!(
        "{cause}, and this member lacks a majority of the later configuration, so it does not serve; its files are kept, and may \
         have writes that the others lack: `kvorum restore {} --data-dir NEW_DIR` makes a new cluster of them; to return to the \
         others, move this directory aside, run `kvorum member replace {}` on them, and start this member with --join (with \
         --discover, only move it aside); if they are gone for good, delete the file `{file}`",
        word(&dir.to_string_lossy()),
        word(name)
    )
}
