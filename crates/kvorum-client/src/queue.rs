//! Locks and elections. They wait without a time limit: after a lost connection, the client reconnects, and the lease
//! still has its key.

use bytes::Bytes;
use tokio::time::Instant;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use crate::call::{Backoff, Call, LOGINS_MAX, answer};
use crate::claim::Progress;
use crate::error::{Verdict, describe, judge, rejected, restored};
use crate::proto::election::election_client::ElectionClient;
use crate::proto::{EtcdError, election, lock};
use crate::routing::{Access, Redirect, Route};
use crate::shared::{Source, Steps, to_the_end};
use crate::{Client, Error, KeyValue};

impl Client {
    /// Waits until the lease holds the lock `name`, without a deadline. With `lease` 0, the call creates a lease of 60
    /// seconds, which is not renewed. [`Client::acquire`] also renews the lease and fences writes. Others can
    /// delete the key while the lease lives: [`Client::key_deleted`] waits for that.
    ///
    /// Dropping the future, for example by a timeout, cancels the call. If the lease waits for the lock or holds it by
    /// then, its key is deleted in the background. A lease that was created for the call is revoked. This needs a
    /// server and this runtime. If the process ends before, the lock is free when the lease expires, so choose a short
    /// TTL. A later call with the same name and lease waits until the release is done. If the lease held the lock
    /// before this call, it keeps the lock.
    ///
    /// Clones of a client order their calls and releases. Separate clients do not: a release of one deletes the key
    /// that another has just acquired with the same name and lease. Give each client its own lease.
    ///
    /// # Errors
    /// [`Error::Rejected`], for example if the lease does not exist or expires in the meantime.
    pub async fn lock(&self, name: impl Into<Bytes>, lease: i64) -> Result<lock::LockResponse, Error> {
        let call = |name, lease| Call::new("/v3lockpb.Lock/Lock", lock::LockRequest { name, lease });
        answer(self.claim(name.into(), lease, Box::new(call)).await?)
    }

    /// Releases a lock. `key` is what [`Client::lock`] answered.
    ///
    /// The call is carried out even if its future is dropped, as long as the runtime lives.
    ///
    /// # Errors
    /// As for every write: see [`Error`]. After [`Error::Unknown`], the request may still be applied later, so do not
    /// take the same lock with the same lease again: revoke the lease.
    pub async fn unlock(&self, key: impl Into<Bytes>) -> Result<lock::UnlockResponse, Error> {
        let request = lock::UnlockRequest { key: key.into() };
        let client = self.clone();
        to_the_end(async move { client.write("/v3lockpb.Lock/Unlock", request).await }).await
    }

    /// Waits until the lease leads the election `name`, without a deadline, and proclaims `value` then.
    ///
    /// Dropping the future cancels the call, as described at [`Client::lock`]. The same applies to `lease` 0.
    ///
    /// # Errors
    /// [`Error::Rejected`], for example if the lease does not exist or expires in the meantime.
    pub async fn campaign(
        &self,
        name: impl Into<Bytes>,
        lease: i64,
        value: impl Into<Bytes>,
    ) -> Result<election::CampaignResponse, Error> {
        let value = value.into();
        let call = |name, lease| {
            let request = election::CampaignRequest { name, lease, value };
            Call::new("/v3electionpb.Election/Campaign", request)
        };
        answer(self.claim(name.into(), lease, Box::new(call)).await?)
    }

    /// Changes the leader's value.
    ///
    /// # Errors
    /// As for every write, see [`Error`]; [`Error::Rejected`] if the caller no longer leads.
    pub async fn proclaim(
        &self,
        leader: election::LeaderKey,
        value: impl Into<Bytes>,
    ) -> Result<election::ProclaimResponse, Error> {
        let request = election::ProclaimRequest {
            leader: Some(leader),
            value: value.into(),
        };
        self.write("/v3electionpb.Election/Proclaim", request).await
    }

    /// Resigns the leadership.
    ///
    /// The call is carried out even if its future is dropped, as long as the runtime lives.
    ///
    /// # Errors
    /// As for [`Client::unlock`].
    pub async fn resign(&self, leader: election::LeaderKey) -> Result<election::ResignResponse, Error> {
        let request = election::ResignRequest { leader: Some(leader) };
        let client = self.clone();
        to_the_end(async move { client.write("/v3electionpb.Election/Resign", request).await }).await
    }

    /// The key and value of the leader of the election `name`, or of the holder of that lock. `None` if there is none.
    ///
    /// # Errors
    /// As for every read: see [`Error`].
    pub async fn leader(&self, name: impl Into<Bytes>) -> Result<Option<KeyValue>, Error> {
        let request = election::LeaderRequest { name: name.into() };
        match self.read("/v3electionpb.Election/Leader", request).await {
            Ok(election::LeaderResponse { kv, .. }) => Ok(kv),
            Err(Error::Rejected { message, .. }) if EtcdError::NoElectionLeader.is_in(&message) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The leader of the election `name` and its value, now and at each change.
    pub fn observe(&self, name: impl Into<Bytes>) -> Observer {
        Observer(Steps::new(Observing {
            client: self.clone(),
            name: name.into(),
            stream: None,
            seen: None,
            is_new_stream: false,
            backoff: Backoff::new(),
            failed: false,
            logins: 0,
        }))
    }

    /// Sends a call that waits for others. Sending it again with the same lease keeps the place in the queue.
    pub(crate) async fn wait(&self, call: &Call, lease: i64, progress: &Progress) -> Result<Bytes, Error> {
        let (mut started, mut backoff, mut logins) = (Instant::now(), Backoff::new(), 0);
        while !progress.is_abandoned() {
            let sent = Instant::now();
            let send = async |channel, head| match progress.may_send() {
                true => call.send(channel, head).await,
                false => Err(Status::unavailable("the caller gave up")),
            };
            let status = match self.attempt_to_wait(Access::Write, send).await {
                Ok((_, answer)) => {
                    self.note_attempt(started, None);
                    return Ok(answer);
                }
                Err(status) => status,
            };
            // The server and the login worked for as long as the call waited.
            if sent.elapsed() > self.attempt_timeout() {
                started = Instant::now();
                logins = 0;
            }
            if self.is_to_log_in(&status, &mut logins) {
                continue;
            }
            match judge(&status) {
                // The server deleted the key of a lost connection, perhaps after another connection had found the key
                // again.
                Verdict::Refused if EtcdError::LockExpired.is_in(status.message()) => {
                    match self.lease_time_to_live(lease, false).await {
                        Ok(lease) if lease.ttl < 0 => return Err(rejected(&status)),
                        Err(error @ Error::Rejected { .. }) => return Err(error),
                        Ok(_) | Err(_) => {}
                    }
                }
                Verdict::Refused | Verdict::Unimplemented | Verdict::Elsewhere => {
                    return Err(rejected(&status));
                }
                _ => {}
            }
            self.note_endless_attempt(started, Some(&describe(&status)));
            tokio::time::sleep(backoff.next()).await;
        }
        Err(Error::Unavailable {
            message: "the caller gave up".to_owned(),
        })
    }

    /// Whether a call that failed with `status` must be sent again with another login. `logins` counts consecutive
    /// logins: a call that waits for long may outlive many tokens.
    fn is_to_log_in(&self, status: &Status, logins: &mut usize) -> bool {
        let again = *logins < LOGINS_MAX && self.relogin(status.message()).is_some();
        *logins = if again { *logins + 1 } else { 0 };
        again
    }

    /// Makes one attempt, and returns its route with the answer.
    async fn attempt_to_wait<A>(
        &self,
        access: Access,
        send: impl AsyncFnOnce(Channel, Request<()>) -> Result<A, Status>,
    ) -> Result<(Route, A), Status> {
        let route = self
            .route(access, self.attempt_timeout())
            .await
            .map_err(Status::unavailable)?;
        let endpoint = self.inner.endpoints.at(route.position);
        let channel = endpoint
            .channel(self.attempt_timeout())
            .await
            .inspect_err(|_| self.inner.endpoints.failed(route.position))
            .map_err(Status::unavailable)?;

        let mut head = route.request(());
        // Without a leader, the member then ends the call instead of letting it wait.
        head.metadata_mut()
            .insert("hasleader", AsciiMetadataValue::from_static("true"));
        let signed = self.sign(&channel, self.attempt_timeout(), &mut head).await;
        let answer = match signed {
            Ok(()) => self.while_routed(route, send(channel, head)).await,
            Err(status) => Err(status),
        };
        let status = match answer {
            Ok(answer) => return Ok((route, answer)),
            Err(status) => status,
        };

        let status = match self.redirect(route, &status, self.attempt_timeout()).await {
            Some(Redirect::FirstContact) => return Err(status),
            Some(Redirect::Retry) => Status::unavailable(status.message()),
            Some(Redirect::TryOthers) | None => status,
        };
        if judge(&status) != Verdict::Refused {
            self.inner.endpoints.failed(route.position);
        }
        if std::error::Error::source(&status).is_some() {
            endpoint.disconnect();
        }
        Err(status)
    }
}

/// Follows an election. It connects when its first item is requested, and reconnects when necessary.
#[derive(Debug)]
pub struct Observer(Steps<Observing>);

#[derive(Debug)]
struct Observing {
    client: Client,
    name: Bytes,
    stream: Option<(Route, Streaming<election::LeaderResponse>)>,
    /// The last delivered key.
    seen: Option<KeyValue>,
    /// Whether the stream has yet to deliver its first answer, which is a linearizable read.
    is_new_stream: bool,
    backoff: Backoff,
    /// The last attempt failed, so a pause comes before the next one.
    failed: bool,
    /// Logins since the last answer of the server.
    logins: usize,
}

impl Observer {
    /// The next leader, or its next value. Changes without a connection may be skipped: then the current state comes
    /// next.
    ///
    /// Dropping the future loses nothing, not even a connection that is being opened: the next call continues from
    /// there.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the server refuses the observer. After an error, the next call tries again, and waits
    /// before it does.
    pub async fn next(&mut self) -> Result<election::LeaderResponse, Error> {
        self.0.next().await
    }
}

impl Source for Observing {
    type Item = Result<election::LeaderResponse, Error>;

    async fn step(&mut self) -> Self::Item {
        let mut started = Instant::now();
        loop {
            let status = match &mut self.stream {
                Some((route, stream)) => match self.client.while_routed(*route, stream.message()).await {
                    Ok(Some(answer)) => {
                        self.client.note_attempt(started, None);
                        self.logins = 0;
                        // A cluster that was recreated or restored may be at lower revisions.
                        let is_news = match std::mem::take(&mut self.is_new_stream) {
                            true => answer.kv != self.seen,
                            false => succession(answer.kv.as_ref()) > succession(self.seen.as_ref()),
                        };
                        if is_news {
                            self.seen.clone_from(&answer.kv);
                            return Ok(answer);
                        }
                        continue;
                    }
                    ended => {
                        self.client.inner.endpoints.failed(route.position);
                        self.stream = None;
                        // The connection worked until now.
                        started = Instant::now();
                        ended
                            .err()
                            .unwrap_or_else(|| Status::unavailable("the server ended the stream"))
                    }
                },
                None => {
                    if std::mem::take(&mut self.failed) {
                        tokio::time::sleep(self.backoff.next()).await;
                    }
                    let request = election::LeaderRequest {
                        name: self.name.clone(),
                    };
                    let open = async |channel, head: Request<()>| {
                        let request = head.map(|()| request);
                        let opened = ElectionClient::new(channel).observe(request).await;
                        opened.map(Response::into_inner).map_err(restored)
                    };
                    match self.client.attempt_to_wait(Access::Read, open).await {
                        Ok((route, stream)) => {
                            self.client.note_attempt(started, None);
                            self.is_new_stream = true;
                            self.stream = Some((route, stream));
                            continue;
                        }
                        Err(status) => status,
                    }
                }
            };
            let status = restored(status);
            if self.client.is_to_log_in(&status, &mut self.logins) {
                continue;
            }
            self.failed = true;
            if matches!(
                judge(&status),
                Verdict::Refused | Verdict::Unimplemented | Verdict::Elsewhere
            ) {
                return Err(rejected(&status));
            }
            self.client
                .note_endless_attempt(started, Some(&describe(&status)));
        }
    }
}

/// Orders the keys of leaders. The mod revision alone does not: the next leader may have written its key before the last
/// proclamation of this one.
fn succession(key: Option<&KeyValue>) -> Option<(i64, i64)> {
    key.map(|key| (key.create_revision, key.mod_revision))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_tell_what_the_code_does_not() {
        let check = |text: &str, expected: Verdict| {
            assert_eq!(judge(&restored(Status::unknown(text))), expected, "{text}");
        };
        check("etcdserver: requested lease not found", Verdict::Refused);
        check("election: no leader", Verdict::Refused);
        check("mutex: session is expired", Verdict::Refused);
        check(
            "etcdserver: request timed out, possibly due to previous leader failure",
            Verdict::Unknown,
        );
        let stopped = Status::unavailable("etcdserver: server stopped");
        assert_eq!(judge(&restored(stopped)), Verdict::Unknown);
    }
}
