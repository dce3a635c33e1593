//! `lease`.

use std::cell::Cell;
use std::io::Write;
use std::time::Duration;

use clap::ArgMatches;
use kvorum_client::Error;
use kvorum_client::proto::etcd::LeaseKeepAliveResponse;
use tokio::time::{Instant, sleep};

use crate::etcdctl::line::exactly;
use crate::etcdctl::print::{self, Format};
use crate::etcdctl::{Failed, Global, go};

/// Shortest pause between two renewals.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Runs the `lease` subcommand `what`.
pub async fn run(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    let cannot = |error| {
        Failed::error(format!(
            "failed to {what} lease ({})",
            Failed::from(error).message
        ))
    };
    match what {
        "grant" => {
            let [ttl] = exactly(matches, "lease grant command needs TTL argument")?;
            let ttl = go::signed(&ttl, 10).map_err(|why| Failed::arguments(format!("bad TTL ({why})")))?;
            let answer = global.client().await?.lease_grant(ttl, 0).await.map_err(cannot)?;
            let line = format!("lease {} granted with TTL({}s)", go::lease(answer.id), answer.ttl);
            global.printer().confirm(&answer, &line)
        }
        "revoke" => {
            let id = id(matches, "lease revoke command needs 1 argument")?;
            let answer = global.client().await?.lease_revoke(id).await.map_err(cannot)?;
            global
                .printer()
                .confirm(&answer, &format!("lease {} revoked", go::lease(id)))
        }
        "list" => {
            let answer = global
                .client()
                .await?
                .leases()
                .await
                .map_err(Failed::connection)?;
            global.printer().response(&answer, |out| {
                writeln!(out, "found {} leases", answer.leases.len())?;
                answer
                    .leases
                    .iter()
                    .try_for_each(|lease| writeln!(out, "{}", go::lease(lease.id)))
            })
        }
        "timetolive" => time_to_live(global, matches).await,
        _ => keep_alive(global, matches).await,
    }
}

/// Parses the hexadecimal ID argument. `missing` is the error if there is not exactly one argument.
fn id(matches: &ArgMatches, missing: &str) -> Result<i64, Failed> {
    let [id] = exactly(matches, missing)?;
    go::signed(&id, 16)
        .map_err(|why| Failed::arguments(format!("bad lease ID arg ({why}), expecting ID in Hex")))
}

async fn time_to_live(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let id = id(matches, "lease timetolive command needs lease ID as argument")?;
    let with_keys = matches.get_flag("keys");
    let answer = global.client().await?.lease_time_to_live(id, with_keys).await;
    let answer = answer.map_err(Failed::connection)?;
    let (id, granted, remaining) = (go::lease(id), answer.granted_ttl, answer.ttl);
    global.printer().response(&answer, |out| {
        if (granted, remaining) == (0, -1) {
            return writeln!(out, "lease {id} already expired");
        }
        write!(
            out,
            "lease {id} granted with TTL({granted}s), remaining({remaining}s)"
        )?;
        if with_keys {
            out.write_all(&[b", attached keys([", &answer.keys.join(&b' ')[..], b"])"].concat())?;
        }
        writeln!(out)
    })
}

async fn keep_alive(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let id = id(matches, "lease keep-alive command needs lease ID as argument")?;
    let client = global.client().await?;
    let show = |answer: &LeaseKeepAliveResponse| {
        let line = format!("lease {} keepalived with TTL({})", go::lease(id), answer.ttl);
        global.printer().confirm(answer, &line)
    };
    let mut renewed = Instant::now();
    let first = client.lease_keep_alive(id).await.map_err(Failed::connection)?;
    match (matches.get_flag("once"), first.ttl) {
        (true, ..=0) => return Err(Failed::new(2, "etcdserver: requested lease not found")),
        (true, _) => return show(&first),
        (false, ..=0) => {}
        (false, ttl) => {
            show(&first)?;
            let unprinted = Cell::new(None);
            let renew = || async {
                let answer = client.lease_keep_alive(id).await?;
                if answer.ttl > 0
                    && let Err(failed) = show(&answer)
                {
                    unprinted.set(Some(failed));
                    // Ends the renewals.
                    return Ok(0);
                }
                Ok(answer.ttl)
            };
            renew_until_lost(&mut renewed, Duration::from_secs(ttl.unsigned_abs()), renew).await;
            unprinted.take().map_or(Ok(()), Err)?;
        }
    }
    match global.format {
        Format::Simple => print::lines(&format!("lease {} expired or revoked.", go::lease(id))),
        _ => Ok(()),
    }
}

/// Calls `renew`, which returns the new TTL, after each third of `ttl`, and soon after a failure. Returns as soon as
/// the lease may have expired. `renewed` is the time at which the last successful renewal was sent.
async fn renew_until_lost<F: Future<Output = Result<i64, Error>>>(
    renewed: &mut Instant,
    ttl: Duration,
    renew: impl Fn() -> F,
) {
    loop {
        // A slow answer must not delay the next renewal: the TTL counts from the request.
        let pause = (ttl / 3).saturating_sub(renewed.elapsed()).max(RETRY_PAUSE);
        let attempt = async {
            sleep(pause).await;
            (Instant::now(), renew().await)
        };
        match tokio::time::timeout_at(*renewed + ttl, attempt).await {
            Ok((sent, Ok(1..))) => *renewed = sent,
            Ok((_, Err(_))) => {}
            Ok((_, Ok(_))) | Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lease_survives_an_outage_that_ends_just_before_its_ttl() {
        let (start, ttl) = (Instant::now(), Duration::from_secs(9));
        let renew = || async {
            let is_up = start.elapsed() > Duration::from_secs(8);
            is_up.then_some(9).ok_or(Error::Unavailable {
                message: String::new(),
            })
        };
        let mut renewed = start;
        let lost = timeout(3 * ttl, renew_until_lost(&mut renewed, ttl, renew)).await;
        assert!(lost.is_err(), "lost after {:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_renewal_does_not_postpone_the_loss_of_the_lease() {
        for succeeds_first in [false, true] {
            let (start, ttl) = (Instant::now(), Duration::from_secs(18));
            let renew = || async {
                sleep(Duration::from_secs(10)).await;
                let succeeds = succeeds_first && start.elapsed() < ttl;
                succeeds.then_some(18).ok_or(Error::Unavailable {
                    message: String::new(),
                })
            };
            let mut renewed = start;
            renew_until_lost(&mut renewed, ttl, renew).await;
            assert_eq!((renewed > start, renewed.elapsed()), (succeeds_first, ttl));
        }
    }
}
