//! What the commands on `kvorum.v1.Inspect` share, such as `du`, `diff` and `undo`.
//!
//! Their text is for people: keys are always escaped, and long values are cut. Their JSON is exact.

pub(crate) mod authors;
pub(crate) mod changes;
pub(crate) mod command_line;
pub(crate) mod folders;
pub(crate) mod guard;
pub(crate) mod hunks;
pub(crate) mod json;
pub(crate) mod objects;
pub(crate) mod quota;
pub(crate) mod words;
