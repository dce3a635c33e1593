//! What each [`Setting`] does to the [`ClusterState`], and where it is stored.
//!
//! The size, the sources of a standby and the quotas each have a record `m o | kind`. They count their changes, because a proposal
//! can reach the log after a later one. They stay through snapshots and a forced new cluster. A restored cluster has other members,
//! and keeps only the quotas.

use bytes::Bytes;
use kvorum_model::{Revision, Setting, limits};
use kvorum_store::{StoreError, View};

use crate::features::KEY_LIMIT_ONLY_RISES;
use crate::layout::{META, corrupt};
use crate::records::{Write, prefixed};
use crate::state::ClusterState;

const SETTING: u8 = b'o';

impl ClusterState {
    /// Applies a setting while the store is at `revision`.
    pub(crate) fn set(&mut self, setting: Setting, revision: Revision, writes: &mut Vec<Write>) {
        let own_record = (key_of(setting.kind()), Some(setting.encode()));
        match setting {
            Setting::KeyBytesMax(bytes) => {
                let is_new = self.uuid == 0 && revision == 1;
                let least = match self.has(KEY_LIMIT_ONLY_RISES) && !is_new {
                    true => self.settings.key_bytes_max,
                    false => 1,
                };
                self.settings.key_bytes_max = bytes.min(limits::KEY_BYTES_CEILING as u64).max(least);
                writes.push(self.record());
            }
            Setting::HistoryMs(ms) => {
                self.settings.history_ms = ms;
                writes.push(self.record());
            }
            // It stands in the state's record, which each batch writes.
            Setting::FeatureLevel(level) => self.feature_level = self.feature_level.max(level),
            Setting::Size(size) => {
                if self.size.is_none_or(|present| size > present) {
                    self.size = Some(size);
                    writes.push(own_record);
                }
            }
            Setting::StandbyOf(sources) => {
                let present = self.standby_of.as_ref();
                if present.is_none_or(|present| sources.changes > present.changes) {
                    self.standby_of = Some(sources);
                    writes.push(own_record);
                }
            }
            Setting::Quotas(quotas) => {
                if self.quotas.is_none_or(|present| quotas.changes > present.changes) {
                    self.quotas = Some(quotas);
                    writes.push(own_record);
                }
            }
        }
    }

    /// The keys of the stored settings that are about members. A restore erases them.
    pub(crate) fn member_setting_keys(&self) -> impl Iterator<Item = Bytes> {
        let size = self.size.is_some().then_some(Setting::SIZE);
        let standby_of = self.standby_of.is_some().then_some(Setting::STANDBY_OF);
        size.into_iter().chain(standby_of).map(key_of)
    }

    /// Reads the settings that have records of their own.
    pub(crate) fn load_settings(&mut self, view: &impl View) -> Result<(), StoreError> {
        for item in prefixed(view, &[META, SETTING]) {
            let (key, record) = item?;
            match Setting::decode(record) {
                Ok(setting) if key != key_of(setting.kind()) => {
                    return Err(corrupt("a setting's record has the key of another kind"));
                }
                Ok(Setting::Size(size)) => self.size = Some(size),
                Ok(Setting::StandbyOf(sources)) => self.standby_of = Some(sources),
                Ok(Setting::Quotas(quotas)) => self.quotas = Some(quotas),
                Ok(Setting::KeyBytesMax(_) | Setting::HistoryMs(_) | Setting::FeatureLevel(_)) | Err(_) => {
                    return Err(corrupt("a setting's record"));
                }
            }
        }
        Ok(())
    }
}

fn key_of(kind: u8) -> Bytes {
    Bytes::copy_from_slice(&[META, SETTING, kind])
}

#[cfg(test)]
mod tests {
    use kvorum_model::{AgreedSources, ClusterSize, Command, LogEntry, Origin, Quotas};
    use kvorum_store::{MemStore, Store};

    use super::*;
    use crate::{ApplyEntry, Founding, Options, Payload, StateMachine};

    #[test]
    fn first_of_two_concurrent_quotas_counts_and_survives_a_restore() {
        let quotas = |soft_quota_bytes| Quotas {
            changes: 1,
            quota_bytes: Some(10),
            soft_quota_bytes,
        };
        let size = ClusterSize {
            changes: 1,
            members: 3,
        };
        let settings = [
            Setting::Size(size),
            Setting::StandbyOf(AgreedSources::default()),
            Setting::Quotas(quotas(8)),
            Setting::Quotas(quotas(9)),
        ];
        let mut machine = StateMachine::open(MemStore::lazy(), Options::default()).unwrap();
        for (index, setting) in (1..).zip(settings) {
            let entry = LogEntry::new(Origin::default(), Command::ClusterSetting(setting));
            machine
                .apply(&[ApplyEntry {
                    index,
                    term: 1,
                    payload: Payload::Command(entry.encode()),
                }])
                .unwrap();
        }
        let stored =
            |machine: &StateMachine<MemStore>| ClusterState::load(&machine.store().view(), 1).unwrap();

        let restored = ClusterState {
            quotas: Some(quotas(8)),
            ..ClusterState::default()
        };
        let original = ClusterState {
            size: Some(size),
            standby_of: Some(AgreedSources::default()),
            ..restored.clone()
        };
        assert_eq!(*machine.cluster(), original);
        assert_eq!(stored(&machine), original);

        machine.found(&Founding::default()).unwrap();
        assert_eq!(*machine.cluster(), restored);
        assert_eq!(stored(&machine), restored);
    }
}
