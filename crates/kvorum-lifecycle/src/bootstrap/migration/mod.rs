//! Takes over a data directory of etcd, before the member opens it as its own.
//!
//! The members agree on a founder ([`kvorum_replica::migration`]), which converts its directory. The others begin with an empty log
//! under their old IDs, and get the founder's state as a snapshot. [`files`] keeps each step safe from crashes. Every refusal
//! comes before the fence ([`checks`]), and [`unswap`] is the way back.

mod advice;
mod checks;
mod choosing;
mod error;
mod files;
mod member;
mod message;
mod survey;
mod unswap;

use kvorum_api::admin::etcd_ids::first_8;
use kvorum_datadir::claim::Claim;
use kvorum_datadir::identity::Identity;
use kvorum_datadir::member_folder::marker_advice;
use kvorum_datadir::table::UNSWAPPING;
use kvorum_datadir::{StartError, create, incarnation, read_identity, store_error};
use kvorum_mvcc::{LsmStore, lsm};
use kvorum_options::{Address, MemberOptions};
use kvorum_proto::kvorum::v1::Adoption;
use kvorum_replica::migration::{Choice, Rank};
use kvorum_wal::{HardState, RealDisk, Write};
use sha2::{Digest, Sha256};

pub use self::choosing::choose_founder;
pub use self::error::SwapError;
use self::files::Files;
pub(crate) use self::member::Migrator;
pub use self::unswap::Unswap;
use crate::bootstrap::context::StartContext;

/// Takes the directory over, or goes on with that. Waits for other members without a time limit.
///
/// # Errors
/// The directory cannot be taken over, or the member is asked to stop.
pub(super) fn run(options: &mut MemberOptions, context: &mut StartContext<'_>) -> Result<(), StartError> {
    // The adopter keeps etcd's files locked until they are moved.
    let mut migrator = open(options)?;
    if let Some(migrator) = &mut migrator {
        context.close_client_ports();
        migrator.agree(context)?;
    }
    finish(options)?;
    drop(migrator);
    inherit(options)
}

/// Gives a member that has no state of its cluster yet the term and the addresses that it had in etcd.
fn inherit(options: &mut MemberOptions) -> Result<(), StartError> {
    let files = Files::of(options);
    // Opening the directory reports a damaged identity.
    let identity = read_identity(&files.data).ok().flatten();
    let Some(identity) = identity.filter(|identity| identity.cluster_uuid == 0) else {
        return Ok(());
    };
    let Some(stored) = outcome(options) else {
        return Ok(());
    };
    let heritage = files
        .heritage()
        .map_err(|error| unusable(options, error.to_string()))?
        .unwrap_or_default();
    if !identity.started && !files.has_log() {
        create_log(
            options,
            &identity,
            heritage.term.max(message::decode(&stored).rank.term),
        )?;
    }
    let addresses: Vec<Address> = heritage
        .addresses
        .iter()
        .flat_map(|address| address.parse())
        .collect();
    if let Some(flags) = options.etcd.identity.as_mut().filter(|_| !addresses.is_empty()) {
        options.network.advertise_peer = addresses.first().cloned();
        flags.advertise_peer = addresses;
    }
    Ok(())
}

/// Begins the log at `term`, so that the first leader is elected above it. Clients such as Patroni take a lower term for stale data.
fn create_log(options: &MemberOptions, identity: &Identity, term: u64) -> Result<(), StartError> {
    let files = Files::of(options);
    let _claim = Claim::take(files.places.clone())?;
    // Beside an existing log, a missing store counts as lost.
    if LsmStore::exists(&files.store) == Ok(false) {
        LsmStore::create(&files.store, lsm::Options::default())
            .map_err(|error| store_error(&files.store, error))?;
    }
    let first = Write {
        hard_state: Some(HardState { term, vote: 0 }),
        ..Write::default()
    };
    create::create_log(RealDisk, &files.places, identity, &first).map_err(StartError::other)
}

/// Opens etcd's files, if this member has to take them over and knows no founder yet.
pub(crate) fn open(options: &MemberOptions) -> Result<Option<Migrator<'_>>, StartError> {
    let (files, dir) = (Files::of(options), &options.data_dir);
    if dir.join(UNSWAPPING).exists() {
        return Err(unusable(
            options,
            "`kvorum unswap` has not finished here; run it again".to_owned(),
        ));
    }
    if !kvorum_etcd_files::has_log(&files.wal) {
        return Ok(None);
    }
    if files.has_member() {
        let why = format!(
            "it holds the data of both kvorum and etcd, as after a restore with etcd's tools; nothing was changed; to keep \
             kvorum's data, move {} and the .wal files in {} elsewhere; to use etcd's, stop all members, and on each move \
             everything but etcd's files elsewhere",
            files.snap.display(),
            files.wal.display()
        );
        return Err(unusable(options, why));
    }
    if options.etcd.identity.is_none() {
        return Ok(None);
    }
    let stored = files
        .choice()
        .map_err(|error| unusable(options, error.to_string()))?;
    match stored.map(|stored| message::decode(&stored).choice) {
        Some(Choice::Founder(_)) => Ok(None),
        choice => Migrator::open(options, choice.unwrap_or(Choice::None)).map(Some),
    }
}

/// The last choice of a member that has taken over a directory of etcd.
pub(crate) fn outcome(options: &MemberOptions) -> Option<Adoption> {
    let stored = Files::of(options).choice().ok().flatten();
    stored.filter(|stored| stored.is_founder)
}

/// Makes the directory that of a member, if the founder is known and that is not done yet.
fn finish(options: &MemberOptions) -> Result<(), StartError> {
    let files = Files::of(options);
    let Some(stored) = outcome(options).filter(|_| !files.has_member()) else {
        return Ok(());
    };
    let standing = message::decode(&stored);
    let Choice::Founder(founder) = standing.choice else {
        return Ok(());
    };
    let claim = Claim::take(files.places.clone())?;
    if files.has_member() {
        return Ok(());
    }
    if !files.snap.exists() && !files.snap_backup().exists() {
        return Err(unusable(options, marker_advice(&files.data)));
    }
    let is_founder = founder == standing.rank;
    if is_founder && LsmStore::exists(&files.store) != Ok(true) {
        let why = format!(
            "the converted data in {} is gone; stop all members, run `kvorum unswap` on each, and start them again",
            files.store.display()
        );
        return Err(unusable(options, why));
    }
    let identity = new_identity(options, stored.cluster_id, standing.rank.member, founder)?;
    let places = files
        .finish(is_founder)
        .map_err(|error| unusable(options, error.to_string()))?;
    claim
        .create(&identity, files.places.layout)
        .map_err(|error| error.at_start(&files.data))?;
    let places: Vec<_> = places.iter().map(|place| place.to_string_lossy()).collect();
    tracing::info!(
           founder = %format_args!("{:016x}", founder.member),
           "took over the data directory from etcd; delete etcd's files in {} when they are no longer needed",
    places.join(" and ")
       );
    Ok(())
}

/// The identity of a member of etcd in the cluster that descends from the data of `founder`.
fn new_identity(
    options: &MemberOptions,
    cluster_id: u64,
    member: u64,
    founder: Rank,
) -> Result<Identity, StartError> {
    // The upper half is the ID of the cluster. The lower one keeps members away that descend from other data.
    let origin = [founder.term, founder.index, founder.member]
        .map(u64::to_le_bytes)
        .concat();
    Ok(Identity {
        member,
        name: options.name.clone(),
        token: options.cluster_token.clone(),
        token_hash: u128::from(cluster_id) << 64 | u128::from(first_8(&Sha256::digest(origin))),
        cluster_uuid: 0,
        incarnation: incarnation()?,
        initial_members: Vec::new(),
        started: false,
    })
}

fn unusable(options: &MemberOptions, why: String) -> StartError {
    let dir = options.data_dir.clone();
    StartError::Directory { dir, why }
}
