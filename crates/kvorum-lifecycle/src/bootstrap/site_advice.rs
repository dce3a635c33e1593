//! Tells the operator what a recovery does to a primary or a standby.
//!
//! A restore drops the role, and `--force-new-cluster` keeps it. Neither asks the other sites, so only the operator can prevent a
//! split brain.

use kvorum_api::member::site::site_name;
use kvorum_mvcc::follow::Following;
use kvorum_mvcc::site::{Role, Site};

const WITHOUT_FLAGS: &str = "start it without --standby-of and the other --standby-* settings";

/// The warning for a restore of data with this state; `None` if no other cluster is concerned.
pub(super) fn after_restore(following: &Following) -> Option<String> {
    let Some(site) = &following.site else {
        return following.is_active().then(|| second_primary("a standby", "etcd"));
    };
    let was = match site.role {
        Role::Writer => {
            return Some(format!(
                "this data is from a primary, and the restored cluster is a new one without standbys; {WITHOUT_FLAGS}. An old \
                 standby stops replicating and may have newer writes; `kvorum standby rejoin` there replaces its data. If a \
                 standby was promoted meanwhile, the restored cluster is a second primary (split brain)"
            ));
        }
        Role::Standby => "a standby",
        Role::Sealed { .. } => "a primary in the middle of a switchover",
        Role::Fenced { .. } => "a fenced site",
    };
    Some(second_primary(was, &primary_of(site)))
}

/// The warning for `--force-new-cluster` on data with this state; `None` if no other cluster is concerned.
pub(super) fn after_force(following: &Following) -> Option<String> {
    let Some(site) = &following.site else {
        return following.is_active().then(|| still_standby("etcd"));
    };
    let primary = primary_of(site);
    Some(match site.role {
        Role::Writer => "the forced cluster is still a primary; a standby with writes that this member lacks stops replicating \
                         and keeps its data; if a standby was promoted meanwhile, keep clients away until it has fenced this cluster"
            .to_owned(),
        Role::Standby => still_standby(&primary),
        Role::Sealed { .. } => {
            format!("the forced cluster is still in a switchover to {primary}, and takes no writes; see `kvorum standby list`")
        }
        Role::Fenced { .. } => {
            format!("the forced cluster is still fenced by {primary}, and takes no writes; see `kvorum standby changes`")
        }
    })
}

fn primary_of(site: &Site) -> String {
    match site.writer {
        0 => "its primary".to_owned(),
        id => site_name(id, site.writer_urls()),
    }
}

fn second_primary(was: &str, primary: &str) -> String {
    format!(
        "this data is from {was}, but the restored cluster takes writes: it is a second primary beside {primary}, and neither \
         fences the other (split brain). To get a standby, start with an empty directory and --standby-of instead. To use the \
         restored cluster, {WITHOUT_FLAGS}"
    )
}

fn still_standby(primary: &str) -> String {
    format!("the forced cluster is still a standby of {primary}, and takes no writes until `kvorum promote`")
}

#[cfg(test)]
mod tests {
    use kvorum_mvcc::follow::Phase;

    use super::*;

    #[test]
    fn recovery_of_a_site_without_writes_names_its_primary() {
        for role in [
            Role::Standby,
            Role::Sealed { successor: 1 },
            Role::Fenced { branch: 1 },
        ] {
            let mut following = Following::new(1, 0);
            following.site = Some(Site {
                role,
                writer: 0xab,
                ..Site::default()
            });

            let restored = after_restore(&following).unwrap();
            assert!(
                restored.contains("second primary beside site 000000ab"),
                "{restored}"
            );
            let forced = after_force(&following).unwrap();
            assert!(forced.contains("site 000000ab, and takes no writes"), "{forced}");
        }
    }

    #[test]
    fn recovery_of_a_standby_of_etcd_warns_until_it_is_promoted() {
        let mut following = Following::new(1, 0);
        assert!(after_restore(&following).is_some() && after_force(&following).is_some());

        following.phase = Phase::Promoted;
        assert_eq!((after_restore(&following), after_force(&following)), (None, None));
    }
}
