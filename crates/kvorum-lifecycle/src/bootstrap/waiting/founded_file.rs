//! The founded-file, by which a member remembers its cluster after the loss of its data directory.

use std::io;
use std::path::Path;

use kvorum_datadir::StartError;
use kvorum_options::MemberOptions;
use kvorum_wal::disk::{RealDisk, read_file, replace_file_durably};

/// What the file holds for a cluster with this token.
pub(super) fn content(token: &str) -> Vec<u8> {
    format!("This member has been in a kvorum cluster, so it founds no other one by itself. The cluster-token was:\n{token}\n").into()
}

/// A missing directory may be a disk that is not mounted, so it does not count as a missing file.
pub(super) fn read(options: &MemberOptions) -> Result<Option<Vec<u8>>, StartError> {
    let Some(path) = &options.formation.founded_file else {
        return Ok(None);
    };
    let look = || {
        std::fs::metadata(std::path::absolute(path)?.parent().unwrap_or(path))?;
        read_file(&RealDisk, path, 64 << 10)
    };
    look().map_err(|error| unusable(path, &error))
}

/// The member must not start before this has succeeded.
pub(super) fn write(options: &MemberOptions) -> Result<(), StartError> {
    let content = content(&options.cluster_token);
    match &options.formation.founded_file {
        Some(path) if read(options)?.as_ref() != Some(&content) => std::path::absolute(path)
            .and_then(|path| replace_file_durably(&RealDisk, &path, &content))
            .map_err(|error| unusable(path, &error)),
        _ => Ok(()),
    }
}

fn unusable(path: &Path, error: &io::Error) -> StartError {
    StartError::Other(format!(
        "founded-file {}: {error}; its directory must exist, and this user must be able to write there",
        path.display()
    ))
}
