//! The words by which the program recognizes the errors that this client creates itself.
//!
//! The released [`Error`](crate::Error) has no field for a kind. Writer and reader share these constants, so any of them may be reworded.

pub use kvorum_tls::{CERTIFICATE_REQUIRED, UNKNOWN_AUTHORITY};

/// Begins the error for a malformed endpoint.
pub const BAD_ENDPOINT: &str = "endpoint";
/// Begins the error for a server that has accepted no connection.
pub const NOT_CONNECTED: &str = "cannot connect";
/// Begins the error for a call in plaintext to a port with TLS.
pub const SPEAKS_TLS: &str = "the server speaks TLS";
/// Part of the error for a call whose deadline has passed while data was flowing.
pub const STILL_TRANSFERRING: &str = "was still transferring data";
