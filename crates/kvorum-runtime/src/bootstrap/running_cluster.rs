//! Prevents a member that lost its data from starting a second cluster.
//!
//! A member that is configured to bootstrap has an empty data directory both at its first start and after data loss. It
//! cannot always ask a peer whether a cluster exists, because its options need not list any peer. However, the members
//! of an existing cluster keep trying to connect to it. The member therefore first listens on its peer port for a
//! while. If a peer connects, the member rejoins that peer's cluster ([`super::self_join`]).
//!
//! Limit: the old cluster is found only if one of its members is running, has this member's current address, and can
//! reach that address.

use std::time::Duration;

use kvorum_options::MemberOptions;

use super::context::StartContext;
use super::evidence::{Caller, Calling};
use crate::ending::StartError;

/// How long to listen unless `listen_before_founding` says so.
const PATIENCE: Duration = Duration::from_secs(3);

/// Listens on the peer port until a member of a running cluster connects, or the time is over.
///
/// # Errors
/// `Stopped` if this member is asked to stop. `Other` if the server on the peer port cannot start.
pub(super) fn listen(options: &MemberOptions, context: &mut StartContext<'_>) -> Result<Calling, StartError> {
    context.answer_peers(
        "this member has an empty data directory and is checking whether its cluster already exists",
    )?;
    let timeout = match options.listen_before_founding {
        Duration::ZERO => PATIENCE,
        chosen => chosen,
    };
    tracing::info!(
        "waiting {timeout:?} before starting a new cluster, in case a running cluster contacts this member"
    );
    let called =
        context.unless_stopped(async { tokio::time::timeout(timeout, context.peer_port.caller()).await })?;
    Ok(match called {
        Ok(Some(hello)) => Calling::Member(Caller {
            name: hello.name,
            addresses: hello.peer_addresses,
        }),
        _ => Calling::Nobody,
    })
}
