//! Credentials: passwords, login tokens and join tokens. [`crate::access`] decides what their holders may do.

pub mod join_token;
pub mod jwt;
pub mod passwords;
pub(crate) mod tokens;
