//! The demo's own console, which stays available while members are down.

use std::any::Any;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use kvorum_cli::failure::{self, Failure};
use kvorum_client::TlsOptions;
use kvorum_http::console::demo::{Action, Controls, Pause, Reply, State};
use kvorum_http::console::ui::Ui;
use tokio::sync::{mpsc, watch};

use super::backup::Backup;
use super::member::Member;

/// Serves the console until it is dropped.
pub struct Console {
    pub address: SocketAddr,
    /// The buttons that were pressed.
    pub actions: mpsc::Receiver<(Action, Reply)>,
    states: watch::Sender<Vec<(String, State)>>,
    pause: watch::Sender<Option<Pause>>,
    _server: Box<dyn Any>,
}

impl Console {
    /// Listens on `port`, or on any free port if that one cannot be used.
    pub fn start(port: u16, members: &[Member], backup: &Backup, tls: &TlsOptions) -> Result<Self, Failure> {
        let cannot = |error| Failure::error(format!("cannot serve the console: {}", failure::os(&error)));
        let listener = TcpListener::bind(
            [port, 0]
                .map(|port| (Ipv4Addr::LOCALHOST, port).into())
                .as_slice(),
        );
        let listener = listener.map_err(cannot)?;
        listener.set_nonblocking(true).map_err(cannot)?;
        let address = listener.local_addr().map_err(cannot)?;
        let endpoints = members.iter().map(|member| member.client.clone()).collect();
        let ui = match tls.ca_file {
            Some(_) => Ui::over_tls(endpoints, false, tls).map_err(Failure::error)?,
            None => Ui::new(endpoints, false),
        };
        let running = members.iter().map(|member| (member.name.clone(), State::Running));
        let (states, shown) = watch::channel(running.collect());
        let (pressed, actions) = mpsc::channel(1);
        let pause = watch::Sender::new(None);
        let controls = Controls::new(shown, pressed)
            .with_pause(pause.subscribe())
            .with_recover_command(backup.recover_command());
        let server = ui.with_demo(controls).start(listener);
        Ok(Console {
            address,
            actions,
            states,
            pause,
            _server: Box::new(server.map_err(cannot)?),
        })
    }

    pub fn show_pause(&self, pause: Option<Pause>) {
        self.pause.send_replace(pause);
    }

    /// Sets the names and states of the members.
    pub fn show(&self, states: Vec<(String, State)>) {
        self.states.send_replace(states);
    }
}
