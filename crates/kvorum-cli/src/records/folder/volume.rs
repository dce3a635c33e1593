//! A Kubernetes volume with a ConfigMap or a Secret.
//!
//! The kubelet keeps each version of the files in a hidden folder, points the link `..data` at the current one, and links
//! each visible name to `..data/NAME`. Reading the hidden folder gives the files of one version.

use std::fs::{self, DirEntry};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::failure::Failure;

const CURRENT: &str = "..data";
const HIDDEN: &[u8] = b"..";

#[derive(PartialEq, Eq)]
pub struct Volume {
    folder: PathBuf,
    /// The hidden folder with the current files.
    pub version: PathBuf,
}

impl Volume {
    pub fn at(folder: &Path) -> Option<Volume> {
        let target = fs::read_link(folder.join(CURRENT)).ok()?;
        let name = target.file_name().filter(|name| *name == target.as_os_str())?;
        let version = folder.join(name);
        // Like any other link, this one must not lead out of the folder.
        (name.as_bytes().starts_with(HIDDEN) && !version.is_symlink()).then(|| Volume {
            folder: folder.to_owned(),
            version,
        })
    }

    /// Whether the kubelet made this entry of a volume. Others may be mounted into it.
    pub fn is_of_kubelet(entry: &DirEntry) -> bool {
        entry.file_name().as_bytes().starts_with(HIDDEN)
            || fs::read_link(entry.path()).is_ok_and(|target| target.starts_with(CURRENT))
    }

    /// Fails after an update. The kubelet then deletes the old version, so a listing of it may lack files.
    pub fn check_unchanged(&self) -> Result<(), Failure> {
        if Volume::at(&self.folder).as_ref() == Some(self) {
            return Ok(());
        }
        let message = format!(
            "the volume {} was updated while it was read",
            self.folder.display()
        );
        Err(Failure::error(message).advise("run the command again"))
    }
}
