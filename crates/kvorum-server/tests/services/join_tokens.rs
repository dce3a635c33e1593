//! Tokens with which new members join: who gets in with one, and what the others are told.

use std::time::{Duration, Instant};

use kvorum_model::Command;
use kvorum_mvcc::FEATURE_LEVEL;
use kvorum_options::join_token::JoinToken;
use kvorum_proto::kvorum::v1::kvorum_client::KvorumClient;
use kvorum_proto::kvorum::v1::{self as pb};
use kvorum_replica::AdminError;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::replica::{OTHER, Server, Setting};

const HOUR_MS: u64 = 60 * 60 * 1000;

/// A server whose members all run this version.
async fn upgraded() -> (Server, KvorumClient<Channel>) {
    upgraded_with(Setting::default()).await
}

pub async fn upgraded_with(setting: Setting) -> (Server, KvorumClient<Channel>) {
    let server = Server::with(setting);
    let level = Command::ClusterSetting(kvorum_model::Setting::FeatureLevel(FEATURE_LEVEL));
    let deadline = Instant::now() + Duration::from_secs(10);
    server.handle.write(level, None, None, deadline).await.unwrap();
    let client = KvorumClient::new(server.channel().await);
    (server, client)
}

async fn create(
    client: &mut KvorumClient<Channel>,
    valid_ms: u64,
) -> Result<pb::JoinTokenCreateResponse, Status> {
    let request = pb::JoinTokenCreateRequest { valid_ms };
    client
        .join_token_create(request)
        .await
        .map(|answer| answer.into_inner())
}

async fn list(client: &mut KvorumClient<Channel>) -> Vec<pb::JoinToken> {
    let answer = client.join_token_list(pb::JoinTokenListRequest {}).await;
    answer.unwrap().into_inner().tokens
}

pub fn joiner(token: &str) -> pb::JoinRequest {
    pb::JoinRequest {
        name: "node2".to_owned(),
        peer_addresses: vec!["localhost:21002".to_owned()],
        token: token.to_owned(),
        ..pb::JoinRequest::default()
    }
}

#[track_caller]
fn refused<T: std::fmt::Debug>(answer: Result<T, Status>, code: Code, words: &[&str]) {
    let status = answer.unwrap_err();
    assert_eq!(status.code(), code, "{status:?}");
    for word in words {
        assert!(status.message().contains(word), "{status:?}");
    }
}

/// A member of the released version could not read the entry, and a leader of it would not look at the token.
#[tokio::test]
async fn members_of_an_older_version_meet_no_token() {
    let server = Server::start();
    let mut client = KvorumClient::new(server.channel().await);
    let upgrade = &["older version", "upgrade"];
    refused(
        create(&mut client, HOUR_MS).await,
        Code::FailedPrecondition,
        upgrade,
    );
    let token = format!("1.{:032x}.{:032x}", 5, 0x1234);
    let answer = client.join_with_token(joiner(&token)).await;
    refused(answer, Code::FailedPrecondition, upgrade);
    assert!(server.behaviour.lock().unwrap().asked.is_empty());
    assert_eq!(server.handle.state().facts().applied, 0, "nothing was proposed");
}

#[tokio::test]
async fn tokens_are_listed_without_secrets_and_deleted_once() {
    let (_server, mut client) = upgraded().await;
    let created = create(&mut client, HOUR_MS).await.unwrap();
    let token: JoinToken = created.token.parse().unwrap();
    assert_eq!((token.id, token.cluster), (created.id, 0x1234));
    let other = create(&mut client, HOUR_MS).await.unwrap();
    assert_ne!(created.token.split('.').nth(1), other.token.split('.').nth(1));
    for valid_ms in [0, 31 * 24 * HOUR_MS] {
        refused(
            create(&mut client, valid_ms).await,
            Code::InvalidArgument,
            &["1 ms to 30 days"],
        );
    }
    let delete = pb::JoinTokenDeleteRequest { id: other.id };
    client.join_token_delete(delete).await.unwrap();
    refused(
        client.join_token_delete(delete).await,
        Code::NotFound,
        &["join token not found"],
    );
    let listed = list(&mut client).await;
    let [listed] = listed.as_slice() else {
        panic!("one is left: {listed:?}")
    };
    assert_eq!((listed.id, listed.member_id), (created.id, 0));
    assert!(listed.valid_ms >= HOUR_MS, "the replica's time stands still");
}

#[tokio::test]
async fn a_member_with_a_token_needs_no_open_cluster() {
    let (server, mut client) = upgraded().await;
    let token = create(&mut client, HOUR_MS).await.unwrap().token;
    refused(
        client.join(joiner("")).await,
        Code::PermissionDenied,
        &["--open-join"],
    );
    let joined = client.join_with_token(joiner(&token)).await.unwrap().into_inner();
    assert_eq!(joined.member.unwrap().name, "node2");
    let asked = server.behaviour.lock().unwrap().asked.clone();
    let [asked] = asked.as_slice() else {
        panic!("one request: {asked:?}")
    };
    assert!(asked.starts_with("RegisterWithToken") && asked.contains("hash: Secret(…)"));

    let elsewhere = token.rsplit_once('.').unwrap().0;
    let elsewhere = format!("{elsewhere}.{:032x}", 0x99);
    let answer = client.join_with_token(joiner(&elsewhere)).await;
    refused(
        answer,
        Code::PermissionDenied,
        &["is for cluster 0000", "--join-through"],
    );
    let answer = client.join_with_token(joiner("17")).await;
    refused(answer, Code::InvalidArgument, &["not a join token"]);
    for (error, code, words) in [
        (
            AdminError::TokenRefused("was used"),
            Code::PermissionDenied,
            "`kvorum member token create`",
        ),
        (
            AdminError::NameInUse(OTHER),
            Code::AlreadyExists,
            "`kvorum member replace node2`",
        ),
    ] {
        server.set(|behaviour| behaviour.admin = Some(error));
        refused(client.join_with_token(joiner(&token)).await, code, &[words]);
    }
}
