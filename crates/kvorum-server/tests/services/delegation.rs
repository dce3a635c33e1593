//! Writes of clients of a member whose disk is full: the leader makes them.

use std::sync::Arc;

use kvorum_api::admin::operations::Answer;
use kvorum_api::member::delegation::for_member;
use kvorum_model::{ClusterSize, Command, LogEntry, Origin, PutResponse, Reply};
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{PeerWriteRequest, PeerWriteResponse};
use kvorum_replica::WriteFailure;
use tonic::Status;

use crate::etcd_kv::{client, put};
use crate::join_tokens::upgraded_with;
use crate::replica::{OTHER, Server, Setting, Trouble};

/// A leader that makes the write, refuses it, or is lost, by the key.
fn leader(id: u64, request: PeerWriteRequest) -> Answer<PeerWriteResponse> {
    assert_eq!(id, OTHER);
    let Command::Put(put) = LogEntry::decode(request.envelope).unwrap().command else {
        panic!("a put was sent");
    };
    let mut result = Vec::new();
    Reply::encode_result(&Ok(Reply::Put(PutResponse::default())), &mut result);
    let answer = match &put.key[..] {
        b"taken" => Ok(PeerWriteResponse {
            result: result.into(),
            index: 9,
            term: 3,
            revision: 77,
        }),
        b"refused" => Err(Outcome::NotApplied.mark(Status::failed_precondition("not leader"))),
        _ => Err(Status::unavailable("the connection broke")),
    };
    Box::pin(std::future::ready(answer))
}

/// Once, they waited for their time-outs, and were refused although the cluster could write.
#[tokio::test]
async fn a_member_with_a_full_disk_has_the_leader_write() {
    let server = Server::with(Setting {
        forward_write: Arc::new(leader),
        ..Setting::default()
    });
    server.set(|behaviour| behaviour.writes = Some(Trouble::Failure(WriteFailure::NoSpace)));
    let mut kv = client(&server).await;
    let refusal = kv.put(put("taken", "v")).await.unwrap_err();
    assert!(
        refusal.message().contains("space exceeded"),
        "its own disk has space"
    );

    server.publish(|status| (status.leader, status.space_exhausted) = (OTHER, true));
    let answer = kv.put(put("taken", "v")).await.unwrap().into_inner();
    assert_eq!(answer.header.unwrap().revision, 77);
    for (key, outcome) in [("refused", Outcome::NotApplied), ("lost", Outcome::Unknown)] {
        let status = kv.put(put(key, "v")).await.unwrap_err();
        assert_eq!(Outcome::of(&status), Some(outcome), "{key}");
    }
}

#[tokio::test]
async fn leader_writes_a_delegated_size_only_at_its_feature_level() {
    let size = ClusterSize {
        changes: 1,
        members: 3,
    };
    let command = Command::ClusterSetting(kvorum_model::Setting::Size(size));
    let request = PeerWriteRequest {
        hello: None,
        envelope: LogEntry::new(Origin::default(), command).encode(),
        timeout_ms: 10_000,
    };
    let older = Server::start();
    let refusal = for_member(&older.handle, request.clone()).await.unwrap_err();
    assert_eq!(Outcome::of(&refusal), Some(Outcome::NotApplied));
    assert_eq!(older.handle.state().cluster().size, None);

    let (upgraded, _) = upgraded_with(Setting::default()).await;
    for_member(&upgraded.handle, request).await.unwrap();
    assert_eq!(upgraded.handle.state().cluster().size, Some(size));
}
