//! The note of a member that was started while another copy of its directory was running.
//!
//! The other copy acknowledges writes that this one lacks. Without the note, a supervisor would restart this one until the other
//! is slow or down. It could then elect a member that lacks those writes too.

use std::io;
use std::path::Path;

use kvorum_model::shell::word;

use super::identity::Identity;
use super::notes::DUPLICATE;

pub fn note(dir: &Path, incarnation: u128) -> io::Result<()> {
    DUPLICATE.write(dir, incarnation)
}

/// Why the member in `dir` must not start, and what to do.
pub(crate) fn objection(dir: &Path, identity: &Identity) -> Option<String> {
    (DUPLICATE.read(dir) == Some(identity.incarnation)).then(|| advice(dir, &identity.name))
}

pub fn advice(dir: &Path, name: &str) -> String {
    let file = DUPLICATE.path(dir);
    format!(
        "another copy of it was running as member {name}, so this one may lack acknowledged writes; to use this machine, stop the \
         other copy, and run `kvorum member replace {} --peer HOST:PORT`; if that copy is stopped for good and all other members are in sync, you \
         can delete the file `{}` instead",
        word(name),
        file.strip_prefix(dir).unwrap_or(&file).display()
    )
}
