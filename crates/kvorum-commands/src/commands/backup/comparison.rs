//! Compares an intact backup with a cluster. A restore from a stale backup, or from another cluster's, would lack the cluster's writes.
//!
//! A cluster that is down is no failure, because that is when its backup is needed. A note names what was not compared.

use std::time::Duration;

use kvorum_api::activity::{BACKUP_AGE_MAX_MS, now_ms};
use kvorum_backup::Archive;
use kvorum_cli::failure::{Failure, user_message};
use kvorum_client::proto::etcd::AuthStatusRequest;
use kvorum_client::proto::v1::{CheckupResponse, StatusResponse};
use kvorum_client::{Client, Error};

use super::{ago, failure};
use crate::{ClientArgs, block_on};

/// The member that answers waits up to 2 s for the others.
const CHECKUP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn note_not_compared(why: &str) {
    eprintln!("note: not checked whether the backup is a cluster's current one: {why}");
}

/// Fails unless the backup is that of the cluster with this UUID.
fn check_owner(archive: &Archive, cluster: u128) -> Result<(), Failure> {
    if cluster == archive.uuid() {
        return Ok(());
    }
    let problem = match archive.predecessors().contains(&cluster) {
        true => {
            "a recovery has taken that location from this member's cluster; if the member was down during the recovery, start it; \
             otherwise see `kvorum doctor`"
        }
        false => "it is that of another cluster, or of this one before a restore; see `kvorum doctor`",
    };
    Err(intact_but(archive, problem))
}

/// Fails if the cluster shows that the backup is another cluster's, or stale. `member_of` is the cluster in the data directory of the
/// member whose settings have supplied the address.
pub(super) fn compare(archive: &Archive, args: &ClientArgs, member_of: Option<u128>) -> Result<(), Failure> {
    if let Some(cluster) = member_of {
        check_owner(archive, cluster)?;
    }
    block_on(async {
        let client = match args.client(CHECKUP_TIMEOUT) {
            Ok(client) => client,
            Err(why) => {
                note_not_compared(&why.to_string());
                return Ok(());
            }
        };
        client.accept_status_login();
        match client.inspect().checkup(Default::default()).await {
            Ok(checkup) => compare_with_checkup(archive, &checkup, member_of),
            Err(error) => compare_without_checkup(archive, &client, &error).await,
        }
    })
}

fn compare_with_checkup(
    archive: &Archive,
    checkup: &CheckupResponse,
    member_of: Option<u128>,
) -> Result<(), Failure> {
    let statuses = || checkup.members.iter().flat_map(|report| &report.status);
    match statuses().find_map(cluster_of) {
        Some(cluster) if member_of.is_none_or(|own| own == cluster) => check_owner(archive, cluster)?,
        _ => {
            note_not_compared("the server that answers is no member of the cluster");
            return Ok(());
        }
    }
    if !statuses().any(|status| status.leader_id != 0 && status.majority_contact) {
        eprintln!("note: not checked whether the backup is stale: the cluster has no leader");
        return Ok(());
    }

    if let Some(stale) = checkup
        .findings
        .iter()
        .find(|finding| finding.code == "backup-stale")
    {
        let problem = format!(
            "it is stale: {} {} See `kvorum doctor`",
            stale.problem, stale.cause
        );
        return Err(intact_but(archive, &problem));
    }
    // The members report only their present location. This may be a former one, or a copy.
    let stored = archive
        .tip()
        .map_err(failure)?
        .map_or(0, |tip| tip.point.revision);
    match statuses().any(|status| status.revision > stored) {
        true => check_recorded_age(archive, checkup.now_ms),
        false => Ok(()),
    }
}

/// A caller without a login can still find out that the cluster has a leader, and so should be writing its backup.
async fn compare_without_checkup(archive: &Archive, client: &Client, error: &Error) -> Result<(), Failure> {
    let why = error.to_string();
    let why = user_message(&why);
    if matches!(error, Error::Rejected { .. }) && client.auth_status(AuthStatusRequest {}).await.is_ok() {
        eprintln!("note: not checked whether the backup is this cluster's: {why}");
        return check_recorded_age(archive, now_ms());
    }
    note_not_compared(why);
    Ok(())
}

fn check_recorded_age(archive: &Archive, now_ms: u64) -> Result<(), Failure> {
    match archive.age_min_ms(now_ms).map_err(failure)? {
        Some(age_ms) if age_ms > BACKUP_AGE_MAX_MS => {
            let problem = format!(
                "it is stale: the cluster has not written to it for at least {}; check the location, and see `kvorum doctor`",
                ago(age_ms)
            );
            Err(intact_but(archive, &problem))
        }
        _ => Ok(()),
    }
}

fn cluster_of(status: &StatusResponse) -> Option<u128> {
    let uuid = u128::from_be_bytes(status.cluster_uuid[..].try_into().ok()?);
    (uuid != 0).then_some(uuid)
}

fn intact_but(archive: &Archive, problem: &str) -> Failure {
    Failure::error(format!(
        "the backup in {} is intact, but {problem}",
        archive.location()
    ))
}
