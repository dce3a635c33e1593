//! Where objects are kept: a [`directory`] or a prefix in a [`bucket`] of S3, behind blocking calls.

mod bucket;
mod directory;
mod environment;
mod failure;
mod privacy;
mod refusal;
mod requests;
#[cfg(test)]
mod tests;
mod transport;
mod variables;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use self::bucket::Bucket;
use self::directory::Directory;
pub use self::environment::{has_s3_variables, use_member_environment};
#[cfg(test)]
pub(crate) use self::failure::without_credentials;
use self::requests::{Caller, Requests};
use crate::Error;

/// Named byte strings. A put is atomic and durable.
pub(crate) trait Objects: Send + Sync {
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error>;
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), Error>;
    /// Like `put`, but leaves an existing object as it is.
    fn create(&self, name: &str, bytes: Bytes) -> Result<(), Error>;
    /// The names below a folder, without it, and their sizes. In any order.
    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Error>;
    /// Like `list`, but it may leave out the names up to `_after`, which is a name below the folder.
    fn list_after(&self, folder: &str, _after: &str) -> Result<Vec<(String, u64)>, Error> {
        self.list(folder)
    }
    /// The names of the folders at the top.
    fn folders(&self) -> Result<Vec<String>, Error> {
        let names = self.list("")?;
        let folders: BTreeSet<&str> = names
            .iter()
            .filter_map(|(name, _)| Some(name.split_once('/')?.0))
            .collect();
        Ok(folders.into_iter().map(str::to_owned).collect())
    }
    /// In any order. An object may be missing already.
    fn delete(&self, names: Vec<String>) -> Result<(), Error>;
    /// Removes what is no object, such as halves of files, and makes the files of earlier versions private.
    fn tidy(&self, _folder: &str) {}
    /// See [`Location::is_busy`].
    fn is_busy(&self) -> bool {
        false
    }
}

/// A directory, or `s3://BUCKET/PREFIX`. Opening it sends no request.
#[derive(Clone)]
pub struct Location {
    text: String,
    pub(crate) objects: Arc<dyn Objects>,
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl Location {
    /// S3's endpoint, region and credentials come from the variables `AWS_*`, or from the machine's role. `data_dir` is that of a
    /// member that writes here: the backup must not fill its disk.
    ///
    /// # Errors
    /// The text or the endpoint is malformed. Unusable credentials and certificates fail each request instead, so that they keep
    /// no member from starting.
    pub fn open(text: &str, data_dir: Option<&Path>) -> Result<Location, Error> {
        Location::open_for(Caller::Member, text, data_dir)
    }

    /// Opens it for a restore, which repeats a failed request for minutes. `report` gets a line now and then while that, or a
    /// listing, takes long.
    ///
    /// # Errors
    /// As for [`Location::open`].
    pub fn open_to_restore(text: &str, report: fn(&str)) -> Result<Location, Error> {
        Location::open_for(Caller::Restore(report), text, None)
    }

    fn open_for(caller: Caller, text: &str, data_dir: Option<&Path>) -> Result<Location, Error> {
        let requests = Requests::start(caller)?;
        let objects: Arc<dyn Objects> = match text.split_once("://") {
            None if !text.is_empty() => Arc::new(Directory::new(text, data_dir, requests)?),
            Some(("s3", rest)) => Arc::new(Bucket::new(rest, environment::variables_for(text), requests)?),
            _ => {
                return Err(refused(
                    "a backup location is a directory, or s3://BUCKET/PREFIX with the server's URL in AWS_ENDPOINT_URL",
                ));
            }
        };
        Ok(Location::of(text, objects))
    }

    /// Whether the server's last answer was to try again, as with HTTP status 503.
    pub fn is_busy(&self) -> bool {
        self.objects.is_busy()
    }

    pub(crate) fn of(text: &str, objects: Arc<dyn Objects>) -> Location {
        let text = text.to_owned();
        Location { text, objects }
    }
}

fn refused(text: &str) -> Error {
    Error::Refused(text.to_owned())
}
