//! Released names that the program no longer uses, as adapters to those that it does.

use kvorum_model::Command;
use kvorum_mvcc::ClusterState;
use kvorum_raft::{Configuration, MemberId};

use crate::discovery::Size;
use crate::peers::{Hello, Inquiry, Links};
use crate::reserved_ids;

impl Links {
    /// The former name of [`Self::is_duplicate`].
    #[deprecated = "use `is_duplicate`"]
    pub fn is_rival(hello: &Hello, answer: &Hello) -> bool {
        Self::is_duplicate(hello, answer)
    }

    /// The former name of [`Self::mark_diverged`].
    #[deprecated = "use `mark_diverged`"]
    pub fn break_with(&mut self, id: MemberId) {
        self.mark_diverged(id)
    }

    /// The former name of [`Self::on_removal_notice`].
    #[deprecated = "use `on_removal_notice`"]
    pub fn hear_removal(&mut self, peer: MemberId, configuration: &Configuration) -> Inquiry {
        self.on_removal_notice(peer, configuration)
    }
}

impl Size {
    /// Like [`Self::set`], in the form that every feature level applies.
    #[deprecated = "use `set`"]
    pub fn change(cluster: &ClusterState, size: usize) -> Command {
        reserved_ids::record_size(Size::next(cluster, size))
    }
}
