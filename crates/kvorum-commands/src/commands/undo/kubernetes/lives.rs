//! What happened to each key after `--since`. A *life* lasts from an object's creation, or from `--since`, to its deletion.
//!
//! Kubernetes deletes a pod, or an object with finalizers, in two steps: it *marks* the object with a `deletionTimestamp`,
//! and removes the key later. A marked value is of no use to an undo, because Kubernetes would finish its deletion again.
//! Helm likewise marks the record of a release, with a label.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_client::proto::v1::Version;

use super::object::{Metadata, UNINSTALLING};

/// One value of an object.
#[derive(Clone)]
pub struct ObjectState {
    pub revision: i64,
    /// 0 if it is not known.
    pub time_ms: u64,
    pub value: Bytes,
    /// `None` if the value is opaque.
    pub metadata: Option<Metadata>,
}

impl ObjectState {
    pub fn is_marked(&self) -> bool {
        self.metadata.as_ref().is_some_and(Metadata::is_marked)
    }

    pub fn release_status(&self) -> Option<&str> {
        self.metadata.as_ref()?.release_status()
    }

    pub fn is_uninstalled(&self) -> bool {
        self.metadata.as_ref().is_some_and(Metadata::is_uninstalled)
    }
}

pub struct Life {
    /// At least one state, the oldest first.
    pub states: Vec<ObjectState>,
    /// The revision that deleted the key.
    pub end: Option<i64>,
}

impl Life {
    /// The state that marked the object. In a deleted opaque object, any change may have been the mark, so the first one counts.
    pub fn mark(&self) -> Option<&ObjectState> {
        let by_kubernetes = self.states.iter().find(|state| match &state.metadata {
            Some(metadata) => metadata.is_marked(),
            None => self.end.is_some() && state.revision > self.states[0].revision,
        });
        self.uninstallation().or(by_kubernetes)
    }

    /// The state with which `helm uninstall` began, unless Helm has taken the release up again.
    pub fn uninstallation(&self) -> Option<&ObjectState> {
        let installed = self.states.iter().rposition(|state| !state.is_uninstalled());
        let later = &self.states[installed.map_or(0, |at| at + 1)..];
        later
            .iter()
            .find(|state| state.release_status() == Some(UNINSTALLING))
    }

    /// The revision at which the deletion began.
    pub fn deletion(&self) -> Option<i64> {
        self.mark().map(|mark| mark.revision).or(self.end)
    }

    /// The state just before a revision, if the object existed then and was not marked.
    pub fn intact_before(&self, revision: i64) -> Option<&ObjectState> {
        let state = self.states.iter().rfind(|state| state.revision < revision)?;
        let is_marked =
            state.is_marked() || self.uninstallation().is_some_and(|mark| mark.revision < revision);
        (!is_marked && self.end.is_none_or(|end| end >= revision)).then_some(state)
    }
}

#[derive(Default)]
pub struct Lives {
    pub since: i64,
    /// Deletions that began after this revision are no part of the accident.
    pub until: i64,
    /// The last revision that the source has.
    pub last: i64,
    /// At least the keys that changed, each with its lives in their order.
    pub keys: BTreeMap<Bytes, Vec<Life>>,
    /// Each change of this key may begin the deletion of all other keys.
    namespace_key: Bytes,
    /// The latest revision at which the accident may have begun.
    possible_beginning: i64,
}

impl Lives {
    pub fn new(namespace_key: Bytes, since: i64) -> Lives {
        Lives {
            since,
            until: since,
            last: since,
            namespace_key,
            ..Lives::default()
        }
    }

    pub fn of(&self, key: &[u8]) -> &[Life] {
        self.keys.get(key).map_or(&[], Vec::as_slice)
    }

    /// The keys that exist at the end of the known changes.
    pub fn living_keys(&self) -> impl Iterator<Item = &Bytes> {
        let living = self
            .keys
            .iter()
            .filter(|(_, lives)| lives.last().is_some_and(|life| life.end.is_none()));
        living.map(|(key, _)| key)
    }

    /// Adds the next change. If a key existed at `--since`, its version of that time must precede its first change.
    pub fn add(&mut self, version: &Version) {
        let metadata = Metadata::of(&version.value);
        let is_mark = metadata
            .as_ref()
            .is_some_and(|metadata| metadata.is_marked() || metadata.is_uninstalled());
        if version.deleted || is_mark || version.key == self.namespace_key {
            self.possible_beginning = self.possible_beginning.max(version.revision);
        }
        // Keys and values are copied, because they share their memory with a whole page.
        let lives = self.keys.entry(Bytes::copy_from_slice(&version.key)).or_default();
        let current = lives.last_mut().filter(|life| life.end.is_none());
        if version.deleted {
            if let Some(life) = current {
                life.end = Some(version.revision);
            }
            return;
        }

        let state = ObjectState {
            revision: version.revision,
            time_ms: version.time_ms,
            value: Bytes::copy_from_slice(&version.value),
            metadata,
        };
        if let Some(life) = current {
            if !life.states.last().is_some_and(ObjectState::is_marked) {
                // A Lease changes every few seconds, so the states that no plan can choose are dropped.
                if life.states.len() > 2 && !state.is_marked() {
                    life.states
                        .pop_if(|previous| previous.revision > self.possible_beginning);
                }
                life.states.push(state);
                return;
            }
            if state.metadata.as_ref().is_none_or(Metadata::is_marked) {
                return;
            }
            // Kubernetes never removes a mark, so somebody has written an old value into the store.
            life.end = Some(version.revision);
        }
        lives.push(Life {
            states: vec![state],
            end: None,
        });
    }
}
