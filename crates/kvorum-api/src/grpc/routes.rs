//! Routes each request to its service, and adapts the errors that tonic creates itself.
//!
//! gRPC requests are routed by the service's name, REST requests by the path. If tonic refuses a request before a
//! handler receives it, the error gets the code and text that etcd's clients expect. An oversize message fails with
//! `ResourceExhausted`, as in grpc-go. An undecodable message fails with `InvalidArgument`. For a write request, the
//! error also says that the write was not applied.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response};
use hyper::body::Incoming;
use kvorum_proto::Outcome;
use kvorum_proto::site_claim::EXPECTATION;
use kvorum_replica::Readiness;
use tonic::Status;
use tonic::body::Body;

use crate::activity::trace::{self, Client, Trace};
use crate::answering::normalize_error;
pub use crate::answering::{Answering, GrpcAnswering, HttpCall, Routed};
use crate::audit::{self, Audit, RequestAudit};
use crate::context::{accepts_status_token, header, outcome_of_early_refusal, requires_leader, timeout_of};
use crate::errors::Cause;
use crate::grpc::go_retry::{GoCall, client_version, refuse_unserved};
use crate::grpc::leaderless::{Candidate, Screened, StepAside};
use crate::grpc::messages::Messages;
use crate::grpc::received::Received;
use crate::grpc::resuming::ResumingCall;
use crate::grpc::service::{Service, Table};
use crate::member::MemberApi;
use crate::memory::stream_buffers::StreamBuffers;
use crate::memory::write_budget::{Arriving, WriteBudget};
use crate::memory::{Admitted, ClientMemory};
use crate::methods::{MethodInfo, Shape, Start, Traced, describe};
use crate::metrics::Metrics;
use crate::port::{ClientAddress, ErrorForm, Unrouted, discard, plain};
use crate::replica::handle::ReplicaHandle;
use crate::replica::need::Need;

/// Answers requests that are not gRPC.
pub trait Rest: Send + Sync {
    /// Answers one request.
    fn call(&self, request: Request<Incoming>) -> Answering;

    /// Identifies a request for the audit log by its HTTP method and path; `None` if the request is not audited.
    fn asked(&self, _method: &str, _path: &str) -> Option<HttpCall> {
        None
    }
}

/// Restricts a [`Rest`] handler to a list of paths and their subpaths.
pub struct Only<R> {
    inner: R,
    paths: &'static [&'static str],
}

impl<R> Only<R> {
    /// Serves only `paths` of `inner`.
    pub fn new(inner: R, paths: &'static [&'static str]) -> Self {
        Only { inner, paths }
    }
}

impl<R: Rest> Rest for Only<R> {
    fn call(&self, request: Request<Incoming>) -> Answering {
        let path = request.uri().path();
        let is_below = |own: &&str| {
            path.strip_prefix(own)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        match self.paths.iter().any(is_below) {
            true => self.inner.call(request),
            // The same text as in Go's HTTP router, which etcd uses.
            false => Box::pin(async { plain(404, "404 page not found\n") }),
        }
    }

    fn asked(&self, method: &str, path: &str) -> Option<HttpCall> {
        self.inner.asked(method, path)
    }
}

/// The gRPC services of one listener. Cheap to clone.
#[derive(Clone, Default)]
pub struct Services(Arc<Offer>);

#[derive(Default)]
struct Offer {
    tables: Vec<Table>,
    metrics: Option<Arc<Metrics>>,
    /// The local replica. Its role, leader and readiness decide whether a request is served, delayed or rejected.
    replica: Option<ReplicaHandle>,
    /// Limits the memory for write requests that are being received.
    writes: Option<WriteBudget>,
    aside: Option<Arc<StepAside>>,
}

impl Services {
    fn find(&self, name: &str) -> Option<&Table> {
        self.0.tables.iter().find(|table| table.name == name)
    }

    /// Whether a method writes.
    pub fn is_write(&self, service: &str, method: &str) -> bool {
        self.find(service)
            .is_some_and(|table| table.describe(method).is_write)
    }

    /// Counts a request to etcd's services by the version of its client. Returns whether that is etcd's Go client.
    #[inline]
    fn count(&self, method: &MethodInfo, headers: &HeaderMap) -> bool {
        if !method.is_etcd {
            return false;
        }
        let version = client_version(headers);
        if let Some(metrics) = &self.0.metrics {
            let text = version.and_then(|version| version.to_str().ok());
            metrics.client_requests.note(text, method.shape != Shape::Unary);
        }
        version.is_some()
    }

    /// Checks a request to etcd's services, as etcd's interceptors do. Fails on a learner if the method is
    /// only for voters. Also fails if the request requires a leader and none is known, or if it expects another site.
    fn admit(&self, method: &MethodInfo, headers: &HeaderMap) -> Result<(), Status> {
        let Some(replica) = &self.0.replica else {
            return Ok(());
        };
        if let Some(expected) = header(headers, EXPECTATION) {
            replica.require_expected_site(expected.as_bytes())?;
        }
        if !method.is_etcd {
            return Ok(());
        }
        if !method.on_learners && replica.is_learner() {
            return Err(Cause::Learner.not_applied().into());
        }
        if replica.leader() == 0 && requires_leader(headers) && !method.resumes {
            return Err(match method.is_write {
                true => Cause::NoLeader.not_applied().into(),
                false => Cause::NoLeader.of_read().into(),
            });
        }
        Ok(())
    }

    /// Calls a service. A call that resumes a stream may first wait for an election.
    fn answering(
        &self,
        table: &Table,
        method: &'static MethodInfo,
        request: Request<Received>,
    ) -> GrpcAnswering {
        // A member that has restarted without a majority is never ready, and must still answer a login for its status.
        let is_status_login = || method.name == "Authenticate" && accepts_status_token(request.headers());
        let is_unsettled = |replica: &&ReplicaHandle| {
            method.resumes && (!replica.is_ready() || replica.leader() == 0) && !is_status_login()
        };
        let Some(replica) = self.0.replica.as_ref().filter(is_unsettled).cloned() else {
            return self.when_caught_up(table, method, request);
        };
        let call = ResumingCall {
            requires_leader: requires_leader(request.headers()),
            is_write: method.is_write,
            deadline: replica.deadline(timeout_of(request.headers())),
        };
        let services = self.clone();
        let name = table.name;
        Box::pin(async move {
            if let Err(refused) = call.admit(&replica).await {
                return Ok(refused.into_http());
            }
            let table = services.find(name).expect("it was found before");
            services.when_caught_up(table, method, request).await
        })
    }

    /// Calls a service. After a restart, the call waits until this member has caught up with its pre-restart state.
    fn when_caught_up(
        &self,
        table: &Table,
        method: &MethodInfo,
        request: Request<Received>,
    ) -> GrpcAnswering {
        let readiness = match method.start {
            Start::Always => return table.call(request),
            Start::Local | Start::AtOnce => Readiness::LocalOnly,
            Start::Confirmed => Readiness::Ready,
        };
        let need = Need {
            readiness,
            primary: !method.on_standby,
        };
        let behind = self.0.replica.as_ref().filter(|replica| !replica.meets(need));
        let Some(replica) = behind.cloned() else {
            return table.call(request);
        };
        // A member that has never had the state of its cluster knows no users, and its snapshot would be empty.
        if method.without_files && replica.lost_files().is_some() && replica.state().cluster().uuid != 0 {
            return table.call(request);
        }
        let in_doubt = method.in_doubt;
        let answers_anyway = move |replica: &ReplicaHandle| in_doubt && replica.is_in_doubt();
        if method.start == Start::AtOnce && !answers_anyway(&replica) {
            return Box::pin(std::future::ready(Ok(replica.not_ready().into_http())));
        }
        let (services, name) = (self.clone(), table.name);
        Box::pin(async move {
            let deadline = replica.deadline(timeout_of(request.headers()));
            if let Err(refused) = replica.require(need, deadline).await
                && !answers_anyway(&replica)
            {
                return Ok(Status::from(refused).into_http());
            }
            let table = services.find(name).expect("it was found before");
            table.call(request).await
        })
    }

    /// Admits and calls, unless this member steps aside.
    #[cold]
    fn screened(
        &self,
        aside: Arc<StepAside>,
        candidate: Candidate,
        request: Request<Received>,
    ) -> GrpcAnswering {
        let services = self.clone();
        let method = candidate.method;
        Box::pin(async move {
            let request = match aside.screen(candidate, request).await {
                Screened::Passed(request) => request,
                Screened::Answered(response) => return Ok(response),
            };
            if let Err(refused) = services.admit(method, request.headers()) {
                return Ok(refused.into_http());
            }
            let table = services.find(method.service).expect("it was found before");
            services.answering(table, method, request).await
        })
    }

    /// Handles an in-process gRPC request from the JSON gateway. The response's extensions may contain a memory
    /// reservation ([`Held`](crate::memory::budget::Held)). The caller must keep that reservation while it uses the response
    /// data.
    pub fn call_within(&self, request: Request<Body>) -> GrpcAnswering {
        let (service, method) = method_of(request.uri().path());
        let found = self
            .find(service)
            .ok_or_else(|| Status::unimplemented(format!("unknown service {service}")));
        let admitted = found.and_then(|table| {
            let method = table.describe(method);
            self.count(method, request.headers());
            self.admit(method, request.headers())?;
            Ok((table, method))
        });
        let (table, method) = match admitted {
            Ok(admitted) => admitted,
            Err(status) => return Box::pin(std::future::ready(Ok(status.into_http()))),
        };
        let audit = RequestAudit::of(request.extensions());
        let answering = self.answering(table, method, request.map(Received::Within));
        Box::pin(async move {
            let response = normalize_error(answering.await?, method.is_write);
            audit.answered_within(&response);
            Ok(response)
        })
    }
}

/// The names of the service and the method in the path of a gRPC request.
fn method_of(path: &str) -> (&str, &str) {
    path.strip_prefix('/')
        .and_then(|path| path.split_once('/'))
        .unwrap_or_default()
}

/// The routes of one listener. Cheap to clone.
#[derive(Default)]
pub struct Routes {
    listener: Arc<Listener>,
    /// The number of requests in progress.
    open: Arc<AtomicUsize>,
    /// The number of urgent requests in progress beyond the share of the connection. `open` does not include them.
    urgent: Arc<AtomicUsize>,
    /// The client of the connection, from its first request on.
    client: OnceLock<Arc<Client>>,
    is_on_loopback: bool,
}

/// An extension of an HTTP request that is not gRPC: its port listens only on loopback.
#[derive(Clone, Copy, Debug)]
pub struct OnLoopback;

/// The port clones the routes for each connection, so each clone counts its own requests.
impl Clone for Routes {
    fn clone(&self) -> Self {
        Routes {
            listener: self.listener.clone(),
            open: Arc::default(),
            urgent: Arc::default(),
            client: OnceLock::new(),
            is_on_loopback: self.is_on_loopback,
        }
    }
}

#[derive(Default)]
struct Listener {
    grpc: Services,
    rest: Option<Arc<dyn Rest>>,
    /// Describes what the listener serves. Included in errors for unsupported requests.
    purpose: Option<&'static str>,
    otherwise: Option<Otherwise>,
    audit: Audit,
    memory: Option<ClientMemory>,
    metrics: Option<Arc<Metrics>>,
}

/// Builds [`Routes`].
#[derive(Default)]
pub struct RoutesBuilder {
    grpc: Offer,
    rest: Option<MakeRest>,
    purpose: Option<&'static str>,
    otherwise: Option<Otherwise>,
    /// Whether the gRPC services are hidden from clients and available only to the `rest` handler.
    without_grpc: bool,
    api: Option<Arc<MemberApi>>,
    audit: Audit,
    memory: Option<ClientMemory>,
}

type Otherwise = Box<dyn Fn() -> Status + Send + Sync>;
type MakeRest = Box<dyn FnOnce(Services) -> Arc<dyn Rest>>;

impl RoutesBuilder {
    /// Adds a gRPC service. Lookup is a linear search, so add the busiest service first.
    pub fn service<S: Send + Sync + 'static>(mut self, service: Service<S>) -> Self {
        self.grpc.tables.push(service.into_table());
        self
    }

    /// Sets the replica whose state the services read. After a start, the services answer only when the replica has
    /// caught up.
    pub fn replica(mut self, replica: ReplicaHandle) -> Self {
        self.grpc.replica = Some(replica);
        self
    }

    /// Sends clients to other members while this one has no leader, if its options allow that.
    pub fn stepping_aside(mut self, api: &MemberApi) -> Self {
        self.grpc.aside = api
            .options
            .serving
            .step_aside
            .then(|| Arc::new(StepAside::of(api)));
        self
    }

    /// Sets the metrics in which requests to etcd's services are counted.
    pub fn counting(mut self, metrics: Arc<Metrics>) -> Self {
        self.grpc.metrics = Some(metrics);
        self
    }

    /// Limits the memory for write requests that are being received.
    pub fn writes(mut self, budget: WriteBudget) -> Self {
        self.grpc.writes = Some(budget);
        self
    }

    /// Checks the sender of a large gRPC request before it is read, and its lists before it is decoded.
    pub fn checking(mut self, api: &MemberApi) -> Self {
        self.api = Some(Arc::new(api.clone()));
        self
    }

    /// Limits the memory for requests in progress and their responses.
    pub fn memory(mut self, memory: ClientMemory) -> Self {
        self.memory = Some(memory);
        self
    }

    /// Records requests in this audit log.
    pub fn audited(mut self, audit: Audit) -> Self {
        self.audit = audit;
        self
    }

    /// Sets the handler for non-gRPC requests. `make` builds the handler and is given the gRPC services for internal
    /// calls.
    pub fn rest<R: Rest + 'static>(mut self, make: impl FnOnce(Services) -> R + 'static) -> Self {
        self.rest = Some(Box::new(|services| Arc::new(make(services))));
        self
    }

    /// Hides the gRPC services from clients. Only the handler from [`Self::rest`] can call them.
    pub fn without_grpc(mut self) -> Self {
        self.without_grpc = true;
        self
    }

    /// Sets a description of what this listener serves, to include in errors for unsupported requests.
    pub fn purpose(mut self, text: &'static str) -> Self {
        self.purpose = Some(text);
        self
    }

    /// Sets the error for gRPC services that the listener does not have, in place of `Unimplemented`.
    pub fn otherwise(mut self, refusal: impl Fn() -> Status + Send + Sync + 'static) -> Self {
        self.otherwise = Some(Box::new(refusal));
        self
    }

    /// Builds the routes.
    pub fn build(mut self) -> Routes {
        for table in &mut self.grpc.tables {
            table.api.clone_from(&self.api);
        }
        let grpc = Services(Arc::new(self.grpc));
        let listener = Arc::new(Listener {
            metrics: grpc.0.metrics.clone(),
            rest: self.rest.map(|make| make(grpc.clone())),
            grpc: if self.without_grpc {
                Services::default()
            } else {
                grpc
            },
            purpose: self.purpose,
            otherwise: self.otherwise,
            audit: self.audit,
            memory: self.memory,
        });
        Routes {
            listener,
            open: Arc::default(),
            urgent: Arc::default(),
            client: OnceLock::new(),
            is_on_loopback: false,
        }
    }
}

impl Routes {
    /// Sets whether the socket of these routes listens only on loopback. Requests then get the extension [`OnLoopback`].
    pub fn on_loopback(mut self, is_on_loopback: bool) -> Self {
        self.is_on_loopback = is_on_loopback;
        self
    }

    /// The names of the gRPC services.
    pub fn services(&self) -> impl Iterator<Item = &'static str> {
        self.listener.grpc.0.tables.iter().map(|table| table.name)
    }

    /// Admits a request beyond the share of its connection, if it calls an urgent method through gRPC or the JSON gateway.
    #[cold]
    fn admit_if_urgent(
        &self,
        memory: &ClientMemory,
        request: &Request<Incoming>,
        row: Option<&'static MethodInfo>,
    ) -> Option<Admitted> {
        let of_gateway = || {
            let rest = self.listener.rest.as_ref()?;
            match rest.asked(request.method().as_str(), request.uri().path())? {
                HttpCall::Method(service, name) => Some(describe(service, name)),
                HttpCall::Route(..) => None,
            }
        };
        let method = row.or_else(of_gateway).filter(|method| method.is_urgent)?;
        memory.admit_urgent(&self.urgent, method.shape != Shape::Unary)
    }

    /// Begins the trace of a request; `None` if it is not traced. Routes that access no data, such as `/metrics`, are not.
    fn trace(
        &self,
        client: &Arc<Client>,
        request: &Request<Incoming>,
        row: Option<&MethodInfo>,
    ) -> Option<Trace> {
        let (call, traced) = match row {
            Some(row) => (HttpCall::Method(row.service, row.name), row.traced),
            None => {
                match (self.listener.rest.as_ref()?).asked(request.method().as_str(), request.uri().path())? {
                    call @ HttpCall::Method(service, name) => (call, describe(service, name).traced),
                    call @ HttpCall::Route(..) => (call, Traced::Timed),
                }
            }
        };
        (traced != Traced::No).then(|| Trace::new(client.clone(), call, traced))
    }

    /// Begins the audit record of a request; `None` if the request is not recorded.
    fn audit(&self, request: &Request<Incoming>, is_grpc: bool) -> Option<RequestAudit> {
        if !self.listener.audit.is_on() {
            return None;
        }
        let path = request.uri().path();
        let method = match is_grpc {
            true => {
                self.listener.grpc.find(method_of(path).0)?;
                audit::Method::grpc(path.trim_start_matches('/'), true)?
            }
            false => {
                let asked = self
                    .listener
                    .rest
                    .as_ref()?
                    .asked(request.method().as_str(), path)?;
                audit::Method::of(asked)?
            }
        };
        let client = request.extensions().get::<ClientAddress>().cloned();
        self.listener.audit.request(method, client.unwrap_or_default().0)
    }
}

impl hyper::service::Service<Request<Incoming>> for Routes {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Routed;

    fn call(&self, request: Request<Incoming>) -> Routed {
        let is_grpc = is_grpc(&request);
        let mut request = match is_grpc {
            true => request,
            false => with_current_path(request),
        };
        if self.is_on_loopback && !is_grpc {
            request.extensions_mut().insert(OnLoopback);
        }
        let (service, method) = method_of(request.uri().path());
        let found = is_grpc.then(|| self.listener.grpc.find(service)).flatten();
        let found = found.map(|table| (table, table.describe(method)));
        let row = found.map(|(_, row)| row);
        let is_go_client = row.is_some_and(|row| self.listener.grpc.count(row, request.headers()));
        let client = (self.listener.metrics.as_ref()).map(|metrics| {
            self.client.get_or_init(|| {
                let activity = metrics.activity.clone();
                let slow_request = metrics.detail().slow_request;
                Arc::new(Client::of(&request, activity, slow_request, self.open.clone()))
            })
        });
        // Health checks and the calls of other members do not compete with clients for memory. Watches of the health do,
        // because a client can leak them.
        let competes = |row: &MethodInfo| row.start != Start::Always || row.shape == Shape::ServerStream;
        let memory = self.listener.memory.as_ref();
        let Some(memory) = memory.filter(|_| row.is_none_or(competes)) else {
            return self.audited(request, is_grpc, found);
        };
        let is_stream = row.is_some_and(|row| row.shape != Shape::Unary);
        let admitted = memory.admit(&self.open, is_stream);
        let Some(admitted) = admitted.or_else(|| self.admit_if_urgent(memory, &request, row)) else {
            memory.note_refusal();
            return Routed::Done(Some(match is_stream {
                true => too_many_streams(self.open.load(Ordering::Relaxed)),
                false => too_many_requests(request, is_grpc),
            }));
        };
        let trace = client.and_then(|client| self.trace(client, &request, row));
        let go_call = match (row, &self.listener.grpc.0.replica) {
            (Some(row), Some(replica)) if is_go_client => Some(GoCall::new(row, request.headers(), replica)),
            _ => None,
        };
        let (memory, routed) = (memory.clone(), self.audited(request, is_grpc, found));
        let answering = async move {
            let Ok(response) = routed.await;
            let response = memory.send_admitted(trace::answered(response), admitted);
            // A success has its status in the trailers.
            match go_call.filter(|_| header(response.headers(), "grpc-status").is_some()) {
                // Boxed, so that the future of a put stays small.
                Some(refused) => Box::pin(refused.inviting_retry(response)).await,
                None => response,
            }
        };
        Routed::Rest(match trace {
            Some(trace) => Box::pin(trace.over(answering)),
            None => Box::pin(answering),
        })
    }
}

/// The service and the method of a gRPC request, if this listener has the service.
type Found<'a> = Option<(&'a Table, &'static MethodInfo)>;

/// The message begins with etcd's, by which kvorum's client knows that it may retry. Go's client needs the exact text, and sees only the code.
#[cold]
fn too_many_streams(open: usize) -> Response<Body> {
    let status = Status::resource_exhausted(format!(
        "{}: this connection has {open} streams and requests open, which is its share of the member's memory; \
         close unused streams, or raise KVORUM_MEMORY_BUDGET",
        Cause::Overloaded
    ));
    Outcome::NotApplied.mark(status).into_http()
}

fn too_many_requests(request: Request<Incoming>, is_grpc: bool) -> Response<Body> {
    let outcome = outcome_of_early_refusal(request.headers());
    match is_grpc {
        true => Status::from(Cause::Overloaded.not_applied()).into_http(),
        false => Unrouted::Overloaded.refuse(request, &Cause::Overloaded.to_string(), outcome),
    }
}

impl Routes {
    fn audited(&self, mut request: Request<Incoming>, is_grpc: bool, found: Found<'_>) -> Routed {
        let Some(audit) = self.audit(&request, is_grpc) else {
            return self.route(request, is_grpc, found);
        };
        let form = ErrorForm::of(&request);
        if let Some(refused) = audit.refused(form, outcome_of_early_refusal(request.headers())) {
            if !is_grpc {
                let (head, body) = request.into_parts();
                discard(&head, body);
            }
            return Routed::Done(Some(refused));
        }
        request.extensions_mut().insert(audit.clone());
        Routed::Rest(audit.answer(self.route(request, is_grpc, found), form))
    }

    fn route(&self, request: Request<Incoming>, is_grpc: bool, found: Found<'_>) -> Routed {
        if !is_grpc {
            return match &self.listener.rest {
                Some(rest) => Routed::Rest(rest.call(request)),
                None => {
                    let text = self.listener.purpose.unwrap_or("only gRPC is served here");
                    Routed::Done(Some(plain(404, format!("{text}\n"))))
                }
            };
        }
        if request.version() < http::Version::HTTP_2 {
            return Routed::Done(Some(plain(505, "gRPC needs HTTP/2\n")));
        }
        match found {
            Some((table, method)) => {
                let is_write = method.is_write;
                let request =
                    request.map(
                        |body| match (&self.listener.grpc.0.writes, &self.listener.memory) {
                            (Some(budget), _) if method.counts_body() => {
                                Received::Write(Arriving::of_message(body, budget))
                            }
                            (_, Some(memory))
                                if method.is_listed() && method.shape == Shape::Bidirectional =>
                            {
                                let messages =
                                    Messages::new(StreamBuffers::new(memory), table.intake(method).bytes_max);
                                Received::Stream(body, Box::new(messages))
                            }
                            _ => Received::Wire(body),
                        },
                    );
                if let Some(aside) = &self.listener.grpc.0.aside
                    && aside.concerns(method, request.headers())
                {
                    let candidate = Candidate {
                        method,
                        connection: Arc::as_ptr(&self.open).addr(),
                        intake: table.intake(method),
                    };
                    let answering = self.listener.grpc.screened(aside.clone(), candidate, request);
                    return Routed::Grpc { answering, is_write };
                }
                if let Err(refused) = self.listener.grpc.admit(method, request.headers()) {
                    return Routed::Done(Some(refused.into_http()));
                }
                Routed::Grpc {
                    answering: self.listener.grpc.answering(table, method, request),
                    is_write,
                }
            }
            None => {
                let (service, method) = method_of(request.uri().path());
                if let Some(refusal) = &self.listener.otherwise {
                    let method = describe(service, method);
                    return Routed::Done(Some(refuse_unserved(method, request.headers(), refusal())));
                }
                let why = format!("unknown service {service}");
                let text = self
                    .listener
                    .purpose
                    .map_or(why.clone(), |purpose| format!("{why}: {purpose}"));
                Routed::Done(Some(Status::unimplemented(text).into_http()))
            }
        }
    }
}

/// Converts a path of the JSON gateway in etcd 3.3 (`/v3beta/…`) to the current form (`/v3/…`).
fn with_current_path(mut request: Request<Incoming>) -> Request<Incoming> {
    let path = request.uri().path_and_query().map_or("", |path| path.as_str());
    if let Some(rest) = path.strip_prefix("/v3beta/") {
        let mut parts = request.uri().clone().into_parts();
        parts.path_and_query = format!("/v3/{rest}").parse().ok();
        if let Ok(uri) = http::Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }
    }
    request
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
