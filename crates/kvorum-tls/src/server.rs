//! The TLS options of client ports, and the TLS versions and cipher suites of all ports.

mod expiry;

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

pub(crate) use self::expiry::of_pair as expiry_of_pair;
use crate::provider;

/// A version of TLS. Older versions are not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl Version {
    const ALL: [(Version, &'static str, &'static SupportedProtocolVersion); 2] = [
        (Version::Tls12, "TLS1.2", &rustls::version::TLS12),
        (Version::Tls13, "TLS1.3", &rustls::version::TLS13),
    ];
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Version::Tls12 => "TLS1.2",
            Version::Tls13 => "TLS1.3",
        })
    }
}

impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Version::ALL
            .iter()
            .find(|(_, name, _)| name.eq_ignore_ascii_case(text));
        found
            .map(|(version, ..)| *version)
            .ok_or_else(|| format!("`{text}` is not a version: write TLS1.2 or TLS1.3"))
    }
}

/// The TLS options of a client port. Without a certificate, the port uses plaintext.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerOptions {
    /// The certificate, followed by its chain to the authority.
    pub cert_file: Option<PathBuf>,
    /// Its private key.
    pub key_file: Option<PathBuf>,
    /// Without `cert_file`: use a self-signed certificate that the port creates at each start.
    pub auto: bool,
    /// How long the self-signed certificate is valid, in years.
    pub auto_years: u32,
    /// The certificate authorities of clients. If set, each client must present a certificate.
    pub trusted_ca_file: Option<PathBuf>,
    /// Use the common name of a client's certificate as its user.
    pub client_cert_auth: bool,
    /// The revocation list for client certificates.
    pub client_crl_file: Option<PathBuf>,
    /// Hosts of which a client's certificate must contain one. Empty: any host.
    pub client_hosts: Vec<String>,
    /// Minimum version.
    pub min_version: Version,
    /// Maximum version.
    pub max_version: Version,
    /// Names of the allowed cipher suites. At least one must be supported. Empty: all secure ones. The suites of TLS
    /// 1.3 are limited only if the list contains one of them.
    pub cipher_suites: Vec<String>,
}

impl Default for ServerOptions {
    fn default() -> Self {
        ServerOptions {
            cert_file: None,
            key_file: None,
            auto: false,
            auto_years: 1,
            trusted_ca_file: None,
            client_cert_auth: false,
            client_crl_file: None,
            client_hosts: Vec::new(),
            min_version: Version::Tls12,
            max_version: Version::Tls13,
            cipher_suites: Vec::new(),
        }
    }
}

impl ServerOptions {
    /// Whether the port speaks TLS.
    pub fn is_on(&self) -> bool {
        self.cert_file.is_some() || self.auto
    }

    /// Checks the options against each other. Reads no files.
    ///
    /// # Errors
    /// The first error, in one line.
    pub fn validate(&self) -> Result<(), String> {
        let complaint = match (&self.cert_file, &self.key_file) {
            (Some(_), None) => "cert-file needs key-file, the private key of the certificate",
            (None, Some(_)) => "key-file needs cert-file, the certificate of the key",
            _ if self.client_cert_auth && self.trusted_ca_file.is_none() => {
                "client-cert-auth needs trusted-ca-file, the CA that signs the certificates of clients; \
                 if they have none, as with auto-tls, remove client-cert-auth"
            }
            (None, None) if self.trusted_ca_file.is_some() && !self.auto => {
                "trusted-ca-file needs cert-file and key-file: clients show certificates only to a server with one"
            }
            _ if self.client_crl_file.is_some() && self.trusted_ca_file.is_none() => {
                "client-crl-file needs trusted-ca-file"
            }
            _ if !self.client_hosts.is_empty() && self.trusted_ca_file.is_none() => {
                "client-cert-allowed-hostname needs trusted-ca-file"
            }
            _ if self.min_version > self.max_version => "tls-min-version is above tls-max-version",
            _ if self.auto_years == 0 => "self-signed-cert-validity must be at least 1 year",
            _ => return self.provider().map(drop),
        };
        Err(complaint.to_owned())
    }

    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let range = self.min_version..=self.max_version;
        let allowed = Version::ALL
            .iter()
            .filter(|(version, ..)| range.contains(version));
        allowed.map(|(.., version)| *version).collect()
    }

    /// The cryptography provider, limited to the allowed cipher suites.
    pub(crate) fn provider(&self) -> Result<Arc<CryptoProvider>, String> {
        let all = provider();
        if self.cipher_suites.is_empty() {
            return Ok(all);
        }
        let mut named = Vec::new();
        for name in &self.cipher_suites {
            match all.cipher_suites.iter().find(|suite| is_called(suite, name)) {
                Some(suite) => named.push(*suite),
                None if is_outdated(name) => {}
                None => {
                    return Err(format!(
                        "cipher-suites: `{name}` is not the name of a cipher suite"
                    ));
                }
            }
        }
        let is_13 = |suite: &SupportedCipherSuite| suite.tls13().is_some();
        if !named.iter().any(is_13) {
            named.extend(all.cipher_suites.iter().copied().filter(is_13));
        }
        let versions = self.versions();
        let is_of = |version: &&SupportedProtocolVersion| {
            named
                .iter()
                .any(|suite| suite.version().version == version.version)
        };
        match versions.iter().all(is_of) {
            true => Ok(Arc::new(CryptoProvider {
                cipher_suites: named,
                ..(*all).clone()
            })),
            false if self.max_version == Version::Tls12 => Err(
                "cipher-suites has none for TLS1.2 that is safe; add one with ECDHE and GCM".to_owned(),
            ),
            false => Err(
                "cipher-suites has none for TLS1.2 that is safe; add one with ECDHE and GCM, or set tls-min-version to \
                 TLS1.3"
                    .to_owned(),
            ),
        }
    }
}

/// Whether a suite has this name, either the standard one or the one of older Go versions.
fn is_called(suite: &SupportedCipherSuite, name: &str) -> bool {
    let full = format!("{:?}", suite.suite());
    let full = full.replace("TLS13_", "TLS_");
    full == name || full.strip_suffix("_SHA256") == Some(name) && name.ends_with("POLY1305")
}

/// Whether this is an insecure suite that old configurations contain. Such suites are ignored.
fn is_outdated(name: &str) -> bool {
    let is_weak = ["_CBC_", "_RC4_", "_3DES_"]
        .iter()
        .any(|part| name.contains(part));
    name.starts_with("TLS_RSA_WITH_") || (name.starts_with("TLS_ECDHE_") && is_weak)
}
