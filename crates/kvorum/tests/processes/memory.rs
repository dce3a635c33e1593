//! The resident memory of a member stays near its budget, whatever its clients multiply.
//!
//! All loads run together, with a fifth of their clients. With `KVORUM_MEMORY_FULL=1`, they have all clients, and each
//! also runs alone on a new member. `KVORUM_MEMORY_FULL=Gets,Puts` runs only these, together and with all clients.

use std::time::Duration;

use futures_util::future::join_all;
use kvorum_client::proto::etcd::watch_request::RequestUnion;
use kvorum_client::proto::etcd::{self, kv_client::KvClient, watch_client::WatchClient};
use kvorum_client::proto::etcd::{request_op, response_op};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Streaming};

use crate::cluster::{Cluster, PATIENCE};

const BUDGET_MIB: u64 = 256;
const VALUE_BYTES: usize = 1_000_000;
/// Together, these values exceed the memory for responses.
const KEYS: usize = 70;

#[derive(Clone, Copy, Debug)]
enum Load {
    StalledWatchers,
    Gets,
    Lists,
    StalledJsonLists,
    Puts,
    Deletion,
    ManyKeys,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long round: .ci/run long"]
async fn clients_cannot_exceed_the_memory_budget() {
    let all = [
        Load::StalledWatchers,
        Load::Gets,
        Load::Lists,
        Load::StalledJsonLists,
        Load::Puts,
        Load::Deletion,
        Load::ManyKeys,
    ];
    let names = std::env::var("KVORUM_MEMORY_FULL").unwrap_or_default();
    let is_named = |load: &Load| names.split(',').any(|name| name == format!("{load:?}"));
    let named: Vec<_> = all.into_iter().filter(is_named).collect();
    if !named.is_empty() {
        return check(&named).await;
    }
    if is_full() {
        for load in all {
            check(&[load]).await;
        }
    }
    check(&all).await;
}

fn is_full() -> bool {
    std::env::var_os("KVORUM_MEMORY_FULL").is_some()
}

/// The numbers of the clients of a load.
fn clients(full: usize) -> std::ops::Range<usize> {
    0..if is_full() { full } else { full / 5 }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_gets_cannot_exceed_the_memory_budget() {
    check(&[Load::Gets]).await;
}

async fn check(loads: &[Load]) {
    let budget = format!("--memory-budget={BUDGET_MIB}MiB");
    let cluster = Cluster::start(1, &[&budget, "--request-timeout=120s"]).await;
    let member = &cluster.members[0];
    let mut kv = KvClient::new(channel(&member.client).await);
    for n in 0..KEYS {
        put(&mut kv, format!("k/{n}"), VALUE_BYTES).await;
    }
    let address = member.client.as_str();
    let run = async |load: &Load| match load {
        Load::StalledWatchers => stalled_watchers(address).await,
        Load::Gets => gets(address).await,
        Load::Lists => lists(address).await,
        Load::StalledJsonLists => stalled_json_lists(address).await,
        Load::Puts => puts(address).await,
        Load::Deletion => deletion(address).await,
        Load::ManyKeys => many_keys(address).await,
    };
    timeout(5 * PATIENCE, join_all(loads.iter().map(run)))
        .await
        .unwrap();
    let status = std::fs::read_to_string(format!("/proc/{}/status", member.pid())).unwrap();
    let peak = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .unwrap();
    let peak_mib = peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024;
    println!("{loads:?}: peak of {peak_mib} MiB");
    assert!(
        peak_mib <= BUDGET_MIB * 5 / 4,
        "{loads:?}: peak of {peak_mib} MiB"
    );
}

/// A connection whose streams take at most 64 KiB that the test has not read.
async fn channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let endpoint = endpoint
        .initial_stream_window_size(64 << 10)
        .initial_connection_window_size(64 << 20);
    endpoint.connect().await.unwrap()
}

async fn channels(address: &str, count: usize) -> Vec<Channel> {
    join_all((0..count).map(|_| channel(address))).await
}

/// Retries while the memory for writes is full, or if this process paused for long on a busy machine.
async fn put(kv: &mut KvClient<Channel>, key: String, value_bytes: usize) {
    let request = etcd::PutRequest {
        key: key.into(),
        value: vec![7; value_bytes].into(),
        ..Default::default()
    };
    while let Err(status) = kv.put(request.clone()).await {
        let has_paused = status.message().contains("did not arrive");
        assert!(status.code() == Code::ResourceExhausted || has_paused, "{status}");
        tokio::time::sleep(Duration::from_millis(fastrand::u64(100..3000))).await;
    }
}

/// On a busy machine, this process can pause for so long that the member takes it for a stalled client.
async fn range(channel: Channel, request: etcd::RangeRequest) -> etcd::RangeResponse {
    let mut kv = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    for _ in 0..3 {
        match kv.range(request.clone()).await {
            Ok(response) => return response.into_inner(),
            // If a part of the response has arrived, tonic hides the member's status.
            Err(status) if status.message().contains("Unexpected EOF") => {}
            Err(status) => assert!(status.message().contains("did not read"), "{status}"),
        }
        println!("a read was ended as stalled");
    }
    panic!("a read was ended three times");
}

fn prefix() -> etcd::RangeRequest {
    etcd::RangeRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        ..Default::default()
    }
}

async fn watch(channel: Channel) -> Streaming<etcd::WatchResponse> {
    let create = etcd::WatchCreateRequest {
        key: "watched".into(),
        ..Default::default()
    };
    watch_as(channel, create).await
}

async fn watch_as(channel: Channel, create: etcd::WatchCreateRequest) -> Streaming<etcd::WatchResponse> {
    let request = etcd::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut stream = client
        .watch(tokio_stream::once(request).chain(tokio_stream::pending()))
        .await
        .unwrap()
        .into_inner();
    assert!(stream.message().await.unwrap().unwrap().created);
    stream
}

/// 1,000 watch streams are not read while small and large values are written. Another stream gets all of them.
async fn stalled_watchers(address: &str) {
    let channels = channels(address, 200).await;
    let _stalled = join_all(clients(1000).map(|n| watch(channels[n % channels.len()].clone()))).await;
    let mut healthy = watch(channel(address).await).await;
    let mut kv = KvClient::new(channel(address).await);
    for value_bytes in [20_000, 20_000, VALUE_BYTES].repeat(5) {
        put(&mut kv, "watched".to_owned(), value_bytes).await;
        let events = healthy.message().await.unwrap().unwrap().events;
        let sizes: Vec<_> = events
            .iter()
            .map(|event| event.kv.as_ref().unwrap().value.len())
            .collect();
        assert_eq!(sizes, [value_bytes]);
    }
}

/// 1,000 gets of 1 MB at once. None is refused.
async fn gets(address: &str) {
    let channels = channels(address, 10).await;
    let get = |n: usize| {
        let request = etcd::RangeRequest {
            key: format!("k/{}", n % KEYS).into(),
            ..Default::default()
        };
        let response = range(channels[n % channels.len()].clone(), request);
        tokio::spawn(async { response.await.kvs[0].value.len() })
    };
    for value_bytes in join_all(clients(1000).map(get)).await {
        assert_eq!(value_bytes.unwrap(), VALUE_BYTES);
    }
}

/// Five lists of 70 MB at once.
async fn lists(address: &str) {
    let list = async |_| assert_eq!(range(channel(address).await, prefix()).await.kvs.len(), KEYS);
    join_all(clients(5).map(list)).await;
}

/// Clients of the JSON gateway ask for 70 MB each and read nothing. A get still succeeds.
async fn stalled_json_lists(address: &str) {
    let body = r#"{"key":"ay8=","range_end":"azA="}"#;
    let request = format!(
        "POST /v3/kv/range HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let stall = async |_| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let mut stream = socket.connect(address.parse().unwrap()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.readable().await.unwrap();
        stream
    };
    let _stalled = join_all(clients(60).map(stall)).await;
    let mut kv = KvClient::new(channel(address).await);
    let first = kv
        .range(etcd::RangeRequest { limit: 1, ..prefix() })
        .await
        .unwrap();
    assert_eq!(first.into_inner().kvs[0].value.len(), VALUE_BYTES);
}

/// 500 puts of 1 MB at once. None times out.
async fn puts(address: &str) {
    let channels = channels(address, 10).await;
    let write = |n: usize| {
        let mut kv = KvClient::new(channels[n % channels.len()].clone());
        tokio::spawn(async move { put(&mut kv, format!("p/{n}"), VALUE_BYTES).await })
    };
    for written in join_all(clients(500).map(write)).await {
        written.unwrap();
    }
}

/// The size of the prefix that [`deletion`] deletes, in MB; `KVORUM_MEMORY_DELETED_MB` sets another.
fn deleted_mb() -> usize {
    std::env::var("KVORUM_MEMORY_DELETED_MB").map_or(80, |text| text.parse().unwrap())
}

fn txn(ops: impl IntoIterator<Item = request_op::Request>) -> etcd::TxnRequest {
    let ops = ops.into_iter().map(|op| etcd::RequestOp { request: Some(op) });
    etcd::TxnRequest {
        success: ops.collect(),
        ..Default::default()
    }
}

/// Watches the deletions of the keys that begin with a letter and a slash.
async fn watch_deletions(address: &str, letter: char, fragment: bool) -> Streaming<etcd::WatchResponse> {
    let create = etcd::WatchCreateRequest {
        key: format!("{letter}/").into(),
        range_end: format!("{letter}0").into(),
        filters: vec![etcd::watch_create_request::FilterType::Noput.into()],
        prev_kv: true,
        fragment,
        ..Default::default()
    };
    watch_as(channel(address).await, create).await
}

/// A transaction lists a prefix that exceeds the memory for responses, and another deletes it with its previous records. Two
/// watchers get those, too: one in fragments, and one in a single message.
async fn deletion(address: &str) {
    let mut kv = KvClient::new(channel(address).await).max_decoding_message_size(usize::MAX);
    let key = |n: usize| format!("d/{n:05}");
    for n in 0..deleted_mb() {
        put(&mut kv, key(n), VALUE_BYTES - n).await;
    }
    let is_whole = |kvs: Vec<&kvorum_client::proto::mvcc::KeyValue>| {
        let expected = (0..deleted_mb()).map(|n| (key(n).into_bytes(), VALUE_BYTES - n));
        kvs.iter()
            .map(|kv| (kv.key.to_vec(), kv.value.len()))
            .eq(expected)
    };
    let (mut whole, mut in_fragments) = (
        watch_deletions(address, 'd', false).await,
        watch_deletions(address, 'd', true).await,
    );
    let list = request_op::Request::RequestRange(etcd::RangeRequest {
        key: "d/".into(),
        range_end: "d0".into(),
        ..Default::default()
    });
    let delete = request_op::Request::RequestDeleteRange(etcd::DeleteRangeRequest {
        key: "d/".into(),
        range_end: "d0".into(),
        prev_kv: true,
    });
    let watched = async {
        let events = whole.message().await.unwrap().unwrap().events;
        assert!(is_whole(events.iter().flat_map(|event| &event.prev_kv).collect()));
    };
    let watched_in_fragments = async {
        let (mut events, mut goes_on) = (Vec::new(), true);
        while goes_on {
            let message = in_fragments.message().await.unwrap().unwrap();
            assert!(message.events.len() <= 2);
            goes_on = message.fragment;
            events.extend(message.events);
        }
        assert!(is_whole(events.iter().flat_map(|event| &event.prev_kv).collect()));
    };
    let requests = async {
        for op in [list, delete] {
            let mut answer = loop {
                match kv.txn(txn([op.clone()])).await {
                    Err(status) if status.code() == Code::ResourceExhausted => {
                        tokio::time::sleep(Duration::from_secs(1)).await
                    }
                    answer => break answer.unwrap().into_inner(),
                }
            };
            match answer.responses.remove(0).response.unwrap() {
                response_op::Response::ResponseRange(range) => assert!(is_whole(range.kvs.iter().collect())),
                response_op::Response::ResponseDeleteRange(done) => {
                    assert!(is_whole(done.prev_kvs.iter().collect()))
                }
                _ => panic!("the answer has another shape"),
            }
        }
    };
    tokio::join!(watched, watched_in_fragments, requests);
}

/// One request deletes 400 small keys for each MB of [`deleted_mb`], and a watcher gets them all.
async fn many_keys(address: &str) {
    let (mut kv, keys) = (KvClient::new(channel(address).await), deleted_mb() * 400);
    for first in (0..keys).step_by(100) {
        let puts = txn((first..first + 100).map(|n| {
            request_op::Request::RequestPut(etcd::PutRequest {
                key: format!("m/{n:038}").into(),
                value: "v".into(),
                ..Default::default()
            })
        }));
        while let Err(status) = kv.txn(puts.clone()).await {
            assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let mut watcher = watch_deletions(address, 'm', false).await;
    let delete = etcd::DeleteRangeRequest {
        key: "m/".into(),
        range_end: "m0".into(),
        prev_kv: false,
    };
    let deleted = async {
        loop {
            match kv.delete_range(delete.clone()).await {
                Err(status) if status.code() == Code::ResourceExhausted => {
                    tokio::time::sleep(Duration::from_secs(1)).await
                }
                answer => return answer.unwrap().into_inner().deleted as usize,
            }
        }
    };
    let (deleted, message) = tokio::join!(deleted, watcher.message());
    assert_eq!((deleted, message.unwrap().unwrap().events.len()), (keys, keys));
}
