//! The file of the saved contexts. A change replaces it in one step, under a lock: readers see a whole file, and two
//! changes at once both take effect. Only its owner can read it.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use kvorum_cli::failure::{self, Failure};
use kvorum_cli::new_file::NewFile;
use kvorum_cli::{context, escape, text};
use serde::{Deserialize, Serialize};

/// The limit of [`text::read`]. A larger file could not be read again, not even to remove a context.
const FILE_BYTES_MAX: usize = 1 << 20;

// Unknown fields are errors: a misspelt `cacert` would turn TLS off, and the next change would drop it.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Contexts {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) current: Option<String>,
    pub(super) contexts: BTreeMap<String, Context>,
}

/// The fields have the names of the flags that they stand for.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Context {
    pub(super) endpoints: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) password: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) token_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cacert: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cert: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) insecure_skip_tls_verify: bool,
}

impl Contexts {
    /// Reads the file. There are no contexts if it is missing, or in a directory that this user cannot search: `su` and
    /// service managers may leave another user's `HOME` in the environment.
    pub(super) fn read() -> Result<Self, Failure> {
        let Some(path) = context::file().filter(|path| path.exists()) else {
            return Ok(Contexts::default());
        };
        let text =
            text::read(&path, "the file of the contexts, or give --endpoints").map_err(Failure::usage)?;
        if text.trim().is_empty() {
            return Ok(Contexts::default());
        }
        serde_json::from_str(&text).map_err(|error| {
            Failure::usage(format!(
                "cannot read the contexts in {}: {error}; correct or delete the file",
                path.display()
            ))
        })
    }

    /// Changes the file, unless `change` fails. Returns its path, and the result of `change`.
    pub(super) fn update<T>(
        change: impl FnOnce(&mut Contexts) -> Result<T, Failure>,
    ) -> Result<(PathBuf, T), Failure> {
        let path = context::file().ok_or_else(|| {
            Failure::usage("cannot save contexts: set HOME or XDG_CONFIG_HOME to an absolute path")
        })?;
        let cannot = |why: String| Failure::error(format!("cannot write {}: {why}", path.display()));
        let _lock = lock(&path).map_err(|error| cannot(failure::os(&error)))?;
        let mut all = Contexts::read()?;
        let result = change(&mut all)?;
        let text = serde_json::to_string_pretty(&all).map_err(|error| cannot(error.to_string()))? + "\n";
        if text.len() > FILE_BYTES_MAX {
            return Err(cannot("it would be larger than 1MiB; remove contexts".to_owned()));
        }
        // A symbolic link, as managers of dotfiles make them, stays one. A new file has the mode 0600.
        let mut file = NewFile::at(&path)?;
        file.write_all(text.as_bytes())
            .map_err(|error| cannot(failure::os(&error)))?;
        file.commit()?;
        Ok((path, result))
    }

    pub(super) fn get(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            Failure::usage(format!(
                "there is no context `{}`; `kvorum context list` lists them",
                escape::line(name.as_bytes())
            ))
        })
    }
}

/// Creates the directory of `path`, and waits for the lock beside it. The lock ends with the process at the latest.
fn lock(path: &Path) -> io::Result<File> {
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let mut options = File::options();
    let options = options.create(true).write(true).truncate(false).mode(0o600);
    let file = options.open(path.with_extension("lock"))?;
    file.lock()?;
    Ok(file)
}
