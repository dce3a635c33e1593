//! Where a replay up to a time ends, and what remains uncertain about the state there.
//!
//! A primary's entries have the times of its writes. A standby's entries have the times at which it copied them, which may be hours
//! later. So the replay of a standby goes by the times in the primary's pages. It ends at the first later revision, or at the proof
//! that there was none. Without either, the user gets a warning.

use kvorum_model::{Command, Revision};
use kvorum_mvcc::follow::{Following, Phase, SiteStep, Step, preview};
use kvorum_mvcc::site::{Order, Role, Site};
use kvorum_mvcc::{LsmStore, ReadView, StoreError};

/// A standby whose last complete copy is older than this is catching up, in ms.
const IN_SYNC_MS: u64 = 5000;

const SOURCE_WITHOUT_TIMES: &str = "this cluster was a standby of a source that sends no times, so the time is that at which it \
    copied the writes; check the revision";
const CLOCK_AHEAD: &str = "the primary's clock was ahead of this standby's, so the restored data has writes that the primary dates later; \
    check the revision";
const UNTIMED_CHANGES: &str = "this standby was behind its primary at that time, so users, roles and leases may be from another \
    point in time; the keys follow the primary's times, which are coarser for old revisions";

/// The search for one time.
#[derive(Default)]
pub(super) struct Cutoff {
    /// The primary's revision at that time, once an entry has shown it.
    pub revision: Option<Revision>,
    /// Whether changes without a time, such as those of users, may lie on the wrong side.
    is_approximate: bool,
}

impl Cutoff {
    /// Whether a replay up to `wanted_ms` ends before an entry that this cluster wrote at `written_ms`. `view` must have all
    /// earlier steps of a standby.
    pub fn ends_before(
        &mut self,
        view: &ReadView<LsmStore>,
        command: Option<&Command>,
        written_ms: u64,
        wanted_ms: u64,
    ) -> Result<bool, StoreError> {
        let is_later = written_ms > wanted_ms;
        let following = view.following();
        let Some(site) = following.as_deref().and_then(copying_site) else {
            return Ok(is_later);
        };
        let Some(Command::StandbyPart(part)) = command else {
            return Ok(false);
        };
        let Some(step) = preview::next_step(view, part)? else {
            return Ok(false);
        };

        match step {
            Step::Site(SiteStep::Copy(changes)) if !changes.times.is_empty() => {
                let first_later = changes.times.iter().find(|(_, time_ms)| *time_ms > wanted_ms);
                self.revision = first_later.map(|(revision, _)| revision - 1);
                self.is_approximate |= is_later && written_ms.saturating_sub(site.complete_ms) > IN_SYNC_MS;
            }
            _ if !is_later => {}
            Step::Site(SiteStep::Complete(completion)) if completion.unix_ms >= wanted_ms => {
                self.revision = Some(completion.revision);
            }
            // The old primary has taken no writes since the last page.
            Step::Promote(_, revision) => self.revision = Some(revision),
            // The next pages may still have earlier writes, and they apply only after this step.
            Step::Accounts(_) => self.is_approximate = true,
            // A page without times, a new snapshot and a failover cannot be divided by time.
            Step::Site(SiteStep::Copy(_) | SiteStep::Stage(0, _)) | Step::Order(Order::Force { .. }) => {
                return Ok(true);
            }
            _ => {}
        }
        Ok(self.revision.is_some())
    }

    /// Why `view`, where the replay has ended, may differ from the primary's state at `wanted_ms`.
    pub fn warning(&self, view: &ReadView<LsmStore>, wanted_ms: u64) -> Option<String> {
        let following = view.following().filter(|following| following.is_active())?;
        let Some(site) = &following.site else {
            return Some(SOURCE_WITHOUT_TIMES.to_owned());
        };
        if site.role.is_source() {
            return None;
        }

        let reached = view.revision();
        match self.revision {
            Some(revision) if revision != reached => Some(format!(
                "the primary had revision {revision} at that time, but this standby's backup gives revision {reached}; use the \
                 primary's backup for the exact point in time"
            )),
            None if site.complete_ms < wanted_ms => Some(format!(
                "this backup is a standby's, and does not show whether the primary had writes after revision {reached} by that \
                 time; use the primary's backup to be sure"
            )),
            _ if preview::last_write_ms(view) > Some(wanted_ms) => Some(CLOCK_AHEAD.to_owned()),
            _ => self.is_approximate.then(|| UNTIMED_CHANGES.to_owned()),
        }
    }
}

/// The state of a site that applies its primary's pages.
fn copying_site(following: &Following) -> Option<&Site> {
    let site = following.site.as_ref()?;
    (site.role == Role::Standby && following.phase != Phase::Stopped).then_some(site)
}
