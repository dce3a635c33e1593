//! Translates etcd's TLS flags. As in etcd, the scheme of a URL decides whether its port uses TLS, and flags that no
//! `https://` URL uses cause only a warning.

use std::path::PathBuf;

use kvorum_options::MemberOptions;
use kvorum_tls::{PeerOptions, ServerOptions};

use super::cluster::urls;
use super::urls::{Scheme, Url};
use super::values::{Values, is_same};

/// The flags that apply only to client URLs with `https://`.
const OF_CLIENTS: [&str; 7] = [
    "cert-file",
    "key-file",
    "auto-tls",
    "trusted-ca-file",
    "client-cert-auth",
    "client-crl-file",
    "client-cert-allowed-hostname",
];
/// The flags that apply to connections to peers, and to this member's peer ports.
const OF_CALLS: [&str; 6] = [
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-auto-tls",
    "peer-trusted-ca-file",
];
/// The flags that apply only to this member's peer ports.
const OF_PEER_PORTS: [&str; 5] = [
    "peer-client-cert-auth",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-skip-client-san-verification",
];
/// The flags that apply to all connections with TLS.
const OF_ALL: [&str; 4] = [
    "tls-min-version",
    "tls-max-version",
    "cipher-suites",
    "self-signed-cert-validity",
];

/// Sets the TLS options for clients and for connections between members. Needs the data directory in `serve`.
pub fn translate(
    values: &Values,
    serve: &mut MemberOptions,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    clients(values, serve, warnings)?;
    peers(values, serve, warnings)?;
    if !serve.tls.is_on() && serve.peer_tls == PeerOptions::default() {
        warn_of_unused(values, &OF_ALL, "no URL", warnings);
    }
    Ok(())
}

fn clients(values: &Values, serve: &mut MemberOptions, warnings: &mut Vec<String>) -> Result<(), String> {
    let version = |name: &str, default| match values.text(name) {
        "" => Ok(default),
        text => text.parse().map_err(|why| format!("--{name}: {why}")),
    };
    let default = ServerOptions::default();
    let common = ServerOptions {
        auto_years: u32::try_from(values.number("self-signed-cert-validity")).unwrap_or(u32::MAX),
        min_version: version("tls-min-version", default.min_version)?,
        max_version: version("tls-max-version", default.max_version)?,
        cipher_suites: values.list("cipher-suites"),
        ..default
    };
    let for_clients = [
        urls(values, "listen-client-urls")?,
        urls(values, "listen-client-http-urls")?,
    ]
    .concat();
    let for_metrics = urls(values, "listen-metrics-urls")?;
    let Some(secure) = for_clients.iter().chain(&for_metrics).find(|url| is_secure(url)) else {
        warn_of_unused(values, &OF_CLIENTS, "no URL of --listen-client-urls", warnings);
        serve.tls = common;
        return Ok(());
    };
    serve.tls = ServerOptions {
        cert_file: file(values, "cert-file"),
        key_file: file(values, "key-file"),
        auto: values.is_set("auto-tls"),
        trusted_ca_file: file(values, "trusted-ca-file"),
        client_cert_auth: values.is_set("client-cert-auth"),
        client_crl_file: file(values, "client-crl-file"),
        client_hosts: values.list("client-cert-allowed-hostname"),
        ..common
    };
    if !serve.tls.is_on() {
        return Err(format!(
            "TLS key/cert (--cert-file, --key-file) must be provided for client url {secure} with HTTPS scheme"
        ));
    }
    for url in for_clients.iter().filter(|url| url.scheme == Scheme::Http) {
        warnings.push(format!(
            "{url} is not encrypted, and its clients need no certificate: TLS flags apply only to https:// URLs"
        ));
    }
    Ok(())
}

fn peers(values: &Values, serve: &mut MemberOptions, warnings: &mut Vec<String>) -> Result<(), String> {
    let given = PeerOptions {
        cert_file: file(values, "peer-cert-file"),
        key_file: file(values, "peer-key-file"),
        client_cert_file: file(values, "peer-client-cert-file"),
        client_key_file: file(values, "peer-client-key-file"),
        auto: values.is_set("peer-auto-tls"),
        trusted_ca_file: file(values, "peer-trusted-ca-file"),
        crl_file: file(values, "peer-crl-file"),
        allowed_names: values.list("peer-cert-allowed-cn"),
        allowed_hosts: values.list("peer-cert-allowed-hostname"),
        checks_origin: !values.is_set("peer-skip-client-san-verification"),
    };
    let listen = urls(values, "listen-peer-urls")?;
    let Some(secure) = listen.iter().find(|url| is_secure(url)) else {
        let none = "no URL of --listen-peer-urls";
        serve.peer_tls = for_calls(given, serve);
        match serve.peer_tls.client_cert_file {
            Some(_) => warnings.push(format!(
                "{} is not encrypted: the peer certificate is used only to connect to members with an https:// URL",
                listen[0]
            )),
            None => warn_of_unused(values, &OF_CALLS, none, warnings),
        }
        warn_of_unused(values, &OF_PEER_PORTS, none, warnings);
        return Ok(());
    };
    if !given.is_on() {
        return Err(format!(
            "cannot listen on TLS for {secure}: KeyFile and CertFile are not presented (--peer-cert-file, --peer-key-file)"
        ));
    }
    // For `allow-plaintext`, the later check of all options has the better message.
    if let Some(plain) = listen.iter().find(|url| !is_secure(url))
        && !(serve.plaintext.migrate_to_tls || serve.plaintext.allow)
    {
        return Err(format!(
            "--listen-peer-urls: {secure} and {plain}: use either TLS or plaintext for all URLs"
        ));
    }
    if values.is_set("peer-client-cert-auth") && given.trusted_ca_file.is_none() {
        return Err(match given.cert_file {
            Some(_) => "--peer-client-cert-auth needs --peer-trusted-ca-file, the CA certificates that verify member \
                        certificates",
            None => "--peer-client-cert-auth cannot verify the self-signed certificates of --peer-auto-tls; remove it, or \
                     set --peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
        }
        .to_owned());
    }
    serve.peer_tls = given;
    Ok(())
}

/// The options of a member whose own peer ports are plaintext. With a certificate, it can still connect to members that
/// have moved to TLS; see [`MemberOptions::has_peer_tls_only_for_calls`].
fn for_calls(given: PeerOptions, serve: &MemberOptions) -> PeerOptions {
    let separate = given.client_cert_file.zip(given.client_key_file);
    let ((certificate, key), trusted_ca_file) = match separate.or(given.cert_file.zip(given.key_file)) {
        Some(pair) => (pair, given.trusted_ca_file),
        None if given.auto => {
            let dir = serve.auto_tls_dir("peer");
            ((dir.join("cert.pem"), dir.join("key.pem")), None)
        }
        None => return PeerOptions::default(),
    };
    PeerOptions {
        client_cert_file: Some(certificate),
        client_key_file: Some(key),
        trusted_ca_file,
        ..PeerOptions::default()
    }
}

fn is_secure(url: &Url) -> bool {
    url.scheme == Scheme::Https
}

fn file(values: &Values, name: &str) -> Option<PathBuf> {
    Some(PathBuf::from(values.text(name))).filter(|path| !path.as_os_str().is_empty())
}

/// Warns about each of the flags `names` that does not have its default value.
fn warn_of_unused(values: &Values, names: &[&str], none: &str, warnings: &mut Vec<String>) {
    for (flag, text) in values.all().filter(|(flag, _)| names.contains(&flag.name)) {
        if !text.is_empty() && !is_same(flag.kind, text, flag.default) {
            warnings.push(format!(
                "--{} has no effect: {none} begins with https://",
                flag.name
            ));
        }
    }
}
