//! Handshakes without sockets, with certificates made here: what is accepted, what is refused and in which words, and
//! how files may look.

#![allow(clippy::disallowed_methods, reason = "certificates are valid for a time")]

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvorum_tls::client::explain;
use kvorum_tls::{
    ClientOptions, HTTP_2, PeerOptions, PeerTls, ServerOptions, ServerTls, Version, common_name,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConnection};
use tempfile::TempDir;

pub const DAY: Duration = Duration::from_secs(24 * 3600);

/// A directory with an authority and what it signed.
pub struct Place {
    dir: TempDir,
    pub authority: Issuer<'static, KeyPair>,
}

fn authority(name: &str) -> (String, Issuer<'static, KeyPair>) {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().unwrap();
    let pem = params.self_signed(&key).unwrap().pem();
    (pem, Issuer::new(params, key))
}

impl Place {
    /// `ca`, a server's `s` for `h` and 127.0.0.1, and a client's `c`, whose name is `alice`.
    pub fn new() -> Place {
        let (pem, authority) = authority("test CA");
        let place = Place {
            dir: tempfile::tempdir().unwrap(),
            authority,
        };
        place.write("ca.crt", pem);
        place.sign("s", &["h", "127.0.0.1"], |_| {});
        place.sign("c", &["c.example"], |params| {
            params.serial_number = Some(SerialNumber::from(7))
        });
        place
    }

    pub fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.dir.path().join(name))
    }

    pub fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        // Renamed into place, as tools do that replace certificates.
        let new = self.dir.path().join("new");
        fs::write(&new, bytes).unwrap();
        fs::rename(new, self.dir.path().join(name)).unwrap();
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap()
    }

    pub fn sign(&self, name: &str, hosts: &[&str], change: impl Fn(&mut CertificateParams)) {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, "alice");
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.authority).unwrap();
        self.write(&format!("{name}.crt"), certificate.pem());
        self.write(&format!("{name}.key"), key.serialize_pem());
    }

    pub fn server(&self) -> ServerOptions {
        ServerOptions {
            cert_file: self.path("s.crt"),
            key_file: self.path("s.key"),
            ..ServerOptions::default()
        }
    }

    /// One that demands certificates.
    pub fn strict_server(&self) -> ServerOptions {
        ServerOptions {
            trusted_ca_file: self.path("ca.crt"),
            ..self.server()
        }
    }

    pub fn client(&self) -> ClientOptions {
        ClientOptions {
            ca_file: self.path("ca.crt"),
            ..ClientOptions::default()
        }
    }

    pub fn named_client(&self, name: &str) -> ClientOptions {
        ClientOptions {
            cert_file: self.path(&format!("{name}.crt")),
            key_file: self.path(&format!("{name}.key")),
            ..self.client()
        }
    }
}

/// Both ends after a handshake, or why there is none.
pub fn shake(
    server: &ServerTls,
    client: &ClientOptions,
    host: &'static str,
) -> Result<(ClientConnection, ServerConnection), String> {
    shake_by(server, client.config(HTTP_2)?, host)
}

pub fn shake_by(
    server: &ServerTls,
    client: Arc<ClientConfig>,
    host: &'static str,
) -> Result<(ClientConnection, ServerConnection), String> {
    let name = ServerName::try_from(host).unwrap();
    let mut client = Connection::from(ClientConnection::new(client, name).unwrap());
    let mut server = Connection::from(ServerConnection::new(server.config()).unwrap());
    for _ in 0..6 {
        pass(&mut client, &mut server)?;
        pass(&mut server, &mut client)?;
    }
    match (client, server) {
        (Connection::Client(client), Connection::Server(server)) if !server.is_handshaking() => {
            Ok((client, server))
        }
        _ => panic!("the handshake does not end"),
    }
}

fn pass(from: &mut Connection, to: &mut Connection) -> Result<(), String> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut bytes = &bytes[..];
    while !bytes.is_empty() {
        to.read_tls(&mut bytes).unwrap();
        to.process_new_packets()
            .map_err(|error| explain(&std::io::Error::other(error)))?;
    }
    Ok(())
}

#[track_caller]
pub fn refused(server: &ServerTls, client: &ClientOptions, host: &'static str, words: &str) {
    match shake(server, client, host) {
        Ok(_) => panic!("accepted, in place of: {words}"),
        Err(why) => assert!(why.contains(words), "{why}"),
    }
}

#[test]
fn servers_prove_who_they_are() {
    let place = Place::new();
    let open = |options| ServerTls::open(options).unwrap();
    let server = open(place.server());
    for host in ["h", "127.0.0.1"] {
        let (client, _) = shake(&server, &place.client(), host).unwrap();
        assert_eq!(client.alpn_protocol(), Some(HTTP_2));
    }
    refused(
        &server,
        &place.client(),
        "other",
        "not for other, but for h, 127.0.0.1",
    );
    place.write("other.crt", authority("other").0);
    let mistaken = ClientOptions {
        ca_file: place.path("other.crt"),
        ..ClientOptions::default()
    };
    refused(&server, &mistaken, "h", "unknown authority");
    let careless = ClientOptions {
        insecure_skip_verify: true,
        ..ClientOptions::default()
    };
    shake(&server, &careless, "whatever").unwrap();
    // What signed itself is trusted if it was given, as `openssl req -x509` makes it: as an authority.
    let mut params = CertificateParams::new(vec!["h".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    place.write("s.crt", params.self_signed(&key).unwrap().pem());
    place.write("s.key", key.serialize_pem());
    let own = ClientOptions {
        ca_file: place.path("s.crt"),
        ..ClientOptions::default()
    };
    let server = open(place.server());
    shake(&server, &own, "h").unwrap();
    refused(&server, &own, "other", "not for other, but for h");
    place.sign("s", &["h"], |params| {
        params.not_after = (SystemTime::now() - DAY).into()
    });
    refused(
        &open(place.server()),
        &place.client(),
        "h",
        "the certificate expired on 20",
    );
    place.sign("s", &["h"], |params| {
        params.not_before = (SystemTime::now() + DAY).into()
    });
    refused(
        &open(place.server()),
        &place.client(),
        "h",
        "the certificate is not valid before 20",
    );
}

#[test]
fn clients_prove_who_they_are_where_it_is_asked_for() {
    let place = Place::new();
    let server = ServerTls::open(place.strict_server()).unwrap();
    refused(&server, &place.client(), "h", "a client certificate is required");
    let (_, accepted) = shake(&server, &place.named_client("c"), "h").unwrap();
    assert_eq!(
        common_name(&accepted.peer_certificates().unwrap()[0]).as_deref(),
        Some("alice")
    );
    let elsewhere = Place::new();
    let stranger = ClientOptions {
        ca_file: place.path("ca.crt"),
        ..elsewhere.named_client("c")
    };
    refused(&server, &stranger, "h", "another CA of the same name");

    let listed = |hosts: &[&str]| {
        ServerTls::open(ServerOptions {
            client_hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            ..place.strict_server()
        })
        .unwrap()
    };
    shake(
        &listed(&["a.example", "c.example"]),
        &place.named_client("c"),
        "h",
    )
    .unwrap();
    refused(
        &listed(&["a.example"]),
        &place.named_client("c"),
        "h",
        "not for a.example, but for c.example",
    );

    let revoked = |serial: u64| {
        let now = SystemTime::now();
        let list = CertificateRevocationListParams {
            this_update: (now - DAY).into(),
            next_update: (now + DAY).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: SerialNumber::from(serial),
                revocation_time: (now - DAY).into(),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        place.write("crl", list.signed_by(&place.authority).unwrap().pem().unwrap());
        ServerTls::open(ServerOptions {
            client_crl_file: place.path("crl"),
            ..place.strict_server()
        })
        .unwrap()
    };
    shake(&revoked(8), &place.named_client("c"), "h").unwrap();
    refused(
        &revoked(7),
        &place.named_client("c"),
        "h",
        "the certificate was revoked",
    );
}

#[test]
fn members_are_told_from_clients_by_their_certificates() {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let place = Place::new();
    for (name, common_name, usages) in [
        ("n1", "a", vec![ServerAuth, ClientAuth]),
        ("n2", "b", vec![ServerAuth, ClientAuth]),
        ("user", "b", vec![ClientAuth]),
    ] {
        place.sign(name, &["h"], |params| {
            params.distinguished_name.push(DnType::CommonName, common_name);
            params.extended_key_usages = usages.clone();
        });
    }
    let options = |name: &str| PeerOptions {
        cert_file: place.path(&format!("{name}.crt")),
        key_file: place.path(&format!("{name}.key")),
        trusted_ca_file: place.path("ca.crt"),
        ..PeerOptions::default()
    };
    let open = |options: &PeerOptions| {
        options.validate().unwrap();
        PeerTls::open(options, &ServerOptions::default(), false).unwrap()
    };
    let (one, two) = (open(&options("n1")), open(&options("n2")));
    let (client, _) = shake_by(one.port(), two.calls(), "h").unwrap();
    assert_eq!(client.protocol_version(), Some(rustls::ProtocolVersion::TLSv1_3));
    let refusal = |port: &PeerTls, client: &PeerTls| shake_by(port.port(), client.calls(), "h").unwrap_err();
    let user = open(&options("user"));
    assert!(refusal(&one, &user).contains("it is a client's certificate, not a member's"));
    refused(
        one.port(),
        &place.client(),
        "h",
        "a client certificate is required",
    );
    let only_a = open(&PeerOptions {
        allowed_names: vec!["a".to_owned()],
        ..options("n1")
    });
    shake_by(only_a.port(), one.calls(), "h").unwrap();
    assert!(refusal(&only_a, &two).contains("its common name is not among the allowed ones"));
    // One that signs its certificates for servers and for clients separately.
    let separate = PeerOptions {
        client_cert_file: place.path("user.crt"),
        client_key_file: place.path("user.key"),
        ..options("n1")
    };
    let separate = open(&separate);
    shake_by(separate.port(), separate.calls(), "h").unwrap();

    let auto = PeerOptions {
        auto: true,
        ..PeerOptions::default()
    };
    let (one, two) = (open(&auto), open(&auto));
    shake_by(one.port(), two.calls(), "whatever").unwrap();
}

/// A certificate of another authority may say what it likes, also that it is a member's.
#[test]
fn only_the_authority_of_members_opens_a_peer_port_and_only_over_tls_1_3() {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let (members, clients) = (Place::new(), Place::new());
    for place in [&members, &clients] {
        place.sign("n1", &["n1"], |params| {
            params.extended_key_usages = vec![ServerAuth, ClientAuth];
        });
    }
    let options = PeerOptions {
        cert_file: members.path("n1.crt"),
        key_file: members.path("n1.key"),
        trusted_ca_file: members.path("ca.crt"),
        ..PeerOptions::default()
    };
    let member = PeerTls::open(&options, &ServerOptions::default(), false).unwrap();
    shake_by(member.port(), member.calls(), "n1").unwrap();
    let why = shake_by(member.port(), member.calls(), "n2").unwrap_err();
    assert!(why.contains("not for n2, but for n1"), "{why}");

    let foreign = PeerOptions {
        cert_file: clients.path("n1.crt"),
        key_file: clients.path("n1.key"),
        ..options.clone()
    };
    let foreign = PeerTls::open(&foreign, &ServerOptions::default(), false).unwrap();
    let why = shake_by(member.port(), foreign.calls(), "n1").unwrap_err();
    assert!(why.contains("another CA of the same name"), "{why}");

    let only_12 = ServerOptions {
        max_version: Version::Tls12,
        ..ServerOptions::default()
    };
    let old = PeerTls::open(&options, &only_12, false).unwrap();
    shake_by(old.port(), old.calls(), "n1").unwrap();
    assert!(shake_by(member.port(), old.calls(), "n1").is_err());
}

#[test]
fn versions_and_ciphers_are_those_that_were_set() {
    let place = Place::new();
    let negotiated = |change: &dyn Fn(&mut ServerOptions)| {
        let mut options = place.server();
        change(&mut options);
        options.validate()?;
        let (client, _) = shake(&ServerTls::open(options)?, &place.client(), "h")?;
        let suite = client.negotiated_cipher_suite().unwrap().suite();
        Ok::<_, String>(format!("{:?} {suite:?}", client.protocol_version().unwrap()))
    };
    let suites = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    assert!(negotiated(&|_| {}).unwrap().starts_with("TLSv1_3 "));
    let only_12 = |options: &mut ServerOptions| options.max_version = Version::Tls12;
    assert!(negotiated(&only_12).unwrap().starts_with("TLSv1_2 "));
    // A list of the past, as hardening guides have it: what is not safe is left out.
    let listed = negotiated(&|options| {
        only_12(options);
        options.cipher_suites = suites(&[
            "TLS_RSA_WITH_AES_256_GCM_SHA384",
            "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
            "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        ]);
    });
    assert_eq!(listed.unwrap(), "TLSv1_2 TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256");
    let listed = negotiated(&|options| options.cipher_suites = suites(&["TLS_CHACHA20_POLY1305_SHA256"]));
    assert!(listed.unwrap_err().contains("none for TLS1.2"));
    let listed = negotiated(&|options| {
        options.min_version = Version::Tls13;
        options.cipher_suites = suites(&["TLS_CHACHA20_POLY1305_SHA256"]);
    });
    assert_eq!(listed.unwrap(), "TLSv1_3 TLS13_CHACHA20_POLY1305_SHA256");
    let unknown = negotiated(&|options| options.cipher_suites = suites(&["TLS_FAST"]));
    assert!(unknown.unwrap_err().contains("`TLS_FAST` is not the name"));
}

#[test]
fn files_are_read_as_people_save_them() {
    let place = Place::new();
    let (certificate, key) = (place.read("s.crt"), place.read("s.key"));
    let works = |what: &str| {
        let server = ServerTls::open(place.server()).unwrap_or_else(|why| panic!("{what}: {why}"));
        shake(&server, &place.client(), "h").unwrap_or_else(|why| panic!("{what}: {why}"));
    };
    let utf_16: Vec<u8> = std::iter::once(0xfeff)
        .chain(certificate.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    let der = |pem: &str| {
        use rustls::pki_types::pem::PemObject;
        rustls::pki_types::CertificateDer::from_pem_slice(pem.as_bytes())
            .unwrap()
            .to_vec()
    };
    for (what, bytes) in [
        (
            "line ends of Windows",
            certificate.replace('\n', "\r\n").into_bytes(),
        ),
        ("a byte order mark", format!("\u{feff}{certificate}").into_bytes()),
        ("UTF-16", utf_16),
        ("DER", der(&certificate)),
        (
            "the authority first",
            format!("{}{certificate}", place.read("ca.crt")).into_bytes(),
        ),
        (
            "the key in the same file",
            format!("{key}{certificate}").into_bytes(),
        ),
        (
            "words around it",
            format!("Subject: h\n\n{certificate}\nend").into_bytes(),
        ),
    ] {
        place.write("s.crt", bytes);
        works(what);
    }
    let complaint = || ServerTls::open(place.server()).unwrap_err();
    let other = KeyPair::generate().unwrap().serialize_pem();
    place.write("s.key", other);
    assert!(
        complaint().contains("s.key: does not belong to the certificate in"),
        "{}",
        complaint()
    );
    place.write("s.key", key.replace("PRIVATE", "ENCRYPTED PRIVATE"));
    assert!(
        complaint().contains("is protected by a password"),
        "{}",
        complaint()
    );
    for (bytes, words) in [
        ("", "s.crt: is empty"),
        ("hello", "s.crt: has no certificate"),
        (&key, "s.crt: has no certificate"),
        ("-----BEGIN CERTIFICATE-----\n", "s.crt: is truncated"),
    ] {
        place.write("s.crt", bytes);
        assert!(complaint().contains(words), "{}", complaint());
    }
    fs::remove_file(place.path("s.crt").unwrap()).unwrap();
    assert!(
        complaint().contains("s.crt: cannot be read: no such file"),
        "{}",
        complaint()
    );
    fs::create_dir(place.path("s.crt").unwrap()).unwrap();
    assert!(complaint().contains("s.crt: is a directory"), "{}", complaint());
}

#[test]
fn what_belongs_together_is_given_together() {
    let place = Place::new();
    let complaint = |change: &dyn Fn(&mut ServerOptions)| {
        let mut options = place.strict_server();
        change(&mut options);
        options.validate().err().unwrap_or_default()
    };
    assert_eq!(complaint(&|_| {}), "");
    assert!(complaint(&|options| options.key_file = None).contains("cert-file needs key-file"));
    assert!(complaint(&|options| options.cert_file = None).contains("key-file needs cert-file"));
    let without_authority = |options: &mut ServerOptions| {
        options.trusted_ca_file = None;
        options.client_cert_auth = true;
    };
    assert!(complaint(&without_authority).contains("client-cert-auth needs trusted-ca-file"));
}
