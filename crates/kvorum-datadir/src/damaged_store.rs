//! Names the damaged files of a store.

use std::path::{Path, PathBuf};

/// The most files that a message names.
const FILES_SHOWN: usize = 3;

/// Describes the damage of the store in `dir`. `why` is what the store reported, `files` is from [`lsm::damaged_files`].
pub fn describe(dir: &Path, why: &str, files: &[PathBuf]) -> String {
    let mut names: Vec<String> = files
        .iter()
        .take(FILES_SHOWN)
        .map(|file| file.display().to_string())
        .collect();
    if files.len() > FILES_SHOWN {
        names.push(format!("{} more files", files.len() - FILES_SHOWN));
    }
    if names.is_empty() {
        names.push(dir.display().to_string());
    }
    format!("the store is damaged in {} ({why})", names.join(", "))
}
