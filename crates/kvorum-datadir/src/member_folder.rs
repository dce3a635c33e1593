//! Refuses the states in which one of etcd's runbooks has deleted or copied `member`, but not the member's data with it.
//!
//! Only the operator knows which of the two was meant, so each message has the commands for both.

use std::ops::RangeInclusive;
use std::path::Path;

use kvorum_api::admin::etcd_ids::etcd_cluster_id;
use kvorum_model::shell::word;
use kvorum_options::MemberOptions;
use kvorum_replica::ReplicaStatus;

use super::aside;
use super::identity::{Identity, initial_member_id};
use super::moves::entries;
use super::notes::FENCED;
use super::placement::is_kept;
use super::places::{Layout, Places};
use super::table::{self, MEMBER};

/// The feature levels of versions 0.4 to 0.6. With etcd's flags, they create `member`, but leave no note of that.
const UNNOTED_LEVELS: RangeInclusive<u32> = 7..=9;

/// Whether `member/wal` has vanished, which would have reset a member of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vanished {
    No,
    Yes,
    /// Only the member's state can tell: see [`had_unnoted_fence`].
    IfFenced,
}

pub(super) fn has_vanished(options: &MemberOptions, identity: &Identity) -> Vanished {
    let places = Places::of(options);
    let needs_fence = options.etcd.identity.is_some() && identity.started;
    if !needs_fence || places.default_etcd_wal().exists() {
        Vanished::No
    } else if FENCED.path(&places.data).exists() {
        Vanished::Yes
    } else if places.layout == Layout::Top && began_with_etcds_flags(identity) && !is_kept(&places.data) {
        Vanished::IfFenced
    } else {
        Vanished::No
    }
}

/// For a member that has joined or was migrated, only the default token of `kvorum serve` shows the opposite.
fn began_with_etcds_flags(identity: &Identity) -> bool {
    if identity.initial_members.is_empty() {
        identity.token != MemberOptions::default().cluster_token
    } else {
        identity.cluster_id() == etcd_cluster_id(&identity.initial_members)
    }
}

/// Whether the member has last run a release that leaves no note, in a cluster that `kvorum serve` has not bootstrapped.
pub fn had_unnoted_fence(identity: &Identity, stored: &ReplicaStatus) -> bool {
    let members = &stored.cluster.members;
    let own = members
        .get(&identity.member)
        .filter(|own| own.incarnation == identity.incarnation);
    let has_native_ids = members.values().any(|member| {
        let native = initial_member_id(&identity.token, &member.name);
        member.id == native || stored.configuration.removed.contains(&native)
    });
    own.is_some_and(|own| UNNOTED_LEVELS.contains(&own.feature_level)) && !has_native_ids
}

pub fn vanished_advice(options: &MemberOptions) -> String {
    let places = Places::of(options);
    let folder = match places.layout {
        Layout::Top => MEMBER,
        Layout::BelowMember => "member/wal",
    };
    format!(
        "its folder `{folder}` is gone, but this member keeps its data beside that folder, so it was not reset; to keep the data, run \
         `mkdir -p {}`; to reset the member, run {}",
        quoted(&places.default_etcd_wal()),
        command_to_set_aside(&places)
    )
}

/// For a directory with a fence, and no data.
pub fn marker_advice(data_dir: &Path) -> String {
    format!(
        "its folder `member` holds only the marker of a kvorum member, without the data; to get the data back, mount its disk, put back \
         a copy of the whole data directory, or run `rm -r {0}` and restore a snapshot; to start without the data, run `rm -r {0}`",
        quoted(&data_dir.join(MEMBER))
    )
}

/// A directory has an identity in both roots. The message says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TwoRoots(String);

pub fn refuse_two_roots(data_dir: &Path) -> Result<(), TwoRoots> {
    let top = Places::at(data_dir).with(Layout::Top);
    let below = top.with(Layout::BelowMember);
    if !top.has_identity() || !below.has_identity() {
        return Ok(());
    }
    Err(TwoRoots(format!(
        "it holds the data of two members, one in its folder `member` and one beside it; to use the one in the folder, run {}; to use \
         the other, run `mv {} {}`",
        command_to_set_aside(&top),
        quoted(&below.root()),
        quoted(&aside::unused(data_dir, table::SET_ASIDE))
    )))
}

/// The command, in backquotes, that sets the data of a root aside.
fn command_to_set_aside(places: &Places) -> String {
    let aside = quoted(&aside::unused(&places.data, table::SET_ASIDE));
    let data: Vec<String> = table::data()
        .map(|name| places.entry(name))
        .filter(|entry| entry.exists() && places.log.as_ref() != Some(entry))
        .map(|entry| quoted(&entry))
        .collect();
    let mut command = format!("mkdir {aside} && mv {} {aside}", data.join(" "));
    if let Some(log) = places
        .log
        .as_ref()
        .filter(|log| entries(log).is_ok_and(|files| !files.is_empty()))
    {
        command += &format!(" && mkdir {aside}/log && mv {}/* {aside}/log", quoted(log));
    }
    format!("`{command}`")
}

fn quoted(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    word(&path.to_string_lossy())
}
