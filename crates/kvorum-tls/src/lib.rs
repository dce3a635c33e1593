//! TLS for servers and clients: certificates and keys from files, and the checks that each side makes of the other.
//! Listening sockets are in another crate. This crate also opens connections ([`tcp`], [`dns`]), and reads the keys
//! that sign tokens ([`keys`]).
//!
//! Error messages name the file and say what to do. The settings in them are those of `kvorum serve` and `etcd`.

// Certificates expire, and files are checked for changes.
#![allow(clippy::disallowed_methods)]

mod certificate;
pub mod client;
mod connector;
mod der;
mod dialer;
pub mod dns;
mod files;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod greeting;
pub mod keys;
mod made;
mod peers;
mod port;
mod reload;
mod server;
mod sessions;
mod silence;
mod strength;
pub mod tcp;
mod trust;

use std::sync::{Arc, OnceLock};

use rustls::crypto::CryptoProvider;

pub use certificate::{Hosts, common_name};
pub use client::{CERTIFICATE_REQUIRED, ClientOptions, ClientTls, UNKNOWN_AUTHORITY};
pub use connector::{Connector, Opening, Refused, open, open_to_member};
pub use dialer::Dialer;
pub use peers::{PeerOptions, PeerTls};
pub use port::ServerTls;
pub use port::revocation::RevocationCheck;
pub use server::{ServerOptions, Version};
pub use silence::{Pings, SilenceLimited};

/// The ALPN name of HTTP/2.
pub const HTTP_2: &[u8] = b"h2";
/// The ALPN name of HTTP/1.1.
pub const HTTP_1: &[u8] = b"http/1.1";

/// The cryptography provider of all configurations.
fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    let made = || Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    PROVIDER.get_or_init(made).clone()
}
