//! `demo`: a local cluster of real member processes, to try kvorum out and to kill members.
//!
//! Each member runs this program with `serve`, in its own process group. So Ctrl-C reaches only the demo, which then stops
//! the members gracefully. Their standard input is a pipe: if the demo is killed, the pipe closes and the members stop. The
//! demo deletes the data directory only if it created it.

mod backup;
mod command;
mod console;
mod member;
mod network;
mod probe;
mod sample;
mod screen;
mod shell;

use std::fs;
use std::io::{BufRead, IsTerminal, Read};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kvorum_cli::args::Identity;
use kvorum_cli::failure::{self, Failure};
use kvorum_cli::help::example;
use kvorum_client::proto::v1::{MemberSelector, Role, StatusResponse};
use kvorum_commands::commands::{cert, status};
use kvorum_commands::in_background;
use kvorum_commands::signals::Signals;
use kvorum_http::console::demo::{Action, Pause, Reply, State};
use tempfile::TempDir;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use self::backup::Backup;
use self::command::{Change, Command, HELP};
use self::console::Console;
use self::member::Member;
use self::network::Network;
use self::probe::Probe;
use self::screen::{Line, Screen};
use self::shell::{invocation, quoted};

/// Interval between status requests to the members.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_millis(400);
/// The same during the start, when all members must respond in one round, even on a busy machine.
const FIRST_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for the election of the first leader.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for the responses of members that were restarted for a recovery.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two rounds of requests to members that start.
const START_POLL: Duration = Duration::from_millis(50);
/// Time after which members that have not stopped are killed. It is longer than their drain timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(12);
/// A longer line at the prompt counts as several.
const LINE_BYTES_MAX: u64 = 4096;

/// Run a local cluster to try kvorum out
#[derive(Args)]
#[command(before_help = example(&["kvorum demo --members 5"]))]
pub struct DemoArgs {
    /// Number of members
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    members: u16,
    /// Base port: the console's port; client ports are PORT+1, PORT+2, ..., peer ports PORT+101, PORT+102, ...
    #[arg(long, value_name = "PORT", default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1..=65000))]
    base_port: u16,
    /// Directory for the members' data; kept at exit [default: a temporary directory, deleted at exit]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Encrypt all connections, with certificates that are created in the data directory
    #[arg(long)]
    tls: bool,
    /// Load sample data, and keep reading and writing a little
    #[arg(long)]
    sample: bool,
    /// Run without a prompt until interrupted
    #[arg(long)]
    no_prompt: bool,
}

/// Runs the demo.
pub fn run(args: DemoArgs) -> Result<(), Failure> {
    in_background(execute(args))
}

async fn execute(args: DemoArgs) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    check_ports(&args)?;
    let directory = Directory::open(args.data_dir.clone())?;
    let certificates = directory.path.join("certs");
    let mut identity = Identity::default();
    if args.tls {
        cert::for_this_machine(&certificates, "node")?;
        identity.tls.ca_file = Some(certificates.join("ca.crt"));
    }
    let members = (1..=args.members).map(|n| {
        let member = Member::new(n, args.members, args.base_port, &directory.path);
        match args.tls {
            true => member.secured(&certificates),
            false => member,
        }
    });
    let members: Vec<Member> = members.collect();
    let backup = Backup::of(&members[0]);
    let mut demo = Demo {
        network: Network::start(members.iter().map(|member| member.peer_port)).await?,
        console: Console::start(args.base_port, &members, &backup, &identity.tls)?,
        loading: JoinSet::new(),
        awaiting_sample: Vec::new(),
        traffic: None,
        probing: JoinSet::new(),
        backup,
        members,
        identity,
        leader: None,
        awaits_recovery: false,
        revision: None,
        screen: Screen::new(),
    };
    let outcome = demo.run(&args, &directory, &mut signals).await;
    demo.stop(&mut signals).await;
    directory.remove()?;
    outcome
}

/// Checks that all ports are free. The error names the port, while a member would only log it.
fn check_ports(args: &DemoArgs) -> Result<(), Failure> {
    for n in 1..=args.members {
        for port in [args.base_port + n, args.base_port + 100 + n] {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| port_failure(port, &error))?;
        }
    }
    Ok(())
}

fn port_failure(port: u16, error: &std::io::Error) -> Failure {
    let what = failure::os(error);
    Failure::error(format!(
        "cannot use port {port}: {what}; stop the process that uses it, or choose another --base-port"
    ))
}

/// The directory of the members' data.
struct Directory {
    path: PathBuf,
    /// Set if the demo created the directory, and must delete it.
    made: Option<TempDir>,
}

impl Directory {
    fn open(given: Option<PathBuf>) -> Result<Self, Failure> {
        let Some(path) = given else {
            let made = tempfile::Builder::new()
                .prefix("kvorum-demo-")
                .tempdir()
                .map_err(|error| {
                    Failure::error(format!(
                        "cannot create a temporary directory: {}; set --data-dir",
                        failure::os(&error)
                    ))
                })?;
            return Ok(Directory {
                path: made.path().to_owned(),
                made: Some(made),
            });
        };
        // The members' settings are also read from other working directories.
        let path = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)
            .and_then(|()| std::path::absolute(&path))
            .map_err(|error| {
                let what = failure::os(&error);
                Failure::error(format!(
                    "cannot create {}: {what}; choose another --data-dir",
                    path.display()
                ))
            })?;
        Ok(Directory { path, made: None })
    }

    fn remove(self) -> Result<(), Failure> {
        let Some(made) = self.made else { return Ok(()) };
        made.close().map_err(|error| {
            Failure::error(format!(
                "cannot delete {}: {}",
                self.path.display(),
                failure::os(&error)
            ))
        })
    }
}

struct Demo {
    members: Vec<Member>,
    network: Network,
    console: Console,
    /// The task that loads the sample data, while it runs.
    loading: JoinSet<Result<(), kvorum_client::Error>>,
    /// The requests of the console that wait for that task.
    awaiting_sample: Vec<Reply>,
    /// The tasks that read and write the sample data, once it is loaded.
    traffic: Option<JoinSet<()>>,
    /// The task that measures the pause after the last disturbance, while it runs.
    probing: JoinSet<Pause>,
    backup: Backup,
    /// Credentials and certificates for status requests.
    identity: Identity,
    /// Name and term of the leader that was last reported.
    leader: Option<(String, u64)>,
    /// Whether members were empty since the last leader.
    awaits_recovery: bool,
    /// The last known revision, and when it was read.
    revision: Option<(i64, Instant)>,
    screen: Screen,
}

impl Demo {
    async fn run(
        &mut self,
        args: &DemoArgs,
        directory: &Directory,
        signals: &mut Signals,
    ) -> Result<(), Failure> {
        for member in &mut self.members {
            member.start()?;
        }
        tokio::select! {
            started = self.wait_for_leader() => started?,
            () = signals.next() => return Ok(()),
        }
        self.introduce(args, directory);
        if self.leader.is_none() {
            let advice = self.backup.advice();
            self.screen
                .say(&format!("The members wait for a recovery; {advice}"));
        } else {
            self.backup.start_verifying();
        }
        if args.sample {
            self.load_sample();
        }
        let mut typed = match args.no_prompt {
            true => None,
            false => Some(read_lines()?),
        };
        self.screen.set_prompt(typed.is_some());
        let mut ticks = interval(STATUS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let line = async {
                match &mut typed {
                    Some(lines) => lines.recv().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = signals.next() => return Ok(()),
                _ = ticks.tick() => self.refresh().await,
                Some((action, reply)) = self.console.actions.recv() => self.act(&action, reply).await,
                Some(loaded) = self.loading.join_next() => {
                    self.finish_sample(loaded.expect("loading neither panics nor is cancelled"));
                }
                Some(pause) = self.probing.join_next() => {
                    let pause = pause.expect("the probe neither panics nor is cancelled");
                    self.screen.event(&pause.message);
                    self.console.show_pause(Some(pause));
                }
                Some(Err(complaint)) = self.backup.verified() => self.screen.event(&complaint),
                line = line => {
                    self.screen.entered(line.as_deref().unwrap_or_default());
                    let Some(line) = line else {
                        self.screen.say("the demo ends because its input is closed; with --no-prompt it runs without one");
                        return Ok(());
                    };
                    if !self.obey(&line).await? {
                        return Ok(());
                    }
                    self.refresh().await;
                }
            }
        }
    }

    /// Runs a command. Returns false if the demo must end.
    async fn obey(&mut self, line: &str) -> Result<bool, Failure> {
        let count = self.members.len() as u16;
        match Command::parse(line, count) {
            Err(complaint) => self.screen.say(&complaint),
            Ok(Command::Nothing) => {}
            Ok(Command::Help) => self.screen.say(HELP),
            Ok(Command::Quit) => return Ok(false),
            Ok(Command::Status) => {
                let answers = status::ask(self.endpoints(), &self.identity, STATUS_TIMEOUT).await?;
                self.screen.say(status::table(&answers).trim_end());
            }
            Ok(Command::Member(change, n)) => {
                let (Ok(text) | Err(text)) = self.change(change, n).await;
                self.screen.say(&text);
            }
            Ok(Command::LoseDisks) => {
                let (Ok(text) | Err(text)) = self.lose_disks().await;
                self.screen.say(&text);
            }
            Ok(Command::Sample) => self.load_sample(),
        }
        Ok(true)
    }

    /// Runs an action of the console.
    async fn act(&mut self, action: &Action, reply: Reply) {
        // The browser gave up while an earlier action ran.
        if reply.is_closed() {
            return;
        }
        let result = match Command::of_action(action, self.members.len() as u16) {
            Ok(Command::Member(change, n)) => self.change(change, n).await,
            Ok(Command::LoseDisks) => self.lose_disks().await,
            Ok(_) => {
                self.awaiting_sample.push(reply);
                return self.load_sample();
            }
            Err(complaint) => Err(complaint),
        };
        // The browser may have given up since.
        let _ = reply.send(result.map(|text| self.screen.event(&text)));
    }

    /// Changes member `n`, and measures the pause if that disturbs it. Both the result and the error are a line for the user.
    async fn change(&mut self, change: Change, n: u16) -> Result<String, String> {
        let member = &self.members[usize::from(n - 1)];
        if self.state(member) != State::Running || matches!(change, Change::Resume | Change::Reconnect) {
            return self.apply(change, n).await;
        }
        let name = member.name.clone();
        let others: Vec<String> = (self.members.iter())
            .filter(|other| other.name != name && self.state(other) == State::Running)
            .map(|other| other.client.clone())
            .collect();
        let (under_way, disturbing) = oneshot::channel();
        let mut probing = JoinSet::new();
        let mut waiting = None;
        if !others.is_empty() {
            let probe = Probe::connect(others, &self.identity).await;
            waiting = Some(Pause::new(
                &name,
                "a client of the other members waits for its write",
            ));
            probing.spawn(async move {
                let message = match probe {
                    Ok(probe) => probe.measure(disturbing).await,
                    Err(error) => format!("cannot measure the pause: {error}"),
                };
                Pause::new(&name, &message)
            });
        }
        let text = self.apply(change, n).await?;
        drop(under_way);
        // This ends an earlier probe, which may be a client of this member.
        self.probing = probing;
        self.console.show_pause(waiting);
        Ok(text)
    }

    async fn apply(&mut self, change: Change, n: u16) -> Result<String, String> {
        let has_peers = self.members.len() > 1;
        let member = &mut self.members[usize::from(n - 1)];
        let (name, port) = (member.name.clone(), member.peer_port);
        let result = match (change, member.pid()) {
            (Change::Restart, _) => {
                member.stop(STOP_TIMEOUT).await;
                self.network.reconnect(port);
                let started = self.network.listen(port).await.and_then(|()| member.start());
                let started = started.map_err(|failure| failure.to_string());
                started.map(|()| format!("{name} started"))
            }
            (_, None) => Err(format!("{name} is not running")),
            (Change::Kill, _) => {
                self.network.refuse(port).await;
                member.kill().await;
                self.network.reconnect(port);
                Ok(format!("{name} killed; restart it with `restart {n}`"))
            }
            (Change::Pause, _) => {
                member.set_paused(true);
                Ok(format!("{name} paused; let it continue with `resume {n}`"))
            }
            (Change::Resume, _) => {
                member.set_paused(false);
                Ok(format!("{name} resumed"))
            }
            (Change::CutOff, _) if !has_peers => {
                Err(format!("{name} has no peers; start the demo with --members 3"))
            }
            (Change::CutOff, Some(pid)) => {
                let cut = self.network.cut_off(port, pid);
                cut.map(|()| format!("{name} partitioned from its peers; connect it with `reconnect {n}`"))
            }
            (Change::Reconnect, _) => {
                self.network.reconnect(port);
                Ok(format!("{name} reconnected"))
            }
        };
        self.show_states();
        result
    }

    /// Starts a majority of the members on empty disks. Both the result and the error are a line for the user.
    async fn lose_disks(&mut self) -> Result<String, String> {
        // Without a backup, this could erase the only copy, and the empty members could bootstrap a new cluster.
        let verified = self.backup.verify_now().await;
        verified.map_err(|reason| format!("erased nothing: {reason}"))?;
        // Empty members mean that no write was acknowledged since the last loss.
        if !self.members.iter().any(|member| member.is_empty) {
            let handed_over = self.make_first_member_lead().await;
            handed_over.map_err(|reason| format!("erased nothing: {reason}"))?;
        }
        let count = self.members.len() as u16;
        let first_lost = count - count / 2;
        for n in first_lost..=count {
            if self.members[usize::from(n - 1)].is_running() {
                self.apply(Change::Kill, n).await?;
            }
        }
        let lost = &self.members[usize::from(first_lost - 1)..];
        lost.iter()
            .try_for_each(Member::erase)
            .map_err(|failure| failure.to_string())?;
        let names: Vec<&str> = lost.iter().map(|member| member.name.as_str()).collect();
        let text = format!(
            "erased the data of {}; {}",
            names.join(", "),
            self.backup.advice()
        );

        // A recovery needs all members.
        self.end_failures().await?;
        self.wait_for_restarts().await;
        Ok(text)
    }

    /// The first member keeps its disk, and the recovery starts from it. As the leader, it has every acknowledged write.
    async fn make_first_member_lead(&mut self) -> Result<(), String> {
        self.end_failures().await?;
        let (first, deadline) = (self.members[0].name.clone(), Instant::now() + START_TIMEOUT);
        let client = self.identity.client(self.endpoints(), FIRST_STATUS_TIMEOUT);
        let client = client.map_err(|failure| failure.to_string())?;
        while Instant::now() < deadline {
            let statuses: Option<Vec<_>> = self.ask(FIRST_STATUS_TIMEOUT).await.into_iter().collect();
            if let Some(statuses) = statuses {
                let id = statuses[0].member_id;
                if statuses.iter().all(|status| status.leader_id == id) {
                    return Ok(());
                }
                // It fails during an election, and the next round shows the result.
                let _ = client
                    .transfer_leadership(Some(MemberSelector {
                        id,
                        name: String::new(),
                    }))
                    .await;
            }
            sleep(START_POLL).await;
        }
        Err(format!(
            "{first} has not caught up within {START_TIMEOUT:?}; try again"
        ))
    }

    /// Lets all members run and reach each other.
    async fn end_failures(&mut self) -> Result<(), String> {
        for n in 1..=self.members.len() as u16 {
            let changes: &[Change] = match self.state(&self.members[usize::from(n - 1)]) {
                State::Killed => &[Change::Restart],
                State::Paused | State::CutOff => &[Change::Resume, Change::Reconnect],
                State::Running | State::Empty => &[],
            };
            for change in changes {
                self.apply(*change, n).await?;
            }
        }
        self.probing = JoinSet::new();
        self.console.show_pause(None);
        Ok(())
    }

    /// A recovery that began before its member was up would take that member's directory, and the member would end.
    async fn wait_for_restarts(&mut self) {
        let deadline = Instant::now() + RESTART_TIMEOUT;
        while Instant::now() < deadline {
            let statuses = self.ask(FIRST_STATUS_TIMEOUT).await;
            let mut members = self.members.iter().zip(statuses);
            if members.all(|(member, status)| status.is_some() || member.is_empty) {
                break;
            }
            sleep(START_POLL).await;
        }
        self.show_states();
    }

    fn state(&self, member: &Member) -> State {
        if !member.is_running() {
            State::Killed
        } else if member.is_paused() {
            State::Paused
        } else if self.network.is_cut_off(member.peer_port) {
            State::CutOff
        } else if member.is_empty {
            State::Empty
        } else {
            State::Running
        }
    }

    fn show_states(&self) {
        let states = self
            .members
            .iter()
            .map(|member| (member.name.clone(), self.state(member)));
        self.console.show(states.collect());
    }

    fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client.clone()).collect()
    }

    /// Starts to load the sample data, unless that is under way. The demo takes other commands meanwhile.
    fn load_sample(&mut self) {
        if self.loading.is_empty() {
            // The client tries the endpoints in order, and would wait for a paused member.
            let mut members: Vec<&Member> = self.members.iter().collect();
            members.sort_by_key(|member| self.state(member) != State::Running);
            let endpoints = members.iter().map(|member| member.client.clone()).collect();
            self.loading.spawn(sample::load(endpoints, self.identity.clone()));
        }
    }

    /// Reports the result of loading, and starts the traffic.
    fn finish_sample(&mut self, mut loaded: Result<(), kvorum_client::Error>) {
        if loaded.is_ok() && self.traffic.is_none() {
            let traffic = sample::traffic(self.endpoints(), &self.identity);
            loaded = traffic.map(|traffic| self.traffic = Some(traffic));
        }
        let loaded = loaded.map_err(|error| format!("cannot load the sample data: {error}"));
        self.screen
            .event(&loaded.clone().err().unwrap_or_else(sample::loaded));
        for reply in self.awaiting_sample.drain(..) {
            // The browser may have given up.
            let _ = reply.send(loaded.clone());
        }
    }

    /// Also returns if the members wait for a recovery, which a data directory from an earlier run can cause.
    async fn wait_for_leader(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            for member in &mut self.members {
                if let Some(end) = member.ended() {
                    return Err(Failure::error(format!("{} {end}", member.name)));
                }
            }
            let statuses = self.ask(FIRST_STATUS_TIMEOUT).await;
            let all_up = statuses.iter().all(Option::is_some);
            let led = statuses.iter().flatten().find(|s| s.role() == Role::Leader);
            if let (true, Some(leader)) = (all_up, led) {
                self.leader = Some((leader.name.clone(), leader.term));
                return Ok(());
            }
            if 2 * self.members.iter().filter(|member| member.is_empty).count() >= self.members.len() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                // A temporary directory is deleted before the user can read the logs in it.
                let lines: Vec<String> = self.members.iter().map(Member::last_words).collect();
                return Err(Failure::error(format!(
                    "no leader was elected within {START_TIMEOUT:?}; --data-dir keeps the members' logs, which end with:\n{}",
                    lines.join("\n")
                )));
            }
            sleep(START_POLL).await;
        }
    }

    fn introduce(&mut self, args: &DemoArgs, directory: &Directory) {
        let program = invocation();
        let fate = if directory.made.is_some() {
            "deleted at exit"
        } else {
            "kept"
        };
        let (scheme, authority) = match &self.identity.tls.ca_file {
            Some(path) => ("https", format!(" --cacert {}", quoted(path))),
            None => ("http", String::new()),
        };
        let mut text = format!(
            "Console: http://{}/\n\n{} members, data in {} ({fate})\n\n",
            self.console.address,
            self.members.len(),
            directory.path.display()
        );
        let leader = self.leader.as_ref().map_or("", |(name, _)| name);
        for member in &self.members {
            let mark = if member.name == leader { "  leader" } else { "" };
            text.push_str(&format!(
                "  {}  clients {}  peers {}{mark}\n",
                member.name, member.client, member.peer
            ));
        }
        let endpoint = |n: usize| &self.members[n % self.members.len()].client;
        text.push_str(&format!(
            "\nTry in another terminal:\n  \
             {program} put greeting hello --endpoints {}{authority}\n  \
             {program} get greeting --endpoints {}{authority}\n  \
             curl -s{authority} {scheme}://{}/status\n",
            endpoint(0),
            endpoint(1),
            endpoint(2),
        ));
        text.push_str(match args.no_prompt {
            true => "\nPress Ctrl-C to stop.\n",
            false => "\nCommands here: status, kill 2, restart 2, sample, help, quit (or Ctrl-C).\n",
        });
        self.screen.say(&text);
    }

    /// Requests the status of all members whose process runs and is not paused. `None` for the others, and for those that do not respond.
    /// It also notes which members are empty.
    async fn ask(&mut self, timeout: Duration) -> Vec<Option<StatusResponse>> {
        let is_asked = |member: &Member| member.is_running() && !member.is_paused();
        let running = self.members.iter().filter(|member| is_asked(member));
        let endpoints = running.map(|member| member.client.clone()).collect();
        let answers = status::ask(endpoints, &self.identity, timeout)
            .await
            .unwrap_or_default();
        let mut answers = answers.into_iter();
        let status_of = |member: &mut Member| {
            let status = is_asked(member).then(|| answers.next())??.status;
            // An empty member stays so while it is silent. A member with data also suggests a recovery if it lacks a quorum.
            let says_so = |error| backup::awaits_recovery(error) && !member.has_data();
            member.is_empty = (status.as_ref()).is_err_and(|error| member.is_empty || says_so(error));
            status.ok()
        };
        self.members.iter_mut().map(status_of).collect()
    }

    /// Checks all members, reports changes, and updates the status line.
    async fn refresh(&mut self) {
        for (position, member) in self.members.iter_mut().enumerate() {
            if let Some(end) = member.ended() {
                self.network.refuse(member.peer_port).await;
                self.network.reconnect(member.peer_port);
                let number = position + 1;
                self.screen.event(&format!(
                    "{} {end}; restart it with `restart {number}`",
                    member.name
                ));
            }
        }
        self.show_states();
        let statuses = self.ask(STATUS_TIMEOUT).await;
        let states: Vec<State> = self.members.iter().map(|member| self.state(member)).collect();
        let running = states.iter().filter(|state| **state == State::Running).count();
        let majority = 2 * running > self.members.len();
        // A leader that is cut off does not notice it at once.
        let newest = (statuses.iter().zip(&states))
            .filter(|(_, state)| **state == State::Running)
            .filter_map(|(status, _)| status.as_ref())
            .max_by_key(|s| (s.term, s.role() == Role::Leader));
        let leader = newest
            .filter(|s| s.role() == Role::Leader && majority)
            .map(|s| (s.name.clone(), s.term));
        let is_silent = |name: &str| {
            let mut asked = self.members.iter().zip(&statuses).zip(&states);
            asked.any(|((member, status), state)| {
                member.name == name && *state == State::Running && status.is_none()
            })
        };
        let is_late = (self.leader.as_ref())
            .is_some_and(|(name, term)| majority && is_silent(name) && !is_deposed(*term, newest));
        if leader != self.leader && !is_late {
            match &leader {
                Some((name, term)) => self.screen.event(&format!("{name} leads (term {term})")),
                None if majority => self.screen.event("no leader"),
                None if states.contains(&State::Empty) => {
                    self.screen.event("no leader: members have lost their data")
                }
                None if states.contains(&State::CutOff) => self
                    .screen
                    .event("no leader: fewer than a majority of the members are connected"),
                None => self
                    .screen
                    .event("no leader: fewer than a majority of the members run"),
            }
            self.leader = leader;
        }
        if self.leader.is_some() && self.awaits_recovery && !states.contains(&State::Empty) {
            // The recovered cluster begins a new backup.
            self.awaits_recovery = false;
            self.backup.start_verifying();
        }
        self.awaits_recovery |= states.contains(&State::Empty);
        let revision = statuses.iter().flatten().map(|s| s.revision).max();
        let now = Instant::now();
        let rate = match (self.revision, revision) {
            (Some((before, then)), Some(revision)) if revision > before => {
                (revision - before) as f64 / (now - then).as_secs_f64()
            }
            _ => 0.0,
        };
        // A recovery raises the revision far, without any write.
        let is_comparable = !states.contains(&State::Empty);
        self.revision = revision.filter(|_| is_comparable).map(|revision| (revision, now));
        let mut line = Line::default();
        for ((member, status), state) in self.members.iter().zip(&statuses).zip(states) {
            line.member(&member.name, state, majority, status.as_ref());
        }
        if let Some(newest) = newest {
            line.cluster(newest.term, revision.unwrap_or(0), rate);
        }
        self.screen.status(line);
    }

    /// Stops all members. A signal during that time kills them.
    async fn stop(&mut self, signals: &mut Signals) {
        self.screen.end();
        self.loading.abort_all();
        self.probing.abort_all();
        self.backup.stop_verifying().await;
        self.traffic = None;
        if self.members.iter().any(Member::is_running) {
            eprintln!("stopping the members");
        }
        for member in &mut self.members {
            member.terminate();
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for member in &mut self.members {
            tokio::select! {
                () = member.stop(deadline.saturating_duration_since(Instant::now())) => {}
                () = signals.next() => {}
            }
            member.kill().await;
        }
    }
}

/// The lines of standard input, read by a separate thread.
fn read_lines() -> Result<mpsc::Receiver<String>, Failure> {
    let (sender, receiver) = mpsc::channel(1);
    let read = move || {
        loop {
            let mut line = Vec::new();
            let read = std::io::stdin()
                .lock()
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut line);
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            if !matches!(read, Ok(1..)) || sender.blocking_send(line).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new()
        .name("prompt".into())
        .spawn(read)
        .map_err(|error| Failure::error(format!("cannot read commands: {}", failure::os(&error))))?;
    Ok(receiver)
}

/// True if standard output is a terminal that can rewrite lines.
fn is_screen() -> bool {
    std::io::stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Whether the `newest` answer of the other members shows that the leader of `term` is gone. Its silence alone does not: on a
/// busy machine, it may only answer late.
fn is_deposed(term: u64, newest: Option<&StatusResponse>) -> bool {
    newest.is_some_and(|status| status.term > term)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_answers_late_is_not_reported_as_lost() {
        let follower = |term| StatusResponse {
            term,
            ..StatusResponse::default()
        };
        assert!(!is_deposed(3, None));
        assert!(!is_deposed(3, Some(&follower(3))));
        assert!(is_deposed(3, Some(&follower(4))));
    }

    #[test]
    fn only_a_directory_of_its_own_is_deleted() {
        let given = tempfile::tempdir().unwrap();
        let kept = Directory::open(Some(given.path().join("data"))).unwrap();
        let path = kept.path.clone();
        kept.remove().unwrap();
        assert!(path.is_dir());
        let made = Directory::open(None).unwrap();
        let path = made.path.clone();
        fs::write(path.join("x"), "y").unwrap();
        made.remove().unwrap();
        assert!(!path.exists());
    }
}
