//! What commands tell the members. It is one object, so that one request finds all of it.
//!
//! A failure and a request name the base that was the newest one. A later base ends both, so no member has to clear them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::archive::{Head, OWNER, json};
use crate::ledger::BaseId;
use crate::{Archive, Catalog, Error, Location, now_ms};

pub(crate) const NOTICE: &str = "notice";
/// Lets the members begin a backup where theirs has vanished.
pub(crate) const ANEW: &str = "begin-anew";
/// Members pass the cause of a failure to each other every second.
const CAUSE_CHARS_MAX: usize = 1000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notice {
    /// When a verification last passed, in Unix ms.
    pub verified_ms: Option<u64>,
    failure: Option<FailedVerification>,
    base_wanted_after: Option<BaseId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailedVerification {
    pub why: String,
    at_ms: u64,
    base: BaseId,
}

impl Notice {
    /// The last verification, if it has failed and no base was stored since.
    pub fn failure(&self, head: &Head) -> Option<&FailedVerification> {
        self.failure
            .as_ref()
            .filter(|failure| head.base_id() <= Some(failure.base))
    }

    pub fn wants_base(&self, head: &Head) -> bool {
        self.base_wanted_after.is_some() && head.base_id() <= self.base_wanted_after
    }
}

/// A verification that has begun.
pub struct Verification<'a> {
    archive: &'a Archive,
    base: Option<BaseId>,
}

impl Verification<'_> {
    /// Tells the members that the newest moment was restored.
    ///
    /// # Errors
    /// The location does not answer, or may not be written.
    pub fn record_success(self) -> Result<(), Error> {
        self.archive.note_verified()?;
        let mut notice = self.archive.notice()?.unwrap_or_default();
        notice.verified_ms = Some(now_ms());
        notice.failure = None;
        self.archive.put_notice(&notice)
    }

    /// Tells the members that the backup is damaged. Before its first base there is nothing to tell.
    ///
    /// # Errors
    /// The location does not answer, or may not be written.
    pub fn record_failure(self, why: &str) -> Result<(), Error> {
        let Some(base) = self.base else { return Ok(()) };
        let mut notice = self.archive.notice()?.unwrap_or_default();
        notice.failure = Some(FailedVerification {
            why: why.chars().take(CAUSE_CHARS_MAX).collect(),
            at_ms: now_ms(),
            base,
        });
        self.archive.put_notice(&notice)
    }
}

impl Archive {
    /// Call this before the listing, so that a repair during the verification counts.
    ///
    /// # Errors
    /// The location does not answer.
    pub fn begin_verification(&self) -> Result<Verification<'_>, Error> {
        Ok(Verification {
            archive: self,
            base: self.newest_base()?,
        })
    }

    /// Asks the members for a new base.
    ///
    /// # Errors
    /// The location does not answer, or may not be written.
    pub fn ask_for_base(&self) -> Result<(), Error> {
        // The head may not name the last base yet.
        let newest = self.newest_base()?.max(self.newest_listed_base()?);
        let mut notice = self.notice()?.unwrap_or_default();
        notice.base_wanted_after = Some(newest.unwrap_or_default());
        self.put_notice(&notice)
    }

    fn newest_base(&self) -> Result<Option<BaseId>, Error> {
        let head = self.head()?.unwrap_or_default();
        match head.ledger.base {
            Some(_) => Ok(head.base_id()),
            None => Ok(head.base_id().max(self.newest_listed_base()?)),
        }
    }

    fn newest_listed_base(&self) -> Result<Option<BaseId>, Error> {
        let catalog = Catalog::new(None, self.list_bases()?);
        let newest = catalog.spans().last().and_then(|span| span.bases.last());
        Ok(newest.map(|(base, _)| base.id()))
    }

    pub(crate) fn notice(&self) -> Result<Option<Notice>, Error> {
        self.note(NOTICE)
    }

    pub(crate) fn put_notice(&self, notice: &Notice) -> Result<(), Error> {
        self.put(NOTICE, &json(notice))
    }
}

impl Location {
    /// Lets members whose backup has vanished from here begin a new one.
    ///
    /// # Errors
    /// There is a backup, or the location cannot be written.
    pub fn allow_new_backup(&self) -> Result<(), Error> {
        match self.objects.get(OWNER)? {
            Some(_) => Err(Error::Refused(format!("{self} holds a backup; leave out --anew"))),
            None => self.objects.put(ANEW, Bytes::from_static(b"\n")),
        }
    }
}
