//! Objects as files. The directory is looked up for each request, because a volume may come and go.

use std::fs::{self, DirBuilder};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kvorum_wal::disk::inherit_owner;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Name;
use object_store::{Error as StoreError, GetResult, GetResultPayload, ObjectStore, ObjectStoreExt, PutMode};

use super::privacy::Privacy;
use super::requests::{Attempt, Requests, Stake};
use super::{Objects, refused};
use crate::Error;
use crate::archive::OWNER;
use crate::notice::ANEW;

/// A backup on the member's own disk leaves this much of it free.
const FREE_BYTES_MIN: u64 = 512 << 20;
/// A file that a killed writer has left half written is removed at this age.
const LEFTOVER_AGE: Duration = Duration::from_secs(3600);

pub(super) struct Directory {
    path: PathBuf,
    data_dir: Option<PathBuf>,
    requests: Requests,
}

impl Directory {
    pub fn new(text: &str, data_dir: Option<&Path>, requests: Requests) -> Result<Directory, Error> {
        let absolute =
            |path: &Path| std::path::absolute(path).map_err(|error| refused(&format!("{text}: {error}")));
        let (path, data_dir) = (absolute(Path::new(text))?, data_dir.map(absolute).transpose()?);
        match data_dir.as_ref().is_some_and(|dir| path.starts_with(dir)) {
            true => Err(refused(
                "a backup in the data directory would be lost with it; choose another directory",
            )),
            false => Ok(Directory {
                path,
                data_dir,
                requests,
            }),
        }
    }

    /// Without a directory, the answer is the default.
    fn send<T: Default + Send + 'static>(
        &self,
        request: &dyn Fn(LocalFileSystem) -> Attempt<T>,
    ) -> Result<T, Error> {
        Ok(self.requests.send::<T>(Stake::Request, &|| {
            if matches!(self.path.try_exists(), Ok(false)) {
                return Ok(Box::pin(async { Ok(T::default()) }));
            }
            let store = LocalFileSystem::new_with_prefix(&self.path)?;
            Ok(request(store.with_fsync(true).with_automatic_cleanup(true)))
        })?)
    }

    /// Makes the directory, for its owner only, and checks that the member's own disk keeps enough space.
    fn prepare(&self) -> Result<(), Error> {
        let Directory { path, data_dir, .. } = self;
        match DirBuilder::new().mode(0o700).create(path) {
            Err(_) if path.is_dir() => {}
            Err(error) => return Err(unusable(error)),
            // Root may run `backup base --anew` for a location that is gone.
            Ok(()) => {
                if let (None, Some(parent), Some(name)) = (data_dir, path.parent(), path.file_name()) {
                    inherit_owner(parent, Path::new(name)).map_err(unusable)?;
                }
            }
        }
        let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
        let space = rustix::fs::statvfs(path).map_err(|error| unusable(error.into()))?;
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
        let privacy = Privacy::of(&self.path).map_err(unusable)?;
        privacy.prepare_folders(name).map_err(unusable)?;
        let is_stored = self.send(&|store| {
            let (name, bytes, mode) = (Name::from(name), bytes.clone(), mode.clone());
            Box::pin(async move {
                match store.put_opts(&name, bytes.into(), mode.into()).await {
                    Ok(_) | Err(StoreError::AlreadyExists { .. }) => Ok(true),
                    Err(error) => Err(error),
                }
            })
        })?;
        if !is_stored {
            return Err(Error::Unavailable("the directory is gone".to_owned()));
        }
        // This mark has no content, and the members must read it even if it stays root's.
        if name != ANEW {
            privacy.restrict(&self.path.join(name));
        }

        // Root may run a command such as `backup verify`, and the members must be able to read its record.
        let is_command = self.data_dir.is_none();
        if is_command {
            inherit_owner(&self.path, Path::new(name)).map_err(|error| {
                Error::Unavailable(format!(
                    "cannot give {name} to the owner of its directory: {error}"
                ))
            })?;
        }
        Ok(())
    }
}

/// Replaces [`GetResult::bytes`], which first clears its buffer byte by byte, because its crate is not optimized.
async fn read(found: GetResult) -> Result<Bytes, StoreError> {
    let GetResultPayload::File(mut file, _) = found.payload else {
        return found.bytes().await;
    };
    let read = tokio::task::spawn_blocking(move || -> io::Result<Bytes> {
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        Ok(content.into())
    });
    read.await?.map_err(|error| StoreError::Generic {
        store: "LocalFileSystem",
        source: error.into(),
    })
}

impl Objects for Directory {
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.send(&|store| {
            let name = Name::from(name);
            Box::pin(async move {
                match store.get(&name).await {
                    Ok(found) => read(found).await.map(Some),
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
            // Some file systems have no hard links.
            Err(_) if self.get(name)?.is_none() => self.put(name, bytes),
            created => created,
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Error> {
        self.send(&|store| {
            let folder = Name::from(folder);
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

    fn folders(&self) -> Result<Vec<String>, Error> {
        let cannot = |error| Error::Unavailable(format!("cannot read the directory: {error}"));
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(cannot)?,
        };
        let mut folders = Vec::new();
        for entry in entries {
            let entry = entry.map_err(cannot)?;
            if entry.path().is_dir() {
                folders.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        Ok(folders)
    }

    fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        self.send(&|store| {
            let names: Vec<_> = names.iter().map(|name| Ok(Name::from(name.as_str()))).collect();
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
        if let Ok(privacy) = Privacy::of(&self.path) {
            privacy.restrict(&self.path.join(OWNER));
            tidy_folder(&self.path.join(folder), &privacy);
        }
    }
}

fn unusable(error: std::io::Error) -> Error {
    Error::Unavailable(format!(
        "cannot use the directory: {error}; mount or create it, with the member's user as its owner"
    ))
}

/// The library writes `NAME#1` first, and lists no such file. What fails now is tried again later.
fn tidy_folder(dir: &Path, privacy: &Privacy) {
    privacy.restrict(dir);
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            tidy_folder(&entry.path(), privacy);
        } else if entry.file_name().as_encoded_bytes().contains(&b'#') && age() > Some(LEFTOVER_AGE) {
            let _ = fs::remove_file(entry.path());
        } else {
            privacy.restrict(&entry.path());
        }
    }
}
