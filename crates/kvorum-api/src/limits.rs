//! How clients share the bounded resources of a member.
//!
//! - [`is_within_share`] decides whom a limit hits.
//! - [`ledger`] records who holds streams, watchers and tokens, and [`growth`] finds the clients that leak them.
//! - `member/limits.rs` turns the use of each resource into metrics and early warnings.

pub(crate) mod growth;
pub(crate) mod ledger;

pub use self::ledger::merge_holders;

/// A connection may hold this many times as much of a resource as is still free.
const HELD_PER_FREE: usize = 8;

/// Whether a connection that has `held` units of a resource may take more, while `free` units are left.
///
/// A single connection can get eight ninths, so a large client needs no special setting. As the resource runs out, the
/// connection with the most is refused first. The rule needs no table of the other connections.
#[inline]
pub(crate) fn is_within_share(held: usize, free: usize) -> bool {
    held / HELD_PER_FREE < free
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_client_leaves_room_for_the_next() {
        let mut free: usize = 729;
        for expected in [648, 72, 8, 1, 0] {
            let taken = (0..)
                .take_while(|held| is_within_share(*held, free - held))
                .count();
            assert_eq!(taken, expected);
            free -= taken;
        }
    }
}
