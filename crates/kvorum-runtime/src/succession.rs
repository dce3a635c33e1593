//! A recovered cluster is the recorded *successor* of the old one. `docs/design/recovery.md` explains the whole.
//!
//! The [`protocol`] decides without IO, the [`journal`] keeps its state on disk, and [`switch`] exchanges a member's data.
//! `participant` runs these in a member, and `recover` is the operator's side.

pub(crate) mod history;
pub(crate) mod journal;
pub(crate) mod kept;
pub(crate) mod leftovers;
pub(crate) mod protocol;
pub(crate) mod switch;
