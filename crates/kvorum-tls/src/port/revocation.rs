//! Applies a changed revocation list to connections that are already open.
//!
//! Only a revocation ends a connection. An expired certificate or a replaced CA does not, because both are part of each renewal.

use std::sync::{Arc, Weak};
use std::time::Instant;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};

use super::{Loaded, ServerTls};
use crate::certificate::Purpose;
use crate::reload::LOOK_INTERVAL;

/// Checks the client certificate of one connection again when the port's files change.
///
/// It needs no timer: the connection asks before each read and write, and an idle connection can do no harm.
#[derive(Debug)]
pub struct RevocationCheck {
    port: Arc<ServerTls>,
    /// The certificates are verified as of this time, so that an expiry does not hide a revocation.
    connected: UnixTime,
    looked: Instant,
    /// The files with which the certificate has last passed.
    passed: Weak<Loaded>,
}

impl RevocationCheck {
    /// The check for a connection that has just finished its handshake; `None` if the port has no revocation list.
    pub fn new(port: &Arc<ServerTls>) -> Option<RevocationCheck> {
        port.has_revocations.then(|| RevocationCheck {
            port: port.clone(),
            connected: UnixTime::now(),
            looked: Instant::now(),
            passed: Weak::new(),
        })
    }

    /// Whether a certificate of the client's `chain` is revoked. The result may lag the files by two seconds.
    pub fn is_revoked(&mut self, chain: &[CertificateDer<'_>]) -> bool {
        if self.looked.elapsed() < LOOK_INTERVAL {
            return false;
        }

        let current = self.port.config.get();
        if !self.passed.ptr_eq(&Arc::downgrade(&current))
            && let Some(clients) = &current.clients
            && let Some((leaf, intermediates)) = chain.split_first()
            && let Err(Error::InvalidCertificate(CertificateError::Revoked)) =
                clients
                    .trust
                    .verify(leaf, intermediates, Purpose::Client, self.connected)
        {
            return true;
        }

        self.passed = Arc::downgrade(&current);
        self.looked = Instant::now();
        false
    }
}
