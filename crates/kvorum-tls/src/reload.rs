//! Reloads configuration files when they change. New connections use the new files.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Minimum interval between two checks of the files. They are checked only when a connection asks for them.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies one version of a file: inode, size, and time of the last change.
type Stamp = Option<(u64, u64, i64, i64)>;

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |path: &PathBuf| {
        let found = std::fs::metadata(path).ok()?;
        Some((found.ino(), found.size(), found.ctime(), found.ctime_nsec()))
    };
    files.iter().map(stamp).collect()
}

/// Reads the files. The argument is `true` for a reload.
type Load<T> = Box<dyn Fn(bool) -> Result<Arc<T>, String> + Send + Sync>;

/// A configuration that is reloaded when its files change.
pub(crate) struct Fresh<T> {
    files: Vec<PathBuf>,
    load: Load<T>,
    current: Mutex<Current<T>>,
}

struct Current<T> {
    config: Arc<T>,
    stamps: Vec<Stamp>,
    looked: Instant,
    /// Why the current files cannot be used.
    complaint: String,
}

impl<T> fmt::Debug for Fresh<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fresh")
            .field("files", &self.files)
            .finish_non_exhaustive()
    }
}

impl<T> Fresh<T> {
    pub(crate) fn open(
        files: Vec<PathBuf>,
        load: impl Fn(bool) -> Result<Arc<T>, String> + Send + Sync + 'static,
    ) -> Result<Fresh<T>, String> {
        let stamps = stamps(&files);
        let current = Current {
            config: load(false)?,
            stamps,
            looked: Instant::now(),
            complaint: String::new(),
        };
        Ok(Fresh {
            files,
            load: Box::new(load),
            current: Mutex::new(current),
        })
    }

    /// Returns the configuration for a new connection, and checks the files at intervals. If they cannot be used, for
    /// example because only one of two was replaced yet, the last valid configuration stays in use.
    pub(crate) fn get(&self) -> Arc<T> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.looked.elapsed() >= LOOK_INTERVAL {
            current.looked = Instant::now();
            let stamps = stamps(&self.files);
            if stamps != current.stamps {
                self.reload(&mut current, stamps);
            }
        }
        current.config.clone()
    }

    fn reload(&self, current: &mut Current<T>, stamps: Vec<Stamp>) {
        match (self.load)(true) {
            Ok(config) => {
                (current.config, current.stamps) = (config, stamps);
                current.complaint.clear();
            }
            Err(complaint) if complaint != current.complaint => {
                tracing::warn!("cannot use the changed TLS files, keeping the old ones: {complaint}");
                current.complaint = complaint;
            }
            Err(_) => {}
        }
    }
}
