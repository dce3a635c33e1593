//! Credentials: passwords, login tokens and API tokens. [`crate::member::access`] decides what their holders may do.

pub mod api_tokens;
pub mod jwt;
pub mod passwords;
pub(crate) mod status_tokens;
mod throttle;
pub(crate) mod tokens;
