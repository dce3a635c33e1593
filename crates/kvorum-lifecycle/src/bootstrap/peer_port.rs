//! The peer port of a member that has not opened its data directory yet, and its questions to other members. Such a member only
//! introduces itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use http::header::{ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, ORIGIN};
use kvorum_api::context::outcome_of_early_refusal;
use kvorum_api::grpc::routes::{Answering, Rest, Routes, RoutesBuilder};
use kvorum_api::grpc::service::{Answer, Service};
use kvorum_api::port::http::{HttpLimits, HttpServer, Phase};
use kvorum_api::port::sockets::Socket;
use kvorum_api::port::{Unrouted, plain, typed};
use kvorum_datadir::StartError;
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{Adoption, Frame, Hello, IntroduceRequest, IntroduceResponse};
use kvorum_raft::MEMBERS_MAX;
use kvorum_runtime::listeners::Listeners;
use kvorum_runtime::peers::dial::{Calls, explained, reply_within, unary};
use kvorum_runtime::peers::frames::FRAME_BYTES_MAX;
use kvorum_runtime::peers::questions::ask_all;
use kvorum_runtime::peers::service::FrameStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

/// How long to wait for the response of one member.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The peer service of a starting member. Clones share the introduction.
#[derive(Clone)]
pub(crate) struct PeerPort {
    /// Why all other requests are refused.
    why: Arc<Mutex<String>>,
    introduction: Arc<Mutex<IntroduceResponse>>,
    /// The last member of a running cluster that has called.
    caller: watch::Sender<Option<Hello>>,
    /// The last `adoption_report` of each caller, by member ID.
    reports: Arc<Mutex<BTreeMap<u64, Bytes>>>,
}

impl PeerPort {
    pub(crate) fn new(name: &str) -> PeerPort {
        let introduction = IntroduceResponse {
            name: name.to_owned(),
            ..IntroduceResponse::default()
        };
        PeerPort {
            why: Arc::default(),
            introduction: Arc::new(Mutex::new(introduction)),
            caller: watch::Sender::new(None),
            reports: Arc::default(),
        }
    }

    /// Refuses other requests with this reason from now on.
    pub(crate) fn explain(&self, why: &str) {
        why.clone_into(&mut self.why.lock().expect("no panic while held"));
    }

    /// Waits until a member of a running cluster has called.
    pub(crate) async fn caller(&self) -> Option<Hello> {
        self.caller
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .ok()?
            .clone()
    }

    /// Tells callers these from now on.
    pub(crate) fn identify(&self, cluster_id: u64, member_id: u64, adoption: Option<Adoption>) {
        let mut own = self.introduction();
        (own.cluster_id, own.member_id, own.adoption) = (cluster_id, member_id, adoption);
    }

    /// Sends this report with each question and each answer from now on.
    pub(crate) fn announce_report(&self, report: Bytes) {
        self.introduction().adoption_report = report;
    }

    /// The reports that callers have sent since the last call.
    pub(crate) fn take_reports(&self) -> Vec<Bytes> {
        std::mem::take(&mut *self.reports()).into_values().collect()
    }

    /// Tells callers whether this member wants to force a new cluster.
    pub(crate) fn announce_force(&self, is_forcing: bool) {
        self.introduction().is_forcing = is_forcing;
    }

    /// Asks all addresses at once who runs there. Blocks.
    pub(crate) fn survey(
        &self,
        calls: &Calls,
        runtime: &Handle,
        addresses: &[String],
    ) -> Vec<(String, Found)> {
        let ask = |address: &String| self.clone().ask(calls.clone(), address.clone());
        let found = runtime.block_on(async { ask_all(addresses, ask).all().await });
        addresses.iter().cloned().zip(found).collect()
    }

    async fn ask(self, calls: Calls, address: String) -> Found {
        let own = self.introduction().clone();
        let request = IntroduceRequest {
            name: own.name,
            member_id: own.member_id,
            adoption_report: own.adoption_report,
        };
        match send(&calls, &address, request).await {
            Ok(answer) => Found::Kvorum(answer),
            Err(_) if calls.is_etcd_at(&address).await => Found::Etcd,
            Err(status) => Found::Nothing(status.message().to_owned()),
        }
    }

    fn reports(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, Bytes>> {
        self.reports.lock().expect("no panic while held")
    }

    fn introduction(&self) -> std::sync::MutexGuard<'_, IntroduceResponse> {
        self.introduction.lock().expect("no panic while held")
    }

    /// Serves the peer port, with `more` services, until the server is dropped. The drop blocks.
    pub(crate) fn serve(&self, listeners: &Listeners, more: RoutesBuilder) -> Result<HttpServer, StartError> {
        let socket = listeners.peer_socket().map_err(StartError::other)?;
        // Peers must find these services unimplemented. Only then do they go on to send the Hello that
        // tells an emptied member of its cluster, and expect no part in the backup from it.
        let for_peers = more
            .service(self.methods())
            .service(Service::new("kvorum.v1.PeerHistory", ()))
            .service(Service::new("kvorum.v1.PeerBackup", ()));

        // Clients may share this port, and would take "unimplemented" or 404 for a final answer.
        let (for_grpc, for_rest) = (self.clone(), self.clone());
        let routes = for_peers
            .otherwise(move || Outcome::NotApplied.mark(Status::unavailable(for_grpc.why_for_clients())))
            .rest(|_| for_rest)
            .build();
        // Peers may know any of the addresses in `--listen-peer-urls`.
        let sockets = std::iter::once(&socket).chain(listeners.peers.iter().skip(1));
        serve(sockets.map(|socket| (socket, routes.clone())))
    }

    async fn note(&self, calls: Request<Streaming<Frame>>) -> Result<Response<FrameStream>, Status> {
        let hello = calls.into_inner().message().await?.and_then(|frame| frame.hello);
        let is_of_a_cluster =
            |hello: &Hello| !hello.cluster_uuid.is_empty() && !hello.peer_addresses.is_empty();
        if let Some(hello) = hello.filter(is_of_a_cluster) {
            self.caller.send_replace(Some(hello));
        }
        self.not_yet()
    }

    pub(super) fn why(&self) -> String {
        self.why.lock().expect("no panic while held").clone()
    }

    /// The reason, with a placeholder for the endpoint of each command that only a serving member accepts. Otherwise the
    /// command line would complete the advice with this member's endpoint.
    pub(super) fn why_for_clients(&self) -> String {
        let needs_cluster =
            |part: &str| part.starts_with("kvorum member ") || part.starts_with("kvorum cluster resize ");
        let directed = |part: &str| match needs_cluster(part) {
            true => format!("{part} --endpoints OTHER_MEMBER"),
            false => part.to_owned(),
        };
        Vec::from_iter(self.why().split('`').map(directed)).join("`")
    }

    fn not_yet<T>(&self) -> Result<Response<T>, Status> {
        Err(Status::unavailable(self.why()))
    }

    fn methods(&self) -> Service<PeerPort> {
        /// Any message decodes as the empty one.
        fn refuse<Q: 'static>(port: &PeerPort, _: Request<Q>) -> Answer<'_, ()> {
            Box::pin(std::future::ready(port.not_yet()))
        }

        Service::new("kvorum.v1.Peer", self.clone())
            .message_bytes_max(FRAME_BYTES_MAX)
            .unary("Introduce", |port, request| {
                Box::pin(std::future::ready(Ok(port.answer(request))))
            })
            .bidirectional("Votes", |port, calls| Box::pin(port.note(calls)))
            .bidirectional("Appends", |port, calls| Box::pin(port.note(calls)))
            .upload("Snapshot", refuse::<Streaming<()>>)
            .unary("Join", refuse::<()>)
            .unary("Change", refuse::<()>)
            .unary("Write", refuse::<()>)
    }

    fn answer(&self, request: Request<IntroduceRequest>) -> Response<IntroduceResponse> {
        let request = request.into_inner();
        let mut reports = self.reports();
        if !request.adoption_report.is_empty() && reports.len() < MEMBERS_MAX {
            reports.insert(request.member_id, request.adoption_report);
        }

        Response::new(self.introduction().clone())
    }
}

/// A waiting member is alive: a restart would not end its wait.
impl Rest for PeerPort {
    fn call(&self, request: http::Request<hyper::body::Incoming>) -> Answering {
        let query = request.uri().query().unwrap_or_default();
        let is_local = query.split('&').any(|pair| pair == "serializable=true");
        let response = match request.uri().path().trim_end_matches('/') {
            "/livez" => plain(200, "ok\n"),
            "/health" if is_local => health(200, ""),
            "/health" => health(503, &self.why()),
            // Alerts must fire if all members wait.
            "/metrics" => plain(
                200,
                "# TYPE etcd_server_has_leader gauge\netcd_server_has_leader 0\n",
            ),
            "/status" if request.headers().contains_key(ORIGIN) => status_for_other_origins(request.method()),
            _ => {
                let outcome = outcome_of_early_refusal(request.headers());
                Unrouted::Unavailable.refuse(request, &self.why(), outcome)
            }
        };
        Box::pin(std::future::ready(response))
    }
}

/// Lets the console of another member tell a waiting member from a stopped one. This member cannot know the origins of its
/// cluster yet, so any page may read the response, which therefore leaves out the reason.
fn status_for_other_origins(method: &http::Method) -> http::Response<tonic::body::Body> {
    let mut response = match *method {
        http::Method::OPTIONS => plain(200, ""),
        _ => plain(503, "the member waits for its cluster; its log says why\n"),
    };
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(
        ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("authorization, grpc-timeout"),
    );
    response
}

fn health(status: u16, reason: &str) -> http::Response<tonic::body::Body> {
    let body = serde_json::json!({ "health": (status == 200).to_string(), "reason": reason });
    typed(status, "application/json", body.to_string())
}

/// Serves duplicates of the sockets, so that the running member can take the originals.
pub(super) fn serve<'a>(
    sockets: impl Iterator<Item = (&'a Socket, Routes)>,
) -> Result<HttpServer, StartError> {
    let mut duplicates = Vec::new();
    for (socket, routes) in sockets {
        duplicates.push((socket.once_more().map_err(StartError::other)?, routes));
    }
    let phase = watch::Sender::new(Phase::Serving);
    HttpServer::start(duplicates, HttpLimits::default(), 1, phase, |_| {
        std::future::pending()
    })
    .map_err(StartError::other)
}

/// Connects to `address`, and then asks one question within `timeout`.
pub(super) async fn ask_once<T, Asked: Future<Output = Result<T, Status>>>(
    calls: &Calls,
    address: &str,
    timeout: Duration,
    question: impl FnOnce(Channel) -> Asked,
) -> Result<T, Status> {
    let channel = calls.channel(address).await.map_err(explained)?;
    reply_within(timeout, question(channel)).await.map_err(explained)
}

/// Asks the member at `address` to introduce itself. `name` is the caller's.
pub(crate) async fn introduce(calls: &Calls, address: &str, name: &str) -> Result<IntroduceResponse, Status> {
    let request = IntroduceRequest {
        name: name.to_owned(),
        ..IntroduceRequest::default()
    };
    send(calls, address, request).await
}

async fn send(calls: &Calls, address: &str, request: IntroduceRequest) -> Result<IntroduceResponse, Status> {
    let question = |channel| unary(channel, "/kvorum.v1.Peer/Introduce", Request::new(request));
    let response: Response<IntroduceResponse> = ask_once(calls, address, ANSWER_TIMEOUT, question).await?;
    Ok(response.into_inner())
}

/// What runs at a peer address.
pub(crate) enum Found {
    Kvorum(IntroduceResponse),
    Etcd,
    /// Contains the error of the call.
    Nothing(String),
}
