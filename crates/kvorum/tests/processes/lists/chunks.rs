//! Some clients of the JSON gateway, such as OpenStack's, take each HTTP chunk of a watch for one answer.

use kvorum_client::{Op, Txn};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cluster::{Cluster, Member, PATIENCE};
use crate::program::run;

struct Watch(BufReader<TcpStream>);

impl Watch {
    /// Watches all keys, with their previous values.
    async fn open(member: &Member, start_revision: i64) -> Watch {
        let create =
            json!({"key": "AA==", "range_end": "AA==", "prev_kv": true, "start_revision": start_revision});
        let body = json!({ "create_request": create }).to_string();
        let request = format!(
            "POST /v3/watch HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut watch = Watch(BufReader::new(TcpStream::connect(&member.client).await.unwrap()));
        watch.0.write_all(request.as_bytes()).await.unwrap();
        while !watch.line().await.is_empty() {}
        assert_eq!(watch.answer().await["created"], true);
        watch
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        timeout(PATIENCE, self.0.read_line(&mut line))
            .await
            .unwrap()
            .unwrap();
        line.trim().to_owned()
    }

    async fn answer(&mut self) -> Value {
        let mut chunk = vec![0; usize::from_str_radix(&self.line().await, 16).unwrap() + 2];
        timeout(PATIENCE, self.0.read_exact(&mut chunk))
            .await
            .unwrap()
            .unwrap();
        serde_json::from_slice::<Value>(&chunk).expect("a chunk is a whole answer")["result"].take()
    }

    async fn expect_events(mut self, mut count: usize) {
        while count > 0 {
            count -= self.answer().await["events"].as_array().unwrap().len();
        }
    }
}

#[tokio::test]
async fn each_answer_of_a_watch_is_one_chunk_also_beside_a_stalled_client() {
    let cluster = Cluster::start(1, &["--range-bytes-max", "32MiB"]).await;
    let member = &cluster.members[0];
    let client = member.client();
    for round in 0..9 {
        let puts = (0..100).map(|n| Op::put(format!("k/{round}/{n}"), [b'v'; 10_000]));
        client.txn(puts.fold(Txn::new(), Txn::then).into()).await.unwrap();
    }
    let newest = client.status().await.unwrap().revision;
    Watch::open(member, newest).await.expect_events(100).await;

    // One answer of 9 MB takes the whole budget for chunks, and its client stops reading after the chunk's size.
    let mut stalled = Watch::open(member, 0).await;
    run(&["del", "--prefix", "k/", "--endpoints", &member.client]).await;
    stalled.line().await;
    let deletion = client.status().await.unwrap().revision;
    let mut readers = JoinSet::new();
    for _ in 0..2 {
        readers.spawn(Watch::open(member, deletion).await.expect_events(900));
    }
    readers.join_all().await;
}
