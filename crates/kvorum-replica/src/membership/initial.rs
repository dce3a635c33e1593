//! Lists initial members with their names and addresses before they first start. Installers look for a machine in that list.

use kvorum_model::{Command, MemberRecord};
use kvorum_raft::Micros;

use crate::replica::{Context, Replica};

/// A member of an older version would give a listed voter's ID to any empty directory of that name, even if the voter has run.
const FIRST_LEVEL: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct InitialMembers {
    /// The records from this member's options that the cluster may still lack.
    unlisted: Vec<MemberRecord>,
    propose_at: Micros,
}

impl Replica {
    /// Sets the initial members from this member's options. Their records have no incarnation, so they never replace one that a
    /// member has published.
    pub fn expect_initial_members(&mut self, mut records: Vec<MemberRecord>) {
        records.retain(|record| record.id != self.id());
        self.membership.initial.unlisted = records;
    }

    pub(super) fn list_initial_members(&mut self, context: &mut Context<'_>) {
        let initial = &self.membership.initial;
        let is_due = !initial.unlisted.is_empty() && context.now >= initial.propose_at;
        if !is_due || self.cluster.feature_level < FIRST_LEVEL || !self.is_current_leader() {
            return;
        }

        // An operator may have added the machine again, and names and addresses must stay unique.
        let is_listed = |record: &MemberRecord| {
            self.cluster.members.values().any(|known| {
                let has_address = known
                    .peer_addresses
                    .iter()
                    .any(|address| record.peer_addresses.contains(address));
                known.id == record.id || known.name == record.name || has_address
            })
        };
        let configuration = self.raft.latest_configuration();
        let initial = &mut self.membership.initial;
        initial
            .unlisted
            .retain(|record| configuration.contains(record.id) && !is_listed(record));
        initial.propose_at = context.now + 2 * self.options.raft.election_timeout;
        let commands: Vec<_> = initial
            .unlisted
            .iter()
            .cloned()
            .map(Command::PublishMember)
            .collect();
        if !commands.is_empty() {
            self.propose_internal(context, commands);
        }
    }
}
