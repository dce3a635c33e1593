//! Keeps clients away from a member that runs, until its responses are those of its cluster.

use std::future::pending;
use std::time::Duration;

use kvorum_datadir::recovery::journal::recovery_of;
use kvorum_options::MemberOptions;
use kvorum_replica::discovery::Content;
use kvorum_runtime::ending::End;
use kvorum_runtime::member::Member;
use kvorum_runtime::threads::standby::{self, has_copy, has_source};

use super::context::StartContext;
use super::discovery::advice::not_formed;

/// How often the member checks whether it may serve.
const POLL: Duration = Duration::from_millis(20);

/// Waits until the member may serve clients. Fails if it ends or is stopped first. `others` are the peer addresses in its settings.
pub(super) fn wait(
    options: &MemberOptions,
    member: &Member,
    is_adopted: bool,
    others: Vec<String>,
    context: &mut StartContext<'_>,
) -> Result<(), End> {
    let handle = &member.handle;
    if is_adopted && !options.shares_peer_port() {
        // etcd's clients would cancel their watches at a member that answers as a learner, or without a leader.
        let why = "this member needs a leader and its data";
        hold(member, context, pending(), || (!member.has_data()).then_some(why))?;
    }
    if !Content::of(&handle.status()).has_state && recovery_of(&options.data_dir).is_some() {
        // This member votes before it has any data, and would answer local reads from an empty store.
        let why = "a recovery is unfinished: this member has not received the recovered data yet; start the other members, or if \
                   none has that data, run `kvorum recover` again";
        // After a restart the lobby is not open yet, and a failing liveness probe would interrupt the transfer again and again.
        if let Err(error) = context.open_lobby(options) {
            tracing::warn!("cannot tell clients why this member waits: {error}");
        }
        hold(member, context, pending(), || (!member.has_data()).then_some(why))?;
    }
    context
        .runtime
        .block_on(member.look_for_rivals(others, context.stopped))?;
    if let Some(wanted) = &member.wanted {
        hold(member, context, pending(), || {
            not_formed(&options.name, wanted, &handle.status())
        })?;
    }

    // With one port for both, a member that has joined can get its data only while it serves.
    let can_wait = !options.shares_peer_port() || member.is_sole_voter();
    if has_source(options, handle) && can_wait && !has_copy(handle) {
        // An empty store would look like one whose keys were deleted, and would have no users.
        let why = "this standby has not received its first copy; see its log";
        let copying = standby::run(options, &member.standby, handle);
        hold(member, context, copying, || (!has_copy(handle)).then_some(why))?;
        // Not even the first client may see the primary's cluster ID with this cluster's term.
        handle.refresh_cluster_id();
    }

    context.lobby.close();
    if options.start.serve_when_voter {
        let why = "this member is not a voter yet";
        hold(member, context, pending(), || (!member.is_voter()).then_some(why))?;
    }
    Ok(())
}

/// Refuses clients for as long as `reason` gives one. Meanwhile it runs `work`, which ends only with the reason of its failure.
fn hold<Why: AsRef<str>>(
    member: &Member,
    context: &mut StartContext<'_>,
    work: impl Future<Output = String>,
    reason: impl Fn() -> Option<Why>,
) -> Result<(), End> {
    if let Some(why) = reason().filter(|_| !context.lobby.is_open()) {
        tracing::info!("waiting before serving clients: {}", why.as_ref());
        context.close_client_ports();
    }
    let waiting = async {
        while let Some(why) = reason() {
            if context.lobby.is_open() {
                context.lobby.wait_for(why.as_ref());
            }
            tokio::time::sleep(POLL).await;
        }
    };
    context.runtime.block_on(async {
        tokio::select! {
            waited = member.unless_ended(waiting, context.stopped) => waited,
            // Admissions and the copy wait for answers of the replica, which the threads of the client port deliver later on.
            () = member.port.pending().dispatch(0) => unreachable!("the dispatcher does not end"),
            why = work => Err(End::Stranger(why)),
        }
    })
}
