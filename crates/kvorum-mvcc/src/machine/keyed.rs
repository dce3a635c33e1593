//! Applies the entries that concern [idempotency keys](crate::idempotency).

use kvorum_model::limits::IDEMPOTENCY_KEY_MS;
use kvorum_model::{Caller, Command, Error, IdempotencyKey, Reply};
use kvorum_store::{StoreError, View};

use super::core::Core;
use crate::features::IDEMPOTENCY_KEYS;
use crate::follow::Phase;
use crate::idempotency::{Kept, KeyId, Owner, Place};
use crate::layout::corrupt;
use crate::outcome;
use crate::sessions::{Admission, Ran};
use crate::site::Handover;

/// Each keyed write removes up to so many expired keys, so a busy table needs no housekeeping.
const EXPIRED_PER_WRITE: usize = 4;
/// The same for [`Command::ExpireIdempotencyKeys`]. All later entries wait for it.
const EXPIRED_PER_ENTRY: usize = 4096;

impl<V: View> Core<V> {
    /// Decides about a keyed write. A known key is answered also when no new write could run, such as for lack of space.
    pub(super) fn admit_keyed(
        &mut self,
        owner: Owner,
        key: &IdempotencyKey,
        caller: Option<&Caller>,
        command: &Command,
    ) -> Result<Admission, StoreError> {
        if !self.cluster.has(IDEMPOTENCY_KEYS) {
            return Ok(Admission::Refused(Error::FeatureLevelTooLow));
        }
        // A sealed site has handed its keys over, or is about to.
        if self.is_following() {
            return Ok(Admission::Refused(Error::PermissionDenied));
        }
        let (keys, time_ms) = (&mut self.idempotency_keys, self.state.time_ms);
        keys.expire(time_ms, EXPIRED_PER_WRITE, &mut self.writes);
        let Some(place) = keys.place_of(KeyId::of(owner, key)) else {
            let admitted = keys.admit(owner, key.keys_max, time_ms);
            return Ok(admitted.map_or_else(Admission::Refused, |()| Admission::Run));
        };

        if let Err(error) = self.auth.check_entry(caller, command, &self.leases) {
            return Ok(Admission::Refused(error));
        }
        let kept = self.kept_at(place)?;
        if kept.request != key.request {
            return Ok(Admission::Refused(Error::IdempotencyKeyReused));
        }
        kept.replay().map(Admission::Again)
    }

    fn kept_at(&self, place: Place) -> Result<Kept, StoreError> {
        let key = place.key();
        let in_batch = || {
            self.writes
                .iter()
                .rfind(|(written, _)| *written == key)?
                .1
                .clone()
        };
        let record = self.view.get(&key)?.or_else(in_batch);
        Kept::decode(&record.ok_or_else(|| corrupt("an idempotency key has no record"))?)
    }

    /// Records what has come of a write that [`Core::admit_keyed`] let run, unless a retry may fare better.
    pub(super) fn keep_keyed(&mut self, owner: Owner, key: &IdempotencyKey, ran: &Ran) {
        if ran.result.as_ref().is_err_and(|refusal| !key.keeps(refusal)) {
            return;
        }
        let place = Place {
            expires_ms: self.state.time_ms.saturating_add(IDEMPOTENCY_KEY_MS),
            id: KeyId::of(owner, key),
        };
        let kept = Kept {
            owner,
            request: key.request,
            revision: ran.revision,
            outcome: outcome::encode_outline(&ran.result),
        };
        self.idempotency_keys.keep(place, &kept, &mut self.writes);
    }

    pub(super) fn expire_idempotency_keys(&mut self) -> Reply {
        self.idempotency_keys
            .expire(self.state.time_ms, EXPIRED_PER_ENTRY, &mut self.writes);
        Reply::Done
    }

    /// Takes keys of the source. They replace those of an earlier handover.
    pub(super) fn take_handover(&mut self, handover: &Handover) {
        let (keys, time_ms) = (&mut self.idempotency_keys, self.state.time_ms);
        let after = |left_ms: u64| time_ms.saturating_add(left_ms.min(IDEMPOTENCY_KEY_MS));
        for key in &handover.keys {
            let place = Place {
                expires_ms: after(key.left_ms),
                id: key.id,
            };
            keys.remove(key.id, &mut self.writes);
            keys.keep(place, &key.kept, &mut self.writes);
        }
        if handover.missing_ms > 0 {
            keys.note_missing(after(handover.missing_ms), &mut self.writes);
        }
    }

    /// The cluster has just reached the level of idempotency keys. If it has taken over the writes before, or is about to, it got no
    /// keys from the old primary, which may have had some.
    #[cold]
    pub(super) fn begin_idempotency_keys(&mut self) {
        let Some(following) = self.following.as_deref() else {
            return;
        };
        let Some(site) = &following.site else { return };
        let taken_over_ms = match following.proof.time_ms {
            _ if following.phase == Phase::Promoting => self.state.time_ms,
            _ if !site.role.is_source() || !site.lineage.has_switched() => return,
            // A change of the role has erased the proof.
            0 => self.state.time_ms,
            // The last proof came after the seal of the old primary.
            proved_ms => proved_ms,
        };
        self.idempotency_keys
            .note_missing(taken_over_ms.saturating_add(IDEMPOTENCY_KEY_MS), &mut self.writes);
    }
}
