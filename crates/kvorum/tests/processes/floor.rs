//! A member refuses peers and standbys whose binary is older than 0.7.0, and tells them the way on.

use kvorum_proto::STANDBY_LEVEL;
use kvorum_proto::kvorum::v1::peer_client::PeerClient;
use kvorum_proto::kvorum::v1::replication_client::ReplicationClient;
use kvorum_proto::kvorum::v1::{Frame, Hello, SiteBytes};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::cluster::{Cluster, Member};

const WAY_ON: &str = "upgrade through 0.7.0, or stop all members first";

async fn channel(address: &str, version: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let endpoint = endpoint.user_agent(format!("kvorum/{version}")).unwrap();
    endpoint.connect().await.unwrap()
}

/// Asks for a snapshot as a standby with this version does, whose cluster is at the level of 0.6.0.
async fn copy(source: &Member, version: &str) -> Result<(), Status> {
    let mut request = Request::new(SiteBytes::default());
    request.metadata_mut().insert(STANDBY_LEVEL, 9.into());
    let mut client = ReplicationClient::new(channel(&source.client, version).await);
    let piece = client.snapshot(request).await?.into_inner().message().await?;
    assert!(piece.is_some());
    Ok(())
}

#[tokio::test]
async fn peer_below_the_floor_is_refused() {
    let cluster = Cluster::start(1, &[]).await;
    let member = &cluster.members[0];
    member.client().put("key", "value").await.unwrap();
    let uuid = crate::poison::identity_number(member, "cluster ");
    let hello = Hello {
        version: 1,
        cluster_uuid: uuid.to_be_bytes().to_vec().into(),
        member_id: 2,
        incarnation: vec![7; 16].into(),
        boot: 1,
        feature_level: 9,
        name: "old".to_owned(),
        ..Hello::default()
    };
    let first = Frame {
        hello: Some(hello),
        ..Frame::default()
    };

    let mut peer = PeerClient::new(channel(&member.peer, "0.6.0").await);
    let answer = async {
        let frames = peer.votes(tokio_stream::once(first)).await?;
        frames.into_inner().message().await
    };
    let refusal = answer.await.unwrap_err();
    assert!(refusal.message().contains(WAY_ON), "{refusal}");
}

#[tokio::test]
async fn standby_is_refused_for_its_binary_and_not_for_its_level() {
    let cluster = Cluster::start(1, &[]).await;
    let source = &cluster.members[0];
    source.client().put("key", "value").await.unwrap();

    let refusal = copy(source, "0.6.0").await.unwrap_err();
    assert!(refusal.message().contains(WAY_ON), "{refusal}");
    copy(source, "0.7.0").await.unwrap();
}
