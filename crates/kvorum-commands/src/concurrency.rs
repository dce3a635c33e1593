//! `lock` and `elect`: acquire a lock or win an election. `lock` can run a command while it holds the lock.
//!
//! The lock or leadership is tied to a lease, which is renewed three times per TTL and revoked on exit. If this process
//! is killed, the lease expires. If renewals fail for a whole TTL, or the key is deleted, the lock or leadership is lost
//! and this process exits with an error. `lock` stops its child command first.
//!
//! `--timeout` limits the wait for the lock or leadership, and also each later request.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use clap::Args;
use kvorum_cli::failure::{self, Code, Failure};
use kvorum_cli::units::{format_duration, parse_seconds};
use kvorum_client::proto::etcd::RangeRequest;
use kvorum_client::proto::etcd::range_request::{SortOrder, SortTarget};
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_client::{Client, Error, ErrorKind, prefix_range};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use crate::record::{ExportLine, Record, revision};
use crate::{ClientArgs, Output, TIMEOUT, bytes};

/// Exit code when `--timeout` expires while another process holds the lock or leadership. It is 6 because [`Code`]
/// already uses 1 to 5.
const NOT_ACQUIRED: u8 = 6;
/// Time limit for looking up the holder of a lock after `--timeout` has expired. The error message names the holder.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause between attempts to revoke a lease.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Grace period between SIGTERM and SIGKILL for the child command.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `lock`.
#[derive(Args)]
#[command(
    mut_arg("timeout", |arg| arg.help("Give up if the lock is not acquired within this time [default: no limit]")),
    after_help = "Exits with the exit code of COMMAND, or with 6 if --timeout expires while another process holds \
                  the lock. `kvorum --help` lists the other codes."
)]
pub struct LockArgs {
    /// Name of the lock
    name: OsString,
    /// Command to run while the lock is held; its exit code is returned. Without a command, the lock is held until
    /// interrupted
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Time to live of the lock's lease, in seconds; if the lease is not renewed in this time, the lock is lost
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = |text: &str| parse_seconds(text, 1..=86_400))]
    ttl: i64,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Arguments of `elect`.
#[derive(Args)]
#[command(
    mut_arg("timeout", |arg| arg.help("Give up if the election is not won within this time [default: no limit]")),
    after_help = "Exits with code 6 if --timeout expires while another process is the leader. \
                  `kvorum --help` lists the other codes."
)]
pub struct ElectArgs {
    /// Name of the election
    name: OsString,
    /// Value to publish while this process is the leader
    #[arg(required_unless_present = "listen", conflicts_with = "listen")]
    value: Option<OsString>,
    /// Print the key and value of the leader, and of each new leader, until interrupted
    #[arg(short, long)]
    listen: bool,
    /// Time to live of the leader's lease, in seconds; if the lease is not renewed in this time, leadership is lost
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = |text: &str| parse_seconds(text, 1..=86_400))]
    ttl: i64,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// The lease of a lock or an election.
pub(crate) struct Lease {
    client: Client,
    pub(crate) id: i64,
    renewed: kvorum_client::Lease,
}

impl Lease {
    pub(crate) async fn grant(client: &Client, ttl_s: i64) -> Result<Lease, Error> {
        let renewed = client.lease(Duration::from_secs(ttl_s.unsigned_abs())).await?;
        Ok(Lease {
            client: client.clone(),
            id: renewed.id(),
            renewed,
        })
    }

    /// Runs `work`. If the lease is lost first, fails with `lost` as the error message.
    pub(crate) async fn during<T, E: From<Failure>>(
        &self,
        lost: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        tokio::select! {
            result = work => result,
            () = self.renewed.lost() => Err(Failure::error(lost).into()),
        }
    }

    /// Waits until the lock or leadership is lost whose key existed at `revision`, and returns the reason.
    pub(crate) async fn loss(&self, key: &[u8], revision: i64) -> String {
        // `--timeout` may be too short for any read, and then the key would never be watched.
        let client = self.client.with_timeout(TIMEOUT);
        tokio::select! {
            biased;
            () = self.renewed.lost() => "its lease could not be renewed".to_owned(),
            deleted = client.key_deleted(key, revision) => match deleted {
                Ok(()) => "its key was deleted".to_owned(),
                Err(error) => format!("its key cannot be read: {error}"),
            },
        }
    }

    /// Revokes the lease, which releases the lock or the leadership. `result` is the command's outcome; its error takes
    /// precedence over a revocation error.
    pub(crate) async fn end(self, result: Result<(), Failure>) -> Result<(), Failure> {
        // Other processes may be waiting for the lock, so retry the revocation for `TIMEOUT`, even if `--timeout` is
        // shorter. Exception: if the command failed because no server responded, try only once.
        let retry_for = match &result {
            Err(failure) if failure.is_timeout() => Duration::ZERO,
            _ => TIMEOUT,
        };
        let deadline = Instant::now() + retry_for;
        let ended = loop {
            match self.client.lease_revoke(self.id).await {
                Ok(_) => break Ok(()),
                Err(error) if error.kind() == ErrorKind::LeaseLost => break Ok(()),
                Err(Error::Unknown { .. } | Error::Unavailable { .. }) if Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) => {
                    let words = "the lease could not be revoked (it will expire after its TTL)";
                    break Err(Failure::from(error).context(words));
                }
            }
        };
        result.and(ended)
    }
}

/// Catches SIGINT and SIGTERM. Start listening before granting the lease; otherwise a signal could kill the process and
/// leave the lease unrevoked.
pub(crate) struct Interruption([SignalStream; 2]);

impl Interruption {
    pub(crate) fn listen() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| {
                Failure::error(format!("cannot listen for signals: {}", failure::os(&error)))
            })
        };
        Ok(Interruption([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
        ]))
    }

    pub(crate) async fn wait(&mut self) {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

/// The time limit for acquiring a lock or winning an election.
struct AcquireTimeout {
    started: Instant,
    at_most: Option<Duration>,
}

impl AcquireTimeout {
    fn start(at_most: Option<Duration>) -> Self {
        AcquireTimeout {
            started: Instant::now(),
            at_most,
        }
    }

    /// Sleeps until the time limit, then returns the timeout error for the lock or election `name`. `wait` supplies
    /// words for the message: `["lock", "acquired"]` or `["election", "won"]`. `lease` is this process's lease ID.
    async fn end(&self, client: &Client, wait: [&str; 2], name: &[u8], lease: i64) -> Failure {
        let Some(at_most) = self.at_most else {
            return std::future::pending().await;
        };
        tokio::time::sleep_until(self.started + at_most).await;
        let ([kind, aim], at_most) = (wait, format_duration(at_most));
        let shown = String::from_utf8_lossy(name);
        let failed = format!("{kind} `{shown}` not {aim} within {at_most}");
        let own = format!("{shown}/{lease:x}");
        let holder = match timeout(LOOKUP_TIMEOUT, holder(client, name)).await {
            Ok(Ok(Some(key))) if key != own => format!("key `{}` holds it", String::from_utf8_lossy(&key)),
            Ok(Ok(None) | Err(Error::Rejected { .. })) => "others held it".to_owned(),
            // Either the lookup failed, or this process holds the lock but has not received the response yet. Neither
            // shows that another process holds the lock, so report an unavailable cluster.
            Ok(Ok(Some(_)) | Err(_)) | Err(_) => {
                let why = client.trouble().map(|trouble| trouble.message);
                let why = why.unwrap_or("the servers did not answer in time".to_owned());
                let message = format!("{failed}: {why}");
                return Failure::from(Error::Unavailable { message });
            }
        };
        kvorum_cli::failure::print_error(&format!(
            "{failed}: {holder}; try again later, or with a longer --timeout"
        ));
        Failure::of_command(NOT_ACQUIRED)
    }
}

/// Finds the current holder: the key under `name/` with the lowest create revision.
async fn holder(client: &Client, name: &[u8]) -> Result<Option<bytes::Bytes>, Error> {
    let (key, range_end) = prefix_range(&[name, b"/"].concat());
    let request = RangeRequest {
        key,
        range_end,
        limit: 1,
        keys_only: true,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    };
    let found = client.range(request).await?;
    Ok(found.kvs.into_iter().next().map(|record| record.key))
}

/// Runs `lock`: acquires the lock and holds it.
pub async fn lock(args: LockArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let json = args.client.json();
    let name = bytes(args.name);
    let acquire_timeout = AcquireTimeout::start(args.client.timeout);
    let mut interruption = Interruption::listen()?;
    let lease = tokio::select! {
        granted = Lease::grant(&client, args.ttl) => granted?,
        () = interruption.wait() => return Err(interrupted()),
    };
    let id = lease.id;
    let waiting = async {
        tokio::select! {
            held = client.lock(name.clone(), id) => Ok(held?),
            () = interruption.wait() => Err(interrupted()),
            failure = acquire_timeout.end(&client, ["lock", "acquired"], &name, id) => Err(failure),
        }
    };
    let result = match lease
        .during("the lease was lost before the lock was acquired", waiting)
        .await
    {
        Ok(held) => {
            let revision = revision(held.header.as_ref());
            match args.command.is_empty() {
                true => hold(&lease, interruption, &held.key, revision, json).await,
                false => {
                    let command = command(&args.command, &held.key, revision);
                    run(lease.loss(&held.key, revision), interruption, command)
                        .await
                        .and_then(passed_on)
                }
            }
        }
        Err(failure) => Err(failure),
    };
    lease.end(result).await
}

fn interrupted() -> Failure {
    Failure::new(Code::Error, "interrupted before the lock was acquired")
}

/// Prints the lock's key and holds the lock until a signal arrives.
async fn hold(
    lease: &Lease,
    mut interruption: Interruption,
    key: &[u8],
    revision: i64,
    json: bool,
) -> Result<(), Failure> {
    let mut out = Output::start();
    if json {
        let ExportLine { key, key_b64, .. } = ExportLine::new(key, b"");
        let mut line = json!({"revision": revision, "lease": format!("{:016x}", lease.id)});
        match key {
            Some(key) => line["key"] = json!(key),
            None => line["key_b64"] = json!(key_b64),
        }
        out.json(&line)?;
    } else {
        out.key_line(key)?;
    }
    out.end()?;
    tokio::select! {
        () = interruption.wait() => Ok(()),
        reason = lease.loss(key, revision) => Err(Failure::error(format!("lock lost: {reason}"))),
    }
}

/// The command to run under a lock. Its environment has the lock's key and revision.
pub(crate) fn command(words: &[OsString], key: &[u8], revision: i64) -> Command {
    let mut command = Command::new(&words[0]);
    let (key, revision) = (std::ffi::OsStr::from_bytes(key), revision.to_string());
    command.args(&words[1..]);
    // The `ETCD_` variables are for compatibility with etcdctl.
    for (prefix, of_revision) in [("KVORUM", "REVISION"), ("ETCD", "REV")] {
        command.env(format!("{prefix}_LOCK_KEY"), key);
        command.env(format!("{prefix}_LOCK_{of_revision}"), &revision);
    }
    command
}

/// Runs a command while the lock is held. Stops the command if this process is interrupted or the lock is lost.
pub(crate) async fn run(
    loss: impl Future<Output = String>,
    mut interruption: Interruption,
    mut command: Command,
) -> Result<ExitStatus, Failure> {
    let mut child = command.spawn().map_err(|error| {
        let program = command.as_std().get_program().to_string_lossy();
        Failure::error(format!("cannot run {program}: {}", failure::os(&error)))
    })?;
    let failed = |error: std::io::Error| {
        Failure::error(format!("cannot wait for the command: {}", failure::os(&error)))
    };
    let pid = child.id();
    let ended = async {
        tokio::select! {
            status = child.wait() => return status,
            () = interruption.wait() => {}
        }
        // This process was interrupted, so stop the child. Ctrl-C reaches both processes, but a signal from `kill`
        // reaches only this one.
        send_signal(pid, Signal::TERM);
        child.wait().await
    };
    let reason = tokio::select! {
        biased;
        ended = ended => return ended.map_err(failed),
        reason = loss => reason,
    };
    stop(&mut child).await;
    Err(Failure::error(format!(
        "lock lost: {reason}; the command was stopped"
    )))
}

/// Makes the command's exit code that of this process.
fn passed_on(status: ExitStatus) -> Result<(), Failure> {
    match exit_code(status) {
        0 => Ok(()),
        code => Err(Failure::of_command(code)),
    }
}

/// The command's exit code. If a signal killed the command, returns 128 plus the signal number, as shells do.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status
        .code()
        .or(status.signal().map(|signal| 128 + signal))
        .unwrap_or(1);
    u8::try_from(code).unwrap_or(1)
}

fn send_signal(pid: Option<u32>, signal: Signal) {
    let pid = pid
        .and_then(|pid| i32::try_from(pid).ok())
        .and_then(Pid::from_raw);
    if let Some(pid) = pid {
        // Ignore the error: the child may already have exited.
        let _ = kill_process(pid, signal);
    }
}

async fn stop(child: &mut Child) {
    send_signal(child.id(), Signal::TERM);
    if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        // Ignore the error: `kill` fails only if the child has already exited.
        let _ = child.kill().await;
    }
}

/// Runs `elect`: campaigns in an election, or observes it.
pub async fn elect(args: ElectArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let json = args.client.json();
    let name = bytes(args.name);
    let Some(value) = args.value.map(bytes) else {
        return listen(&client, name, json).await;
    };
    let acquire_timeout = AcquireTimeout::start(args.client.timeout);
    let mut interruption = Interruption::listen()?;
    let lease = tokio::select! {
        granted = Lease::grant(&client, args.ttl) => granted?,
        () = interruption.wait() => return Ok(()),
    };
    let id = lease.id;
    let leading = async {
        let won = tokio::select! {
            won = client.campaign(name.clone(), id, value.clone()) => won?,
            () = interruption.wait() => return Ok(()),
            failure = acquire_timeout.end(&client, ["election", "won"], &name, id) => return Err(failure),
        };
        let leader = won.leader.unwrap_or_default();
        let record = client.get(leader.key.clone()).await?;
        let record = record.ok_or_else(|| Failure::error("leadership lost: its key was deleted"))?;
        print(&record, json)?;
        tokio::select! {
            () = interruption.wait() => Ok(()),
            reason = lease.loss(&leader.key, leader.rev) => Err(Failure::error(format!("leadership lost: {reason}"))),
        }
    };
    let result = lease
        .during("leadership lost: its lease could not be renewed", leading)
        .await;
    lease.end(result).await
}

async fn listen(client: &Client, name: bytes::Bytes, json: bool) -> Result<(), Failure> {
    let mut observer = client.observe(name);
    let mut interruption = Interruption::listen()?;
    loop {
        tokio::select! {
            answer = observer.next() => {
                if let Some(record) = answer?.kv {
                    print(&record, json)?;
                }
            }
            () = interruption.wait() => return Ok(()),
        }
    }
}

fn print(record: &KeyValue, json: bool) -> Result<(), Failure> {
    let mut out = Output::start();
    match json {
        true => out.json(&Record::from(record))?,
        false => out.pair(&record.key, &record.value)?,
    }
    out.end()
}
