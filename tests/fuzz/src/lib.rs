//! One target for each parser of kvorum: valid examples, and a check that must hold for any input.
//!
//! `tests/seeded.rs` runs the checks on random changes of the examples, and `tests/fuzz/` runs them under libFuzzer. No crate
//! of the program depends on this one.
//!
//! A target reaches a private parser through its public caller if that is cheap. Otherwise this crate includes the
//! parser's file, or the parser's crate has a feature `fuzzing`. No target resolves a name or connects to an address
//! from its input.

#![allow(clippy::unwrap_used, reason = "a check fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "targets use files and sockets")]

mod backup;
mod certificates;
mod connections;
mod etcd_files;
mod kubernetes;
mod requests;
mod site;
mod standby;
mod stored;
mod text;

#[allow(dead_code)]
#[path = "../included/authority/mod.rs"]
mod authority;
#[allow(dead_code)]
#[path = "../included/handshake.rs"]
mod handshake;
#[allow(dead_code)]
#[path = "../included/hpack.rs"]
mod hpack;
#[allow(dead_code)]
#[path = "../included/http2.rs"]
mod http2;
#[allow(dead_code)]
#[path = "../included/message.rs"]
mod message;
#[allow(dead_code)]
#[path = "../included/refusals.rs"]
mod refusals;
#[allow(dead_code)]
#[path = "../included/replica.rs"]
mod replica;

/// A parser under test.
pub struct Target {
    /// The value of `KVORUM_FUZZ_TARGET` that selects it.
    pub name: &'static str,
    /// Well-formed inputs.
    pub examples: fn() -> Vec<Vec<u8>>,
    /// Parses an input and returns whether it was accepted. Panics if the parser misbehaves.
    pub check: fn(&[u8]) -> bool,
    /// Number of inputs in the seeded test.
    pub rounds: u64,
}

/// All targets. Those that read before a login come first.
pub fn targets() -> impl Iterator<Item = &'static Target> {
    [
        requests::TARGETS,
        certificates::TARGETS,
        connections::TARGETS,
        stored::TARGETS,
        backup::TARGETS,
        etcd_files::TARGETS,
        kubernetes::TARGETS,
        site::TARGETS,
        standby::TARGETS,
        text::TARGETS,
    ]
    .into_iter()
    .flatten()
}

/// The target that `KVORUM_FUZZ_TARGET` names, if that is set.
pub fn selected() -> Option<&'static Target> {
    let name = std::env::var("KVORUM_FUZZ_TARGET").ok()?;
    let target = targets().find(|target| target.name == name);
    Some(target.unwrap_or_else(|| panic!("KVORUM_FUZZ_TARGET={name} names no target")))
}

fn texts(examples: &[&str]) -> Vec<Vec<u8>> {
    examples.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// Splits `input` at the first `separator`. Without one, the second part is empty.
fn split<'a>(input: &'a [u8], separator: &[u8]) -> (&'a [u8], &'a [u8]) {
    match input
        .windows(separator.len())
        .position(|window| window == separator)
    {
        Some(at) => (&input[..at], &input[at + separator.len()..]),
        None => (input, &[]),
    }
}

/// Calls `read` with the path of a temporary file that contains `content`.
fn in_file<T>(content: &[u8], read: impl FnOnce(&std::path::Path) -> T) -> T {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    read(file.path())
}
