//! `kvorum.v1.Inspect`: undo at its limits, and what a user with few permissions learns.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::kv_client::KvClient;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use kvorum_proto::kvorum::v1::inspect_client::InspectClient;
use kvorum_proto::kvorum::v1::undo_step::Verdict;
use kvorum_proto::kvorum::v1::{self as pb, UndoRequest};

use crate::access::Guarded;
use crate::replica::Server;

fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

/// Deletes all keys, and returns the request that undoes that.
async fn delete_all(server: &Server) -> UndoRequest {
    let all = DeleteRangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        prev_kv: false,
    };
    let deleted = KvClient::new(server.channel().await).delete_range(all).await;
    UndoRequest {
        to: deleted.unwrap().into_inner().header.unwrap().revision - 1,
        ..UndoRequest::default()
    }
}

#[tokio::test]
async fn undo_restores_the_largest_value_that_a_put_takes() {
    let server = Server::start();
    let (mut kv, key) = (KvClient::new(server.channel().await), "k".repeat(4000));
    let (mut fits, mut too_large) = (1, 2 << 20);
    while fits + 1 < too_large {
        let bytes = (fits + too_large) / 2;
        match kv.put(put(key.clone(), vec![1; bytes])).await {
            Ok(_) => fits = bytes,
            Err(_) => too_large = bytes,
        }
    }
    let request = delete_all(&server).await;
    InspectClient::new(server.channel().await)
        .undo(request)
        .await
        .unwrap();
    let read = RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    };
    assert_eq!(
        kv.range(read).await.unwrap().into_inner().kvs[0].value.len(),
        fits
    );
}

#[tokio::test]
async fn two_undos_at_once_write_each_key_once_and_report_no_conflict() {
    let server = Server::start();
    let mut kv = KvClient::new(server.channel().await);
    for number in 0..300 {
        kv.put(put(format!("key/{number}"), "value")).await.unwrap();
    }
    let request = delete_all(&server).await;
    let undo = async || {
        InspectClient::new(server.channel().await)
            .undo(request.clone())
            .await
            .unwrap()
    };
    let (one, other) = tokio::join!(undo(), undo());
    let steps = one.into_inner().steps.into_iter().chain(other.into_inner().steps);
    assert_eq!(
        steps.map(|step| step.verdict()).collect::<Vec<_>>(),
        [Verdict::Revert; 300]
    );
}

#[tokio::test]
async fn other_keys_change_no_answer_to_a_restricted_user() {
    let guarded = Guarded::start().await;
    guarded.put("root", put("own/a/key", "value")).await.unwrap();
    let mut client = InspectClient::new(guarded.server.channel().await);
    let mut answers = Vec::new();
    for _ in 0..2 {
        let list = client
            .list(guarded.request("user", pb::ListRequest::default()))
            .await
            .unwrap()
            .into_inner();
        let usage = client
            .usage(guarded.request("user", pb::UsageRequest::default()))
            .await
            .unwrap()
            .into_inner();
        let search = pb::SearchRequest {
            text: "value".into(),
            ..pb::SearchRequest::default()
        };
        let search = client
            .search(guarded.request("user", search))
            .await
            .unwrap()
            .into_inner();
        let changes = client
            .changes(guarded.request("user", pb::ChangesRequest::default()))
            .await
            .unwrap();
        let checkup = client
            .checkup(guarded.request("user", pb::CheckupRequest::default()))
            .await
            .unwrap();
        let keys: u64 = checkup
            .get_ref()
            .members
            .iter()
            .flat_map(|it| &it.status)
            .map(|it| it.keys)
            .sum();
        assert!(list.is_restricted && list.keys == 1 && search.matches.len() == 1);
        let sizes = (usage.total, usage.children, usage.largest);
        answers.push((
            list.children,
            sizes,
            search.searched,
            changes.into_inner().changes,
            keys,
        ));
        for key in ["other", "other", "own", "own0"] {
            guarded.put("root", put(key, "value")).await.unwrap();
        }
    }
    assert_eq!(answers[0], answers[1]);
}
