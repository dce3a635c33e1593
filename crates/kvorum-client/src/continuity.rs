//! Decides whether a server continues the history that a watcher has seen. This module does no IO.
//!
//! A recreated or restored cluster uses the same revisions for other changes. A watcher that resumed there would miss changes
//! without any error.

use kvorum_proto::site_claim::Ancestry;

/// What servers have told about their history.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) ancestry: Option<Ancestry>,
    /// `None` for a client of several sites, because each site has its own.
    pub(crate) cluster_id: Option<u64>,
    /// A revision that the history has reached.
    pub(crate) revision: i64,
}

/// How the history of a server relates to the one that a watcher has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Continuity {
    Continued,
    /// The member lags, or its cluster has gone back. Only a linearizable read can tell.
    Behind,
    Replaced,
}

impl History {
    pub(crate) fn compare(&self, next: &History) -> Continuity {
        let is_related = match (&self.ancestry, &next.ancestry) {
            (Some(seen), Some(next)) => seen.is_related_to(next),
            (None, None) => self
                .cluster_id
                .zip(next.cluster_id)
                .is_none_or(|(seen, next)| seen == next),
            // An upgrade or a migration from etcd lies between the two.
            _ => true,
        };
        if !is_related {
            Continuity::Replaced
        } else if next.revision < self.revision {
            Continuity::Behind
        } else {
            Continuity::Continued
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Continuity::{Behind, Continued, Replaced};
    use super::*;

    fn history(sites: &[u64], cluster_id: u64, revision: i64) -> History {
        History {
            ancestry: (!sites.is_empty()).then(|| Ancestry(sites.to_vec())),
            cluster_id: Some(cluster_id),
            revision,
        }
    }

    #[test]
    fn switchover_and_migration_continue_a_history_but_a_rebuild_does_not() {
        let kvorum = history(&[1], 7, 50);
        assert_eq!(kvorum.compare(&history(&[1, 2], 8, 50)), Continued);
        assert_eq!(kvorum.compare(&history(&[1], 7, 49)), Behind);
        assert_eq!(kvorum.compare(&history(&[2], 7, 99)), Replaced);

        let etcd = history(&[], 7, 50);
        assert_eq!(etcd.compare(&history(&[1], 8, 50)), Continued);
        assert_eq!(etcd.compare(&history(&[], 7, 1)), Behind);
        assert_eq!(etcd.compare(&history(&[], 8, 99)), Replaced);
    }
}
