//! Requests of operators and of joining members.

pub mod etcd_ids;
mod join_tokens;
pub mod joining;
pub mod operations;
