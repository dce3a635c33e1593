//! Finds the holder of a lock without a scan of its queue.
//!
//! The index counts the keys of a queue, and a single key is its own holder. Of several keys, the member's
//! mirror knows the oldest. The mirror may be behind, but a key that was the oldest stays so until
//! it is deleted, which one read shows.

use kvorum_model::{KeyRange, KeyValue, RangeRequest, RangeResponse, Revision};
use tonic::Status;

use super::{Freshness, Place, Queue};
use crate::member::access::mirror::Subscription;
use crate::member::access::reads::Answered;
use crate::memory::budget::Held;

/// Who holds a lock, or leads an election.
pub struct Holder {
    /// The oldest key; `None` if the lock is free.
    pub record: Option<KeyValue>,
    /// The revision at which the record was read.
    pub revision: Revision,
    /// The number of the other keys.
    pub waiters: i64,
    /// The memory of the record.
    pub held: Option<Held>,
}

impl Holder {
    fn of(Answered { mut seen, held }: Answered<RangeResponse>, keys: i64) -> Holder {
        Holder {
            record: seen.answer.kvs.pop(),
            revision: seen.revision,
            waiters: (keys - 1).max(0),
            held,
        }
    }
}

impl Queue {
    /// Reads the holder with its value.
    pub async fn holder(&self, freshness: Freshness) -> Result<Holder, Status> {
        self.read_holder(freshness, false).await
    }

    /// The holder's place; `None` if the lock is free.
    pub async fn oldest(&self) -> Result<Option<Place>, Status> {
        let holder = self.read_holder(Freshness::Current, true).await?;
        Ok(holder.record.as_ref().map(Place::of))
    }

    async fn read_holder(&self, mut freshness: Freshness, keys_only: bool) -> Result<Holder, Status> {
        let (mut subscription, mut oldest) = (None::<Subscription>, None::<Place>);
        loop {
            let glance = self.glance(freshness, keys_only).await?;
            let keys = glance.seen.answer.count;
            if keys <= 1 {
                return Ok(Holder::of(glance, keys));
            }
            freshness = Freshness::Since(glance.seen.revision);
            drop(glance);

            if let Some(oldest) = &oldest {
                let found = self.find(oldest, freshness, keys_only).await?;
                if !found.seen.answer.kvs.is_empty() {
                    return Ok(Holder::of(found, keys));
                }
            }
            // A mirror that was asked before these reads, and that they contradict, has yet to change.
            let subscription = match &mut subscription {
                None => subscription.insert(self.subscribe(None)?),
                Some(behind) => {
                    behind.changed().await;
                    behind
                }
            };
            oldest = subscription.oldest_since(0).await?;
        }
    }

    /// Counts the keys, and reads the first by name. The cost does not depend on their number.
    pub(super) async fn glance(
        &self,
        freshness: Freshness,
        keys_only: bool,
    ) -> Result<Answered<RangeResponse>, Status> {
        let request = RangeRequest {
            range: self.name.keys().clone(),
            limit: 1,
            keys_only,
            ..RangeRequest::default()
        };
        self.read(request, freshness).await
    }

    /// Reads the key of a place. The answer has no record if the key was deleted, even if it was created again.
    pub(super) async fn find(
        &self,
        place: &Place,
        freshness: Freshness,
        keys_only: bool,
    ) -> Result<Answered<RangeResponse>, Status> {
        let request = RangeRequest {
            range: KeyRange::point(place.key.clone()),
            max_create_revision: place.create_revision,
            keys_only,
            ..RangeRequest::default()
        };
        self.read(request, freshness).await
    }
}
