//! Leases: their keys are deleted unless the lease is renewed.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use crate::call::Call;
use crate::proto::{EtcdError, etcd};
use crate::shared::to_the_end;
use crate::{Client, Error};

/// Limit on the random IDs that are remembered.
const RANDOM_IDS_MAX: usize = 64;

/// The last lease IDs that this client drew at random. No other program uses them, so a second grant or revocation of
/// such a lease changes nothing, and needs no session.
#[derive(Debug, Default)]
pub(crate) struct RandomIds(Mutex<VecDeque<i64>>);

impl RandomIds {
    pub(crate) fn draw(&self) -> i64 {
        let id = fastrand::i64(1..);
        let mut ids = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ids.truncate(RANDOM_IDS_MAX - 1);
        ids.push_front(id);
        id
    }

    fn contains(&self, id: i64) -> bool {
        let ids = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ids.contains(&id)
    }
}

impl Client {
    /// Grants a lease of `ttl_s` seconds. With `id` 0, the client chooses an ID. The answer has the actual TTL, because
    /// the cluster has a minimum. The lease is not renewed; that of [`Client::lease`] is.
    ///
    /// If the future is dropped, the lease may be granted all the same. It ends after its TTL.
    ///
    /// # Errors
    /// As for every write: see [`Error`].
    pub async fn lease_grant(&self, ttl_s: i64, id: i64) -> Result<etcd::LeaseGrantResponse, Error> {
        // The client chooses the ID, so that all attempts send the same request.
        let id = if id == 0 { self.inner.random_ids.draw() } else { id };
        let request = etcd::LeaseGrantRequest { ttl: ttl_s, id };
        let path = "/etcdserverpb.Lease/LeaseGrant";
        if !self.inner.random_ids.contains(id) {
            return self.write(path, request).await;
        }
        match self.write_idempotent(path, request).await {
            // An attempt of this call granted it, but the answer was lost.
            (Err(error), true) if error.is(EtcdError::AlreadyExists) => {
                let granted = self.lease_time_to_live(id, false).await?;
                Ok(etcd::LeaseGrantResponse {
                    header: granted.header,
                    id,
                    ttl: granted.granted_ttl,
                    error: String::new(),
                })
            }
            (result, _) => result,
        }
    }

    /// Ends a lease and deletes its keys, in one revision.
    ///
    /// The call is carried out even if its future is dropped, as long as the runtime lives.
    ///
    /// # Errors
    /// As for every write: see [`Error`].
    pub async fn lease_revoke(&self, id: i64) -> Result<etcd::LeaseRevokeResponse, Error> {
        let client = self.clone();
        to_the_end(async move { client.revoke(id).await }).await
    }

    async fn revoke(&self, id: i64) -> Result<etcd::LeaseRevokeResponse, Error> {
        let request = etcd::LeaseRevokeRequest { id };
        let path = "/etcdserverpb.Lease/LeaseRevoke";
        if !self.inner.random_ids.contains(id) {
            return self.write(path, request).await;
        }
        match self.write_idempotent(path, request).await {
            // An attempt of this call ended it, but the answer was lost.
            (Err(error), true) if error.is(EtcdError::LeaseNotFound) => {
                let found = self.lease_time_to_live(id, false).await;
                let header = found.ok().and_then(|found| found.header);
                Ok(etcd::LeaseRevokeResponse { header })
            }
            (result, _) => result,
        }
    }

    /// Renews a lease once. The answer's TTL is 0 if the lease does not exist.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn lease_keep_alive(&self, id: i64) -> Result<etcd::LeaseKeepAliveResponse, Error> {
        let request = etcd::LeaseKeepAliveRequest { id };
        let call = Call::on_a_stream("/etcdserverpb.Lease/LeaseKeepAlive", request);
        self.read_call(&call).await
    }

    /// The remaining time of a lease in seconds; -1 if it does not exist. With `keys`, the answer lists its keys.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<etcd::LeaseTimeToLiveResponse, Error> {
        let request = etcd::LeaseTimeToLiveRequest { id, keys };
        self.read("/etcdserverpb.Lease/LeaseTimeToLive", request).await
    }

    /// All leases that the answering member knows.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn leases(&self) -> Result<etcd::LeaseLeasesResponse, Error> {
        let request = etcd::LeaseLeasesRequest {};
        self.read("/etcdserverpb.Lease/LeaseLeases", request).await
    }
}
