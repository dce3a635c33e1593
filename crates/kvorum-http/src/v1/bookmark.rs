//! The place at which a client continues a stream or a list.
//!
//! A revision alone does not identify a state: a cluster that was restored, recreated or forced uses the same revisions for other
//! changes. So a bookmark also names the cluster, and a log entry that was applied no earlier than the revision. Any member that
//! has applied this entry has the same history up to the revision.

use std::fmt;

use kvorum_api::member::MemberApi;
use kvorum_model::Revision;
use kvorum_mvcc::site::Position;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bookmark {
    pub(super) revision: Revision,
    position: Position,
}

impl Bookmark {
    /// The bookmark of a revision that this member has applied.
    pub(super) fn at(api: &MemberApi, revision: Revision) -> Bookmark {
        Bookmark {
            revision,
            position: api.handle.state().position(),
        }
    }

    pub(super) fn parse(text: &str) -> Option<Bookmark> {
        let [revision, site, index, term, mark] = text.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let hex = |digits: &str| u64::from_str_radix(digits, 16).ok();
        Some(Bookmark {
            revision: revision.parse().ok().filter(|revision| *revision > 0)?,
            position: Position {
                site: hex(site)?.try_into().ok()?,
                index: hex(index)?,
                term: hex(term)?,
                mark: hex(mark)?,
            },
        })
    }

    /// Whether this member's history provably contains the bookmark. A member that lags says no, so call it after a read barrier.
    pub(super) fn is_known(&self, api: &MemberApi) -> bool {
        let state = api.handle.state();
        state.has_applied(self.position) && self.revision <= state.facts().revision
    }
}

impl fmt::Display for Bookmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position {
            site,
            index,
            term,
            mark,
        } = self.position;
        write!(f, "{}-{site:x}-{index:x}-{term:x}-{mark:x}", self.revision)
    }
}
