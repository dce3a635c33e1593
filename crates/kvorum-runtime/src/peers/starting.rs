//! The peer port of a member that has not opened its data directory yet, and its questions to other members. Such a member only
//! introduces itself.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvorum_api::routes::RoutesBuilder;
use kvorum_port::http::{HttpLimits, HttpServer, Phase};
use kvorum_proto::kvorum::v1::peer_server::Peer;
use kvorum_proto::kvorum::v1::{
    Adoption, Frame, Hello, IntroduceRequest, IntroduceResponse, JoinResponse, PeerChangeRequest,
    PeerChangeResponse, PeerJoinRequest, PeerWriteRequest, PeerWriteResponse, SnapshotChunk, SnapshotDone,
};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tonic::{Request, Response, Status, Streaming};

use crate::ending::StartError;
use crate::listeners::Listeners;
use crate::peers::dial::Calls;
use crate::peers::service::{self as peer_service, FrameStream};

/// How long to wait for the response of one member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The peer service of a starting member. Clones share the introduction.
#[derive(Clone)]
pub(crate) struct Starting {
    /// Why all other requests are refused.
    why: &'static str,
    introduction: Arc<Mutex<IntroduceResponse>>,
    callers: Option<mpsc::UnboundedSender<Hello>>,
}

impl Starting {
    pub(crate) fn new(name: &str, why: &'static str) -> Starting {
        let introduction = IntroduceResponse {
            name: name.to_owned(),
            ..IntroduceResponse::default()
        };
        Starting {
            why,
            introduction: Arc::new(Mutex::new(introduction)),
            callers: None,
        }
    }

    /// Sends the Hello of each member of a running cluster that connects to `callers`.
    pub(crate) fn reporting_to(self, callers: mpsc::UnboundedSender<Hello>) -> Starting {
        let callers = Some(callers);
        Starting { callers, ..self }
    }

    /// Tells callers these from now on.
    pub(crate) fn identify(&self, cluster_id: u64, member_id: u64, adoption: Option<Adoption>) {
        let mut own = self.introduction();
        (own.cluster_id, own.member_id, own.adoption) = (cluster_id, member_id, adoption);
    }

    /// Tells callers that this member wants to force a new cluster.
    pub(crate) fn announce_force(&self) {
        self.introduction().is_forcing = true;
    }

    /// Asks all addresses at once who runs there. Blocks.
    pub(crate) fn survey(
        &self,
        calls: &Calls,
        runtime: &Handle,
        addresses: &[String],
    ) -> Vec<(String, Found)> {
        let ask = |address: &String| {
            let (calls, address, own) = (calls.clone(), address.clone(), self.introduction().clone());
            runtime.spawn(async move {
                match introduce(&calls, &address, &own.name, own.member_id).await {
                    Ok(answer) => Found::Kvorum(answer),
                    Err(_) if calls.is_etcd_at(&address).await => Found::Etcd,
                    Err(status) => Found::Nothing(status.message().to_owned()),
                }
            })
        };
        let asked: Vec<_> = addresses.iter().map(ask).collect();
        let answers = asked.into_iter().map(|answer| runtime.block_on(answer));
        let answers = answers.map(|answer| answer.unwrap_or_else(|error| Found::Nothing(error.to_string())));
        addresses.iter().cloned().zip(answers).collect()
    }

    fn introduction(&self) -> std::sync::MutexGuard<'_, IntroduceResponse> {
        self.introduction.lock().expect("no panic while held")
    }

    /// Serves the peer port until the server is dropped. The drop blocks.
    pub(crate) fn serve(&self, listeners: &Listeners) -> Result<HttpServer, StartError> {
        let socket = listeners.peer_socket().map_err(StartError::other)?;
        let routes = RoutesBuilder::default().service(peer_service::methods(self.clone()));
        let (phase, _) = watch::channel(Phase::Serving);
        let sockets = vec![(socket, routes.build())];
        HttpServer::start(sockets, HttpLimits::default(), 1, phase, |_| {
            std::future::pending()
        })
        .map_err(StartError::other)
    }

    async fn note<T>(&self, calls: Request<Streaming<Frame>>) -> Result<Response<T>, Status> {
        if let Some(callers) = &self.callers {
            let hello = calls.into_inner().message().await?.and_then(|frame| frame.hello);
            let of_a_cluster =
                |hello: &Hello| !hello.cluster_uuid.is_empty() && !hello.peer_addresses.is_empty();
            // Ignore a failed send: the receiver needs only the first Hello.
            let _ = hello
                .filter(of_a_cluster)
                .map(|hello| callers.send(hello).is_ok());
        }
        self.not_yet()
    }

    fn not_yet<T>(&self) -> Result<Response<T>, Status> {
        Err(Status::unavailable(self.why))
    }
}

#[tonic::async_trait]
impl Peer for Starting {
    type VotesStream = FrameStream;
    type AppendsStream = FrameStream;

    async fn votes(&self, calls: Request<Streaming<Frame>>) -> Result<Response<FrameStream>, Status> {
        self.note(calls).await
    }

    async fn appends(&self, calls: Request<Streaming<Frame>>) -> Result<Response<FrameStream>, Status> {
        self.note(calls).await
    }

    async fn snapshot(&self, _: Request<Streaming<SnapshotChunk>>) -> Result<Response<SnapshotDone>, Status> {
        self.not_yet()
    }

    async fn join(&self, _: Request<PeerJoinRequest>) -> Result<Response<JoinResponse>, Status> {
        self.not_yet()
    }

    async fn change(&self, _: Request<PeerChangeRequest>) -> Result<Response<PeerChangeResponse>, Status> {
        self.not_yet()
    }

    async fn write(&self, _: Request<PeerWriteRequest>) -> Result<Response<PeerWriteResponse>, Status> {
        self.not_yet()
    }

    async fn introduce(&self, _: Request<IntroduceRequest>) -> Result<Response<IntroduceResponse>, Status> {
        Ok(Response::new(self.introduction().clone()))
    }
}

/// Asks the member at `address` to introduce itself. `member_id` is the caller's, or 0.
pub(crate) async fn introduce(
    calls: &Calls,
    address: &str,
    name: &str,
    member_id: u64,
) -> Result<IntroduceResponse, Status> {
    let name = name.to_owned();
    let question = async {
        let mut client = calls.connect(address).await?;
        Ok(client
            .introduce(IntroduceRequest { name, member_id })
            .await?
            .into_inner())
    };
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, question).await;
    answer.unwrap_or_else(|_| Err(Status::unavailable("no answer")))
}

/// What runs at a peer address.
pub(crate) enum Found {
    Kvorum(IntroduceResponse),
    Etcd,
    /// Contains the error of the call.
    Nothing(String),
}
