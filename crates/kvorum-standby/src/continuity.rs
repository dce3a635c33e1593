//! Decides without a hash whether the source still has the history that the standby has copied. No IO.
//!
//! A restored etcd keeps its cluster ID, and may reach the standby's revision with other writes. But its Raft log begins anew, and its
//! last changes are other ones.

use kvorum_model::Revision;

/// How far the source's Raft log is committed. Neither number falls within one history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub term: u64,
    pub index: u64,
}

impl Position {
    pub fn has_reached(self, earlier: Position) -> bool {
        self.term >= earlier.term && self.index >= earlier.index
    }
}

/// Whether the source has the last changes that the standby has copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastChanges {
    Present,
    /// The source has another change at this revision.
    Differ(Revision),
    Compacted,
}

/// What a session finds when it begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence {
    /// Whether the hashes were equal once, and no doubt has come up since.
    pub has_proof: bool,
    /// The last position that this member has seen.
    pub known: Option<Position>,
    pub found: Position,
    pub last_changes: LastChanges,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Continuity {
    Same,
    /// Only a hash can tell, for this reason.
    InDoubt(&'static str),
    /// The histories differ at this revision.
    Broken(Revision),
}

pub(crate) fn judge(evidence: Evidence) -> Continuity {
    match (evidence.last_changes, evidence.known) {
        (LastChanges::Differ(revision), _) => Continuity::Broken(revision),
        _ if !evidence.has_proof => Continuity::InDoubt("the copy is not verified"),
        (LastChanges::Compacted, _) => Continuity::InDoubt("etcd has compacted the last copied change"),
        (_, None) => Continuity::InDoubt("this member has no record of etcd's term"),
        (_, Some(known)) if evidence.found.has_reached(known) => Continuity::Same,
        _ => Continuity::InDoubt("etcd's term or Raft index has fallen"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(change: fn(&mut Evidence)) -> Continuity {
        let found = Position { term: 5, index: 90 };
        let mut evidence = Evidence {
            has_proof: true,
            known: Some(found),
            found,
            last_changes: LastChanges::Present,
        };
        change(&mut evidence);
        judge(evidence)
    }

    #[test]
    fn only_doubt_costs_a_hash() {
        assert_eq!(judged(|_| ()), Continuity::Same);
        assert_eq!(judged(|evidence| evidence.found.term += 1), Continuity::Same);
        assert_eq!(
            judged(|evidence| evidence.last_changes = LastChanges::Differ(7)),
            Continuity::Broken(7)
        );
        let doubts: [fn(&mut Evidence); 5] = [
            |evidence| evidence.has_proof = false,
            |evidence| evidence.known = None,
            |evidence| evidence.found.term -= 1,
            |evidence| evidence.found.index -= 1,
            |evidence| evidence.last_changes = LastChanges::Compacted,
        ];
        for doubt in doubts {
            assert!(matches!(judged(doubt), Continuity::InDoubt(_)));
        }
    }
}
