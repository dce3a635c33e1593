//! The last members of a cluster. The head has them, so that a recovery to an earlier time need not restore the last state too.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Archive, Error};

/// The members of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The peer addresses of the voters, by their names.
    pub voters: BTreeMap<String, String>,
    /// The peer addresses of the learners, by their names.
    pub learners: BTreeMap<String, String>,
    /// The wanted number of members, if the membership is automatic.
    pub size: Option<usize>,
}

impl Archive {
    /// The members that the writer has seen last; `None` if the head is lost, or from a version before 0.7.0.
    ///
    /// # Errors
    /// The location does not answer.
    pub fn membership(&self) -> Result<Option<Membership>, Error> {
        Ok(self
            .head()?
            .and_then(|head| head.ledger.membership)
            .map(|membership| *membership))
    }
}
