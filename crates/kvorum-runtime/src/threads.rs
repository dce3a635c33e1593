//! The threads of a member that run its replica, log and applier, and the tasks that look after them.

pub(crate) mod apply;
pub(crate) mod apply_fill;
pub(crate) mod apply_space;
pub mod compactor;
pub(crate) mod delays;
pub(crate) mod free_space;
pub(crate) mod full_peers;
pub(crate) mod history;
pub(crate) mod leadership;
pub(crate) mod log;
pub(crate) mod log_metrics;
pub(crate) mod permissions;
pub(crate) mod replica;
pub(crate) mod scrub;
pub mod settings_log;
pub mod standby;
pub(crate) mod timer;
pub(crate) mod upgrade_log;
