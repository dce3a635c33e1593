//! How applications share the space of the store.
//!
//! - [`rule`] decides which puts the soft quota refuses, and [`culprits`] which prefixes it applies to. Neither does IO.
//! - [`demand`] says how much space and work a write needs, and [`gauge`] counts the writes that no measurement includes yet.
//! - [`advice`] has the words for operators, and [`setting`] says what their changes do.
//! - `member/quota.rs` admits each write, and `member/space_monitor.rs` searches the store in the background.

pub mod advice;
pub(crate) mod culprits;
pub(crate) mod demand;
pub(crate) mod gauge;
pub(crate) mod rule;
pub mod setting;

pub use self::gauge::Fill;
pub use self::rule::Limits;
