//! The ports of a member that waits for its cluster. They say why it waits, and take an operator's permission to found.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use kvorum_api::grpc::routes::{Answering, Rest, RoutesBuilder};
use kvorum_api::grpc::service::Service;
use kvorum_node::discovery::{Content, Holding, Standing};
use kvorum_options::MemberOptions;
use kvorum_options::etcd::Serves;
use kvorum_options::formation::Roster;
use kvorum_port::http::{HttpLimits, HttpServer, Phase};
use kvorum_port::plain;
use kvorum_port::sockets::Socket;
use kvorum_proto::Outcome;
use kvorum_proto::current::{
    AdmitRequest, AdmitResponse, FoundRequest, FoundResponse, ResizeRequest, ResizeResponse, SurveyRequest,
};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::Report;
use crate::bootstrap::peer_port::PeerPort;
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

/// Serves the client ports from [`Lobby::open`] until it is dropped. The drop blocks.
pub(crate) struct Lobby {
    desk: Desk,
    /// [`LASTING`] at this member's pace.
    lasting: Duration,
    peer_port: PeerPort,
    client_ports: Option<HttpServer>,
}

#[derive(Clone)]
struct Desk(Arc<Mutex<State>>);

struct State {
    name: String,
    standing: Standing,
    permitted_until: Instant,
    /// Until when an operator's `--force` at this member counts.
    forced_here_until: Instant,
    /// The same for `--force` at any member. A member passes on only its own, or two would keep each other's alive.
    forced_until: Instant,
    waits_for: String,
    /// Since when `waits_for` stands without having been logged.
    unlogged_since: Option<Instant>,
    logged_at: Instant,
}

impl Lobby {
    pub(super) fn new(options: &MemberOptions, roster: Option<&Roster>, peer_port: PeerPort) -> Lobby {
        let mut standing = Standing::default();
        standing.token.clone_from(&options.cluster_token);
        let wanted = roster
            .into_iter()
            .flat_map(|roster| &roster.members[..roster.size]);
        standing.wanted = wanted.map(|member| member.name.clone()).collect();
        standing.can_remember = options.formation.founded_file.is_some();
        standing.has_snapshot = options.formation.has_initial_data();
        let desk = Desk(Arc::new(Mutex::new(State {
            name: options.name.clone(),
            standing,
            permitted_until: Instant::now(),
            forced_here_until: Instant::now(),
            forced_until: Instant::now(),
            waits_for: "this member looks for its cluster".to_owned(),
            unlogged_since: None,
            logged_at: Instant::now(),
        })));
        Lobby {
            desk,
            lasting: options.pace().of(LASTING),
            peer_port,
            client_ports: None,
        }
    }

    /// Begins to answer clients. Until then their connections queue, which serves them better in an ordinary restart.
    pub(super) fn open(&mut self, listeners: &Listeners) -> Result<(), StartError> {
        if !self.is_open() {
            // The server for peers answers on a shared port.
            let sockets = listeners
                .clients
                .iter()
                .filter(|client| !client.is_shared)
                .map(|client| {
                    let routes = self.desk.for_clients(client.serves);
                    Ok((client.socket.once_more()?, routes))
                });
            self.client_ports = Some(serve(sockets.collect())?);
        }
        Ok(())
    }

    pub(super) fn is_open(&self) -> bool {
        self.client_ports.is_some()
    }

    /// Whether an operator forces the bootstrap at any member.
    pub(super) fn is_forced(&self) -> bool {
        Instant::now() < self.desk.state().forced_until
    }

    pub(super) fn is_forced_here(&self) -> bool {
        Instant::now() < self.desk.state().forced_here_until
    }

    /// What the lobby answers on the peer port, which clients may share.
    pub(super) fn for_peers(&self) -> RoutesBuilder {
        let discovery = Service::new("kvorum.v1.PeerDiscovery", self.desk.clone())
            .unary("Survey", |desk, request: Request<SurveyRequest>| {
                if request.get_ref().is_forced {
                    desk.state().forced_until = Instant::now() + PERMISSION;
                }
                let name = desk.state().name.clone();
                Box::pin(async move { Ok(encode(name, desk.standing())) })
            })
            .unary("Admit", |desk, _: Request<AdmitRequest>| {
                Box::pin(async { Err::<Response<AdmitResponse>, _>(desk.refusal()) })
            });
        RoutesBuilder::default()
            .service(discovery)
            .service(self.desk.for_operators())
    }

    pub(super) fn standing(&self) -> Standing {
        self.desk.standing()
    }

    pub(super) fn hold(&self, holding: Holding, content: Option<Content>, has_set_aside: bool) {
        let standing = &mut self.desk.state().standing;
        standing.holding = holding;
        standing.content = content;
        standing.has_set_aside = has_set_aside;
    }

    /// Tells clients, peers, the log and the supervisor why the member waits.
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
        self.peer_port.explain(&self.desk.text());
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

    fn permit(&self, force: bool) -> FoundResponse {
        let until = Instant::now() + PERMISSION;
        let mut state = self.state();
        state.permitted_until = until;
        if force {
            state.forced_here_until = until;
            state.forced_until = until;
        }
        drop(state);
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
        routes.service(self.for_operators())
    }

    fn for_operators(&self) -> Service<Desk> {
        Service::new("kvorum.v1.Discovery", self.clone())
            .unary("Found", |desk, request: Request<FoundRequest>| {
                Box::pin(async move { Ok(Response::new(desk.permit(request.get_ref().force))) })
            })
            .unary("Resize", |desk, _: Request<ResizeRequest>| {
                Box::pin(async { Err::<Response<ResizeResponse>, _>(desk.refusal()) })
            })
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
