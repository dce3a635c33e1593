//! Before the cluster starts, finds the names of the initial members that the options list only by address.
//!
//! Member IDs are derived from names, so each initial member needs all names before it can start. A member answers
//! requests for its name at all times, even while it serves no other peer request. Members can therefore start in any
//! order without deadlock.

use std::time::{Duration, Instant};

use kvorum_datadir::StartError;
use kvorum_options::{Address, InitialMember, MemberOptions, check_name};
use kvorum_runtime::peers::dial::Calls;
use kvorum_runtime::peers::questions::ask_all;
use tonic::Status;

use crate::bootstrap::context::StartContext;
use crate::bootstrap::peer_port::introduce;

/// First and longest pause between two attempts. The pause doubles each time.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// Interval between log messages about the members that have not reported their names yet.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Asks each unnamed initial member for its name, and retries without a time limit. Returns all initial members.
///
/// # Errors
/// `Stopped` if this member is asked to stop. `Other` if the temporary server on the peer port cannot start.
pub(super) fn learn(
    options: &MemberOptions,
    context: &mut StartContext<'_>,
) -> Result<Vec<InitialMember>, StartError> {
    context.answer_peers("waiting for the names of the other initial members")?;
    context.unless_stopped(collect(options, &context.calls))
}

async fn collect(options: &MemberOptions, calls: &Calls) -> Vec<InitialMember> {
    let mut initial_members = options.start.initial_cluster.clone();
    let mut missing = options.start.unnamed_founders.clone();
    let (mut pause, mut reported) = (BACKOFF.0, None);
    loop {
        let mut still = Vec::new();
        let questions = ask_all(missing.clone(), |address| {
            ask(calls.clone(), address, options.name.clone())
        });
        for (address, answer) in missing.into_iter().zip(questions.all().await) {
            match answer {
                Ok(name) if name == options.name => {
                    tracing::info!("{address} is this member");
                    let own = initial_members
                        .iter_mut()
                        .filter(|initial_member| initial_member.name == name);
                    own.for_each(|initial_member| initial_member.address = address.clone());
                }
                Ok(name)
                    if initial_members
                        .iter()
                        .any(|initial_member| initial_member.name == name) =>
                {
                    tracing::info!("{address} is another address of {name}");
                }
                Ok(name) => {
                    tracing::info!("{address} is {name}");
                    initial_members.push(InitialMember { name, address });
                }
                Err(status) => {
                    tracing::debug!("{address} has not reported its name yet: {}", status.message());
                    still.push(address);
                }
            }
        }
        if still.is_empty() {
            return initial_members;
        }
        if reported.is_none_or(|reported: Instant| reported.elapsed() >= REPORT_INTERVAL) {
            reported = Some(Instant::now());
            let names: Vec<String> = still.iter().map(ToString::to_string).collect();
            tracing::info!(
                "waiting for the names of the initial members at {}",
                names.join(", ")
            );
        }
        missing = still;
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(BACKOFF.1);
    }
}

async fn ask(calls: Calls, address: Address, own: String) -> Result<String, Status> {
    let name = introduce(&calls, &address.to_string(), &own).await?.name;
    check_name("its name", &name).map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(name)
}
