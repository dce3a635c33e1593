//! What the tests of several crates share: random numbers from a seed, the counts of random tests, options of a consensus
//! core, the durable state of a modelled Raft member, the check of a crate's layers, and the report of a skipped test.
//! [`check`] judges the histories that tests record. No crate of the program depends on it.

pub mod check;
mod counts;
mod disk;
mod layers;
mod options;
mod random;
mod skip;

pub use counts::{count_from, scaled};
pub use disk::{Disk, Machine, Misuse};
pub use layers::Layers;
pub use options::raft_options;
pub use random::Random;
pub use skip::skip;
