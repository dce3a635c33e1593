//! `lock` and `elect`, on the lease and the signal handling of [`concurrency`].
//!
//! The keys are those of etcd's own etcdctl, so the two exclude each other.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use bytes::Bytes;
use clap::ArgMatches;
use kvorum_cli::concurrency::{self, Interruption, Lease, Timing};
use kvorum_client::Client;
use kvorum_client::proto::etcd::{RangeRequest, RangeResponse};

use crate::etcdctl::keys::bytes;
use crate::etcdctl::line::{given, number_of};
use crate::etcdctl::{Failed, Global};

/// The TTL of an election's lease, and of a lock's lease if `--ttl` is not positive, in seconds.
const TTL_S: i64 = 60;
const EXPIRED: &str = "session expired";
const ELECTION_EXPIRED: &str = "elect: session expired";

/// Acquires a lock, and holds it while a command runs or until a signal arrives.
pub async fn lock(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let words: Vec<OsString> = given(matches).into_iter().cloned().collect();
    let Some((name, command)) = words.split_first() else {
        return Err(Failed::arguments(
            "lock takes a lock name argument and an optional command to execute",
        ));
    };
    let client = global.client().await?;
    if !command.is_empty() {
        kvorum_cli::password::check_before_child(&client).await?;
    }
    let ttl = Some(number_of(matches, "ttl")).filter(|ttl| *ttl > 0);
    with_lease(&client, ttl.unwrap_or(TTL_S), async |lease, mut interruption| {
        let waiting = until(
            &mut interruption,
            lease.acquire(client.lock(bytes(name), lease.id)),
        );
        let held = lease.during(EXPIRED, waiting).await?;
        let revision = held.header.as_ref().map_or(0, |header| header.revision);
        let loss = lease.loss(&held.key, revision);
        if command.is_empty() {
            return tokio::select! {
                result = hold(global, &client, held.key.clone(), interruption) => result,
                _ = loss => Err(Failed::error(EXPIRED)),
            };
        }
        let mut program = concurrency::program(command, &held.key, revision);
        program.has_input = false;
        match lease.run_job(program, None, loss, interruption).await? {
            status if status.success() => Ok(()),
            status => Err(ended(status)),
        }
    })
    .await
}

/// Campaigns in an election, or observes it.
pub async fn elect(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let (name, value) = match (given(matches).as_slice(), matches.get_flag("listen")) {
        ([name], true) => return observe(global, bytes(name)).await,
        ([name, value], false) => (bytes(name), bytes(value)),
        ([_], false) => return Err(Failed::arguments("no proposal argument but -l not set")),
        ([_, _], true) => return Err(Failed::arguments("proposal given but -l is set")),
        _ => {
            return Err(Failed::arguments(
                "elect takes one election name argument and an optional proposal argument",
            ));
        }
    };
    let client = global.client().await?;
    with_lease(&client, TTL_S, async |lease, mut interruption| {
        let campaign = client.campaign(name, lease.id, value);
        let won = lease
            .during(ELECTION_EXPIRED, until(&mut interruption, campaign))
            .await?;
        let leader = won.leader.unwrap_or_default();
        tokio::select! {
            result = hold(global, &client, leader.key.clone(), interruption) => result,
            _ = lease.loss(&leader.key, leader.rev) => Err(Failed::error(ELECTION_EXPIRED)),
        }
    })
    .await
}

async fn observe(global: &Global, name: Bytes) -> Result<(), Failed> {
    let mut observer = global.client().await?.observe(name);
    let mut interruption = Interruption::listen()?;
    loop {
        let leader = tokio::select! {
            leader = observer.next() => leader?,
            () = interruption.wait() => return Ok(()),
        };
        global.printer().get(&RangeResponse {
            header: leader.header,
            kvs: leader.kv.into_iter().collect(),
            ..Default::default()
        })?;
    }
}

/// Runs `work` with a new lease, and revokes the lease afterwards. That releases the lock or the leadership.
async fn with_lease(
    client: &Client,
    ttl_s: i64,
    work: impl AsyncFnOnce(&Lease, Interruption) -> Result<(), Failed>,
) -> Result<(), Failed> {
    let mut interruption = Interruption::listen()?;
    let lease = until(&mut interruption, Lease::grant(client, Timing::of_ttl(ttl_s))).await?;
    let outcome = work(&lease, interruption).await;
    let revoked = lease.end(Ok(())).await;
    outcome.and(revoked.map_err(Failed::from))
}

/// Waits for `call`. Fails if a signal arrives first.
async fn until<T>(
    interruption: &mut Interruption,
    call: impl Future<Output = Result<T, kvorum_client::Error>>,
) -> Result<T, Failed> {
    tokio::select! {
        answer = call => Ok(answer?),
        () = interruption.wait() => Err(Failed::error("context canceled")),
    }
}

/// Prints the record of the lock or the leadership, and waits for a signal.
async fn hold(
    global: &Global,
    client: &Client,
    key: Bytes,
    mut interruption: Interruption,
) -> Result<(), Failed> {
    let request = RangeRequest {
        key,
        ..Default::default()
    };
    let found = client.range(request).await?;
    if found.kvs.is_empty() {
        return Err(Failed::error("lock lost on init"));
    }
    global.printer().get(&found)?;
    interruption.wait().await;
    Ok(())
}

/// The error for a command that failed. After a signal, the exit code is 255, as in etcdctl.
pub fn ended(status: ExitStatus) -> Failed {
    match (status.code(), status.signal().unwrap_or_default()) {
        (Some(code), _) => Failed::new(u8::try_from(code).unwrap_or(1), format!("exit status {code}")),
        (None, 2) => Failed::new(255, "signal: interrupt"),
        (None, 9) => Failed::new(255, "signal: killed"),
        (None, 15) => Failed::new(255, "signal: terminated"),
        (None, signal) => Failed::new(255, format!("signal: {signal}")),
    }
}
