//! The TLS configuration of clients: their own certificates, and the checks of the server's certificate.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, InvalidMessage,
    SignatureScheme, SupportedProtocolVersion,
};

use crate::certificate::{Date, Hosts, Purpose, host_text, seconds, trouble_of_own};
use crate::files::{File, key_pair};
use crate::provider;
use crate::reload::Fresh;
use crate::sessions::{ClientSessions, Deadline};
use crate::trust::{Trust, verify_handshake};

/// How a client connects to `https://` endpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientOptions {
    /// The certificate authorities of the servers. `None`: those of the system.
    pub ca_file: Option<PathBuf>,
    /// The client's own certificate.
    pub cert_file: Option<PathBuf>,
    /// Its private key.
    pub key_file: Option<PathBuf>,
    /// Accept any server certificate. An attacker who can redirect the connection can then read and change all data.
    pub insecure_skip_verify: bool,
}

impl ClientOptions {
    /// Whether an endpoint uses TLS, and its `host:port`. `None` if its scheme is neither `http` nor `https`. Without a
    /// scheme, an endpoint uses TLS if any of these options is set, as with etcd's clients.
    pub fn endpoint<'a>(&self, text: &'a str) -> Option<(bool, &'a str)> {
        let (is_secure, address) = match text.split_once("://") {
            None => (*self != ClientOptions::default(), text),
            Some(("http", rest)) => (false, rest),
            Some(("https", rest)) => (true, rest),
            Some(_) => return None,
        };
        Some((is_secure, address.trim_end_matches('/')))
    }

    /// The configuration for connections with `protocol`, an ALPN name.
    ///
    /// # Errors
    /// One line that names the file and says what to do.
    pub fn config(&self, protocol: &'static [u8]) -> Result<Arc<ClientConfig>, String> {
        let terms = Terms {
            certificate: "cert",
            key: "key",
            authorities: "cacert",
            revocations: None,
            protocol,
            versions: rustls::ALL_VERSIONS.to_vec(),
            provider: provider(),
        };
        let config = self.configured(&terms)?;
        // An expired or weak certificate is reported here, before the server rejects it.
        if let Some(path) = &self.cert_file {
            let file = File {
                setting: "cert",
                path,
            };
            let first = file.certificates()?.into_iter().next();
            let trouble = first.and_then(|first| trouble_of_own(&first, file));
            trouble.map_or(Ok(()), |trouble| Err(file.complaint(trouble)))?;
        }
        Ok(config)
    }

    pub(crate) fn configured(&self, terms: &Terms) -> Result<Arc<ClientConfig>, String> {
        let builder = ClientConfig::builder_with_provider(terms.provider.clone())
            .with_protocol_versions(&terms.versions)
            .map_err(|error| format!("cannot configure TLS: {error}"))?;
        let deadline = Deadline::new();
        let servers = Servers {
            trust: self.trust(terms)?,
            deadline: deadline.clone(),
        };
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(servers));
        let file = |setting, path| File { setting, path };
        let mut config = match (&self.cert_file, &self.key_file) {
            (None, None) => builder.with_no_client_auth(),
            (Some(certificate), Some(key)) => {
                let (certificate, key) = (file(terms.certificate, certificate), file(terms.key, key));
                let pair = key_pair(certificate, key, &terms.provider)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
            }
            (Some(_), None) => return Err("cert needs key, the private key of the certificate".to_owned()),
            (None, Some(_)) => return Err("key needs cert, the certificate of the key".to_owned()),
        };
        config.alpn_protocols = vec![terms.protocol.to_vec()];
        config.resumption = Resumption::store(Arc::new(ClientSessions::new(deadline)));
        Ok(Arc::new(config))
    }

    /// What a server's certificate is checked with. `None`: every certificate is accepted.
    fn trust(&self, terms: &Terms) -> Result<Option<Trust>, String> {
        let setting = terms.authorities;
        match &self.ca_file {
            Some(path) if self.insecure_skip_verify => File { setting, path }.certificates().map(|_| None),
            Some(path) => {
                let revocations = terms.revocations.as_ref();
                let revocations = revocations.map(|(setting, path)| File { setting, path });
                Trust::read(File { setting, path }, revocations).map(Some)
            }
            None if self.insecure_skip_verify => Ok(None),
            None => match Trust::new(rustls_native_certs::load_native_certs().certs, Vec::new()) {
                trust if trust.is_empty() => Err(format!(
                    "this system has no CA certificates; set {setting} to a file with them"
                )),
                trust => Ok(Some(trust)),
            },
        }
    }
}

/// A client's TLS configuration that follows its files. While changed files are unusable, the last valid ones stay in use.
#[derive(Clone, Debug)]
pub struct ClientTls(Arc<Fresh<ClientConfig>>);

impl ClientTls {
    /// Reads the files. `protocols` are ALPN names, the preferred one first.
    ///
    /// # Errors
    /// As [`ClientOptions::config`].
    pub fn open(options: &ClientOptions, protocols: &'static [&'static [u8]]) -> Result<ClientTls, String> {
        let paths = [&options.ca_file, &options.cert_file, &options.key_file];
        let mut files: Vec<PathBuf> = paths.into_iter().flatten().cloned().collect();
        // A second read of a pipe could block for ever.
        if !files.iter().all(|path| path.is_file()) {
            files.clear();
        }

        let options = options.clone();
        let fresh = Fresh::open(files, move |_| {
            let mut config = options.config(protocols[0])?;
            Arc::make_mut(&mut config).alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
            Ok(config)
        })?;
        Ok(ClientTls(Arc::new(fresh)))
    }

    /// The configuration for a new connection.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.0.get()
    }
}

/// The protocol of a client, and the names of its settings in error messages.
pub(crate) struct Terms {
    pub(crate) certificate: &'static str,
    pub(crate) key: &'static str,
    pub(crate) authorities: &'static str,
    /// The setting and the file of revocation lists for servers.
    pub(crate) revocations: Option<(&'static str, PathBuf)>,
    /// The ALPN name.
    pub(crate) protocol: &'static [u8],
    pub(crate) versions: Vec<&'static SupportedProtocolVersion>,
    pub(crate) provider: Arc<CryptoProvider>,
}

/// Accepts a trusted certificate that has the server's host.
#[derive(Debug)]
struct Servers {
    /// `None`: every certificate is accepted.
    trust: Option<Trust>,
    deadline: Arc<Deadline>,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trust) = &self.trust {
            let end = trust.verify(end_entity, intermediates, Purpose::Server, now)?;
            let hosts = Hosts::of(end_entity);
            if !hosts.contains(&host_text(server_name)) {
                return Err(hosts.mismatch(server_name));
            }
            self.deadline.limit(end);
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake(verify_tls12_signature, message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake(verify_tls13_signature, message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// The reason if this side does not trust the certificate of the other.
pub const UNKNOWN_AUTHORITY: &str = "the certificate is signed by an unknown authority";
/// The reason if the client has shown no certificate.
pub const CERTIFICATE_REQUIRED: &str = "a client certificate is required";
/// The reason if the other side answers in plaintext.
pub(crate) const NO_TLS: &str = "the other side does not speak TLS";

/// A readable reason why a connection failed. Errors that do not come from TLS keep their text.
pub fn explain(error: &std::io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(error) => words(error),
        None => error.to_string(),
    }
}

fn words(error: &Error) -> String {
    use AlertDescription as Alert;
    match error {
        Error::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        ) => NO_TLS.to_owned(),
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            format!("the certificate expired on {}", date(*not_after))
        }
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
            format!("the certificate is not valid before {}", date(*not_before))
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => UNKNOWN_AUTHORITY.to_owned(),
        Error::InvalidCertificate(CertificateError::BadSignature) => {
            "the certificate is signed by another CA of the same name".to_owned()
        }
        Error::InvalidCertificate(CertificateError::Revoked) => "the certificate was revoked".to_owned(),
        Error::InvalidCertificate(CertificateError::Other(why)) => {
            format!("the certificate is refused: {why}")
        }
        Error::InvalidCertificate(CertificateError::NotValidForNameContext { expected, presented }) => {
            // The verifier of rustls writes names in Rust's debug format: DnsName("a"), IpAddress(10.0.0.1).
            let inner = |name: &String| {
                let inner = name.split_once('(').map_or(name.as_str(), |(_, inner)| inner);
                inner.trim_end_matches(')').trim_matches('"').to_owned()
            };
            let names: Vec<String> = presented.iter().map(inner).collect();
            let names = match names.is_empty() {
                true => "no host, because it has no subjectAltName".to_owned(),
                false => names.join(", "),
            };
            let expected = host_text(expected);
            format!("the certificate is not for {expected}, but for {names}")
        }
        Error::NoCertificatesPresented | Error::AlertReceived(Alert::CertificateRequired) => {
            CERTIFICATE_REQUIRED.to_owned()
        }
        Error::AlertReceived(
            Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate,
        ) => "the other side refused the certificate; its log has the reason".to_owned(),
        Error::AlertReceived(Alert::UnknownCA) => {
            "the other side refused the certificate: it does not trust the CA that signed it".to_owned()
        }
        Error::AlertReceived(Alert::DecryptError) => {
            "the other side refused the certificate: it is signed by another CA of the same name".to_owned()
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the other side refused the certificate: it has expired, or is not valid yet".to_owned()
        }
        Error::AlertReceived(Alert::CertificateRevoked) => {
            "the other side refused the certificate: it was revoked".to_owned()
        }
        Error::AlertReceived(Alert::ProtocolVersion | Alert::HandshakeFailure)
        | Error::PeerIncompatible(_) => {
            "the two sides have no version or cipher suite of TLS in common".to_owned()
        }
        other => other.to_string(),
    }
}

fn date(time: UnixTime) -> Date {
    Date(seconds(time))
}
