//! Credentials: passwords and login tokens. [`crate::member::access`] decides what their holders may do.

pub mod jwt;
pub mod passwords;
pub(crate) mod status_tokens;
mod throttle;
pub(crate) mod tokens;
