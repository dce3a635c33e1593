//! Each kind of refusal through each transport. All give the same reason and the same outcome, in a form of their own.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kvorum_api::replica::handle::StoreUpkeep;
use kvorum_api::space::Fill;
use kvorum_model::Quotas;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::etcdserverpb::kv_client::KvClient;
use kvorum_proto::kv;
use kvorum_proto::kv::kv_store_client::KvStoreClient;
use kvorum_proto::kv_pb;
use kvorum_proto::kv_pb::kv_service_client::KvServiceClient;
use kvorum_proto::{OUTCOME, Outcome};
use kvorum_replica::{ReadFailure, Readiness, WriteFailure};
use serde_json::json;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use self::Transport::*;
use crate::access::{log_in, turn_on};
use crate::etcd_kv::put;
use crate::replica::{MEMBER, Server, Setting, Trouble};
use crate::rest::send;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    Etcd,
    KvService,
    KvStore,
    Gateway,
    V1,
    SlashKv,
    SlashKey,
    /// It only writes.
    Batch,
}

/// The columns of the tables. The first three have gRPC codes, and the others HTTP statuses.
const TRANSPORTS: [Transport; 8] = [Etcd, KvService, KvStore, Gateway, V1, SlashKv, SlashKey, Batch];

/// What stands in the way of a request.
#[derive(Clone, Copy, Debug)]
enum Obstacle {
    Write(WriteFailure),
    Read(ReadFailure),
    Silence,
    SoftQuota,
    Standby,
    NotReady,
    Learner,
    LongKey,
    LargeValue,
    NoToken,
    UnknownToken,
    NoPermission,
}

#[rustfmt::skip]
const WRITES: [(Obstacle, [u16; 8], Outcome, &str); 15] = {
    use Obstacle::*;
    use Outcome::{NotApplied, Unknown};
    [
        (Write(WriteFailure::NoLeader),   [14, 14, 14, 503, 503, 503, 503, 503], NotApplied, "no leader"),
        (Write(WriteFailure::Superseded), [14, 14, 14, 503, 503, 503, 503, 503], NotApplied, "leader changed"),
        (Write(WriteFailure::Stopping),   [14, 14, 14, 503, 503, 503, 503, 503], NotApplied, "server stopped"),
        (Write(WriteFailure::LeaderLost), [14, 14, 14, 503, 503, 503, 503, 503], Unknown,    "previous leader failure"),
        (Silence,                         [14,  4, 14, 503, 503, 504, 504, 504], Unknown,    "request timed out"),
        (Write(WriteFailure::Overloaded), [ 8,  8,  8, 429, 429, 429, 429, 429], NotApplied, "too many requests"),
        (Write(WriteFailure::NoSpace),    [ 8,  8,  0, 429, 507, 429, 429, 429], NotApplied, "database space exceeded"),
        (SoftQuota,                       [ 8,  8,  0, 429, 507, 429, 429, 429], NotApplied, "exceeded: the store is far above its soft quota"),
        (Standby,                         [ 9,  9,  9, 400, 503, 422, 422, 422], NotApplied, "this cluster is a standby"),
        (NotReady,                        [14, 14, 14, 503, 503, 503, 503, 503], NotApplied, "catching up after its start"),
        (LongKey,                         [ 3,  3,  3, 400, 400, 400, 400, 400], NotApplied, "longer than the limit"),
        (LargeValue,                      [ 3,  3,  3, 400, 413, 400, 400, 400], NotApplied, "request is too large"),
        (NoToken,                         [ 3, 16, 16, 400, 401, 401, 401, 401], NotApplied, "authentication is on"),
        (UnknownToken,                    [16, 16, 16, 401, 401, 401, 401, 401], NotApplied, "invalid auth token"),
        (NoPermission,                    [ 7,  7,  7, 403, 403, 403, 403, 403], NotApplied, "permission denied"),
    ]
};

#[rustfmt::skip]
const READS: [(Obstacle, [u16; 7], &str); 9] = {
    use Obstacle::*;
    [
        (Read(ReadFailure::TimedOut),   [14,  4, 14, 503, 503, 504, 504], "request timed out"),
        (Read(ReadFailure::Stopping),   [14, 14, 14, 503, 503, 503, 503], "server stopped"),
        (Read(ReadFailure::NoSpace),    [14, 14, 14, 503, 503, 503, 503], "disk is full"),
        (Read(ReadFailure::Overloaded), [ 8,  8,  8, 429, 429, 429, 429], "too many requests"),
        (Standby,                       [14, 14, 14, 503, 503, 503, 503], "may lack the newest writes"),
        (NotReady,                      [14, 14, 14, 503, 503, 503, 503], "catching up after its start"),
        (NoToken,                       [ 3, 16, 16, 400, 401, 401, 401], "authentication is on"),
        (UnknownToken,                  [16, 16, 16, 401, 401, 401, 401], "invalid auth token"),
        (NoPermission,                  [ 7,  7,  7, 403, 403, 403, 403], "permission denied"),
    ]
};

/// The words of a transport that imitates another system, where they differ from the table's.
fn own_words(transport: Transport, obstacle: Obstacle) -> Option<&'static str> {
    Some(match (transport, obstacle) {
        (SlashKey, Obstacle::Write(WriteFailure::NoLeader)) => "Leader not ready yet",
        (SlashKey, Obstacle::LongKey) => "key size exceeded",
        (SlashKey, Obstacle::LargeValue) => "value size exceeded",
        (Etcd | Gateway, Obstacle::NoToken) => "user name is empty",
        _ => return None,
    })
}

/// What a caller learns.
#[derive(Debug)]
struct Told {
    status: u16,
    text: String,
    outcome: Option<String>,
}

impl Told {
    /// `error_of` reads the text of an error that is a part of the response.
    fn by_grpc<T>(result: Result<Response<T>, Status>, error_of: fn(&T) -> &str) -> Told {
        let told = |status, text: &str, metadata: &MetadataMap| Told {
            status,
            text: text.to_owned(),
            outcome: metadata
                .get(OUTCOME)
                .map(|value| value.to_str().unwrap().to_owned()),
        };
        match result {
            Ok(response) => told(0, error_of(response.get_ref()), response.metadata()),
            Err(status) => told(status.code() as u16, status.message(), status.metadata()),
        }
    }
}

/// A server, and the parts of a request that runs into an obstacle there.
struct Scene {
    server: Server,
    key: String,
    value: String,
    authorization: Option<String>,
}

impl Scene {
    async fn with(obstacle: Obstacle) -> Scene {
        let mut setting = Setting::default();
        match obstacle {
            Obstacle::Silence => setting.request_timeout = Duration::from_millis(200),
            Obstacle::LargeValue => setting.request_bytes_max = 3000,
            Obstacle::Standby => setting.is_standby = true,
            _ => {}
        }
        let mut scene = Scene {
            server: Server::with(setting),
            key: "key".to_owned(),
            value: "value".to_owned(),
            authorization: None,
        };

        let server = &scene.server;
        match obstacle {
            Obstacle::Write(failure) => server.set(|b| b.writes = Some(Trouble::Failure(failure))),
            Obstacle::Read(failure) => server.set(|b| b.reads = Some(Trouble::Failure(failure))),
            Obstacle::Silence => server.set(|b| b.writes = Some(Trouble::Silence)),
            Obstacle::SoftQuota => exceed_soft_quota(server).await,
            Obstacle::Standby => {}
            Obstacle::NotReady => server.publish(|status| {
                status.readiness = Readiness::CatchingUp;
                status.is_stranded = true;
            }),
            Obstacle::Learner => server.publish(|status| {
                status.configuration.voters.remove(&MEMBER);
                status.configuration.learners.insert(MEMBER);
            }),
            Obstacle::LongKey => scene.key = "k".repeat(5000),
            Obstacle::LargeValue => scene.value = "v".repeat(4000),
            Obstacle::NoToken => turn_on(server).await,
            Obstacle::UnknownToken => {
                turn_on(server).await;
                scene.authorization = Some("Bearer nonsense".to_owned());
            }
            Obstacle::NoPermission => {
                turn_on(server).await;
                // A transport that failed to parse this spelling would report an unknown token.
                scene.authorization = Some(format!("bearer {}", log_in(server, "idle").await.unwrap()));
            }
        }
        scene
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(value) = &self.authorization {
            request
                .metadata_mut()
                .insert("authorization", value.parse().unwrap());
        }
        request
    }

    async fn http(&self, method: &str, path: &str, body: impl ToString) -> Told {
        let header = self
            .authorization
            .as_ref()
            .map(|value| format!("authorization: {value}\r\n"));
        let (header, body) = (header.unwrap_or_default(), body.to_string());
        let answer = send(&self.server, method, path, &header, body.as_bytes()).await;
        Told {
            status: answer.status,
            outcome: answer.header(OUTCOME).map(str::to_owned),
            text: answer.body,
        }
    }

    async fn write(&self, transport: Transport) -> Told {
        let channel = self.server.channel().await;
        let (key, value) = (self.key.clone(), self.value.clone());
        match transport {
            Etcd => {
                let request = self.request(put(key, value));
                Told::by_grpc(KvClient::new(channel).put(request).await, |_| "")
            }
            KvService => {
                let request = self.request(kv_pb::SetRequest { key, value });
                Told::by_grpc(KvServiceClient::new(channel).set(request).await, |_| "")
            }
            KvStore => {
                let value = value.into();
                let request = self.request(kv::PutRequest { key, value });
                Told::by_grpc(KvStoreClient::new(channel).put(request).await, |put| &put.error)
            }
            Gateway => {
                let body = json!({ "key": BASE64.encode(key), "value": BASE64.encode(value) });
                self.http("POST", "/v3/kv/put", body).await
            }
            V1 => self.http("PUT", &format!("/v1/keys/{key}"), value).await,
            SlashKv => {
                self.http("POST", "/kv", json!({ "key": key, "value": value }))
                    .await
            }
            SlashKey => {
                self.http("POST", "/key", json!({ "key": key, "value": value }))
                    .await
            }
            Batch => {
                let put = json!({ "type": "put", "key": key, "value": BASE64.encode(value) });
                self.http("POST", "/batch", json!({ "operations": [put] })).await
            }
        }
    }

    async fn read(&self, transport: Transport) -> Told {
        let channel = self.server.channel().await;
        let key = self.key.clone();
        match transport {
            Etcd => {
                let request = self.request(RangeRequest {
                    key: key.into(),
                    ..RangeRequest::default()
                });
                Told::by_grpc(KvClient::new(channel).range(request).await, |_| "")
            }
            KvService => {
                let request = self.request(kv_pb::GetRequest { key });
                Told::by_grpc(KvServiceClient::new(channel).get(request).await, |_| "")
            }
            KvStore => {
                let request = self.request(kv::GetRequest { key });
                Told::by_grpc(KvStoreClient::new(channel).get(request).await, |get| &get.error)
            }
            Gateway => {
                self.http("POST", "/v3/kv/range", json!({ "key": BASE64.encode(key) }))
                    .await
            }
            V1 => self.http("GET", &format!("/v1/keys/{key}"), "").await,
            SlashKv => self.http("GET", &format!("/kv/{key}"), "").await,
            SlashKey => self.http("GET", &format!("/key/{key}"), "").await,
            Batch => unreachable!("a batch only writes"),
        }
    }
}

/// Reports a store of a hundred times its soft quota, and waits until that is enforced.
async fn exceed_soft_quota(server: &Server) {
    let fill = Fill {
        quotas: Quotas {
            soft_quota_bytes: 1 << 20,
            ..Quotas::default()
        },
        used_bytes: 100 << 20,
        is_low: true,
        members: 1,
        ..Fill::default()
    };
    tokio::spawn(server.api.clone().monitor_space());
    let metrics = server.handle.store_metrics();
    server
        .port
        .publish_measurement(metrics, StoreUpkeep::default(), fill);

    // A put passes if the search for the prefix that fills the store takes too long.
    let mut client = KvClient::new(server.channel().await);
    for number in 0..200 {
        if client.put(put(format!("probe/{number}"), "")).await.is_err() {
            return;
        }
    }
    panic!("the soft quota refuses nothing");
}

#[tokio::test]
async fn each_refusal_of_a_write_has_its_reason_and_outcome_in_each_transport() {
    for (obstacle, statuses, outcome, words) in WRITES {
        let scene = Scene::with(obstacle).await;
        for (transport, status) in TRANSPORTS.into_iter().zip(statuses) {
            let told = scene.write(transport).await;
            let words = own_words(transport, obstacle).unwrap_or(words);
            assert_eq!(
                (told.status, told.outcome.as_deref(), told.text.contains(words)),
                (status, Some(outcome.as_str()), true),
                "{obstacle:?} through {transport:?}: {told:?}"
            );
        }
    }
}

#[tokio::test]
async fn refused_put_with_a_ttl_leaves_no_lease() {
    use Obstacle::*;
    for (obstacle, status) in [
        (SoftQuota, 507),
        (LongKey, 400),
        (LargeValue, 413),
        (NoPermission, 403),
    ] {
        let scene = Scene::with(obstacle).await;
        let path = format!("/v1/keys/{}?ttl=1h", scene.key);
        let told = scene.http("PUT", &path, &scene.value).await;
        assert_eq!(
            (told.status, told.outcome.as_deref()),
            (status, Some("not-applied")),
            "{told:?}"
        );
        let leases = scene.server.handle.state().leases().unwrap().answer;
        assert_eq!(leases.len(), 0, "{obstacle:?}");
    }
}

#[tokio::test]
async fn refused_lock_or_election_request_without_a_lease_gets_none() {
    for obstacle in [Obstacle::SoftQuota, Obstacle::LongKey, Obstacle::NoPermission] {
        let scene = Scene::with(obstacle).await;
        let name = BASE64.encode(&scene.key);
        for (path, body) in [
            ("/v3/lock/lock", json!({ "name": name })),
            ("/v3/election/campaign", json!({ "name": name })),
            ("/v3/election/proclaim", json!({ "leader": { "key": name } })),
        ] {
            let told = scene.http("POST", path, body).await;
            assert_eq!(
                told.outcome.as_deref(),
                Some("not-applied"),
                "{obstacle:?} at {path}: {told:?}"
            );
        }
        let leases = scene.server.handle.state().leases().unwrap().answer;
        assert_eq!(leases.len(), 0, "{obstacle:?}");
    }
}

#[tokio::test]
async fn each_refusal_of_a_read_has_its_reason_in_each_transport() {
    for (obstacle, statuses, words) in READS {
        let scene = Scene::with(obstacle).await;
        for (transport, status) in TRANSPORTS.into_iter().zip(statuses) {
            let told = scene.read(transport).await;
            let words = own_words(transport, obstacle).unwrap_or(words);
            assert_eq!(
                (told.status, told.text.contains(words)),
                (status, true),
                "{obstacle:?} through {transport:?}: {told:?}"
            );
        }
    }
}

#[tokio::test]
async fn learner_refuses_only_the_calls_of_etcd() {
    let scene = Scene::with(Obstacle::Learner).await;
    let (mut writes, mut reads) = (Vec::new(), Vec::new());
    for transport in TRANSPORTS {
        writes.push(scene.write(transport).await.status);
    }
    for transport in TRANSPORTS.into_iter().filter(|transport| *transport != Batch) {
        reads.push(scene.read(transport).await.status);
    }
    // `/key` only creates keys, and finds the one that the others have written.
    assert_eq!(writes, [9, 0, 0, 400, 200, 200, 409, 200]);
    assert_eq!(reads, [9, 0, 0, 400, 200, 200, 200]);
}
