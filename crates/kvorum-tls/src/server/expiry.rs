//! Reads from certificate files what their renewal needs: when they expire, and which hosts they have.

use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::files::{File, key_pair};
use crate::{ClientOptions, Hosts, PeerOptions, ServerOptions, provider};

/// A setting, its file, and the Unix time at which the file's certificate expires.
type Expiry = (&'static str, PathBuf, u64);

impl ServerOptions {
    /// For `cert-file` and `trusted-ca-file`: the setting, the file, and the Unix time at which it expires. A chain
    /// expires with its first certificate that does. Of several authorities, the one that signed the chain counts, or else
    /// the last to expire. Files that a port could not load are left out.
    pub fn expiries(&self) -> Vec<Expiry> {
        let pair = ("cert-file", &self.cert_file, &self.key_file);
        expiries(&[pair], ("trusted-ca-file", &self.trusted_ca_file))
    }
}

impl PeerOptions {
    /// As [`ServerOptions::expiries`], for the files of connections between members.
    pub fn expiries(&self) -> Vec<Expiry> {
        let pairs = [
            ("peer-cert-file", &self.cert_file, &self.key_file),
            (
                "peer-client-cert-file",
                &self.client_cert_file,
                &self.client_key_file,
            ),
        ];
        expiries(&pairs, ("peer-trusted-ca-file", &self.trusted_ca_file))
    }
}

impl ClientOptions {
    /// As [`ServerOptions::expiries`], for the files of a client whose settings have these names.
    pub fn expiries(&self, cert_setting: &'static str, ca_setting: &'static str) -> Vec<Expiry> {
        expiries(
            &[(cert_setting, &self.cert_file, &self.key_file)],
            (ca_setting, &self.ca_file),
        )
    }
}

impl Hosts {
    /// The hosts of all certificates in a file. Errors call the file `setting`.
    ///
    /// # Errors
    /// The file cannot be read, or has no certificate.
    pub fn in_file(setting: &'static str, path: &Path) -> Result<Vec<String>, String> {
        let certificates = File { setting, path }.certificates()?;
        let hosts = certificates.iter().map(Hosts::of).flat_map(|hosts| {
            let addresses = hosts.addresses.into_iter().map(|address| address.to_string());
            hosts.names.into_iter().chain(addresses)
        });
        Ok(hosts.collect())
    }
}

/// The parts of a certificate that decide which expiry counts.
struct Dated {
    subject: Vec<u8>,
    issuer: Vec<u8>,
    end: u64,
}

fn dated(certificates: &[CertificateDer<'_>]) -> Vec<Dated> {
    let read = |certificate: &CertificateDer<'_>| {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        Some(Dated {
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            end: u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0),
        })
    };
    certificates.iter().filter_map(read).collect()
}

/// Reads a chain. Fails if the key does not belong to it: a port then keeps its former certificate.
fn chain(setting: &'static str, certificate: &Path, key: &Path) -> Result<Vec<Dated>, String> {
    let file = |path| File { setting, path };
    Ok(dated(&key_pair(file(certificate), file(key), &provider())?.cert))
}

/// The Unix time at which a chain expires.
pub(crate) fn of_pair(setting: &'static str, certificate: &Path, key: &Path) -> Result<u64, String> {
    let chain = chain(setting, certificate, key)?;
    Ok(chain.iter().map(|link| link.end).min().unwrap_or(0))
}

fn expiries(
    pairs: &[(&'static str, &Option<PathBuf>, &Option<PathBuf>)],
    (setting, authorities): (&'static str, &Option<PathBuf>),
) -> Vec<Expiry> {
    let (mut found, mut issuers) = (Vec::new(), Vec::new());
    for &(setting, certificate, key) in pairs {
        if let (Some(certificate), Some(key)) = (certificate, key)
            && let Ok(chain) = chain(setting, certificate, key)
        {
            let end = chain.iter().map(|link| link.end).min();
            found.extend(end.map(|end| (setting, certificate.clone(), end)));
            issuers.extend(chain.into_iter().map(|link| link.issuer));
        }
    }
    if let Some(path) = authorities {
        // A file may hold former authorities that have expired, and future ones that have signed nothing yet.
        let all = dated(&File { setting, path }.certificates().unwrap_or_default());
        let counts = all
            .iter()
            .max_by_key(|one| (issuers.contains(&one.subject), one.end));
        found.extend(counts.map(|authority| (setting, path.clone(), authority.end)));
    }
    found
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

    use super::*;

    fn params(name: &str, end: u64) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = UNIX_EPOCH.into();
        params.not_after = (UNIX_EPOCH + Duration::from_secs(end)).into();
        params
    }

    #[test]
    fn chain_expires_with_its_first_link_and_bundle_with_the_issuer() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, parts: &[&str]| {
            std::fs::write(dir.path().join(name), parts.concat()).unwrap();
            Some(dir.path().join(name))
        };
        let [signing, key] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let authority = |name, end| params(name, end).self_signed(&signing).unwrap().pem();
        let (former, own, next) = (
            authority("former", 100),
            authority("own", 200),
            authority("next", 900),
        );
        let issuer = Issuer::new(params("own", 200), &signing);
        let leaf = params("leaf", 300).signed_by(&key, &issuer).unwrap().pem();
        let ends = |chain: &[&str], key: &KeyPair, authorities: &[&str]| -> Vec<(&str, u64)> {
            let options = ServerOptions {
                cert_file: file("crt", chain),
                key_file: file("key", &[&key.serialize_pem()]),
                trusted_ca_file: file("ca", authorities),
                ..ServerOptions::default()
            };
            let found = options.expiries().into_iter();
            found.map(|(setting, _, end)| (setting, end)).collect()
        };
        let both = |certificate, authority| [("cert-file", certificate), ("trusted-ca-file", authority)];
        assert_eq!(ends(&[&leaf], &key, &[&former, &next, &own]), both(300, 200));
        assert_eq!(ends(&[&leaf, &own], &key, &[&former, &next]), both(200, 900));
        let client = ClientOptions {
            cert_file: file("crt", &[&leaf]),
            key_file: file("key", &[&key.serialize_pem()]),
            ca_file: file("ca", &[&own]),
            insecure_skip_verify: false,
        };
        let of_client = client
            .expiries("cert", "cacert")
            .into_iter()
            .map(|(setting, _, end)| (setting, end));
        assert_eq!(Vec::from_iter(of_client), [("cert", 300), ("cacert", 200)]);
        assert_eq!(ends(&[&leaf], &signing, &["no certificate"]), []);
    }
}
