//! Finds out whether a cluster with a leader still writes to a location.
//!
//! Only a new head, new changes and a newly begun base count. A member without a leader may still finish a base.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::{Archive, Catalog, Error};

/// A living cluster renews its head within this time, even if its writer has just failed.
const HEAD_PATIENCE: Duration = Duration::from_secs(10);
/// A quiet writer reacts to a request for a base within this time.
const REQUEST_PATIENCE: Duration = Duration::from_secs(25);
/// How long the location may take to store that request.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 3600 } else { 5 });
const PAUSE: Duration = Duration::from_secs(1);

/// The result of watching a location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// A cluster has written to it.
    Alive,
    /// Nothing was written, although even an idle cluster would have written.
    Silent,
    /// Nothing was written, but the request that wakes an idle cluster has failed, for this reason.
    Unprompted(String),
}

impl Archive {
    /// Watches the location for up to 30 s. An idle cluster writes nothing to S3 for minutes, so this asks it for a base.
    ///
    /// # Errors
    /// The location cannot be read, or `cancel` was set.
    pub fn watch_writer(&self, cancel: &AtomicBool) -> Result<Liveness, Error> {
        let mut began = None;
        self.watch_writer_while(|| {
            let began = began.get_or_insert_with(Instant::now);
            std::thread::sleep(PAUSE);
            match cancel.load(Ordering::Relaxed) {
                true => Err(Error::Unavailable("the check was cancelled".to_owned())),
                false => Ok(began.elapsed()),
            }
        })
    }

    /// `pause` lets some time pass, and returns the time since its first call.
    pub(crate) fn watch_writer_while(
        &self,
        mut pause: impl FnMut() -> Result<Duration, Error>,
    ) -> Result<Liveness, Error> {
        let before = self.recent_catalog()?;
        let may_be_quiet = before.head.as_ref().is_none_or(|head| head.ledger.quiet_ms > 0);
        let (patience, failure) = match may_be_quiet {
            true => (REQUEST_PATIENCE, self.prompt().err()),
            false => (HEAD_PATIENCE, None),
        };
        // A listing of a directory reads all of its names, so only the head is polled.
        while pause()? < patience {
            if self.head()? != before.head {
                return Ok(Liveness::Alive);
            }
        }
        if has_advanced(&before, &self.recent_catalog()?) {
            return Ok(Liveness::Alive);
        }
        Ok(failure.map_or(Liveness::Silent, Liveness::Unprompted))
    }

    /// The request gets its own thread, because a put that is answered with "try again" is repeated for minutes.
    fn prompt(&self) -> Result<(), String> {
        let (sender, answer) = mpsc::channel();
        let archive = self.clone();
        std::thread::spawn(move || sender.send(archive.ask_for_base()).is_ok());
        match answer.recv_timeout(PROMPT_TIMEOUT) {
            Ok(asked) => asked.map_err(|error| error.to_string()),
            Err(_) => Err(format!("a write has not succeeded within {PROMPT_TIMEOUT:?}")),
        }
    }
}

fn has_advanced(before: &Catalog, after: &Catalog) -> bool {
    after.head != before.head
        || after.changes.keys().next_back() > before.changes.keys().next_back()
        || after.bases.keys().any(|base| !before.bases.contains_key(base))
}
