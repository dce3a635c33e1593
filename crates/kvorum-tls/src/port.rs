//! The server side of TLS: the certificate of a port, and the checks of client certificates.

pub(crate) mod revocation;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ServerSessionMemoryCache, StoresServerSessions};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
    SupportedProtocolVersion, WantsVerifier,
};

use crate::certificate::{self, Hosts, Purpose, Validity, trouble_of_server};
use crate::files::{File, key_pair};
use crate::reload::Fresh;
use crate::server::ServerOptions;
use crate::sessions::{Deadline, SESSIONS_MAX, ServerSessions};
use crate::trust::{Trust, refused, verify_handshake};
use crate::{HTTP_1, HTTP_2, made, provider};

/// Minimum interval between log messages about failed handshakes with the same reason, or about plaintext connections
/// of the same client.
const TOLD_EVERY: Duration = Duration::from_secs(10);
/// Maximum number of such messages within that interval.
const TOLD_MAX: usize = 8;

/// The TLS configuration of a port, for clients or for peers.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) names: &'static Names,
    pub(crate) shows: Shown,
    /// The certificate authorities of clients. `None`: clients need no certificate.
    pub(crate) authorities: Option<PathBuf>,
    pub(crate) revocations: Option<PathBuf>,
    pub(crate) demands: Demands,
    pub(crate) versions: Vec<&'static SupportedProtocolVersion>,
    pub(crate) provider: Arc<CryptoProvider>,
}

/// The names of a port's settings in error messages.
#[derive(Debug)]
pub(crate) struct Names {
    pub(crate) certificate: &'static str,
    pub(crate) key: &'static str,
    pub(crate) authorities: &'static str,
    pub(crate) revocations: &'static str,
    pub(crate) hosts: &'static str,
}

const OF_CLIENTS: Names = Names {
    certificate: "cert-file",
    key: "key-file",
    authorities: "trusted-ca-file",
    revocations: "client-crl-file",
    hosts: "client-cert-allowed-hostname",
};

/// The certificate of a port.
#[derive(Debug)]
pub(crate) enum Shown {
    /// The certificate file and the key file.
    Files(PathBuf, PathBuf),
    /// A self-signed certificate.
    Own(Arc<CertifiedKey>),
}

/// Requirements for a client certificate, in addition to the signature of an authority.
#[derive(Clone, Debug, Default)]
pub(crate) struct Demands {
    /// It must contain one of these hosts. Empty: any host.
    pub(crate) hosts: Vec<String>,
    /// It must have one of these common names. Empty: any name.
    pub(crate) common_names: Vec<String>,
    /// The certificate of a client must also permit server authentication. This rejects certificates of users that the same
    /// authority signed.
    pub(crate) is_server: bool,
}

impl Port {
    /// The configuration of a client port.
    pub(crate) fn of_clients(options: &ServerOptions) -> Result<Port, String> {
        let shows = match (&options.cert_file, &options.key_file) {
            (Some(certificate), Some(key)) => Shown::Files(certificate.clone(), key.clone()),
            _ if options.auto => Shown::Own(made::for_this_machine(options.auto_years)?),
            _ => return Err("cert-file and key-file are needed".to_owned()),
        };
        Ok(Port {
            names: &OF_CLIENTS,
            shows,
            authorities: options.trusted_ca_file.clone(),
            revocations: options.client_crl_file.clone(),
            demands: Demands {
                hosts: options.client_hosts.clone(),
                ..Demands::default()
            },
            versions: options.versions(),
            provider: options.provider()?,
        })
    }

    fn files(&self) -> Vec<PathBuf> {
        let shown = match &self.shows {
            Shown::Files(certificate, key) => vec![certificate, key],
            Shown::Own(_) => Vec::new(),
        };
        let others = self.authorities.iter().chain(&self.revocations);
        shown.into_iter().chain(others).cloned().collect()
    }

    /// Reads the files. During a reload, a certificate that clients would reject does not replace the current one.
    fn load(&self, is_reload: bool) -> Result<Arc<Loaded>, String> {
        let pair = match &self.shows {
            Shown::Own(pair) => pair.clone(),
            Shown::Files(certificate, key) => self.read_pair(certificate, key, is_reload)?,
        };
        let builder = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&self.versions)
            .map_err(|error| format!("cannot configure TLS: {error}"))?;
        Ok(Arc::new(Loaded {
            builder,
            pair: Arc::new(SingleCertAndKey::from(pair)),
            clients: self.clients()?.map(Arc::new),
            sessions: ServerSessionMemoryCache::new(SESSIONS_MAX),
        }))
    }

    fn read_pair(
        &self,
        certificate: &Path,
        key: &Path,
        is_reload: bool,
    ) -> Result<Arc<CertifiedKey>, String> {
        let file = |setting, path| File { setting, path };
        let certificate = file(self.names.certificate, certificate);
        let pair = key_pair(certificate, file(self.names.key, key), &self.provider)?;
        if let Some(first) = pair.cert.first() {
            match (trouble_of_server(first, certificate), Validity::of(first)) {
                (Some(trouble), _) if is_reload => return Err(certificate.complaint(trouble)),
                (Some(trouble), _) => tracing::warn!(
                    "{}: clients will reject this certificate",
                    certificate.complaint(trouble)
                ),
                (None, Some(validity)) => tracing::info!(
                    "TLS certificate {} is valid until {}",
                    certificate.path.display(),
                    validity.end()
                ),
                (None, None) => {}
            }
        }
        Ok(pair)
    }

    /// Reads what client certificates are checked with. `None`: clients need no certificate.
    fn clients(&self) -> Result<Option<Clients>, String> {
        let Some(path) = &self.authorities else {
            return Ok(None);
        };
        let file = |setting, path| File { setting, path };
        let authorities = file(self.names.authorities, path);
        let revocations = self.revocations.as_ref();
        let trust = Trust::read(
            authorities,
            revocations.map(|path| file(self.names.revocations, path)),
        )?;
        if !trust.has_authority() {
            let complaint = authorities.complaint("has no CA certificate");
            tracing::warn!("{complaint}: only the certificates in it are accepted");
        }
        let mut demands = self.demands.clone();
        for host in &mut demands.hosts {
            // As in etcd, an IPv6 address may have brackets, and `*.NAME` asks for a certificate with this wildcard.
            *host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
            if ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_err() {
                return Err(format!("{}: `{host}` is not a host name", self.names.hosts));
            }
        }
        Ok(Some(Clients {
            subjects: trust.subjects(),
            trust,
            demands,
        }))
    }
}

/// What the files of a port contained when they were last read.
struct Loaded {
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
    pair: Arc<SingleCertAndKey>,
    clients: Option<Arc<Clients>>,
    sessions: Arc<dyn StoresServerSessions>,
}

impl Loaded {
    /// Each connection has its own configuration, in which the verifier tells the cache of sessions when the client's
    /// certificate expires.
    fn for_connection(&self) -> ServerConfig {
        let (builder, deadline) = (self.builder.clone(), Deadline::new());
        let builder = match self.clients.clone() {
            Some(clients) => builder.with_client_cert_verifier(Arc::new(Verifier {
                clients,
                deadline: deadline.clone(),
            })),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(self.pair.clone());
        config.alpn_protocols = vec![HTTP_2.to_vec(), HTTP_1.to_vec()];
        let cache = self.sessions.clone();
        config.session_storage = Arc::new(ServerSessions { cache, deadline });
        config
    }
}

/// What client certificates are checked with.
#[derive(Debug)]
struct Clients {
    trust: Trust,
    subjects: Vec<DistinguishedName>,
    demands: Demands,
}

impl Demands {
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if self.is_server && !certificate::is_for_servers(certificate) {
            return Err(refused("it is a client's certificate, not a member's"));
        }
        let is_allowed =
            || certificate::common_name(certificate).is_some_and(|name| self.common_names.contains(&name));
        if !self.common_names.is_empty() && !is_allowed() {
            return Err(refused("its common name is not among the allowed ones"));
        }
        let Some(last) = self.hosts.last() else {
            return Ok(());
        };
        let hosts = Hosts::of(certificate);
        if self.hosts.iter().any(|host| hosts.contains(host)) {
            return Ok(());
        }
        Err(match ServerName::try_from(last.as_str()) {
            Ok(last) => hosts.mismatch(&last),
            Err(_) => refused(format!("it is not for {last}")),
        })
    }
}

/// Accepts a trusted client certificate that meets the [`Demands`].
#[derive(Debug)]
struct Verifier {
    clients: Arc<Clients>,
    deadline: Arc<Deadline>,
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.clients.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Clients { trust, demands, .. } = &*self.clients;
        let end = trust.verify(end_entity, intermediates, Purpose::Client, now)?;
        demands.check(end_entity)?;
        self.deadline.limit(end);
        Ok(ClientCertVerified::assertion())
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

impl Reported {
    /// Counts an event. If it must be logged now, returns the number of events since the last log message.
    fn note(reported: &Mutex<Reported>, kind: &str) -> Option<u64> {
        let mut reported = reported.lock().unwrap_or_else(PoisonError::into_inner);
        reported.untold += 1;
        reported.told.retain(|_, at| at.elapsed() < TOLD_EVERY);
        if reported.told.contains_key(kind) || reported.told.len() >= TOLD_MAX {
            return None;
        }
        reported.told.insert(kind.to_owned(), Instant::now());
        Some(std::mem::take(&mut reported.untold))
    }
}

/// The TLS configuration of a port. Reloads its files when they change.
#[derive(Debug)]
pub struct ServerTls {
    config: Fresh<Loaded>,
    has_revocations: bool,
    names_users: bool,
    takes_plaintext: bool,
    checks_origin: bool,
    failures: Mutex<Reported>,
    plaintext: Mutex<Reported>,
}

/// Limits repeated log messages: the number of events since the last message, and the time of the last message of each
/// kind.
#[derive(Debug, Default)]
struct Reported {
    untold: u64,
    told: BTreeMap<String, Instant>,
}

impl ServerTls {
    /// Reads the files of a port for clients.
    ///
    /// # Errors
    /// One line that names the file and says what to do.
    pub fn open(options: ServerOptions) -> Result<ServerTls, String> {
        let port = ServerTls::of(Port::of_clients(&options)?)?;
        Ok(ServerTls {
            names_users: options.client_cert_auth,
            ..port
        })
    }

    pub(crate) fn of(port: Port) -> Result<ServerTls, String> {
        let files = port.files();
        Ok(ServerTls {
            has_revocations: port.revocations.is_some(),
            config: Fresh::open(files, move |is_reload| port.load(is_reload))?,
            names_users: false,
            takes_plaintext: false,
            checks_origin: false,
            failures: Mutex::default(),
            plaintext: Mutex::default(),
        })
    }

    /// Sets whether the port also accepts plaintext, for the time in which a cluster migrates to TLS.
    pub fn beside_plaintext(self, takes_plaintext: bool) -> ServerTls {
        ServerTls {
            takes_plaintext,
            ..self
        }
    }

    /// Sets whether a certificate is accepted only from the hosts that it contains.
    pub(crate) fn with_origin(self, checks_origin: bool) -> ServerTls {
        ServerTls {
            checks_origin,
            ..self
        }
    }

    /// Whether the common name of a client's certificate is used as its user.
    pub fn names_users(&self) -> bool {
        self.names_users
    }

    /// Whether the port also accepts plaintext.
    pub fn takes_plaintext(&self) -> bool {
        self.takes_plaintext
    }

    /// Whether a certificate is accepted only from the hosts that it contains.
    pub fn checks_origin(&self) -> bool {
        self.checks_origin
    }

    /// The configuration for a new connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::new(self.config.get().for_connection())
    }

    /// Logs a failed handshake with `client`. Repeated reasons are logged only at intervals.
    pub fn note_failure(&self, client: SocketAddr, error: &std::io::Error) {
        let why = crate::client::explain(error);
        if let Some(failed) = Reported::note(&self.failures, &why) {
            tracing::warn!(failed, "TLS handshake with {client} failed: {why}");
        }
    }

    /// Logs that `client` uses plaintext, which migrate-to-tls permits. Repeated connections of one host are logged
    /// only at intervals.
    pub fn note_plaintext(&self, client: SocketAddr) {
        if let Some(connections) = Reported::note(&self.plaintext, &client.ip().to_string()) {
            tracing::warn!(
                connections,
                "{client} connected without TLS, which migrate-to-tls permits, or an http:// URL of this port"
            );
        }
    }
}
