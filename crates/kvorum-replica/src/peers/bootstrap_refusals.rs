//! Decides whether an initial member with an empty data directory may create the cluster.

use super::verdicts::Responder;

/// The refusals that an initial member with an empty data directory receives before it creates the cluster.
///
/// One refusal is enough if a member of the same cluster knows this member, with other data or as removed: it would
/// create a second, empty cluster beside the existing data. For all other reasons, a majority of the initial members
/// must refuse.
#[derive(Clone, Debug)]
pub struct BootstrapRefusals {
    founders: usize,
    speakers: Vec<Responder>,
}

impl BootstrapRefusals {
    /// For a cluster with this number of initial members.
    pub fn new(founders: usize) -> Self {
        BootstrapRefusals {
            founders,
            speakers: Vec::new(),
        }
    }

    /// The number of initial members.
    pub fn founders(&self) -> usize {
        self.founders
    }

    /// Records a refusal. Returns whether this member must not create the cluster.
    pub fn refused(&mut self, by: Responder, knows_it: bool) -> bool {
        if !self.speakers.contains(&by) {
            self.speakers.push(by);
        }
        knows_it || self.speakers.len() > self.founders / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stranger_keeps_no_founder_from_beginning() {
        let at = |address: &str| Responder::Address(address.to_owned());
        let mut refusals = BootstrapRefusals::new(3);
        let strangers = ["h:1", "h:1", "h:2"].map(|address| refusals.refused(at(address), false));
        assert_eq!(strangers, [false, false, true]);
        assert!(BootstrapRefusals::new(3).refused(at("h:1"), true));
    }
}
