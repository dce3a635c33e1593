//! Which member writes: the first follower that can, and the leader only if none does.

use std::time::Duration;

use super::Standing;
use crate::archive::Head;

/// A head that has not changed for this time has lost its writer. Each further member waits a step longer.
const SILENCE: Duration = Duration::from_secs(4);
const STEP: Duration = Duration::from_secs(1);
/// A member whose log lacks the next entries waits this much longer, because it would leave a gap.
const RELUCTANCE: Duration = Duration::from_secs(10);

impl Standing {
    /// `None` for a learner or a stranger.
    fn rank(&self, id: u64) -> Option<u32> {
        let followers = self.voters.iter().filter(|voter| **voter != self.leader);
        let leader = self.voters.iter().filter(|voter| **voter == self.leader);
        followers
            .chain(leader)
            .position(|voter| *voter == id)
            .map(|rank| rank as u32)
    }

    /// Whether this member should write. It has seen `head` without a change for the time `unchanged`.
    pub(super) fn has_turn(&self, head: Option<&Head>, unchanged: Duration) -> bool {
        let Some(rank) = self.rank(self.id) else {
            return false;
        };
        let Some(head) = head else {
            return unchanged >= STEP * rank;
        };
        let has_entries = self.first_index <= head.point.index + 1;
        let precedes = self.rank(head.writer).is_none_or(|other| rank < other);
        let patience = SILENCE + STEP * rank + if has_entries { Duration::ZERO } else { RELUCTANCE };
        head.writer == self.id || precedes && has_entries || unchanged >= patience
    }
}
