//! Certificates and keys as users have them.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod acceptance;
mod handshakes;
mod keys;
