//! The identity and the data of an initial member, which follow from its options.

use std::time::{Duration, Instant};

use kvorum_datadir::advice::{Loss, way_back};
use kvorum_datadir::identity::{Identity, configured_member_id, configured_token_hash};
use kvorum_datadir::{StartError, others};
use kvorum_mvcc::FEATURE_LEVEL;
use kvorum_options::MemberOptions;
use kvorum_replica::peers::BootstrapRefusals;
use kvorum_runtime::peers::handshake::own_hello;
use kvorum_runtime::peers::questions::ask_all;
use kvorum_runtime::peers::refusals::{Ground, explain, forbids};

use super::context::StartContext;
use super::restore::{self, Backup, RestoreOptions, RestoreReport, Source};

/// What an initial member tells its callers before it begins.
pub(super) const ASKING: &str = "this member is new, and is asking its peers whether it has run before";
/// The interval at which a restore logs its progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

pub(super) fn identity(options: &MemberOptions, incarnation: u128) -> Identity {
    let token = &options.cluster_token;
    let mut initial_members: Vec<u64> = options
        .initial_members()
        .iter()
        .map(|initial_member| configured_member_id(options, token, &initial_member.name))
        .collect();
    initial_members.sort_unstable();
    Identity {
        member: configured_member_id(options, token, &options.name),
        name: options.name.clone(),
        token: token.clone(),
        token_hash: configured_token_hash(options, token, &initial_members),
        cluster_uuid: 0,
        incarnation,
        initial_members,
        started: false,
    }
}

/// Creates the data directory from the initial snapshot, or else from the initial backup.
pub(super) fn restore_initial_data(options: &MemberOptions) -> Result<(), StartError> {
    let formation = &options.formation;
    let how = RestoreOptions {
        bump_revision: formation.initial_revision_bump as u64,
        keep_revisions: formation.initial_keep_revisions,
        ..RestoreOptions::default()
    };
    let from_backup = || -> Result<RestoreReport, restore::Error> {
        let archive = restore::open_backup(&formation.initial_backup, options.backup.key_file.as_deref())?;
        let backup = Backup::new(&archive, formation.initial_backup_at)?;
        backup.notes().iter().for_each(|note| tracing::warn!("{note}"));
        restore_logged(options, Source::Backup(&backup), &how)
    };
    let (source, restored) = match &formation.initial_snapshot {
        Some(path) => (
            format!("initial-snapshot {}", path.display()),
            restore_logged(options, Source::Path(path), &how),
        ),
        None => (
            format!("initial-backup {}", formation.initial_backup),
            from_backup(),
        ),
    };
    let report = restored.map_err(|error| StartError::Other(format!("{source}: {error}")))?;
    if let Some(moment) = report.moment {
        tracing::info!("restored {moment} from the backup");
    }
    let (revision, keys) = (report.restored.revision, report.restored.keys);
    tracing::info!(revision, keys, "bootstrapping a cluster from {source}");
    Ok(())
}

/// Restores `source` in place of any interrupted attempt, with the progress and the warnings in the log.
pub(super) fn restore_logged(
    options: &MemberOptions,
    source: Source<'_>,
    how: &RestoreOptions,
) -> Result<RestoreReport, restore::Error> {
    let mut logged_at = Instant::now();
    let report = restore::restore_from(options, source, how, &mut |step, bytes, total| {
        if logged_at.elapsed() >= REPORT_INTERVAL {
            logged_at = Instant::now();
            tracing::info!(bytes, total = (total > 0).then_some(total), "{step}");
        }
    })?;
    report.notes.iter().for_each(|note| tracing::warn!("{note}"));
    Ok(report)
}

/// Detects data loss when an initial member starts with an empty directory. Asks the other initial members whether this
/// member has run before, and fails if so. This is for members that start as etcd or a replaced system does, and so may not wait.
///
/// Returns the feature level of the cluster, which may already run without this member.
pub(super) fn ask_peers(
    options: &MemberOptions,
    identity: &Identity,
    context: &mut StartContext<'_>,
) -> Result<u32, StartError> {
    let peers = others(options);
    if peers.is_empty() {
        return Ok(FEATURE_LEVEL);
    }
    // Members that start at once ask each other. This one has no log yet, so it has no objection that they must wait for.
    context.answer_peers(ASKING)?;

    let hello = own_hello(identity, 0, &kvorum_model::MemberRecord::default());
    let ask = |address: String| {
        let calls = context.calls.clone();
        let hello = hello.clone();
        async move { (calls.ask(&address, hello).await, address) }
    };
    let answers = context.unless_stopped(async { ask_all(peers, ask).all().await })?;
    let mut beginning = BootstrapRefusals::new(identity.initial_members.len());
    let mut level = None;
    for (answer, address) in answers {
        match answer {
            Ok(peer) => level = level.max(Some(peer.feature_level)),
            Err(status) if forbids(&mut beginning, &status, &address, identity.member) => {
                let mut why = explain(&status, identity.member, &options.spelling);
                if Ground::against(identity.member, &status) == Ground::OtherFounders {
                    why += &advice_for_other_cluster(options);
                }
                return Err(StartError::Refused(why));
            }
            Err(status) => tracing::debug!(
                address,
                "peer does not accept this member yet: {}",
                status.message()
            ),
        }
    }
    Ok(level.unwrap_or(FEATURE_LEVEL))
}

/// The flags may be right: a migrated or restored cluster does not recognise a member by the flags of its bootstrap.
fn advice_for_other_cluster(options: &MemberOptions) -> String {
    let join = match options.etcd.identity {
        Some(_) => "set --initial-cluster-state=existing",
        None => "start it with --join",
    };
    format!(
        "; if this member was added to a running cluster, {join}; it may also have lost its data: {}",
        way_back(options, Loss::Identity)
    )
}
