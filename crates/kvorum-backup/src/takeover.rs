//! The notice that a running cluster leaves when another history takes over its location.
//!
//! A copy of a quiet cluster continues the stored history as validly as the original would, so the objects cannot tell the two
//! apart. Only the displaced cluster can report it, and only an operator can decide which history is wanted.
//!
//! The notice is an object of its own. Version 0.4.0 ignores that name, but would drop a new field when it rewrites `notice`.
//!
//! A copy that was recovered writes to another folder. The notice about that has another name, and counts for all later owners of
//! the location.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::archive::{Head, json};
use crate::names::time_text;
use crate::{Archive, Error, Point, seal};

/// Another history continues in the cluster's folder.
pub(crate) const TAKEOVER: &str = "takeover";
/// A recovery has replaced the cluster, although it still runs.
pub(crate) const DISPLACED: &str = "displaced";

#[derive(Serialize, Deserialize)]
struct Takeover {
    /// When the displaced cluster found the other history, in Unix ms.
    found_ms: u64,
    displaced: History,
}

/// How far one cluster has written the backup.
#[derive(Serialize, Deserialize)]
struct History {
    writer: String,
    term: Option<u64>,
    point: Point,
}

impl History {
    fn of(head: &Head) -> History {
        History {
            writer: head.writer_name.clone(),
            term: head.ledger.term,
            point: head.point,
        }
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "was written by {} up to {}", self.writer, self.point)?;
        self.term.map_or(Ok(()), |term| write!(f, " in term {term}"))
    }
}

impl Archive {
    /// Leaves the notice of a cluster that has come up to `tip`. An earlier notice stays.
    pub(crate) fn note_takeover(&self, name: &str, tip: &Head, found_ms: u64) -> Result<(), Error> {
        let takeover = Takeover {
            found_ms,
            displaced: History::of(tip),
        };
        let path = self.path(name);
        let sealed = seal::seal(self.key.as_ref(), &path, &json(&takeover));
        self.location.objects.create(&path, sealed)
    }

    fn has(&self, name: &str) -> Result<bool, Error> {
        Ok(self.location.objects.get(&self.path(name))?.is_some())
    }

    pub(crate) fn is_displaced(&self) -> Result<bool, Error> {
        self.has(DISPLACED)
    }

    /// The notices that count for this backup, each with its folder and its name.
    fn takeover_notices(&self) -> Result<Vec<(Archive, &'static str)>, Error> {
        let mut notices = Vec::new();
        if self.has(TAKEOVER)? {
            notices.push((self.clone(), TAKEOVER));
        }
        for earlier in self.earlier() {
            if earlier.is_displaced()? {
                notices.push((earlier, DISPLACED));
            }
        }
        Ok(notices)
    }

    /// A line that names both histories, if a cluster has left a takeover notice. A damaged notice counts, too.
    ///
    /// # Errors
    /// The location does not answer.
    pub fn takeover(&self) -> Result<Option<String>, Error> {
        let Some((folder, name)) = self.takeover_notices()?.pop() else {
            return Ok(None);
        };

        let displaced = match folder.note::<Takeover>(name)? {
            Some(Takeover { found_ms, displaced }) => {
                format!(
                    "{displaced}, and its cluster was still running at {}",
                    time_text(found_ms)
                )
            }
            None => "has left a notice that is damaged".to_owned(),
        };
        let stored = match self.head()? {
            Some(head) => History::of(&head).to_string(),
            None => "has lost its head".to_owned(),
        };
        let event = match name {
            DISPLACED => {
                "a recovery has taken this location from a running cluster, whose revisions can still be restored with --at"
            }
            _ => "a copy of the cluster or a forced cluster has shared this location",
        };
        Ok(Some(format!(
            "{event}: the displaced history {displaced}; the stored history {stored}"
        )))
    }

    /// Lets [`Archive::check_takeover`] pass. It changes nothing in the location.
    pub fn accept_stored_history(&mut self) {
        self.accepts_stored_history = true;
    }

    /// Call this before a restore. Returns a warning if there is a notice, and the stored history was accepted.
    ///
    /// # Errors
    /// There is a notice and the stored history was not accepted, or the location does not answer.
    pub fn check_takeover(&self) -> Result<Option<String>, Error> {
        match self.takeover()? {
            Some(histories) if !self.accepts_stored_history => Err(Error::Refused(format!(
                "{histories}; give the displaced cluster a new --backup-to; to use the stored history, restore or verify with \
                 --accept-stored-history, or run `kvorum backup clear-notice LOCATION`"
            ))),
            warning => Ok(warning),
        }
    }

    /// Removes the takeover notice. Returns whether there was one.
    ///
    /// # Errors
    /// The location does not answer, or may not be written.
    pub fn clear_takeover(&self) -> Result<bool, Error> {
        let notices = self.takeover_notices()?;
        for (folder, name) in &notices {
            folder.delete(&[(*name).to_owned()])?;
        }
        Ok(!notices.is_empty())
    }
}
