//! Decides whether a member may copy from the stored addresses of the primary, or only from those in `--standby-of`.
//!
//! A copy of a standby's disk has the addresses of the original's primary. So stored addresses count only after they have agreed
//! with the present `--standby-of` once. Whatever the site stores after that, it has learned under this setting.

use std::path::Path;

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_mvcc::site::{Role, Site};

use super::dialer::address;
use crate::PAUSE;

/// Holds the `--standby-of` that has agreed. It is not synced: without it, the member is only more careful.
const AGREED_FILE: &str = ".standby-of";

/// Waits until the stored addresses count, and then allows their use. The member must have caught up with its cluster.
pub(super) async fn trust_when_agreed(handle: &ReplicaHandle, given: &[String], dir: &Path) {
    if given.is_empty() {
        return;
    }
    let mut addresses: Vec<&str> = given.iter().map(|url| address(url)).collect();
    addresses.sort_unstable();
    let setting = addresses.join(",") + "\n";

    let file = dir.join(AGREED_FILE);
    let has_agreed = std::fs::read(&file).is_ok_and(|agreed| agreed == setting.as_bytes());
    if !has_agreed {
        while !agrees(&super::site_of(handle), &addresses) {
            tokio::time::sleep(PAUSE).await;
        }
        if let Err(error) = std::fs::write(&file, setting) {
            tracing::warn!(%error, "cannot write {}", file.display());
        }
    }
    handle.site_links().trust_stored_urls();
}

/// A standby stores the given address at which it has reached the primary. A primary learns where its successor is from the calls
/// of that site.
fn agrees(site: &Site, given: &[&str]) -> bool {
    site.role == Role::Writer || site.writer_urls().iter().any(|url| given.contains(&address(url)))
}
