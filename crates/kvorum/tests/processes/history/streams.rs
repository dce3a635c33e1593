//! Clients that list and then watch, use leases, and read the whole store.

use std::time::Duration;

use bytes::Bytes;
use kvorum_client::proto::etcd;
use kvorum_client::proto::etcd::response_op::Response;
use kvorum_client::proto::etcd::watch_request::RequestUnion;
use kvorum_client::proto::mvcc;
use kvorum_mvcc::MemStore;
use kvorum_testkit::check::timeline::{Call, Found, Read, Step};
use kvorum_testkit::check::{KeyRange, Kv, Received, Watcher};
use tokio::time::{sleep, timeout};

use super::keys::reading;
use super::methods::*;
use super::wire::Route;
use super::{RETRY_PAUSE, Worker, steps, written};
use crate::cluster::PATIENCE;

/// A watcher stops after this many messages, or this time.
const WATCH_MESSAGES: usize = 8;
const WATCH_TIME: Duration = Duration::from_millis(200);
/// Members are asked for the hash at multiples of this revision, so that several hash the same one.
const HASH_INTERVAL: u64 = 32;
/// Longer than any run, so that no lease expires.
const LEASE_TTL_S: i64 = 3600;

impl Worker {
    pub async fn use_streams(&mut self) -> Option<()> {
        match self.random.u8(..4) {
            0 => self.use_lease().await,
            1 => self.hash().await,
            _ => self.list_then_watch().await,
        }
    }

    /// The list and the watch may use different members.
    async fn list_then_watch(&mut self) -> Option<()> {
        let (route, range) = (self.route(), self.draw_range());
        let start_revision = self.list(route, range.clone()).await? + 1;
        let (key, range_end) = steps::bounds(&range);
        let create = RequestUnion::CreateRequest(etcd::WatchCreateRequest {
            key,
            range_end,
            start_revision: start_revision as i64,
            prev_kv: true,
            ..Default::default()
        });
        let requests = [create, RequestUnion::ProgressRequest(Default::default())];
        let requests = requests.map(|request| etcd::WatchRequest {
            request_union: Some(request),
        });
        let member = self.random.usize(..super::MEMBERS);
        let route = Route {
            member,
            ..self.route()
        };
        let mut watcher = Watcher::new(self.book().tick(), start_revision, range);
        let watch = async {
            let mut answers = self.wire.open(route, WATCH, requests.into()).await.ok()?;
            while watcher.received.len() < WATCH_MESSAGES {
                let answer: etcd::WatchResponse = answers.next().await.ok()??;
                let revision = steps::revision(answer.header);
                self.book().note_revision(revision);
                if answer.canceled {
                    break;
                } else if !answer.events.is_empty() {
                    self.book().note_use(route.path(WATCH));
                    answer.events.iter().for_each(|event| self.note_previous(event));
                    let events = answer.events.into_iter().map(steps::event);
                    watcher.received.push(Received::Events(events.collect()));
                } else if !answer.created {
                    watcher.received.push(Received::Progress(revision));
                }
            }
            Some(())
        };
        let ended = timeout(WATCH_TIME, watch).await;
        self.book().watchers.borrow_mut().push(watcher);
        ended.unwrap_or(Some(()))
    }

    /// Records the previous record of an event as a read at the revision before it.
    fn note_previous(&self, event: &mvcc::Event) {
        let (book, kv) = (self.book(), event.kv.as_ref().unwrap());
        let before = kv.mod_revision as u64 - 1;
        book.note_revision(before + 1);
        if event.prev_kv.is_some() || before >= book.compacted.get() {
            let read = reading(Read::new(KeyRange::single(kv.key.clone())), true);
            let number = book.invoke("prev_kv of an event".to_owned(), read);
            book.answer(
                number,
                before,
                true,
                vec![steps::complete(steps::kvs(event.prev_kv.clone()))],
            );
        }
    }

    pub async fn grant(&self, route: Route) -> Option<i64> {
        let request = etcd::LeaseGrantRequest {
            ttl: LEASE_TTL_S,
            id: 0,
        };
        let granted: etcd::LeaseGrantResponse = self.wire.call(route, LEASE_GRANT, request).await.ok()?;
        Some(granted.id)
    }

    /// Attaches two keys to a new lease, asks about the lease, and revokes it.
    async fn use_lease(&mut self) -> Option<()> {
        let (route, wire) = (self.route(), &self.wire);
        let id = self.grant(route).await?;
        let keys = ["a", "b"].map(|name| Bytes::from(format!("e/{id:x}/{name}")));
        for key in keys.clone() {
            let value = Bytes::from(self.book().unique());
            let request = etcd::PutRequest {
                key: key.clone(),
                value: value.clone(),
                lease: id,
                ..Default::default()
            };
            let send = async { wire.call(route, PUT, request).await.map(Response::ResponsePut) };
            let put = Step::Put {
                key,
                value,
                prev_kv: false,
            };
            self.record(route.label(PUT), Call::of(put), send).await?;
        }
        let request = etcd::LeaseTimeToLiveRequest { id, keys: true };
        let found: etcd::LeaseTimeToLiveResponse =
            wire.call(route, LEASE_TIME_TO_LIVE, request).await.ok()?;
        assert_eq!((found.granted_ttl, &found.keys[..]), (LEASE_TTL_S, &keys[..]));
        let request = etcd::LeaseKeepAliveRequest { id };
        let renewed: etcd::LeaseKeepAliveResponse = wire.call(route, LEASE_KEEP_ALIVE, request).await.ok()?;
        assert_eq!(renewed.ttl, LEASE_TTL_S);
        let is_listed = async || {
            let all = wire.call(route, LEASE_LEASES, etcd::LeaseLeasesRequest {}).await;
            all.ok()
                .map(|all: etcd::LeaseLeasesResponse| all.leases.iter().any(|lease| lease.id == id))
        };
        assert!(is_listed().await?, "lease {id:x} is not listed");

        let range = steps::prefix(&format!("e/{id:x}/"));
        let delete = Call::of(Step::Delete {
            range,
            prev_kv: false,
        });
        let number = self.book().invoke(route.label(LEASE_REVOKE), delete);
        let request = etcd::LeaseRevokeRequest { id };
        let revoked: etcd::LeaseRevokeResponse = wire.call(route, LEASE_REVOKE, request).await.ok()?;
        let deleted = Found::new(Vec::new(), 2, false);
        self.book()
            .answer(number, steps::revision(revoked.header), true, vec![deleted]);
        assert!(!is_listed().await?, "lease {id:x} is listed after its revocation");
        Some(())
    }

    /// All members have the same hash of the same revisions.
    async fn hash(&mut self) -> Option<()> {
        let revision = (self.book().revision() / HASH_INTERVAL * HASH_INTERVAL) as i64;
        let (route, request) = (self.route(), etcd::HashKvRequest { revision });
        let answer: etcd::HashKvResponse = self.wire.call(route, HASH_KV, request).await.ok()?;
        let hashed = (answer.hash_revision, answer.compact_revision);
        let first = *self
            .book()
            .hashes
            .borrow_mut()
            .entry(hashed)
            .or_insert(answer.hash);
        assert_eq!(
            answer.hash, first,
            "hash of revision and compacted revision {hashed:?}"
        );
        Some(())
    }

    /// Reads all keys, with the large values, and compacts.
    pub async fn read_everything(&mut self) -> Option<()> {
        self.snapshot().await?;
        for _ in 0..2 {
            sleep(5 * RETRY_PAUSE).await;
            self.list(self.grpc(), written()).await?;
        }
        self.compact().await
    }

    /// Loads a snapshot, and records its keys as a local read at its revision.
    pub async fn snapshot(&self) -> Option<()> {
        let route = Route {
            deadline: PATIENCE,
            ..self.gateway_once(SNAPSHOT)
        };
        let range = KeyRange::between("a", "z");
        let number = self
            .book()
            .invoke(route.label(SNAPSHOT), reading(Read::new(range), true));
        let parts = self.wire.collect(route, SNAPSHOT, etcd::SnapshotRequest {}).await;
        let parts: Vec<etcd::SnapshotResponse> = parts.ok()?;
        // The gateway's response ends without an error when the member is killed.
        if route.gateway && parts.last()?.remaining_bytes > 0 {
            return None;
        }
        let blobs: Vec<Bytes> = parts.into_iter().map(|part| part.blob).collect();
        let mut file = tempfile::tempfile().unwrap();
        std::io::Write::write_all(&mut file, &blobs.concat()).unwrap();
        let database = kvorum_etcd_files::Database::open(file).unwrap();
        let converted = database.convert(MemStore::new(), &mut |_, _| true).unwrap();
        let view = converted.machine.reader().view();
        let everything = etcd::RangeRequest {
            key: "a".into(),
            range_end: "z".into(),
            ..Default::default()
        };
        let records = view.range(&everything.try_into().unwrap()).unwrap().kvs;
        let kvs: Vec<Kv> = steps::kvs(records.into_iter().map(mvcc::KeyValue::from));
        self.book()
            .answer(number, view.revision() as u64, true, vec![steps::complete(kvs)]);
        Some(())
    }
}
