//! What one member has found out about its links to other sites. None of it is replicated.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvorum_mvcc::site::Site;

/// The thread of the standby writes this, and requests and metrics read it.
#[derive(Debug, Default)]
pub struct SiteLinks {
    trusts_stored_urls: AtomicBool,
    standby_silence_s: AtomicU64,
}

impl SiteLinks {
    /// The stored URLs of the primary, unless they may be older than this member's `--standby-of`. On a copied disk, such URLs
    /// lead to the primary of the original.
    pub fn primary_urls<'a>(&self, site: &'a Site) -> &'a [String] {
        match self.trusts_stored_urls.load(Ordering::Relaxed) {
            true => site.writer_urls(),
            false => &[],
        }
    }

    /// Notes that the stored URLs of the primary agree with `--standby-of`.
    pub fn trust_stored_urls(&self) {
        self.trusts_stored_urls.store(true, Ordering::Relaxed);
    }

    /// The longest time for which a standby has not answered this member of the primary.
    pub fn standby_silence(&self) -> Duration {
        Duration::from_secs(self.standby_silence_s.load(Ordering::Relaxed))
    }

    /// Sets [`SiteLinks::standby_silence`].
    pub fn set_standby_silence(&self, silence: Duration) {
        self.standby_silence_s.store(silence.as_secs(), Ordering::Relaxed);
    }
}
