//! etcd's `--force-new-cluster`: a member whose peers are lost goes on as a cluster of one, with its whole log.
//!
//! A flag that is left in a file must not split a cluster. So it acts only once, and only if the old cluster cannot work.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use kvorum_api::activity::now_ms;
use kvorum_datadir::contents::Contents;
use kvorum_datadir::member_folder::vanished_advice;
use kvorum_datadir::moves::{copy, create_dir};
use kvorum_datadir::notes::{DUPLICATE, FORCE_USED, YIELDED};
use kvorum_datadir::reopen::apply_log;
use kvorum_datadir::table::{BEFORE_FORCE, IDENTITY, LOG, STORE};
use kvorum_datadir::{Directory, StartError, is_initialized, others};
use kvorum_model::MemberRecord;
use kvorum_options::MemberOptions;
use kvorum_raft::Configuration;
use kvorum_replica::discovery::Content;
use kvorum_replica::recovery::{is_removal_final, sole_voter_write};
use kvorum_runtime::ending::ServeError;
use kvorum_runtime::member::stored;
use kvorum_runtime::peers::dial::await_names;
use kvorum_wal::{Disk, RealDisk, Write};

use crate::bootstrap::context::StartContext;
use crate::bootstrap::peer_port::Found;
use crate::bootstrap::waiting::volume::Volume;
use crate::bootstrap::{migration, site_advice};

/// How long to look for former peers. Members that start at the same time find each other within it.
const SEARCH: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);
/// Versions below this feature level ignored the flag.
const FIRST_LEVEL: u32 = 5;

/// Notes a start without the flag, after which it can act again.
pub(crate) fn rearm(options: &MemberOptions) {
    // If the file stays, the flag has no effect, and says so.
    let _ = FORCE_USED.remove(&options.data_dir);
}

/// Makes the member the only one of its cluster, or logs why not. Blocks for a few seconds.
///
/// # Errors
/// The directory cannot be used, or it is one of etcd whose cluster still works.
pub(crate) fn run(options: &MemberOptions, context: &mut StartContext<'_>) -> Result<(), ServeError> {
    let used = FORCE_USED.path(&options.data_dir);
    let unusable = |why: String| StartError::directory(options, why);
    let again = format!(
        "remove the flag; to make it act, delete {} and start again",
        used.display()
    );
    if let Some(mut migrator) = migration::open(options)? {
        context.close_client_ports();
        if let Some(why) = find_cluster(
            options,
            context,
            migrator.ids(),
            &migrator.configuration,
            &migrator.members,
        )? {
            return Err(unusable(format!(
                "--force-new-cluster is refused, and nothing was changed: {why}"
            ))
            .into());
        }
        migrator.go_alone()?;
        tracing::warn!("forced a new cluster of one from etcd's data; remove --force-new-cluster");
        warn_of_lower_revision();
    } else if used.exists() {
        tracing::warn!("--force-new-cluster has no effect, because it was set at an earlier start; {again}");
        return Ok(());
    } else if has_data_to_force(options)?
        && let Some(why) = force(options, context)?
    {
        tracing::error!("--force-new-cluster is refused, and this member starts as usual: {why}; {again}");
    }
    let marked = create_dir(&options.data_dir);
    let marked = marked.and_then(|()| FORCE_USED.write_text(&options.data_dir, ""));
    Ok(marked.map_err(|error| unusable(format!("cannot write {}: {error}", FORCE_USED.0)))?)
}

/// Fails for a directory that the start would refuse, so that the flag neither changes it nor is used up.
fn has_data_to_force(options: &MemberOptions) -> Result<bool, StartError> {
    // A migration checks its own files.
    if !Contents::read(options)?.is_of_etcd && Volume::open(options)?.has_lost_fence() {
        return Err(StartError::directory(options, vanished_advice(options)));
    }
    Ok(is_initialized(&options.data_dir))
}

/// Appends the entry that removes all other members. Returns why it did not, unless there are none.
fn force(options: &MemberOptions, context: &mut StartContext<'_>) -> Result<Option<String>, ServeError> {
    context.close_client_ports();
    let mut directory = Directory::open(options)?;
    let identity = directory.identity.clone();
    let (mut assembly, damage) = stored::open(options, &mut directory, 0)?;
    let raft = assembly.replica.raft();
    let (configuration, write, commit) = (
        raft.latest_configuration().clone(),
        sole_voter_write(raft, now_ms()),
        raft.commit(),
    );
    if configuration.members().into_iter().eq([identity.member]) {
        // There is nobody to remove. But the disk may be old, and clients must not see the term fall.
        drop(assembly);
        append(
            &mut directory,
            Write {
                entries: Vec::new(),
                ..write
            },
        )?;
        return Ok(None);
    }
    let has_state = Content::of(&assembly.replica.status()).has_state;
    if damage.is_some() || !has_state || !configuration.has_added(identity.member) {
        return Ok(Some(
            "this member has no usable copy of the cluster's data".to_owned(),
        ));
    }
    apply_log(&mut assembly, commit).map_err(StartError::Other)?;
    if is_removal_final(assembly.replica.raft(), &assembly.apply.machine().cluster()) {
        return Ok(Some(format!(
            "this member's log contains its own removal; force another member, or stop this one and run \
             `kvorum restore {} --data-dir NEW-DIRECTORY --name {}`",
            directory.places.data.display(),
            identity.name
        )));
    }
    let members: Vec<MemberRecord> = assembly
        .apply
        .machine()
        .cluster()
        .members
        .values()
        .cloned()
        .collect();
    let following = assembly.apply.machine().reader().view().following();
    drop(assembly);
    let is_old = |own: &MemberRecord| {
        own.id == identity.member && own.incarnation != 0 && own.feature_level < FIRST_LEVEL
    };
    if members.iter().any(is_old) {
        return Ok(Some(
            "the flag may be left over from the previous version, which ignored it".to_owned(),
        ));
    }
    let ids = (identity.cluster_id(), identity.member);
    if let Some(why) = find_cluster(options, context, ids, &configuration, &members)? {
        return Ok(Some(why));
    }
    // A copy with an identity is complete, and may be of another history.
    let mut names = (write.entries[0].index..)
        .map(|number| directory.places.data.join(format!("{BEFORE_FORCE}{number}")));
    let backup = names
        .find(|name| !name.join(IDENTITY).exists())
        .expect("some number is unused");
    keep(&directory, &backup).map_err(|error| StartError::Directory {
        dir: directory.places.data.clone(),
        why: format!("cannot copy it to {}: {error}; free up space", backup.display()),
    })?;
    append(&mut directory, write)?;
    // The operator has chosen this history. A note that stays names itself at the start.
    for note in [YIELDED, DUPLICATE] {
        let _ = note.remove(&options.data_dir);
    }
    tracing::warn!(
        "forced a new cluster of one; never start the other members on their old data, because a majority of them would take \
         writes too; if this directory is a copy, disable its original as well, or the old cluster does not yield; \
         remove --force-new-cluster, and delete the copy of the old files in {} when it is no longer needed",
        backup.display()
    );
    warn_of_lower_revision();
    if let Some(advice) = following.as_deref().and_then(site_advice::after_force) {
        tracing::warn!("{advice}");
    }
    Ok(None)
}

fn warn_of_lower_revision() {
    tracing::warn!(
        "the revision goes back if this member lacked the last writes; restart all clients that watch or cache keys, \
         such as Kubernetes API servers and Patroni"
    );
}

fn append(directory: &mut Directory, write: Write) -> Result<(), ServeError> {
    let (mut wal, _) = directory.open_log()?;
    wal.append(&[write]).map_err(StartError::other)?;
    wal.close().map_err(StartError::other)?;
    Ok(())
}

/// Copies the member's files to `backup`, which becomes a data directory.
fn keep(directory: &Directory, backup: &Path) -> io::Result<()> {
    // What an interrupted attempt has left.
    let _ = std::fs::remove_dir_all(backup);
    create_dir(backup)?;
    copy(&directory.log_dir(), &backup.join(LOG))?;
    copy(&directory.store_dir(), &backup.join(STORE))?;
    RealDisk.sync_dir(backup)?;
    directory
        .identity
        .store(&RealDisk, backup)
        .map_err(io::Error::other)
}

/// Says how the old cluster shows that it works, or could work; `None` if it does not.
fn find_cluster(
    options: &MemberOptions,
    context: &mut StartContext<'_>,
    (cluster_id, own): (u64, u64),
    configuration: &Configuration,
    members: &[MemberRecord],
) -> Result<Option<String>, StartError> {
    if configuration.members().into_iter().eq([own]) {
        return Ok(None);
    }
    context.peer_port.identify(cluster_id, own, None);
    context.peer_port.announce_force(true);
    context.answer_peers("this member is about to force a new cluster")?;
    let peers = members.iter().filter(|member| member.id != own);
    let mut addresses: Vec<String> = peers.flat_map(|member| member.peer_addresses.clone()).collect();
    addresses.extend(others(options));
    addresses.sort();
    addresses.dedup();
    context.unless_stopped(await_names(&addresses))?;
    let started = Instant::now();
    let mut present = vec![own];
    tracing::info!("looking for the other members for {SEARCH:?} before forcing a new cluster");
    // A member that has its answer stays until the end, so that others with the flag find it.
    let mut cause = None;
    while started.elapsed() < SEARCH {
        for (address, found) in context
            .peer_port
            .survey(&context.calls, context.runtime.handle(), &addresses)
        {
            let mut note = |why: String| cause = cause.take().or(Some(why));
            match found {
                Found::Etcd => note(format!("the former peer {address} still runs etcd")),
                Found::Kvorum(peer) if peer.cluster_id == cluster_id && peer.has_leader => {
                    note(format!("the former peer {} has a leader", peer.name));
                }
                Found::Kvorum(peer) if peer.cluster_id == cluster_id && peer.is_forcing => {
                    note(format!(
                        "the former peer {} was started with that flag, too",
                        peer.name
                    ));
                }
                Found::Kvorum(peer) if peer.cluster_id == cluster_id => present.push(peer.member_id),
                // A member that is starting tells only its name.
                Found::Kvorum(peer) if peer.cluster_id == 0 => {
                    present.extend(
                        members
                            .iter()
                            .find(|known| known.name == peer.name)
                            .map(|known| known.id),
                    );
                }
                _ => {}
            }
        }
        if present.len() > 1 && configuration.has_quorum(|id| present.contains(&id)) {
            cause.get_or_insert("a majority of the members is running".to_owned());
        }
        context.pause(PAUSE)?;
    }
    context.peer_port.announce_force(cause.is_none());
    Ok(cause)
}
