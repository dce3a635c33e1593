//! The note of a member that has yielded to another history of its cluster. Without it, a supervisor would restart a sole voter,
//! which would take writes again until the next contact.
//!
//! The note is one line: the incarnation of the directory, and the cause. A note of an earlier member means nothing.

use std::io;
use std::path::Path;

use kvorum_model::shell::word;
use kvorum_options::MemberOptions;

use super::advice::{Loss, way_back};
use super::identity::Identity;
use super::notes::{Notes, YIELDED};

pub fn note(dir: &Path, incarnation: u128, cause: &str) -> io::Result<()> {
    YIELDED.write_text(dir, &format!("{incarnation:032x} {cause}\n"))
}

pub(super) fn is_valid(line: &str) -> bool {
    line.split_once(' ').is_some_and(|(incarnation, _)| {
        incarnation.len() == 32 && u128::from_str_radix(incarnation, 16).is_ok()
    })
}

/// Why the member must not start, and what to do.
pub(crate) fn objection(options: &MemberOptions, identity: &Identity) -> Option<String> {
    let dir = &options.data_dir;
    let line = match Notes::read(dir).yielded {
        Ok(line) => line?,
        Err(error) => return Some(error.to_string()),
    };
    let cause = line.strip_prefix(&format!("{:032x} ", identity.incarnation))?;
    Some(advice(options, cause.trim_end()))
}

pub fn advice(options: &MemberOptions, cause: &str) -> String {
    let dir = &options.data_dir;
    let file = YIELDED.path(dir);
    let file = file.strip_prefix(dir).unwrap_or(&file).display();
    format!(
        "{cause}, and this member lacks a majority of the later configuration, so it does not serve; its files are kept, and may \
         have writes that the others lack: `kvorum restore {} --data-dir NEW_DIR` makes a new cluster of them; \
         {}; if the others are gone for good, delete the file `{file}`",
        word(&dir.to_string_lossy()),
        way_back(options, Loss::Identity)
    )
}
