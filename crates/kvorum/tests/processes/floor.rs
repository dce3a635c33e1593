//! A member refuses peers, standbys and primaries whose binary is older than 0.7.0, and tells them the way on.

use kvorum_proto::STANDBY_LEVEL;
use kvorum_proto::kvorum::v1::peer_client::PeerClient;
use kvorum_proto::kvorum::v1::replication_client::ReplicationClient;
use kvorum_proto::kvorum::v1::{Frame, Hello, SiteBytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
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

/// Passes one connection on to `address`, and changes the version in the responses to 0.6.0.
async fn feign_old_version(mut client: TcpStream, address: String) -> std::io::Result<()> {
    let mut server = TcpStream::connect(address).await?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let responses = async {
        let (version, mut piece) = (env!("CARGO_PKG_VERSION").as_bytes(), Vec::with_capacity(1 << 16));
        while from_server.read_buf(&mut piece).await? > 0 {
            if let Some(at) = piece.windows(version.len()).position(|bytes| bytes == version) {
                piece[at..][..3].copy_from_slice(b"0.6");
            }
            to_client.write_all(&piece).await?;
            piece.clear();
        }
        Ok(())
    };
    tokio::try_join!(tokio::io::copy(&mut from_client, &mut to_server), responses).map(drop)
}

#[tokio::test]
async fn primary_below_the_floor_is_refused() {
    let (cluster, dir) = (Cluster::start(1, &[]).await, crate::sites::scratch());
    let source = cluster.members[0].client.clone();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let standby_of = format!("--standby-of={}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(feign_old_version(client, source.clone()));
        }
    });

    let mut standby = Member::new("b", dir.path(), &[&standby_of, "--listen-before-founding=1ms"]);
    standby.start();
    standby.wait_for_log(WAY_ON).await;
}
