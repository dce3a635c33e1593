//! What all steps of a start share: the ports, their servers, and the signal to stop.

use std::time::Duration;

use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::port::http::HttpServer;
use kvorum_api::port::sockets::Socket;
use kvorum_datadir::StartError;
use kvorum_options::MemberOptions;
use kvorum_runtime::ending::{Restart, ServeError};
use kvorum_runtime::listeners::{ClientListener, Listeners};
use kvorum_runtime::peers::dial::Calls;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::lobby::Lobby;
use super::peer_port::PeerPort;

/// The surroundings of a member until it serves clients.
pub(crate) struct StartContext<'a> {
    pub(super) runtime: &'a Runtime,
    pub(super) stopped: &'a watch::Receiver<bool>,
    pub(crate) restart: Restart,
    pub(super) listeners: Listeners,
    pub(super) calls: Calls,
    pub(super) peer_port: PeerPort,
    pub(crate) lobby: Lobby<'a>,
    /// While this is `None`, the connections of peers queue for the running member.
    peer_server: Option<HttpServer>,
    has_closed_clients: bool,
}

impl<'a> StartContext<'a> {
    pub(crate) fn new(
        options: &MemberOptions,
        listeners: Listeners,
        runtime: &'a Runtime,
        stopped: &'a watch::Receiver<bool>,
    ) -> StartContext<'a> {
        let peer_port = PeerPort::new(&options.name);
        StartContext {
            runtime,
            stopped,
            restart: Restart::default(),
            calls: listeners.calls(options),
            listeners,
            lobby: Lobby::new(options, peer_port.clone()),
            peer_port,
            peer_server: None,
            has_closed_clients: false,
        }
    }

    /// Introduces this member to its peers from now on, and tells them `why` it does nothing else.
    pub(super) fn answer_peers(&mut self, why: &'static str) -> Result<(), StartError> {
        self.answer_peers_with(why, RoutesBuilder::default())
    }

    /// Like [`Self::answer_peers`], with `more` services unless the member answers already.
    pub(super) fn answer_peers_with(
        &mut self,
        why: &'static str,
        more: RoutesBuilder,
    ) -> Result<(), StartError> {
        self.peer_port.explain(why);
        if self.peer_server.is_none() {
            self.peer_server = Some(self.peer_port.serve(&self.listeners, more)?);
        }
        Ok(())
    }

    /// Stops answering, and returns the sockets for the running member.
    pub(super) fn take_peer_sockets(&mut self) -> Vec<Socket> {
        self.peer_server = None;
        std::mem::take(&mut self.listeners.peers)
    }

    /// Call this before a long step. With open ports, clients would hang, and probes that only connect would succeed.
    pub(super) fn close_client_ports(&mut self) {
        self.listeners.clients.retain(|client| client.is_shared);
        self.has_closed_clients = true;
    }

    /// Begins to tell clients why the member waits, on ports that are opened again if they were closed.
    pub(super) fn open_lobby(&mut self, options: &MemberOptions) -> Result<(), StartError> {
        if self.has_closed_clients && !options.shares_peer_port() {
            self.listeners.clients = Listeners::open_clients(options).map_err(StartError::other)?;
            self.has_closed_clients = false;
        }
        self.lobby.open(&self.listeners)
    }

    /// The sockets for clients, opened again if they were closed.
    pub(super) fn into_client_sockets(
        self,
        options: &MemberOptions,
    ) -> Result<Vec<ClientListener>, ServeError> {
        if !self.has_closed_clients {
            return Ok(self.listeners.clients);
        }
        drop(self);
        Listeners::open_clients(options)
    }

    /// Sleeps, unless the member is asked to stop.
    pub(super) fn pause(&self, length: Duration) -> Result<(), StartError> {
        self.unless_stopped(async { tokio::time::sleep(length).await })
    }

    /// Blocks until `work` is done.
    ///
    /// # Errors
    /// `Stopped` if the member is asked to stop first.
    pub(super) fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Result<T, StartError> {
        let mut stopped = self.stopped.clone();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = stopped.wait_for(|stopped| *stopped) => Err(StartError::Stopped),
                done = work => Ok(done),
            }
        })
    }
}
