//! Self-signed certificates for ports that only need encryption.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{Certificate, CertificateParams, DnType, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;

use crate::provider;
use crate::server::ServerOptions;

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// Longest validity, in years. X.509 has no dates after the year 9999.
const YEARS_MAX: u32 = 1000;
/// A stored certificate is replaced if it expires within this time.
const RENEW_WITHIN: Duration = Duration::from_secs(30 * 24 * 3600);

fn failed(error: impl std::fmt::Display) -> String {
    format!("cannot create a certificate: {error}")
}

/// Creates a certificate for `hosts` and the loopback names of this machine.
fn self_signed(hosts: &[String], years: u32) -> Result<(Certificate, KeyPair), String> {
    let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut hosts = [hosts, &local].concat();
    hosts.sort_unstable();
    hosts.dedup();
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    let now = SystemTime::now();
    params.not_before = now.into();
    params.not_after = (now + YEAR * years.min(YEARS_MAX)).into();
    params.distinguished_name.push(DnType::CommonName, "kvorum");
    let key = KeyPair::generate().map_err(failed)?;
    Ok((params.self_signed(&key).map_err(failed)?, key))
}

/// Creates a certificate for the loopback names of this machine.
pub(crate) fn for_this_machine(years: u32) -> Result<Arc<CertifiedKey>, String> {
    let (certificate, key) = self_signed(&[], years)?;
    let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(failed)?;
    let key = provider().key_provider.load_private_key(key).map_err(failed)?;
    Ok(Arc::new(CertifiedKey::new(vec![certificate.der().clone()], key)))
}

impl ServerOptions {
    /// These options with the self-signed certificate in `dir`: the files `cert.pem` and `key.pem`. Creates the
    /// certificate for `hosts` if a file is missing, or if the certificate expires within 30 days.
    ///
    /// # Errors
    /// The files cannot be written, or the existing ones cannot be used.
    pub fn with_stored_certificate(&self, dir: &Path, hosts: &[String]) -> Result<ServerOptions, String> {
        let (cert_file, key_file) = (dir.join("cert.pem"), dir.join("key.pem"));
        let is_due = !cert_file.exists() || !key_file.exists() || {
            let end = crate::server::expiry_of_pair("auto-tls", &cert_file, &key_file)?;
            UNIX_EPOCH + Duration::from_secs(end) < SystemTime::now() + RENEW_WITHIN
        };
        if is_due {
            let (certificate, key) = self_signed(hosts, self.auto_years)?;
            let store = || {
                DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
                // A crash must not leave the old certificate beside the new key.
                if cert_file.exists() {
                    fs::remove_file(&cert_file)?;
                    fs::File::open(dir)?.sync_all()?;
                }
                replace(&key_file, &key.serialize_pem(), 0o600)?;
                fs::File::open(dir)?.sync_all()?;
                replace(&cert_file, &certificate.pem(), 0o644)
            };
            store().map_err(|error| format!("cannot write to {}: {error}", dir.display()))?;
        }
        Ok(ServerOptions {
            cert_file: Some(cert_file),
            key_file: Some(key_file),
            ..self.clone()
        })
    }
}

/// Writes a file, so that it is never incomplete under its name.
fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut options = OpenOptions::new();
    let mut file = (options.write(true).create(true).truncate(true).mode(mode)).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn stored_certificate_is_kept_until_it_nearly_expires() {
        let dir = tempfile::tempdir().unwrap();
        let stored = |auto_years| {
            let options = ServerOptions {
                auto_years,
                ..ServerOptions::default()
            };
            let options = options.with_stored_certificate(dir.path(), &[])?;
            Ok::<_, String>(fs::read(options.cert_file.unwrap()).unwrap())
        };
        let expired = stored(0).unwrap();
        let renewed = stored(u32::MAX).unwrap();
        assert_ne!(renewed, expired);
        assert_eq!(stored(1).unwrap(), renewed);
        fs::remove_file(dir.path().join("key.pem")).unwrap();
        assert_ne!(stored(1).unwrap(), renewed);
        // Files that cannot be used are reported, not overwritten.
        fs::write(dir.path().join("key.pem"), "text").unwrap();
        assert!(stored(1).unwrap_err().contains("key.pem"));
    }
}
