//! TLS between members. Each member is a server and a client of the others, and both sides present certificates.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;

use crate::certificate::{Hosts, is_for_clients};
use crate::client::{ClientOptions, Terms};
use crate::files::File;
use crate::port::{Demands, Names, Port, ServerTls, Shown};
use crate::reload::Fresh;
use crate::server::{ServerOptions, Version};
use crate::{HTTP_2, made};

/// The TLS options of connections between members. Without a certificate, they use plaintext.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerOptions {
    /// The certificate, valid for servers and clients, followed by its chain to the authority.
    pub cert_file: Option<PathBuf>,
    /// Its private key.
    pub key_file: Option<PathBuf>,
    /// Another certificate for the connections that this member opens. `None`: `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    /// Its private key.
    pub client_key_file: Option<PathBuf>,
    /// Without `cert_file`: use a self-signed certificate that the member creates. Members do not authenticate each
    /// other then.
    pub auto: bool,
    /// The certificate authorities of the members.
    pub trusted_ca_file: Option<PathBuf>,
    /// The revocation list for member certificates.
    pub crl_file: Option<PathBuf>,
    /// Common names of which a member's certificate must have one. Empty: any name.
    pub allowed_names: Vec<String>,
    /// Hosts of which a member's certificate must contain one. Empty: any host.
    pub allowed_hosts: Vec<String>,
    /// Accept a certificate only from the hosts that it contains.
    pub checks_origin: bool,
}

const OF_MEMBERS: Names = Names {
    certificate: "peer-cert-file",
    key: "peer-key-file",
    authorities: "peer-trusted-ca-file",
    revocations: "peer-crl-file",
    hosts: "peer-cert-allowed-hostname",
};

impl PeerOptions {
    /// Whether members use TLS.
    pub fn is_on(&self) -> bool {
        self.cert_file.is_some() || self.auto
    }

    /// Warns if the certificate lacks `host`, at which the other members connect to this one. Their TLS alert would
    /// not name that reason. A file that cannot be read is left to [`PeerTls::open`].
    pub fn warn_unless_valid_for(&self, host: &str) {
        let Some(path) = &self.cert_file else {
            return;
        };
        let file = File {
            setting: OF_MEMBERS.certificate,
            path,
        };
        let chain = file.certificates().unwrap_or_default();
        if chain.first().is_some_and(|own| !Hosts::of(own).contains(host)) {
            tracing::warn!(
                "peer-cert-file {} is not valid for {host}, this member's peer address, so other members reject it there; \
                 add that host to the certificate",
                path.display()
            );
        }
    }

    /// Whether any host that reaches the peer port can act as a member.
    pub fn is_open_to_all(&self) -> bool {
        self.trusted_ca_file.is_none()
    }

    /// Checks the options against each other. Reads no files.
    ///
    /// # Errors
    /// The first error, in one line.
    pub fn validate(&self) -> Result<(), String> {
        let needs_authority = [
            (self.crl_file.is_some(), "peer-crl-file"),
            (!self.allowed_names.is_empty(), "peer-cert-allowed-cn"),
            (!self.allowed_hosts.is_empty(), "peer-cert-allowed-hostname"),
        ];
        let complaint = match (&self.cert_file, &self.key_file) {
            (Some(_), None) => "peer-cert-file needs peer-key-file, the private key of the certificate",
            (None, Some(_)) => "peer-key-file needs peer-cert-file, the certificate of the key",
            (None, None) if self.trusted_ca_file.is_some() && !self.auto => {
                "peer-trusted-ca-file needs peer-cert-file and peer-key-file"
            }
            _ if self.client_cert_file.is_some() != self.client_key_file.is_some() => {
                "peer-client-cert-file and peer-client-key-file need each other"
            }
            _ if !self.allowed_names.is_empty() && !self.allowed_hosts.is_empty() => {
                "peer-cert-allowed-cn and peer-cert-allowed-hostname exclude each other: set one"
            }
            _ => {
                let found = needs_authority.iter().find(|(is_set, _)| *is_set);
                return match found {
                    Some((_, name)) if self.trusted_ca_file.is_none() => {
                        Err(format!("{name} needs peer-trusted-ca-file"))
                    }
                    _ => Ok(()),
                };
            }
        };
        Err(complaint.to_owned())
    }

    fn port(&self, common: &ServerOptions) -> Result<Port, String> {
        let shows = match (&self.cert_file, &self.key_file) {
            (Some(certificate), Some(key)) => Shown::Files(certificate.clone(), key.clone()),
            _ if self.auto => Shown::Own(made::for_this_machine(common.auto_years)?),
            _ => return Err("peer-cert-file and peer-key-file are needed".to_owned()),
        };
        Ok(Port {
            names: &OF_MEMBERS,
            shows,
            authorities: self.trusted_ca_file.clone(),
            revocations: self.crl_file.clone(),
            demands: Demands {
                hosts: self.allowed_hosts.clone(),
                common_names: self.allowed_names.clone(),
                // If there is a separate client certificate, it may be valid for clients only.
                is_server: self.client_cert_file.is_none(),
            },
            versions: newest(common),
            provider: common.provider()?,
        })
    }
}

/// Members use only the newest version that `tls-max-version` allows.
fn newest(common: &ServerOptions) -> Vec<&'static rustls::SupportedProtocolVersion> {
    let newest: Version = common.max_version;
    let only = ServerOptions {
        min_version: newest,
        max_version: newest,
        ..ServerOptions::default()
    };
    only.versions()
}

/// The TLS configuration of a member as server and client of its peers. Reloads its files when they change.
#[derive(Debug)]
pub struct PeerTls {
    port: Arc<ServerTls>,
    calls: Fresh<ClientConfig>,
}

impl PeerTls {
    /// Reads the files. TLS versions and cipher suites come from `common`. With `takes_plaintext`, members also accept
    /// plaintext, for the time in which a cluster migrates to TLS.
    ///
    /// # Errors
    /// One line that names the file and says what to do.
    pub fn open(
        options: &PeerOptions,
        common: &ServerOptions,
        takes_plaintext: bool,
    ) -> Result<PeerTls, String> {
        let port = ServerTls::of(options.port(common)?)?
            .beside_plaintext(takes_plaintext)
            .with_origin(options.checks_origin);
        let (setting, certificate, key) = match &options.client_cert_file {
            Some(_) => (
                "peer-client-cert-file",
                &options.client_cert_file,
                &options.client_key_file,
            ),
            None => ("peer-cert-file", &options.cert_file, &options.key_file),
        };
        if let Some(path) = certificate {
            let file = File { setting, path };
            let is_enough = file.certificates()?.first().is_none_or(is_for_clients);
            if !is_enough {
                tracing::warn!(
                    "{}: the other members will reject this certificate",
                    file.complaint("is for servers only, and members are also clients of each other")
                );
            }
        }
        let shown = ClientOptions {
            ca_file: options.trusted_ca_file.clone(),
            cert_file: certificate.clone(),
            key_file: key.clone(),
            insecure_skip_verify: options.trusted_ca_file.is_none() && options.auto,
        };
        let files = [
            &shown.ca_file,
            &shown.cert_file,
            &shown.key_file,
            &options.crl_file,
        ];
        let files = files.into_iter().flatten().cloned().collect();
        let (versions, provider) = (newest(common), common.provider()?);
        let terms = Terms {
            certificate: "peer-client-cert-file",
            key: "peer-client-key-file",
            authorities: "peer-trusted-ca-file",
            revocations: options
                .crl_file
                .clone()
                .map(|path| (OF_MEMBERS.revocations, path)),
            protocol: HTTP_2,
            versions,
            provider,
        };
        Ok(PeerTls {
            port: Arc::new(port),
            calls: Fresh::open(files, move |_| shown.configured(&terms))?,
        })
    }

    /// The configuration of this member's peer port.
    pub fn port(&self) -> &Arc<ServerTls> {
        &self.port
    }

    /// The configuration for a new connection to another member.
    pub fn calls(&self) -> Arc<ClientConfig> {
        self.calls.get()
    }
}
