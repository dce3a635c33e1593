//! What the command has found out, as plain data. [`collect`](super::collect) gathers it, and [`decision`](super::decision) judges it.

use std::collections::BTreeMap;

use kvorum_backup::{Membership, Point};
use kvorum_datadir::recovery::history::History;
use kvorum_datadir::recovery::protocol::{Role, Seat, Seats, Uuid};
use kvorum_mvcc::site::SiteInfo;
use kvorum_options::MemberOptions;

use super::Request;
use super::survey::{Survey, voters};
use crate::recovery::message::{Inspection, SiteReport};
use crate::recovery::policy::Policy;

pub(super) struct Evidence<'a> {
    pub(super) options: &'a MemberOptions,
    pub(super) request: &'a Request,
    pub(super) survey: &'a Survey,
    pub(super) backup: &'a OwnBackup,
    pub(super) source: &'a SourceState,
    /// By the names of the members that have answered in time.
    pub(super) inspections: BTreeMap<String, Inspection>,
    /// The users and settings at the end of a backup that goes on after the source, if they were read.
    pub(super) backed_up: Option<Policy>,
    pub(super) old_addresses: Vec<OldAddress>,
    /// The other sites that have answered.
    pub(super) sites: Vec<SiteInfo>,
    pub(super) writer: BackupWriter,
}

/// The location in the host's `backup-to`.
pub(super) enum OwnBackup {
    NotConfigured,
    /// The location answers, and has no backup.
    Empty,
    Unreadable,
    Found(Box<FoundBackup>),
}

#[derive(Default)]
pub(super) struct FoundBackup {
    pub(super) owner: Uuid,
    pub(super) predecessors: Vec<Uuid>,
    /// The newest state that it knows of.
    pub(super) history: Option<History>,
    /// Whether it can be restored without `--at`.
    pub(super) is_restorable: bool,
    /// The text of its takeover notice.
    pub(super) takeover: Option<String>,
}

impl OwnBackup {
    pub(super) fn found(&self) -> Option<&FoundBackup> {
        match self {
            OwnBackup::Found(found) => Some(found),
            _ => None,
        }
    }

    /// The backup, unless the members show that it belongs to an unrelated cluster.
    pub(super) fn related(&self, survey: &Survey) -> Option<&FoundBackup> {
        self.found().filter(|found| {
            survey.clusters().is_empty() || found.clusters().any(|cluster| survey.knows(cluster))
        })
    }
}

impl FoundBackup {
    pub(super) fn clusters(&self) -> impl Iterator<Item = Uuid> {
        self.predecessors.iter().copied().chain([self.owner])
    }
}

/// Whether a cluster writes to the host's `backup-to`.
pub(super) enum BackupWriter {
    /// None was seen, or there was no reason to watch.
    Absent,
    Alive,
    /// The watch proves nothing, for this reason.
    Unknown(String),
}

/// The state that would be recovered.
#[derive(Default)]
pub(super) struct SourceState {
    pub(super) history: History,
    pub(super) digest: u128,
    pub(super) feature_level: u32,
    pub(super) policy: Policy,
    pub(super) seats: Seats,
    pub(super) size: Option<usize>,
    /// Whether `seats` and `size` are the last ones that a backup has recorded, and not those from the time of this state.
    pub(super) has_last_members: bool,
    pub(super) sites: SiteReport,
    /// The point in time, if it comes from a backup.
    pub(super) point: Option<Point>,
    /// Whether that backup is the one in the host's `backup-to`.
    pub(super) is_from_own_backup: bool,
    /// The text of that backup's takeover notice.
    pub(super) takeover: Option<String>,
    pub(super) notes: Vec<String>,
}

impl SourceState {
    pub(super) fn set_last_members(&mut self, last: Membership) {
        self.seats = voters(last.voters);
        for (name, address) in last.learners {
            let role = Role::Learner;
            self.seats.insert(name, Seat { address, role });
        }
        self.size = last.size.or(self.size);
        self.has_last_members = true;
    }
}

/// A stored address of a member, at which the survey has not found that member.
pub(super) struct OldAddress {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) occupant: Occupant,
}

/// What answers at an [`OldAddress`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Occupant {
    Nobody,
    /// The member of the survey, which has both addresses.
    Participant,
    EmptyMember,
    /// Another process with the member's name, which has data or cannot report.
    Member,
}
