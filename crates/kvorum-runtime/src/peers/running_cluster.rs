//! Prevents a member that lost its data from starting a second cluster.
//!
//! A member that is configured to bootstrap has an empty data directory both at its first start and after data loss. It
//! cannot always ask a peer whether a cluster exists, because its options need not list any peer. However, the members
//! of an existing cluster keep trying to connect to it. The member therefore first listens on its peer port for a
//! while. If a peer connects, the member rejoins that peer's cluster ([`crate::peers::self_join`]).
//!
//! Limit: the old cluster is found only if one of its members is running, has this member's current address, and can
//! reach that address.

use std::time::Duration;

use kvorum_api::options::ServeOptions;
use kvorum_proto::kvorum::v1::Hello;
use kvorum_wal::RealDisk;
use tokio::sync::{mpsc, watch};

use crate::directory::identity::Identity;
use crate::ending::ServeError;
use crate::ending::StartError;
use crate::listeners::Listeners;
use crate::peers::starting::Starting;

/// Whether this member is about to start a new cluster and must first [`listen`] for members of an existing one.
pub(crate) fn are_awaited(options: &ServeOptions) -> Result<bool, StartError> {
    let founds = options.bootstrap && !options.join && options.join_through.is_empty();
    if !founds || options.listen_before_founding.is_zero() {
        return Ok(false);
    }
    let identity = Identity::load(&RealDisk, &options.data_dir).map_err(StartError::other)?;
    Ok(identity.is_none())
}

/// Listens on the peer port until a member of a running cluster connects, but not longer than `listen_before_founding`.
/// Returns the peer addresses of that member, or an empty list if none connected.
///
/// # Errors
/// `Stopped` if this member is asked to stop. `Other` if the temporary server on the peer port cannot start.
pub(crate) async fn listen(
    options: &ServeOptions,
    listeners: &Listeners,
    stopped: &watch::Receiver<bool>,
) -> Result<Vec<String>, ServeError> {
    let (notify, mut calls) = mpsc::unbounded_channel();
    let why = "this member has an empty data directory and is checking whether its cluster already exists";
    let server = Starting::new(&options.name, why)
        .reporting_to(notify)
        .serve(listeners)?;
    let timeout: Duration = options.listen_before_founding;
    tracing::info!(
        "waiting {timeout:?} before starting a new cluster, in case a running cluster contacts this member"
    );
    let mut stopped = stopped.clone();
    let called: Result<Option<Hello>, ServeError> = tokio::select! {
        call = calls.recv() => Ok(call),
        () = tokio::time::sleep(timeout) => Ok(None),
        _ = stopped.wait_for(|stopped| *stopped) => Err(StartError::Stopped.into()),
    };
    // Dropping the server blocks until its threads end, so the drop must not run on an async thread.
    tokio::task::spawn_blocking(move || drop(server))
        .await
        .map_err(StartError::other)?;
    let Some(hello) = called? else {
        return Ok(Vec::new());
    };
    tracing::warn!(
        "member {} of a running cluster expects this member at {}, but the data directory is empty: \
         this member lost its data; rejoining that cluster instead of starting a new one",
        hello.name,
        options.peer_address()
    );
    Ok(hello.peer_addresses)
}
