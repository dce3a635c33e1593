//! The ports of a member that waits for its cluster. They say why it waits, and take an operator's permission to found.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use kvorum_api::grpc::routes::{Answering, Rest, RoutesBuilder};
use kvorum_api::grpc::service::Service;
use kvorum_node::discovery::{Content, Holding, Standing};
use kvorum_options::MemberOptions;
use kvorum_options::etcd::Serves;
use kvorum_port::http::{HttpLimits, HttpServer, Phase};
use kvorum_port::plain;
use kvorum_port::sockets::Socket;
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{
    AdmitRequest, AdmitResponse, FoundRequest, FoundResponse, ResizeRequest, ResizeResponse, SurveyRequest,
};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::{Discovery, Report};
use crate::ending::StartError;
use crate::listeners::Listeners;
use crate::member::availability::Availability;
use crate::peers::discovery::message::encode;

/// How long a permission counts. The operator's command repeats it, so one that was given up founds nothing later.
const PERMISSION: Duration = Duration::from_secs(5);
/// A reason to wait is logged when it has lasted this long: a healthy start passes through several.
const LASTING: Duration = Duration::from_secs(1);
/// The present reason is logged at least at this interval.
const REMINDER: Duration = Duration::from_secs(60);

/// Serves the client ports until it is dropped. The drop blocks.
pub(crate) struct Lobby {
    desk: Desk,
    /// [`LASTING`] at this member's pace.
    lasting: Duration,
    _client_ports: HttpServer,
}

#[derive(Clone)]
struct Desk(Arc<Mutex<State>>);

struct State {
    name: String,
    standing: Standing,
    permitted_until: Instant,
    waits_for: String,
    /// Since when `waits_for` stands without having been logged.
    unlogged_since: Option<Instant>,
    logged_at: Instant,
}

impl Lobby {
    pub(super) fn open(
        options: &MemberOptions,
        discovery: &Discovery,
        holding: Holding,
        listeners: &Listeners,
    ) -> Result<Lobby, StartError> {
        let mut standing = Standing::default();
        standing.token.clone_from(&options.cluster_token);
        standing.wanted = discovery.wanted().names()[..discovery.roster.size].to_vec();
        standing.holding = holding;
        standing.can_remember = options.formation.founded_file.is_some();
        standing.has_snapshot = options.formation.has_initial_data();
        let desk = Desk(Arc::new(Mutex::new(State {
            name: options.name.clone(),
            standing,
            permitted_until: Instant::now(),
            waits_for: "this member looks for its cluster".to_owned(),
            unlogged_since: None,
            logged_at: Instant::now(),
        })));
        let sockets = listeners.clients.iter().map(|client| {
            let routes = desk.for_clients(client.serves);
            Ok((client.socket.once_more()?, routes))
        });
        let _client_ports = serve(sockets.collect())?;
        Ok(Lobby {
            desk,
            lasting: options.pace().of(LASTING),
            _client_ports,
        })
    }

    /// What the lobby answers on the peer port.
    pub(super) fn for_peers(&self) -> RoutesBuilder {
        let discovery = Service::new("kvorum.v1.PeerDiscovery", self.desk.clone())
            .unary("Survey", |desk, _: Request<SurveyRequest>| {
                let name = desk.state().name.clone();
                Box::pin(async move { Ok(encode(name, desk.standing())) })
            })
            .unary("Admit", |desk, _: Request<AdmitRequest>| {
                Box::pin(async { Err::<Response<AdmitResponse>, _>(desk.refusal()) })
            });
        RoutesBuilder::default().service(discovery)
    }

    pub(super) fn standing(&self) -> Standing {
        self.desk.standing()
    }

    pub(super) fn hold(&self, holding: Holding, content: Option<Content>) {
        let standing = &mut self.desk.state().standing;
        standing.holding = holding;
        standing.content = content;
    }

    /// Tells clients, the log and the supervisor why the member waits.
    pub(crate) fn wait_for(&self, why: &str, report: Report<'_>) {
        let mut state = self.desk.state();
        if !without_numbers(&state.waits_for).eq(without_numbers(why)) {
            state.unlogged_since = Some(Instant::now());
        }
        why.clone_into(&mut state.waits_for);
        let has_lasted = state
            .unlogged_since
            .is_some_and(|since| since.elapsed() > self.lasting);
        if has_lasted || state.logged_at.elapsed() > REMINDER {
            (state.unlogged_since, state.logged_at) = (None, Instant::now());
            tracing::warn!("waiting: {why}");
        }
        drop(state);
        report(&Availability {
            was_ready: false,
            description: format!("waiting: {why}"),
        });
    }
}

/// The parts of a reason that stay the same while another cluster takes writes.
fn without_numbers(why: &str) -> impl Iterator<Item = &str> {
    why.split([' ', ',', ')'])
        .filter(|word| word.parse::<u64>().is_err())
}

fn serve(sockets: std::io::Result<Vec<(Socket, RoutesBuilder)>>) -> Result<HttpServer, StartError> {
    let sockets = sockets.map_err(StartError::other)?.into_iter();
    let sockets = sockets.map(|(socket, routes)| (socket, routes.build())).collect();
    let phase = watch::Sender::new(Phase::Serving);
    HttpServer::start(sockets, HttpLimits::default(), 1, phase, |_| {
        std::future::pending()
    })
    .map_err(StartError::other)
}

impl Desk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic while held")
    }

    fn standing(&self) -> Standing {
        let state = self.state();
        let mut standing = state.standing.clone();
        standing.is_permitted = Instant::now() < state.permitted_until;
        standing
    }

    fn text(&self) -> String {
        let state = self.state();
        format!("{} is waiting: {}", state.name, state.waits_for)
    }

    fn refusal(&self) -> Status {
        Outcome::NotApplied.mark(Status::unavailable(format!("kvorum: {}", self.text())))
    }

    fn permit(&self) -> FoundResponse {
        self.state().permitted_until = Instant::now() + PERMISSION;
        FoundResponse {
            waits_for: self.text(),
        }
    }

    fn for_clients(&self, serves: Serves) -> RoutesBuilder {
        let (health, other) = (self.clone(), self.clone());
        let routes = RoutesBuilder::default().rest(|_| health);
        let routes = routes.otherwise(move || other.refusal());
        if !matches!(serves, Serves::All | Serves::Grpc) {
            return routes;
        }
        let discovery = Service::new("kvorum.v1.Discovery", self.clone())
            .unary("Found", |desk, _: Request<FoundRequest>| {
                Box::pin(async { Ok(Response::new(desk.permit())) })
            })
            .unary("Resize", |desk, _: Request<ResizeRequest>| {
                Box::pin(async { Err::<Response<ResizeResponse>, _>(desk.refusal()) })
            });
        routes.service(discovery)
    }
}

/// A waiting member is alive: a restart would not end its wait.
impl Rest for Desk {
    fn call(&self, request: http::Request<hyper::body::Incoming>) -> Answering {
        let response = match request.uri().path().trim_end_matches('/') {
            "/livez" => plain(200, "ok\n"),
            // Alerts must fire if all members wait.
            "/metrics" => plain(
                200,
                "# TYPE etcd_server_has_leader gauge\netcd_server_has_leader 0\n",
            ),
            _ => plain(503, self.text() + "\n"),
        };
        Box::pin(std::future::ready(response))
    }
}
