//! Turns a state into the beginning of another cluster.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{MemberRecord, Revision};
use kvorum_store::{Batch, Store, StoreError};

use super::StateMachine;
use crate::exchange::Accounts;
use crate::follow::Following;
use crate::records::Write;
use crate::site::chain::{Chain, checkpoint_key, checkpoints};
use crate::state::{CONFIGURATION_KEY, ClusterState, STATE_KEY};

/// What a new cluster begins with, beside the keys, history, leases, users and sessions of the old one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Founding {
    /// The encoded configuration.
    pub configuration: Bytes,
    /// The records of members that have not started yet, so that they find each other.
    pub members: Vec<MemberRecord>,
    /// Whether the alarms of the old cluster stay active.
    pub keeps_alarms: bool,
    /// Added to the revision. Unless it is 0, the whole history is compacted.
    pub revision_bump: Revision,
    /// The limit on the length of keys is raised to this, in bytes.
    pub key_bytes_min: u64,
    /// Set if the new cluster is a standby. Whether the old one was is forgotten.
    pub following: Option<Following>,
}

impl<S: Store> StateMachine<S> {
    /// Makes this state the beginning of another cluster: keys, history and sessions stay, and who the members were is
    /// forgotten. Nobody reads it meanwhile. Equal states and arguments give equal results.
    ///
    /// # Panics
    /// If the bump is negative, or overflows the revision.
    pub fn found(&mut self, founding: &Founding) -> Result<(), StoreError> {
        let old = Arc::clone(&self.core.cluster);
        let mut writes = old.forget();
        let mut cluster = ClusterState {
            next_member: old.next_member,
            settings: old.settings,
            feature_level: old.feature_level,
            quotas: old.quotas,
            ..ClusterState::default()
        };
        cluster.settings.key_bytes_max = cluster.settings.key_bytes_max.max(founding.key_bytes_min);
        for (alarm, member) in old.alarms.iter().filter(|_| founding.keeps_alarms) {
            cluster.set_alarm(*alarm, *member, true, &mut writes);
        }
        for member in &founding.members {
            cluster.add_member(member, &mut writes);
        }
        writes.push(cluster.record());
        writes.push((CONFIGURATION_KEY, Some(founding.configuration.clone())));
        writes.push(Following::record(founding.following.as_ref()));
        self.core.parts.take(&mut writes);
        self.forget_site(&mut writes)?;
        self.core.following = founding.following.clone().map(Arc::new);
        let state = &mut self.core.state;
        if founding.revision_bump != 0 {
            let bumped = state.revision.checked_add(founding.revision_bump);
            let bumped = bumped.filter(|bumped| *bumped > state.revision);
            state.revision = bumped.expect("a bump raises the revision");
            state.compacted = state.revision;
            writes.push((STATE_KEY, Some(state.encode(cluster.feature_level))));
        }
        let mark = state.index;
        self.core.cluster = Arc::new(cluster);
        self.core.configuration = founding.configuration.clone();
        self.store.write(Batch { writes, mark })?;
        self.cluster_version += 1;
        self.publish();
        Ok(())
    }

    /// Replaces the users and roles of a state that is about to begin another cluster. Nobody reads it meanwhile.
    pub fn replace_accounts(&mut self, accounts: &Accounts) -> Result<(), StoreError> {
        let mut writes = Vec::new();
        // No member has a token of this state yet.
        let auth = self.core.auth.replaced(accounts, &mut writes, &mut Vec::new());
        self.core.auth = Arc::new(auth);
        let mark = self.core.state.index;
        self.store.write(Batch { writes, mark })?;
        self.publish();
        Ok(())
    }

    /// A restored cluster has a history of its own, which no standby of the old one may continue.
    fn forget_site(&mut self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
        let following = self.core.following.as_deref();
        let Some(mut site) = following.and_then(|following| following.site.clone()) else {
            return Ok(());
        };
        self.core.drop_staged(&mut site);
        writes.append(&mut self.core.writes);
        self.core.chain = None;
        self.shared.backlog.clear();
        writes.push(Chain::record(None));
        for checkpoint in checkpoints(&self.store.view(), 0) {
            writes.push((checkpoint_key(checkpoint?.revision), None));
        }
        Ok(())
    }
}
