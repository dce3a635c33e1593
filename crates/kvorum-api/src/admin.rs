//! Requests of operators and of joining members, and how members are listed.

pub mod etcd_ids;
mod join_tokens;
pub mod joining;
pub mod member_list;
pub mod operations;
