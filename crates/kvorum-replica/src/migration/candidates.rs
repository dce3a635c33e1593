//! Which of the members that answer should become the candidate.

use super::{Choice, Evidence, Keys, Step};

/// The step of a member that has made no choice, and knows no candidate that it may support.
pub(super) fn nominate(own: &Evidence, peers: &[Evidence]) -> Step {
    let present = Present(peers.iter().chain([own]).collect());
    if !present.have_compared() {
        return Step::Compare;
    }
    let best = |is_fit: &dyn Fn(&Evidence) -> bool| {
        let fit = present
            .all()
            .filter(|member| present.could_lead(member) && is_fit(member));
        fit.max_by_key(|member| (member.stays(), member.standing.rank))
    };
    let sound = best(&|member| present.trust(member) && present.has_every_write(member));
    match sound.or_else(|| best(&|member| member.is_chosen)) {
        Some(member) if member.id() == own.id() => Step::Choose(Choice::Supports(own.standing.rank)),
        Some(member) => Step::WaitFor(member.id()),
        None if best(&|member| !present.trust(member)).is_some() => Step::WaitForOperator,
        None if best(&|_| true).is_some() && present.all().any(|member| member.keys == Keys::Damaged) => {
            Step::WaitForOperator
        }
        None => Step::WaitForMajority,
    }
}

/// The members that have answered, and the one that asked.
struct Present<'a>(Vec<&'a Evidence>);

impl Present<'_> {
    fn all(&self) -> impl Iterator<Item = &Evidence> {
        self.0.iter().copied()
    }

    fn have_compared(&self) -> bool {
        self.all()
            .all(|one| self.all().all(|other| differ(one, other).is_some()))
    }

    /// Whether the members that `counts` accepts are a majority for `member`.
    fn is_majority(&self, member: &Evidence, counts: impl Fn(&Evidence) -> bool) -> bool {
        member
            .committed
            .has_quorum(|id| self.all().any(|other| other.id() == id && counts(other)))
    }

    /// Whether enough members run to make `member` the founder, and then to serve.
    fn could_lead(&self, member: &Evidence) -> bool {
        let standing = member.standing;
        standing.is_voter
            && (standing.choice == Choice::None || standing.is_candidate())
            && member.keys != Keys::Damaged
            && self.is_majority(member, |_| true)
            && member
                .founded()
                .has_quorum(|id| self.all().any(|other| other.id() == id))
    }

    fn has_every_write(&self, member: &Evidence) -> bool {
        self.is_majority(member, |other| {
            !other.standing.rank.is_ahead_of(member.standing.rank)
        })
    }

    /// A member that is far behind agrees with both sides of a difference. So a majority counts only if the other side has none.
    fn trust(&self, member: &Evidence) -> bool {
        let is_credible = |side: &Evidence| {
            !self.is_named_corrupt(side)
                && self.is_majority(member, |other| differ(side, other) == Some(false))
        };
        let mut opponents = self.all().filter(|other| differ(member, other) == Some(true));
        is_credible(member) && !opponents.any(is_credible)
    }

    /// Older logs may have an alarm that was disarmed since.
    fn is_named_corrupt(&self, member: &Evidence) -> bool {
        let is_newest = |one: &&Evidence| {
            !self
                .all()
                .any(|other| other.standing.rank.is_ahead_of(one.standing.rank))
        };
        self.all()
            .filter(is_newest)
            .any(|newest| newest.corrupt.contains(&member.id()))
    }
}

fn differ(one: &Evidence, other: &Evidence) -> Option<bool> {
    match one.id() == other.id() {
        true => Some(false),
        false => one.keys.differ_from(&other.keys),
    }
}
