//! `bench`: a load generator for etcd's gRPC API. It uses little CPU time, so that the servers are the bottleneck.
//!
//! One thread drives all connections with a fixed number of concurrent calls, or at a fixed rate ([`driver`]), and checks every response
//! (see [`load`]). A failed call or a wrong response is reported and makes the run fail.

// The load generator reads the clock, which `clippy.toml` disallows elsewhere.
#![allow(clippy::disallowed_methods)]

mod dial;
mod driver;
mod errors;
mod hpack;
mod http2;
mod kubernetes;
mod load;
mod message;
mod process;
mod report;
mod watch;

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use kvorum_cli::args::{Format, TlsArgs, raw_refused};
use kvorum_cli::failure::{self, Failure};
use kvorum_cli::help::example;
use kvorum_cli::password::{UserArg, parse_user, without_line_end};
use kvorum_client::TlsOptions;
use kvorum_client::proto::EtcdError;
use kvorum_model::units::{parse_duration, parse_seconds, parse_size};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::json;

use self::driver::Driver;
use self::http2::{Connection, Handler, Security};
use self::load::{AUTHENTICATE, Kind, Load, PATHS, Plan, RANGE};
use self::message::{KEY_SIZE_MIN, VALUE_HEAD, delimited, header_revision, text_field};
use self::process::usage;
use self::report::Report;

/// How long to wait for outstanding responses after the measurement. Also the timeout of each setup call, such as the
/// login.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that one `poll` waits.
const POLL_MAX: Duration = Duration::from_millis(100);

/// The operation to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Writes only
    Put,
    /// Writes that return the previous value (`prev_kv`)
    Swap,
    /// Reads only
    Get,
    /// Reads and writes
    Mixed,
    /// Transactions with several puts of consecutive keys
    Txn,
    /// Reads of several consecutive keys
    Range,
    /// Range reads with a limit, which return the first page of keys and the total key count
    Page,
    /// Reads that return only the total number of keys
    Count,
    /// Reads of all keys, page by page at one revision
    List,
    /// Reads of all keys with RangeStream (etcd has it since 3.7)
    Stream,
    /// Grants and keep-alives of leases
    Lease,
    /// Delivery of events to many watchers, with puts at a fixed rate
    Watch,
    /// Objects that are watched with `prev_kv` on each member: creates them, or with --no-fill updates them by compare-and-swap.
    /// Compacts the cluster's whole history every 15 s
    Kubernetes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Keys {
    Random,
    Sequential,
}

/// Measure the throughput and latency of a cluster
#[derive(Args)]
#[command(before_help = example(&["kvorum bench put --duration 5s"]))]
pub struct BenchArgs {
    /// Operation to measure
    #[arg(value_enum)]
    mode: Mode,
    /// Client addresses of members, comma-separated; connections are distributed over them
    #[arg(
        long,
        env = "KVORUM_ENDPOINTS",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = "127.0.0.1:2379"
    )]
    endpoints: Vec<String>,
    /// User to authenticate as; needs access to the prefix `bench/`. The password is read from standard input if
    /// omitted
    #[arg(
        long,
        env = "KVORUM_USER",
        hide_env_values = true,
        value_name = "NAME[:PASSWORD]",
        value_parser = parse_user
    )]
    user: Option<UserArg>,
    #[command(flatten)]
    token: kvorum_cli::token::TokenArgs,
    #[command(flatten)]
    tls: TlsArgs,
    /// Number of connections
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..=1024))]
    connections: u16,
    /// Number of concurrent calls
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=65536))]
    in_flight: u32,
    /// Number of keys
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    key_space: u64,
    /// Size of a key
    #[arg(long, value_name = "BYTES", default_value_t = 32, value_parser = clap::value_parser!(u16).range(KEY_SIZE_MIN as i64..=4096))]
    key_size: u16,
    /// Size of a value
    #[arg(long, value_name = "SIZE", default_value = "256B", value_parser = parse_value_size)]
    value_size: usize,
    /// Order in which keys are used
    #[arg(long, value_enum, default_value_t = Keys::Random)]
    keys: Keys,
    /// Duration of the measurement
    #[arg(long = "duration", value_name = "DURATION", default_value = "10s", value_parser = |text: &str| parse_seconds(text, 1..=86_400).map(i64::unsigned_abs))]
    seconds: u64,
    /// Warm-up time before the measurement
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_duration)]
    warmup: Duration,
    /// Percentage of calls that are gets (`mixed` mode) or keep-alives (`lease` mode)
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = clap::value_parser!(u8).range(0..=100))]
    reads: u8,
    /// Number of puts per transaction in `txn`
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=128))]
    txn_puts: u64,
    /// Number of keys per read in `range`, `page` and `list`
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    range_keys: u64,
    /// Omit the values in `page`, `list` and `stream`
    #[arg(long)]
    keys_only: bool,
    /// Number of watchers in `watch`; all watchers of a connection share one stream
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    watchers: u32,
    /// Puts per second in `watch`
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Calls per second, except in `watch`; the latency counts from when a call is due [default: as many as possible]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate_max: Option<u32>,
    /// End the measurement after this number of calls, except in `watch` and `kubernetes`
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    calls_max: Option<u64>,
    /// In `watch`, give each watcher its own key instead of one key for all
    #[arg(long)]
    distinct: bool,
    /// Number of extra watchers that never read their events (`watch` mode)
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=1024))]
    stalled: u16,
    /// Linearizable reads (the default)
    #[arg(long, conflicts_with = "serializable")]
    linearizable: bool,
    /// Serializable reads, answered by the connected member
    #[arg(long)]
    serializable: bool,
    /// Read the keys that an earlier run wrote, instead of writing all keys first
    #[arg(long)]
    no_fill: bool,
    /// Number of times that each key is written before reads are measured
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "no_fill", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    versions: u64,
    /// Number of puts per call when writing the initial keys for a read benchmark
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "no_fill", value_parser = clap::value_parser!(u64).range(1..=128))]
    fill_puts: u64,
    /// In `kubernetes`, run even if the store has keys outside `bench/`, and discard their history too
    #[arg(long)]
    compact_other_keys: bool,
    /// Report the CPU time and memory of these processes, comma-separated
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pids: Vec<u32>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl BenchArgs {
    fn is_json(&self) -> bool {
        self.output == Format::Json
    }

    fn credentials(&self) -> Result<Option<kvorum_client::Credentials>, Failure> {
        self.user.as_ref().map(UserArg::credentials).transpose()
    }

    /// The API token, which takes the place of the credentials.
    fn api_token(&self) -> Result<Option<String>, Failure> {
        Ok(self.token.token(self.user.as_ref())?.map(|token| token.0))
    }
}

fn parse_value_size(text: &str) -> Result<usize, String> {
    let size = if text.bytes().all(|b| b.is_ascii_digit()) {
        text.parse().ok()
    } else {
        parse_size(text).ok()
    };
    match size {
        Some(size) if (VALUE_HEAD as u64..=1 << 20).contains(&size) => Ok(size as usize),
        _ => Err(format!("`{text}` is not a size between {VALUE_HEAD}B and 1MiB")),
    }
}

impl BenchArgs {
    fn plan(&self) -> Plan {
        let (write, read) = match self.mode {
            Mode::Txn => (Kind::Txn, Kind::Range),
            Mode::Lease => (Kind::LeaseGrant, Kind::LeaseKeepAlive),
            Mode::Page => (Kind::Put, Kind::Page),
            Mode::Count => (Kind::Put, Kind::Count),
            Mode::List => (Kind::Put, Kind::Pages),
            Mode::Stream => (Kind::Put, Kind::Stream),
            Mode::Swap => (Kind::PutWithPrevious, Kind::Range),
            Mode::Put | Mode::Get | Mode::Mixed | Mode::Range | Mode::Watch | Mode::Kubernetes => {
                (Kind::Put, Kind::Range)
            }
        };
        Plan {
            write,
            read,
            read_percent: match self.mode {
                Mode::Put | Mode::Swap | Mode::Txn | Mode::Watch | Mode::Kubernetes => 0,
                Mode::Get | Mode::Range | Mode::Page | Mode::Count | Mode::List | Mode::Stream => 100,
                Mode::Mixed | Mode::Lease => self.reads,
            },
            keys_written: if self.mode == Mode::Txn { self.txn_puts } else { 1 },
            keys_read: match self.mode {
                Mode::Range => self.range_keys,
                Mode::List | Mode::Stream => self.key_space,
                _ => 1,
            },
            page_keys: self.range_keys.min(self.key_space),
            key_space: self.key_space,
            key_size: self.key_size.into(),
            value_size: self.value_size,
            sequential: self.keys == Keys::Sequential,
            serializable: self.serializable,
            keys_only: self.keys_only,
            // Two minutes longer than warmup plus measurement, so that the leases expire soon after the run, not during
            // it.
            lease_ttl_s: self.warmup.as_secs() + self.seconds + 120,
        }
    }

    fn mode_name(&self) -> String {
        let value = self.mode.to_possible_value().expect("every mode has a name");
        value.get_name().to_owned()
    }
}

/// Runs `bench`.
pub fn run(args: BenchArgs) -> Result<(), Failure> {
    for pid in &args.pids {
        usage(*pid).ok_or_else(|| Failure::usage(format!("--pids: there is no process {pid}")))?;
    }
    if args.output == Format::Raw {
        return Err(raw_refused());
    }
    if args.keys_only && !matches!(args.mode, Mode::Page | Mode::List | Mode::Stream) {
        return Err(Failure::usage(
            "--keys-only needs the mode `page`, `list` or `stream`",
        ));
    }
    if args.calls_max.is_some() && matches!(args.mode, Mode::Watch | Mode::Kubernetes) {
        return Err(Failure::usage(
            "--calls-max does not work with `watch` and `kubernetes`; use --duration",
        ));
    }
    if args.mode == Mode::Kubernetes {
        return kubernetes::run(&args);
    }
    let access = Access::new(&args)?;
    if args.mode == Mode::Watch {
        return watch::run(&args, &access);
    }
    let plan = args.plan();
    for (option, keys) in [
        ("--txn-puts", plan.keys_written),
        ("--range-keys", plan.keys_read),
    ] {
        if keys > plan.key_space {
            return Err(Failure::usage(format!(
                "{option} exceeds --key-space: one call cannot use a key twice"
            )));
        }
    }
    let (keys_written, keys_read) = (plan.keys_written, plan.keys_read);
    let keys_of_call = keys_written.max(keys_read);
    let (write, read) = match args.mode {
        Mode::Txn => ("txn", "get"),
        Mode::Range => ("put", "range"),
        Mode::Page => ("put", "page"),
        Mode::Count => ("put", "count"),
        Mode::List => ("put", "list"),
        Mode::Stream => ("put", "stream"),
        Mode::Lease => ("lease_grant", "lease_keep_alive"),
        Mode::Put | Mode::Swap | Mode::Get | Mode::Mixed | Mode::Watch | Mode::Kubernetes => ("put", "get"),
    };
    let base_revision = current_revision(&args.endpoints[0], &access)?;
    let load = Load::new(plan, base_revision, fastrand::u64(..1 << 31), Instant::now());
    let mut driver = Driver::connect(&args, &access, load)?;
    let reads = !matches!(args.mode, Mode::Put | Mode::Txn | Mode::Lease);
    if reads && !args.no_fill {
        driver.fill(args.fill_puts, args.versions)?;
    }
    let measured = driver.measure(&args);
    let load = driver.load;
    let kinds = [(write, &load.writes), (read, &load.reads)];
    Report {
        setting: json!({
            "mode": args.mode_name(),
            "endpoints": args.endpoints,
            "connections": args.connections,
            "in_flight": args.in_flight,
            "key_space": args.key_space,
            "key_size": args.key_size,
            "value_size": args.value_size,
            "ops_per_call": keys_of_call,
            "range_keys": args.range_keys,
            "keys_only": args.keys_only,
            "linearizable": !args.serializable,
        }),
        kinds: kinds
            .into_iter()
            .filter(|(_, metrics)| metrics.done > 0)
            .collect(),
        in_each: (keys_of_call > 1).then_some(("keys", keys_of_call)),
        ops: load.writes.done * keys_written + load.reads.done * keys_read,
        errors: &load.errors,
        measured: &measured,
    }
    .print(args.is_json())
}

/// The credentials and TLS options for connections to servers.
#[derive(Clone)]
struct Access {
    token: Option<String>,
    tls: TlsOptions,
    /// The TLS configuration made from `tls`; `None` if no endpoint uses TLS.
    config: Option<Arc<ClientConfig>>,
}

impl Access {
    fn new(args: &BenchArgs) -> Result<Self, Failure> {
        let tls = TlsOptions::from(&args.tls);
        let is_secure = |text: &String| tls.endpoint(text.trim()).is_some_and(|(is_secure, _)| is_secure);
        let config = match args.endpoints.iter().any(is_secure) {
            true => Some(tls.config(kvorum_tls::HTTP_2).map_err(Failure::usage)?),
            false => None,
        };
        let access = Access {
            token: None,
            tls,
            config,
        };
        let token = match args.api_token()? {
            None => log_in(args, &access)?,
            token => token,
        };
        Ok(Access { token, ..access })
    }

    /// Opens a connection. If a user is logged in, every call on the connection sends that user's token.
    fn open<C>(&self, endpoint: &str) -> Result<Connection<C>, Failure> {
        let malformed = || {
            Failure::usage(format!(
                "endpoint `{endpoint}` is not an address; write host:port"
            ))
        };
        let (is_secure, host_port) = self.tls.endpoint(endpoint).ok_or_else(malformed)?;
        let (host, port) = host_port.rsplit_once(':').ok_or_else(malformed)?;
        port.parse::<u16>().map_err(|_| malformed())?;
        let host = host.trim_matches(['[', ']']).to_owned();
        let security = match self.config.clone().filter(|_| is_secure) {
            Some(config) => Some(Security {
                config,
                host: ServerName::try_from(host).map_err(|_| malformed())?,
            }),
            None => None,
        };
        let open = |socket| Connection::open(socket, security, host_port, self.token.as_deref(), &PATHS);
        dial::connect(host_port).and_then(open).map_err(|error| {
            let what = kvorum_tls::client::explain(&error);
            Failure::new(
                failure::Code::Unavailable,
                format!("cannot connect to {endpoint}: {what}; check --endpoints and that the server runs"),
            )
        })
    }
}

/// Makes one unary call on a new connection. The inner result is the response, or the error that the server returned.
fn ask(
    endpoint: &str,
    access: &Access,
    path: usize,
    message: &[u8],
) -> Result<Result<Vec<u8>, String>, Failure> {
    #[derive(Default)]
    struct First(Option<Result<Vec<u8>, String>>);
    impl Handler<()> for First {
        fn message(&mut self, _: &mut (), message: &[u8]) {
            self.0 = Some(Ok(message.to_vec()));
        }
        fn end(&mut self, _: (), outcome: Result<(), String>) {
            if let Err(text) = outcome {
                self.0 = Some(Err(text));
            }
        }
    }
    let mut connection = access.open(endpoint)?;
    let (mut first, started) = (First::default(), Instant::now());
    connection.call(path, (), message.len(), |out| out.extend_from_slice(message));
    let failed = |what: String| Failure::error(format!("{endpoint} does not answer: {what}"));
    while connection.in_flight() > 0 {
        connection.flush().map_err(|error| failed(failure::os(&error)))?;
        let mut fds = [PollFd::from_borrowed_fd(connection.fd(), PollFlags::IN)];
        wait(&mut fds, POLL_MAX);
        connection
            .receive(&mut first)
            .map_err(|error| failed(failure::os(&error)))?;
        if started.elapsed() > DRAIN_TIMEOUT {
            return Err(failed("timed out".to_owned()));
        }
    }
    Ok(first.0.expect("a finished call has a response or an error"))
}

/// Requests an authentication token. Returns `None` if `--user` is not set or authentication is disabled.
///
/// Limit: the whole run uses this one token. A server that restarts loses its simple (in-memory) tokens, so later calls
/// to that server fail.
fn log_in(args: &BenchArgs, access: &Access) -> Result<Option<String>, Failure> {
    let Some(credentials) = args.credentials()? else {
        return Ok(None);
    };
    let endpoint = args.endpoints[0].trim();
    let authenticate = |password: &str| {
        let name = delimited(1, credentials.user.as_bytes());
        let request = [name, delimited(2, password.as_bytes())].concat();
        ask(endpoint, access, AUTHENTICATE, &request)
    };
    let mut answer = authenticate(&credentials.password)?;
    // As in the client: the password may have been stored with its line end, or without it.
    let trimmed = without_line_end(&credentials.password);
    if answer.is_err() && trimmed != credentials.password {
        answer = authenticate(trimmed)?;
    }
    let failed = |what: String| Failure::error(format!("cannot log in at {endpoint}: {what}"));
    match answer {
        Ok(answer) => text_field(&answer, 2).map(Some).map_err(failed),
        Err(text) if EtcdError::AuthenticationOff.is_in(&text) => Ok(None),
        Err(text) => Err(failed(text)),
    }
}

/// Reads the current revision of the store. This also checks that the server answers reads.
fn current_revision(endpoint: &str, access: &Access) -> Result<i64, Failure> {
    // Every response header has the revision, even if the key does not exist. Read `bench/`, because the benchmark
    // already needs permission for that prefix.
    let answer = ask(endpoint, access, RANGE, &delimited(1, b"bench/"))?;
    let revision = answer.and_then(|answer| header_revision(&answer));
    revision.map_err(|what| Failure::error(format!("cannot read from {endpoint}: {what}")))
}

fn wait(fds: &mut [PollFd<'_>], at_most: Duration) {
    let timeout = Timespec {
        tv_sec: at_most.as_secs() as i64,
        tv_nsec: at_most.subsec_nanos().into(),
    };
    // An interrupted poll counts as a timeout.
    let _ = poll(fds, Some(&timeout));
}

/// Waits up to `at_most` until a connection is readable or can send its pending data. Returns one flag per connection:
/// true if it is readable.
fn await_answers<'a, C: 'a>(
    connections: impl Iterator<Item = &'a Connection<C>>,
    at_most: Duration,
) -> Vec<bool> {
    let polled = |connection: &Connection<C>| match connection.wants_write() {
        true => PollFlags::IN | PollFlags::OUT,
        false => PollFlags::IN,
    };
    let mut fds: Vec<PollFd<'_>> = connections
        .map(|connection| PollFd::from_borrowed_fd(connection.fd(), polled(connection)))
        .collect();
    wait(&mut fds, at_most);
    fds.iter()
        .map(|fd| !(fd.revents() - PollFlags::OUT).is_empty())
        .collect()
}
