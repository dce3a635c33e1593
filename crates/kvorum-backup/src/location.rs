//! Where objects are kept: a directory or a prefix in S3, behind blocking calls.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Name;
use object_store::{Error as StoreError, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use tokio::runtime::{Builder, Runtime};

use crate::Error;

/// The pauses before a failed request is sent again.
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(1)];
/// A request that takes longer is logged. S3's time out after 30 s.
const PATIENCE: Duration = Duration::from_secs(15);
/// A backup on the member's own disk leaves this much of it free.
const FREE_BYTES_MIN: u64 = 512 << 20;
/// A file that a killed writer has left half written is removed at this age.
const LEFTOVER_AGE: Duration = Duration::from_secs(3600);

/// Named byte strings. A put is atomic and durable.
pub(crate) trait Objects: Send + Sync {
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error>;
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), Error>;
    /// Like `put`, but leaves an existing object as it is.
    fn create(&self, name: &str, bytes: Bytes) -> Result<(), Error>;
    /// The names below a folder, without it, and their sizes. In any order.
    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Error>;
    /// In any order. An object may be missing already.
    fn delete(&self, names: Vec<String>) -> Result<(), Error>;
    /// Removes what is no object, such as halves of files.
    fn tidy(&self, _folder: &str) {}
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
    /// The text or a variable is invalid.
    pub fn open(text: &str, data_dir: Option<&Path>) -> Result<Location, Error> {
        let place = match text.split_once("://") {
            None if !text.is_empty() => directory(text, data_dir)?,
            Some(("s3", rest)) => bucket(rest)?,
            _ => return Err(refused("a backup location is a directory, or s3://BUCKET/PREFIX")),
        };
        let mut builder = Builder::new_multi_thread();
        let builder = builder.worker_threads(1).thread_name("backup-io").enable_all();
        let runtime = builder.build();
        let runtime =
            Some(runtime.map_err(|error| Error::Unavailable(format!("cannot start a thread: {error}")))?);
        Ok(Location::of(text, Arc::new(Connected { place, runtime })))
    }

    pub(crate) fn of(text: &str, objects: Arc<dyn Objects>) -> Location {
        let text = text.to_owned();
        Location { text, objects }
    }
}

fn refused(text: &str) -> Error {
    Error::Refused(text.to_owned())
}

enum Place {
    /// It is looked up for each request, because a volume may come and go.
    Directory {
        path: PathBuf,
        data_dir: Option<PathBuf>,
    },
    Bucket {
        store: Arc<dyn ObjectStore>,
        prefix: Name,
    },
}

fn directory(text: &str, data_dir: Option<&Path>) -> Result<Place, Error> {
    let absolute =
        |path: &Path| std::path::absolute(path).map_err(|error| refused(&format!("{text}: {error}")));
    let (path, data_dir) = (absolute(Path::new(text))?, data_dir.map(absolute).transpose()?);
    match data_dir.as_ref().is_some_and(|dir| path.starts_with(dir)) {
        true => Err(refused(
            "a backup in the data directory would be lost with it; choose another directory",
        )),
        false => Ok(Place::Directory { path, data_dir }),
    }
}

fn bucket(text: &str) -> Result<Place, Error> {
    let (name, prefix) = text.split_once('/').unwrap_or((text, ""));
    // The text is not repeated: it may have credentials in it.
    let invalid = || {
        refused(
            "write the location as s3://BUCKET/PREFIX, and set credentials and endpoint in AWS_* variables",
        )
    };
    if name.is_empty() || name.contains(['@', ':']) || text.contains(['?', '#']) {
        return Err(invalid());
    }
    let prefix = Name::parse(prefix).map_err(|_| invalid())?;
    // An error means that it is installed already.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let builder = AmazonS3Builder::from_env();
    let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
    let endpoints: Vec<String> = endpoints
        .iter()
        .filter_map(|key| builder.get_config_value(key))
        .collect();
    let is_url =
        |url: &String| (url.starts_with("http://") || url.starts_with("https://")) && !url.contains('@');
    if !endpoints.iter().all(is_url) {
        return Err(refused(
            "write AWS_ENDPOINT_URL as https://HOST[:PORT], without credentials",
        ));
    }
    // The library would log each repetition.
    let once = RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    };
    let is_plaintext = endpoints.iter().any(|url| url.starts_with("http://"));
    let builder = builder.with_bucket_name(name).with_allow_http(is_plaintext);
    let store = builder.with_retry(once).build();
    let store = Arc::new(store.map_err(|error| Error::Refused(describe(&error)))?);
    Ok(Place::Bucket { store, prefix })
}

struct Connected {
    place: Place,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
}

impl Drop for Connected {
    /// Does not wait for a request, which may hang for ever.
    fn drop(&mut self) {
        self.runtime
            .take()
            .into_iter()
            .for_each(Runtime::shutdown_background);
    }
}

type Request<'a, T> = &'a dyn Fn(Arc<dyn ObjectStore>) -> BoxFuture<'static, object_store::Result<T>>;

impl Connected {
    fn name(&self, name: &str) -> Name {
        match &self.place {
            Place::Directory { .. } => Name::from(name),
            Place::Bucket { prefix, .. } => prefix.parts().chain(Name::from(name).parts()).collect(),
        }
    }

    /// `None` if the directory does not exist.
    fn store(&self) -> Result<Option<Arc<dyn ObjectStore>>, Error> {
        match &self.place {
            Place::Bucket { store, .. } => Ok(Some(store.clone())),
            Place::Directory { path, .. } if matches!(path.try_exists(), Ok(false)) => Ok(None),
            Place::Directory { path, .. } => match LocalFileSystem::new_with_prefix(path) {
                Ok(store) => Ok(Some(Arc::new(
                    store.with_fsync(true).with_automatic_cleanup(true),
                ))),
                Err(error) => Err(Error::Unavailable(describe(&error))),
            },
        }
    }

    /// Sends a request, up to three times. Without a directory, the answer is the default.
    fn send<T: Default + Send + 'static>(&self, request: Request<'_, T>) -> Result<T, Error> {
        let mut pauses = PAUSES.iter();
        loop {
            let Some(store) = self.store()? else {
                return Ok(T::default());
            };
            // Not `block_on`, which the caller's own runtime would forbid.
            let ((answer, answered), sent) = (mpsc::channel(), request(store));
            let runtime = self.runtime.as_ref().expect("it is not dropped");
            runtime.spawn(async move { answer.send(sent.await).is_ok() });
            let answer = answered.recv_timeout(PATIENCE).or_else(|error| {
                if error == mpsc::RecvTimeoutError::Timeout {
                    tracing::warn!(
                        "the location of the backup has not answered for {} s",
                        PATIENCE.as_secs()
                    );
                }
                answered.recv()
            });
            let why = match answer {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => describe(&error),
                Err(_) => "the request has panicked; the message is above".to_owned(),
            };
            std::thread::sleep(*pauses.next().ok_or(Error::Unavailable(why))?);
        }
    }

    /// Makes the directory, for its owner only, and checks that the member's own disk keeps enough space.
    fn prepare(&self) -> Result<(), Error> {
        let Place::Directory { path, data_dir } = &self.place else {
            return Ok(());
        };
        let cannot = |error: std::io::Error| Error::Unavailable(format!("cannot use the directory: {error}"));
        match DirBuilder::new().mode(0o700).create(path) {
            Err(_) if path.is_dir() => {}
            made => made.map_err(cannot)?,
        }
        let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
        let space = rustix::fs::statvfs(path).map_err(|error| cannot(error.into()))?;
        let is_short = space.f_bavail.saturating_mul(space.f_frsize) < FREE_BYTES_MIN;
        match is_short && data_dir.as_ref().is_some_and(|dir| device(dir) == device(path)) {
            true => Err(Error::Unavailable(format!(
                "it shares a disk with the member's data, and less than {} MiB are free; move it to another disk",
                FREE_BYTES_MIN >> 20
            ))),
            false => Ok(()),
        }
    }

    fn put_as(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        self.prepare()?;
        let is_stored = self.send(&|store| {
            let (name, bytes, mode) = (self.name(name), bytes.clone(), mode.clone());
            Box::pin(async move {
                match store.put_opts(&name, bytes.into(), mode.into()).await {
                    Ok(_) | Err(StoreError::AlreadyExists { .. }) => Ok(true),
                    Err(error) => Err(error),
                }
            })
        })?;
        is_stored
            .then_some(())
            .ok_or_else(|| Error::Unavailable("the directory is gone".to_owned()))
    }
}

impl Objects for Connected {
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.send(&|store| {
            let name = self.name(name);
            Box::pin(async move {
                match store.get(&name).await {
                    Ok(found) => found.bytes().await.map(Some),
                    Err(StoreError::NotFound { .. }) => Ok(None),
                    Err(error) => Err(error),
                }
            })
        })
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        self.put_as(name, bytes, PutMode::Overwrite)
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        match self.put_as(name, bytes.clone(), PutMode::Create) {
            // Some servers have no conditional put, and some file systems no hard links.
            Err(_) if self.get(name)?.is_none() => self.put(name, bytes),
            created => created,
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Error> {
        self.send(&|store| {
            let folder = self.name(folder);
            let found = store.list(Some(&folder)).map_ok(move |object| {
                let name = object.location.as_ref().strip_prefix(folder.as_ref());
                (
                    name.unwrap_or_default().trim_start_matches('/').to_owned(),
                    object.size,
                )
            });
            Box::pin(found.try_collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        self.send(&|store| {
            let names: Vec<_> = names.iter().map(|name| Ok(self.name(name))).collect();
            let mut deleted = store.delete_stream(stream::iter(names).boxed());
            Box::pin(async move {
                while let Some(deleted) = deleted.next().await {
                    if !matches!(deleted, Err(StoreError::NotFound { .. })) {
                        deleted?;
                    }
                }
                Ok(())
            })
        })
    }

    fn tidy(&self, folder: &str) {
        if let Place::Directory { path, .. } = &self.place {
            remove_leftovers(&path.join(folder));
        }
    }
}

/// The library writes `NAME#1` first, and lists no such file. What cannot be removed now is tried again later.
fn remove_leftovers(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_leftovers(&entry.path());
        } else if entry.file_name().as_encoded_bytes().contains(&b'#') && age() > Some(LEFTOVER_AGE) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// An error with its deepest cause, and without credentials.
fn describe(error: &StoreError) -> String {
    let mut text = without_credentials(&error.to_string());
    let causes = std::iter::successors(std::error::Error::source(error), |error| error.source());
    if let Some(cause) = causes.last().map(|cause| without_credentials(&cause.to_string()))
        && !text.contains(&cause)
    {
        text = format!("{text}: {cause}");
    }
    text
}

/// Servers repeat keys and tokens in the body of an error, and a query may have a token. Of a body, only S3's code stays.
pub(crate) fn without_credentials(text: &str) -> String {
    const STATUS: &str = "status code: ";
    let code = text
        .split_once("<Code>")
        .and_then(|(_, rest)| rest.split_once('<'));
    let status_end = text.find(STATUS).map(|at| at + STATUS.len());
    let status_end = status_end.and_then(|at| Some(at + text[at..].find(':')?));
    let end = status_end.into_iter().chain(text.find(['<', '{'])).min();
    let words = text[..end.unwrap_or(text.len())].split_whitespace();
    let words = words.map(|word| word.split('?').next().unwrap_or_default());
    words
        .chain(code.map(|(code, _)| code))
        .collect::<Vec<_>>()
        .join(" ")
}
