//! Certificates that webpki alone would refuse, each beside its forged twins; revocation lists; resumed sessions.

#![allow(clippy::disallowed_methods, reason = "certificates are valid for a time")]

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvorum_tls::{ClientOptions, HTTP_2, PeerOptions, PeerTls, ServerOptions, ServerTls, Version, keys};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CustomExtension,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, RevokedCertParams, SerialNumber, SigningKey,
};
use rustls::HandshakeKind;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_parser::asn1_rs::{Any, FromDer};

use crate::handshakes::{DAY, Place, refused, shake, shake_by};

const OTHER_AUTHORITY: &str = "another CA of the same name";

/// The elements inside a DER element.
fn children(der: &[u8]) -> Vec<Vec<u8>> {
    let (mut bytes, mut children) = (Any::from_der(der).unwrap().1.data, Vec::new());
    while let Ok((rest, _)) = Any::from_der(bytes) {
        children.push(bytes[..bytes.len() - rest.len()].to_vec());
        bytes = rest;
    }
    children
}

fn element(tag: u8, children: &[Vec<u8>]) -> Vec<u8> {
    let content = children.concat();
    let head = match u16::try_from(content.len()).unwrap().to_be_bytes() {
        [0, short @ ..0x80] => vec![tag, short],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [head, content].concat()
}

type Fields = Vec<Vec<u8>>;

impl Place {
    fn der(&self, name: &str) -> Vec<u8> {
        let bytes = std::fs::read(self.path(name).unwrap()).unwrap();
        CertificateDer::from_pem_slice(&bytes).map_or(bytes, |der| der.to_vec())
    }

    /// The certificate in a file with other fields. Its signature is that of `signer`, or else the old one.
    fn edited(&self, name: &str, signer: Option<&Place>, edit: impl Fn(&mut Fields)) -> Vec<u8> {
        let mut parts = children(&self.der(name));
        let mut fields = children(&parts[0]);
        edit(&mut fields);
        parts[0] = element(0x30, &fields);
        if let Some(signer) = signer {
            parts[2] = element(3, &[vec![0], signer.authority.key().sign(&parts[0]).unwrap()]);
        }
        element(0x30, &parts)
    }

    /// A revocation list in DER, signed an hour ago.
    fn list(&self, serial: u64) -> Vec<u8> {
        let made = SystemTime::now() - DAY / 24;
        let list = CertificateRevocationListParams {
            this_update: made.into(),
            next_update: (made + DAY).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: SerialNumber::from(serial),
                revocation_time: made.into(),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.authority).unwrap().der().to_vec()
    }
}

fn critical_policy(params: &mut CertificateParams) {
    let mut policies =
        CustomExtension::from_oid_content(&[2, 5, 29, 32], vec![0x30, 6, 0x30, 4, 6, 2, 42, 3]);
    policies.set_criticality(true);
    params.custom_extensions.push(policies);
}

/// What makes a certificate unusual: a change of its parameters, and one of its fields.
type Exception = (&'static str, fn(&mut CertificateParams), fn(&mut Fields));

const EXCEPTIONS: &[Exception] = &[
    (
        "CA:TRUE",
        |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
        |_| {},
    ),
    (
        "any usage",
        |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any],
        |_| {},
    ),
    ("critical policy", critical_policy, |_| {}),
    (
        "valid since the year 1",
        |params| params.not_before = rcgen::date_time_ymd(1, 1, 1),
        |_| {},
    ),
    (
        "unique identifier",
        |_| {},
        |fields| fields.insert(7, vec![0x82, 2, 0, 7]),
    ),
    ("version 1", |_| {}, |fields| *fields = fields[1..7].to_vec()),
    (
        "version 2",
        |_| {},
        |fields| *fields = [&[vec![0xa0, 3, 2, 1, 1]], &fields[1..7]].concat(),
    ),
];

#[test]
fn unusual_certificates_are_accepted_and_their_forged_twins_are_not() {
    let (place, forger) = (Place::new(), Place::new());
    for (name, params, fields) in EXCEPTIONS {
        // A server's certificate needs an extension for its host.
        let sides: &[&str] = if name.starts_with("version") {
            &["c"]
        } else {
            &["c", "s"]
        };
        for (side, max_version) in sides
            .iter()
            .flat_map(|side| [(side, Version::Tls12), (side, Version::Tls13)])
        {
            let file = format!("{side}.crt");
            let outcome = |certificate: &[u8]| {
                place.write(&file, certificate);
                let server = ServerTls::open(ServerOptions {
                    max_version,
                    ..place.strict_server()
                });
                shake(&server.unwrap(), &place.named_client("c"), "h").map(drop)
            };
            place.sign(side, &["h"], params);
            let [genuine, other_signer] =
                [&place, &forger].map(|signer| place.edited(&file, Some(signer), fields));
            assert_eq!(outcome(&genuine), Ok(()), "{name} on {side}");
            let other_subject = place.edited(&file, None, |fields| {
                let subject = fields.iter_mut().find(|field| field.ends_with(b"alice")).unwrap();
                *subject.last_mut().unwrap() = b'x';
            });
            for twin in [other_signer, other_subject] {
                let why = outcome(&twin).unwrap_err();
                assert!(why.contains(OTHER_AUTHORITY), "{name} on {side}: {why}");
            }
            place.sign(side, &["h"], |_| {});
        }
    }
}

#[test]
fn unusual_certificates_still_need_their_key_and_their_dates() {
    let place = Place::new();
    let (other_key, _) = keys::private_key("key", &place.path("s.key").unwrap()).unwrap();
    for (name, params, fields) in EXCEPTIONS {
        for max_version in [Version::Tls12, Version::Tls13] {
            let server = ServerTls::open(ServerOptions {
                max_version,
                ..place.strict_server()
            })
            .unwrap();
            let present = |key| {
                let certificate = place.edited("c.crt", Some(&place), fields);
                let mut client = (*place.client().config(HTTP_2).unwrap()).clone();
                let pair = CertifiedKey::new(vec![certificate.into()], key);
                client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
                shake_by(&server, Arc::new(client), "h").unwrap_err()
            };
            place.sign("c", &["h"], params);
            assert!(present(other_key.clone()).contains(OTHER_AUTHORITY), "{name}");
            place.sign("c", &["h"], |expired| {
                params(expired);
                expired.not_after = (SystemTime::now() - DAY).into();
            });
            let (key, _) = keys::private_key("key", &place.path("c.key").unwrap()).unwrap();
            assert!(present(key).contains("expired on"), "{name}");
        }
    }
}

/// The stand-in of the forged certificate is the genuine one, byte for byte.
#[test]
fn signature_covers_the_extensions_that_a_stand_in_leaves_out() {
    let place = Place::new();
    let genuine = place.der("c.crt");
    let forged = place.edited("c.crt", None, |fields| {
        let mut extensions = children(&children(&fields[7])[0]);
        extensions.push(b"\x30\x0c\x06\x03\x55\x1d\x13\x04\x05\x30\x03\x01\x01\xff".to_vec());
        fields[7] = element(0xa3, &[element(0x30, &extensions)]);
    });
    let server = ServerTls::open(place.strict_server()).unwrap();
    for chain in [forged.clone(), [forged, genuine].concat()] {
        place.write("c.crt", chain);
        refused(&server, &place.named_client("c"), "h", OTHER_AUTHORITY);
    }
}

#[test]
fn version_1_with_extensions_is_refused() {
    let place = Place::new();
    place.write(
        "c.crt",
        place.edited("c.crt", Some(&place), |fields| drop(fields.remove(0))),
    );
    let server = ServerTls::open(place.strict_server()).unwrap();
    refused(&server, &place.named_client("c"), "h", "UnsupportedCertVersion");
}

#[test]
fn trusted_certificate_admits_only_itself() {
    let (place, forger) = (Place::new(), Place::new());
    place.write("ca.crt", [place.der("s.crt"), place.der("c.crt")].concat());
    let server = ServerTls::open(place.strict_server()).unwrap();
    shake(&server, &place.named_client("c"), "h").unwrap();
    refused(&server, &place.named_client("c"), "other", "not for other");
    place.write("c.crt", place.edited("c.crt", Some(&forger), |_| {}));
    refused(&server, &place.named_client("c"), "h", "unknown authority");
    place.write("s.crt", place.edited("s.crt", Some(&forger), |_| {}));
    refused(
        &ServerTls::open(place.server()).unwrap(),
        &place.client(),
        "h",
        "unknown authority",
    );
}

#[test]
fn list_without_a_known_signer_refuses_only_what_it_can_have_meant() {
    let (place, former) = (Place::new(), Place::new());
    let open = |list: &[u8]| {
        place.write("list", list);
        ServerTls::open(ServerOptions {
            client_crl_file: place.path("list"),
            ..place.strict_server()
        })
    };
    let client = place.named_client("c");
    let mut damaged = place.list(7);
    *damaged.last_mut().unwrap() ^= 1;
    refused(&open(&damaged).unwrap(), &client, "h", "was revoked");
    shake(&open(&former.list(8)).unwrap(), &client, "h").unwrap();
    // This certificate begins after the lists were signed. Only its own authority can have revoked it in advance.
    place.sign("c", &["h"], |params| {
        params.serial_number = Some(SerialNumber::from(7));
        params.not_before = (SystemTime::now() - DAY / 48).into();
    });
    shake(&open(&former.list(7)).unwrap(), &client, "h").unwrap();
    refused(&open(&place.list(7)).unwrap(), &client, "h", "was revoked");
    place.write("list", place.list(7));
    let hidden_entries = place.edited("list", Some(&place), |fields| fields[5][0] = 0x10);
    for unreadable in [
        &damaged[..damaged.len() - 1],
        &place.der("c.crt"),
        &hidden_entries,
    ] {
        assert!(open(unreadable).unwrap_err().contains("damaged"));
    }
}

#[test]
fn member_does_not_call_a_revoked_member() {
    let place = Place::new();
    place.write("list", place.list(7));
    let open = |name: &str, crl_file| {
        let options = PeerOptions {
            cert_file: place.path(&format!("{name}.crt")),
            key_file: place.path(&format!("{name}.key")),
            trusted_ca_file: place.path("ca.crt"),
            crl_file,
            ..PeerOptions::default()
        };
        PeerTls::open(&options, &ServerOptions::default(), false).unwrap()
    };
    let (member, revoked) = (open("s", place.path("list")), open("c", None));
    shake_by(member.port(), member.calls(), "h").unwrap();
    let why = shake_by(revoked.port(), member.calls(), "c.example").unwrap_err();
    assert_eq!(why, "the certificate was revoked");
}

/// Whether sessions were resumed before the certificate of `side` expired. Fails if one is resumed after that.
fn resumes_until_expiry(side: &str, max_version: Version, lifetime: Duration) -> bool {
    let place = Place::new();
    let end = SystemTime::now() + lifetime;
    place.sign(side, &["h"], |params| params.not_after = end.into());
    let server = ServerTls::open(ServerOptions {
        max_version,
        ..place.strict_server()
    })
    .unwrap();
    let Ok(client) = place.named_client("c").config(HTTP_2) else {
        return false;
    };
    let kind = || shake_by(&server, client.clone(), "h").map(|(client, _)| client.handshake_kind().unwrap());
    // The last tickets come from a resumed session, in which the server saw no certificate.
    let kinds = [kind(), kind(), kind(), kind()];
    if SystemTime::now() >= end {
        return false;
    }
    assert_eq!(kinds[0], Ok(HandshakeKind::Full));
    assert_eq!(kinds[3], Ok(HandshakeKind::Resumed));
    while SystemTime::now() <= end + Duration::from_secs(1) {
        std::thread::sleep(Duration::from_millis(50));
    }
    let why = kind().expect_err("the session outlived its certificate");
    assert!(why.contains("the certificate expired on"), "{why}");
    true
}

#[test]
fn session_does_not_outlive_a_certificate() {
    std::thread::scope(|scope| {
        for side in ["c", "s"] {
            for version in [Version::Tls12, Version::Tls13] {
                // A slow machine needs a longer life for the first handshakes.
                let mut lifetimes = [1, 4, 16, 64].map(Duration::from_secs).into_iter();
                scope.spawn(move || {
                    assert!(lifetimes.any(|lifetime| resumes_until_expiry(side, version, lifetime)))
                });
            }
        }
    });
}

#[test]
fn advice_for_a_protected_key_writes_another_file() {
    let place = Place::new();
    place.write(
        "alice's key",
        place.read("c.key").replace("PRIVATE", "ENCRYPTED PRIVATE"),
    );
    let client = ClientOptions {
        key_file: place.path("alice's key"),
        ..place.named_client("c")
    };
    let why = client.config(HTTP_2).unwrap_err();
    let word = format!("\"{}\"", place.path("alice's key").unwrap().display());
    assert!(
        why.contains(&format!("`openssl pkey -in {word} -out {word}.new`")),
        "{why}"
    );
}
