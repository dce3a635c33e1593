//! A recovered cluster is the recorded *successor* of the old one. `docs/internals/design/recovery.md` explains the whole.
//!
//! The [`protocol`] decides without IO, the [`journal`] keeps its state on disk, and [`switch`] exchanges a member's data.
//! In `kvorum-lifecycle`, `recovery` runs these in a member, and `recover` is the operator's side.

pub mod history;
pub mod journal;
pub mod kept;
pub mod leftovers;
pub mod protocol;
pub mod switch;
