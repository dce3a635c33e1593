//! Logs the end of a member in the form that start scripts for etcd wait for.
//!
//! Common scripts delete the data directory after the level `fatal`. So an error gets that level only if the deletion loses nothing.

use std::io::ErrorKind;
use std::path::Path;

use kvorum_commands::settings::config::LogFormat;
use kvorum_datadir::StartError;
use kvorum_datadir::contents::has_data;
use kvorum_runtime::ending::ServeError;
use kvorum_server::MemberOptions;

/// Scripts keep notes in the data directory, such as the ID of the member. A larger file may be a snapshot.
const NOTE_BYTES_MAX: u64 = 128;

/// `text` describes the error with the names that the user gave to the settings.
pub(super) fn log(error: &ServeError, text: &str, options: &MemberOptions, format: LogFormat) {
    if matches!(error, ServeError::Removed) {
        let error = "the member has been permanently removed from the cluster";
        tracing::warn!(error, "server error");
    } else if format == LogFormat::Json {
        match is_fatal(error, options) {
            true => tracing::error!(target: "fatal", error = text, "member failed"),
            false => tracing::error!(error = text, "member failed"),
        }
    }
}

fn is_fatal(error: &ServeError, options: &MemberOptions) -> bool {
    match error {
        // The directory may belong to another process, or its disk may be mounted at any moment.
        ServeError::Start(StartError::Directory { .. } | StartError::InUse { .. }) => false,
        // A member that has run may hold the only copy of a write.
        ServeError::Removed | ServeError::Fatal(_) => false,
        // A deletion would not make room for a new member.
        ServeError::Start(StartError::NoSpace { .. }) => false,
        ServeError::Bind { .. }
        | ServeError::Listen(_)
        | ServeError::Start(
            StartError::Refused(_)
            | StartError::NotJoined { .. }
            | StartError::Stopped
            | StartError::Other(_),
        ) => is_without_data(options),
    }
}

/// The data of kvorum and of etcd is in subdirectories, also if it is set aside.
fn is_without_data(options: &MemberOptions) -> bool {
    let mut elsewhere = options.storage.log_dir.iter().chain(&options.storage.store_dir);
    !has_data(&options.data_dir)
        && has_only(&options.data_dir, |entry| is_note(entry) || is_empty(entry))
        && elsewhere.all(|dir| is_empty(dir))
}

fn is_note(entry: &Path) -> bool {
    entry
        .metadata()
        .is_ok_and(|found| found.is_file() && found.len() <= NOTE_BYTES_MAX)
}

fn is_empty(dir: &Path) -> bool {
    has_only(dir, |_| false)
}

/// A directory that cannot be read may hold anything.
fn has_only(dir: &Path, is_harmless: fn(&Path) -> bool) -> bool {
    match dir.read_dir() {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|entry| is_harmless(&entry.path()))),
        Err(error) => error.kind() == ErrorKind::NotFound && !dir.is_symlink(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn no_error_is_fatal_beside_data() {
        for data in [
            "data",
            "data/lost+found",
            "data/log",
            "data/set-aside-1",
            "data/member/wal",
            "wal",
        ] {
            let root = tempfile::tempdir().unwrap();
            let mut options = MemberOptions::default();
            (options.data_dir, options.storage.log_dir) =
                (root.path().join("data"), Some(root.path().join("wal")));
            let errors = [
                ServeError::Listen(String::new()),
                StartError::Other(String::new()).into(),
                StartError::NoSpace {
                    dir: options.data_dir.clone(),
                    bytes: 1,
                }
                .into(),
                ServeError::Fatal(String::new()),
            ];
            let are_fatal = || errors.each_ref().map(|error| is_fatal(error, &options));

            fs::create_dir(&options.data_dir).unwrap();
            fs::write(options.data_dir.join("member_id"), "of a script").unwrap();
            assert_eq!(are_fatal(), [true, true, false, false]);

            fs::create_dir_all(root.path().join(data)).unwrap();
            fs::write(root.path().join(data).join("file"), [1; 200]).unwrap();
            assert_eq!(are_fatal(), [false; 4], "{data}");
        }
    }
}
