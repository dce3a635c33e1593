//! The ports of a member that waits for its cluster. They say why it waits, and take an operator's permission to found.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::grpc::service::Service;
use kvorum_api::port::http::HttpServer;
use kvorum_datadir::StartError;
use kvorum_options::MemberOptions;
use kvorum_options::etcd::Serves;
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{
    AdmitRequest, AdmitResponse, FoundRequest, FoundResponse, ResizeRequest, ResizeResponse, SurveyRequest,
};
use kvorum_replica::discovery::{Content, DiskState, PeerReport};
use kvorum_runtime::listeners::Listeners;
use kvorum_runtime::member::availability::Availability;
use kvorum_runtime::peers::discovery::message::encode;
use tonic::{Request, Response, Status};

use super::peer_port::{PeerPort, serve};

/// How long a permission counts. The operator's command repeats it, so one that was given up founds nothing later.
const PERMISSION: Duration = Duration::from_secs(5);
/// A reason to wait is logged when it has lasted this long: a healthy start passes through several.
const LASTING: Duration = Duration::from_secs(1);
/// The present reason is logged at least at this interval.
const REMINDER: Duration = Duration::from_secs(60);

/// Serves the client ports from [`Lobby::open`] until it is closed or dropped, both of which block.
pub(crate) struct Lobby<'a> {
    desk: Desk,
    client_ports: Option<HttpServer>,
    /// Tells a supervisor how the member is.
    pub(crate) report: Box<dyn FnMut(&Availability) + 'a>,
    /// [`LASTING`] at this member's pace.
    lasting: Duration,
    /// Since when the reason stands without having been logged.
    unlogged_since: Option<Instant>,
    logged_at: Instant,
}

/// The part of the lobby that its servers share.
#[derive(Clone)]
struct Desk {
    name: String,
    /// It holds the reason for all ports.
    peer_port: PeerPort,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    standing: PeerReport,
    /// Whether the member waits only for a permission.
    lacks_permission: bool,
    permitted: Permission,
    /// An operator's `--force` at this member.
    forced_here: Permission,
    /// The same at another member. A member passes on only its own, or two would keep each other's alive.
    forced_elsewhere: Permission,
}

/// When a permission was last given.
#[derive(Default)]
struct Permission(Option<Instant>);

impl Permission {
    fn renew(&mut self) {
        self.0 = Some(Instant::now());
    }

    fn counts(&self) -> bool {
        self.0.is_some_and(|given| given.elapsed() < PERMISSION)
    }
}

impl Lobby<'_> {
    pub(super) fn new(options: &MemberOptions, peer_port: PeerPort) -> Self {
        let mut state = State::default();
        let standing = &mut state.standing;
        standing.token.clone_from(&options.cluster_token);
        if let Ok(Some(roster)) = options.roster() {
            let wanted = roster.members.into_iter().take(roster.size);
            standing.wanted = wanted.map(|member| member.name).collect();
        }
        standing.can_remember = options.formation.founded_file.is_some();
        standing.has_snapshot = options.formation.has_initial_data();
        Lobby {
            desk: Desk {
                name: options.name.clone(),
                peer_port,
                state: Arc::new(Mutex::new(state)),
            },
            client_ports: None,
            report: Box::new(|_| {}),
            lasting: options.pace().of(LASTING),
            unlogged_since: None,
            logged_at: Instant::now(),
        }
    }

    /// Begins to answer clients. Until then their connections queue, which serves them better in an ordinary restart.
    pub(super) fn open(&mut self, listeners: &Listeners) -> Result<(), StartError> {
        if !self.is_open() {
            // The server for peers answers on a shared port.
            let clients = listeners.clients.iter().filter(|client| !client.is_shared);
            let sockets =
                clients.map(|client| (&client.socket, self.desk.for_clients(client.serves).build()));
            self.client_ports = Some(serve(sockets)?);
        }
        Ok(())
    }

    pub(super) fn close(&mut self) {
        self.client_ports = None;
    }

    pub(super) fn is_open(&self) -> bool {
        self.client_ports.is_some()
    }

    /// Whether an operator forces the bootstrap at any member.
    pub(super) fn is_forced(&self) -> bool {
        self.is_forced_here() || self.desk.state().forced_elsewhere.counts()
    }

    pub(super) fn is_forced_here(&self) -> bool {
        self.desk.state().forced_here.counts()
    }

    /// What the lobby answers on the peer port, which clients may share.
    pub(super) fn for_peers(&self) -> RoutesBuilder {
        let discovery = Service::new("kvorum.v1.PeerDiscovery", self.desk.clone())
            .unary("Survey", |desk, request: Request<SurveyRequest>| {
                if request.get_ref().is_forced {
                    desk.state().forced_elsewhere.renew();
                }
                Box::pin(async move { Ok(Response::new(encode(desk.name.clone(), desk.standing()))) })
            })
            .unary("Admit", |desk, _: Request<AdmitRequest>| {
                Box::pin(async { Err::<Response<AdmitResponse>, _>(desk.refusal()) })
            });
        RoutesBuilder::default()
            .service(discovery)
            .service(self.desk.for_operators())
    }

    pub(super) fn standing(&self) -> PeerReport {
        self.desk.standing()
    }

    pub(super) fn hold(&self, holding: DiskState, content: Option<Content>, has_set_aside: bool) {
        let standing = &mut self.desk.state().standing;
        standing.holding = holding;
        standing.content = content;
        standing.has_set_aside = has_set_aside;
    }

    /// Like [`Self::wait_for`], for a reason that advises `kvorum cluster bootstrap`. That command does not get this advice.
    pub(super) fn wait_for_permission(&mut self, why: &str) {
        self.wait_for(why);
        self.desk.state().lacks_permission = true;
    }

    /// Tells clients, peers, the log and the supervisor why the member waits.
    pub(super) fn wait_for(&mut self, why: &str) {
        let text = format!("{} is waiting: {why}", self.desk.name);
        if !without_numbers(&self.desk.peer_port.why()).eq(without_numbers(&text)) {
            self.unlogged_since = Some(Instant::now());
        }
        self.desk.peer_port.explain(&text);
        self.desk.state().lacks_permission = false;
        let has_lasted = self
            .unlogged_since
            .is_some_and(|since| since.elapsed() > self.lasting);
        if has_lasted || self.logged_at.elapsed() > REMINDER {
            self.unlogged_since = None;
            self.logged_at = Instant::now();
            tracing::warn!("waiting: {why}");
        }
        (self.report)(&Availability {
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

impl Desk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while held")
    }

    fn standing(&self) -> PeerReport {
        let state = self.state();
        let mut standing = state.standing.clone();
        standing.is_permitted = state.permitted.counts();
        standing
    }

    fn refusal(&self) -> Status {
        Outcome::NotApplied.mark(Status::unavailable(format!(
            "kvorum: {}",
            self.peer_port.why_for_clients()
        )))
    }

    fn permit(&self, force: bool) -> FoundResponse {
        let mut state = self.state();
        state.permitted.renew();
        if force {
            state.forced_here.renew();
        }
        FoundResponse {
            waits_for: match state.lacks_permission {
                true => format!("{} has the permission to bootstrap", self.name),
                false => self.peer_port.why_for_clients(),
            },
        }
    }

    fn for_clients(&self, serves: Serves) -> RoutesBuilder {
        let (health, other) = (self.peer_port.clone(), self.clone());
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
