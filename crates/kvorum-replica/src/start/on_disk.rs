//! What a data directory is worth to a starting member, and so whether its files may be deleted.

use super::Wish;

/// What the data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnDisk {
    /// The files of etcd, or a migration that has not received the state of its cluster yet.
    Etcd,
    /// No files of etcd. The member must lock the directory to learn more.
    Unlocked,
    #[default]
    Nothing,
    /// An identity without a log, of a member that may not wait: its first start was interrupted.
    Identity,
    /// The files of an initial member that has no data, and has promised nothing to another member.
    Unused,
    /// Like [`OnDisk::Unused`], but made with other options.
    Outdated,
    /// The data of a member of the cluster with this UUID, which is 0 until the first leader has chosen it.
    Member(u128),
    /// Like [`OnDisk::Member`], but the log is damaged beyond repair.
    Damaged(u128),
    /// Like [`OnDisk::Member`], but the member must not run with this data, for example because a copy of it has run.
    Barred(u128),
}

impl OnDisk {
    /// The UUID of the cluster, if the directory has data of a member.
    pub fn cluster(self) -> Option<u128> {
        match self {
            OnDisk::Member(uuid) | OnDisk::Damaged(uuid) | OnDisk::Barred(uuid) => Some(uuid),
            _ => None,
        }
    }
}

/// What the options would make of an empty directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Plan {
    pub wish: Wish,
    /// See [`Evidence::may_wait`](super::Evidence::may_wait).
    pub may_wait: bool,
    /// Whether the options describe a cluster of one.
    pub is_alone: bool,
    pub has_initial_data: bool,
    pub has_founded_file: bool,
}

/// A directory that has an identity.
#[derive(Clone, Copy, Debug, Default)]
pub struct Files {
    pub cluster_uuid: u128,
    /// The number of initial members, or 0 if this member has joined later.
    pub initial_members: usize,
    /// Whether the log was created.
    pub is_started: bool,
    pub is_restored: bool,
    /// Whether the present options would give an initial member the same ID and cluster.
    pub is_as_planned: bool,
    pub is_damaged: bool,
    pub is_barred: bool,
}

impl Files {
    /// `is_unused` says whether the log and the store hold no data and no promise to another member. It has to read both, so it
    /// is called only if its result matters.
    pub fn worth(&self, plan: &Plan, is_unused: impl FnOnce() -> bool) -> OnDisk {
        if self.is_barred {
            return OnDisk::Barred(self.cluster_uuid);
        }
        if self.is_damaged {
            return OnDisk::Damaged(self.cluster_uuid);
        }
        if !plan.may_wait && !self.is_started {
            return OnDisk::Identity;
        }
        match plan.may_wait && self.may_be_unused(plan) && is_unused() {
            true if self.fits(plan) => OnDisk::Unused,
            true => OnDisk::Outdated,
            false => OnDisk::Member(self.cluster_uuid),
        }
    }

    fn may_be_unused(&self, plan: &Plan) -> bool {
        // A cluster of one keeps even an empty store for as long as it is meant to be alone.
        let stays_alone = matches!(plan.wish, Wish::None | Wish::Standby | Wish::Found) && plan.is_alone;
        match self.initial_members {
            _ if self.is_restored => false,
            0 => false,
            1 => !self.is_started || !stays_alone,
            _ => self.cluster_uuid == 0,
        }
    }

    fn fits(&self, plan: &Plan) -> bool {
        match plan.wish {
            Wish::Join | Wish::JoinThrough | Wish::Discover(1..) => false,
            Wish::Discover(0) => {
                self.is_as_planned && (plan.is_alone || plan.has_founded_file) && !plan.has_initial_data
            }
            Wish::None | Wish::Standby | Wish::Found => self.is_as_planned,
        }
    }
}
