use std::sync::LazyLock;

use crate::counts::number;

/// `KVORUM_TEST_SALT` gives every seed of a process another sequence, so that any test can run with fresh seeds.
static SALT: LazyLock<u64> = LazyLock::new(|| {
    number("KVORUM_TEST_SALT").map_or(0, |salt| {
        // `tests/seeds/run` recognizes a seeded test by this line.
        eprintln!("random numbers are salted with {salt}");
        Random(salt).next()
    })
});

/// Random numbers that follow from a seed, the same on every machine (SplitMix64: Steele, Lea, Flood, *Fast splittable
/// pseudorandom number generators*, 2014).
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// The sequence of a seed. The sequences of different seeds have nothing in common.
    pub fn new(seed: u64) -> Self {
        Random(seed ^ *SALT)
    }

    /// Any number.
    #[allow(clippy::should_implement_trait, reason = "a generator has no end")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`, which is not 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// A number from `low` up to and including `high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// True with a probability of 1 / `bound`; never for 0.
    pub fn one_in(&mut self, bound: u64) -> bool {
        bound > 0 && self.below(bound) == 0
    }

    /// True with a probability of `chance` / 1000.
    pub fn per_mille(&mut self, chance: u64) -> bool {
        self.below(1000) < chance
    }

    /// One of `items`, of which there is at least one.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }

    /// A duration of about `mean`: usually shorter, rarely up to eight times as long.
    pub fn about(&mut self, mean: u64) -> u64 {
        let shift = self.next().trailing_zeros().min(3);
        self.below(mean.max(1)) + (self.below(mean.max(1)) << shift) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_follow_from_the_seed_and_stay_in_bounds() {
        let (mut one, mut two, mut other) = (Random::new(7), Random::new(7), Random::new(8));
        let numbers: Vec<u64> = (0..100).map(|_| one.next()).collect();
        assert!(numbers.iter().all(|number| *number == two.next()));
        assert!(numbers.iter().any(|number| *number != other.next()));
        for _ in 0..1000 {
            assert!((3..=5).contains(&one.between(3, 5)));
            assert!(one.about(100) < 100 + 400);
            assert!(!one.one_in(0));
        }
    }
}
