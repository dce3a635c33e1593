//! Decides whether a member may copy from the stored addresses of the primary, or only from those in `--standby-of`.
//!
//! A copy of a standby's disk has the addresses of the original's primary. So stored addresses count only after they have agreed
//! with the present `--standby-of` once. Whatever the site stores after that, it has learned under this setting.
//!
//! The cluster notes each agreement, so that it also holds for a new member with the same setting, even if the primary has long
//! left those addresses.

use std::path::Path;

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_model::{AgreedSources, Command, Setting};
use kvorum_mvcc::site::{Role, Site};
use tokio::time::sleep;

use super::dialer::address;
use crate::PAUSE;

/// Holds the `--standby-of` that has agreed until the cluster has noted it, which needs feature level 9. It is not synced: without
/// it, the member is only more careful.
const AGREED_FILE: &str = ".standby-of";

/// Waits until the stored addresses count, allows their use, and tells the cluster. The member must have caught up with it.
pub(super) async fn trust_when_agreed(handle: &ReplicaHandle, given: &[String], dir: &Path) {
    if given.is_empty() {
        return;
    }
    let mut addresses: Vec<&str> = given.iter().map(|url| address(url)).collect();
    addresses.sort_unstable();
    let setting = addresses.join(",");

    let file = dir.join(AGREED_FILE);
    let has_agreed = std::fs::read_to_string(&file).is_ok_and(|agreed| agreed.trim_end() == setting);
    if !has_agreed {
        let is_noted = || noted(handle).by_member.values().any(|agreed| *agreed == setting);
        while !is_noted() && !agrees(&super::site_of(handle), &addresses) {
            sleep(PAUSE).await;
        }
        if let Err(error) = std::fs::write(&file, format!("{setting}\n")) {
            tracing::warn!(%error, "cannot write {}", file.display());
        }
    }
    handle.site_links().trust_stored_urls();

    note_agreement(handle, &setting).await;
    if let Err(error) = std::fs::remove_file(&file) {
        tracing::debug!(%error, "cannot remove {}", file.display());
    }
}

fn noted(handle: &ReplicaHandle) -> AgreedSources {
    handle.state().cluster().standby_of.clone().unwrap_or_default()
}

/// Returns when the cluster has noted this member's setting. The settings of former members leave the list on that occasion.
async fn note_agreement(handle: &ReplicaHandle, setting: &str) {
    let own_name = &handle.identity().name;
    loop {
        let mut sources = noted(handle);
        if sources
            .by_member
            .get(own_name)
            .is_some_and(|agreed| agreed == setting)
        {
            return;
        }
        let cluster = handle.state().cluster();
        let is_member = |name: &String| cluster.members.values().any(|member| member.name == *name);
        sources.by_member.retain(|name, _| is_member(name));
        sources.by_member.insert(own_name.clone(), setting.to_owned());
        sources.changes = sources.changes.saturating_add(1);

        // The next round shows the outcome: another member's proposal may come first, or the upgrade may be unfinished.
        let command = Command::ClusterSetting(Setting::StandbyOf(sources));
        let _ = handle.write(command, None, None, handle.deadline(None)).await;
        sleep(PAUSE).await;
    }
}

/// A standby stores the given address at which it has reached the primary. A primary learns where its successor is from the calls
/// of that site.
fn agrees(site: &Site, given: &[&str]) -> bool {
    site.role == Role::Writer || site.writer_urls().iter().any(|url| given.contains(&address(url)))
}
