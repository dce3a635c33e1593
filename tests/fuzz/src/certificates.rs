//! Certificate chains and revocation lists. An input is the signed part of one, and the target signs it: otherwise nearly
//! all inputs would end at the signature.

use std::sync::LazyLock;

use aws_lc_rs::signature::Ed25519KeyPair;
use kvorum_tls::fuzzing::accepts;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CustomExtension, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyIdMethod, KeyPair, NameConstraints,
    RevokedCertParams, SanType, SerialNumber, SigningKey, date_time_ymd,
};
use x509_parser::prelude::{ASN1Time, CertificateRevocationList, FromDer, GeneralName, X509Certificate};

use crate::Target;

pub(crate) const TARGETS: &[Target] = &[
    Target {
        name: "certificate-chain",
        examples: chain_examples,
        check: chain,
        rounds: 2000,
    },
    Target {
        name: "revocation-list",
        examples: list_examples,
        check: list,
        rounds: 1000,
    },
];

/// A day in 2027.
const NOW: u64 = 1_800_000_000;
const SERIAL: u64 = 7;

/// Ed25519 signs without randomness, so the examples are the same in each run.
fn key(seed: u8) -> KeyPair {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap();
    KeyPair::try_from(pair.to_pkcs8v1().unwrap().as_ref()).unwrap()
}

fn named(name: &str, is_authority: bool) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(SerialNumber::from(SERIAL));
    params.not_after = date_time_ymd(2030, 1, 1);
    if is_authority {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![
                GeneralSubtree::Rfc822Name("a.org".into()),
                GeneralSubtree::DnsName("store".into()),
            ],
            excluded_subtrees: vec![GeneralSubtree::DnsName("a.b.store".into())],
        });
    }
    params
}

/// A client with names that only our own code compares with constraints.
fn client() -> CertificateParams {
    let mut params = named("client", false);
    params.subject_alt_names = vec![
        SanType::DnsName("*.store".try_into().unwrap()),
        SanType::DnsName("a.store".try_into().unwrap()),
        SanType::Rfc822Name("me@a.org".try_into().unwrap()),
        SanType::URI("spiffe://a.org/me".try_into().unwrap()),
    ];
    params
}

struct World {
    root: Issuer<'static, KeyPair>,
    forger: KeyPair,
    trusted: Vec<u8>,
    /// A client of the root.
    client: Vec<u8>,
    /// A client of the intermediate authority that is among the examples.
    below: Vec<u8>,
}

static WORLD: LazyLock<World> = LazyLock::new(|| {
    let root = Issuer::new(named("root", true), key(1));
    let signed_by = |issuer| client().signed_by(&key(3), issuer).unwrap().der().to_vec();
    World {
        trusted: named("root", true).self_signed(&key(1)).unwrap().der().to_vec(),
        client: signed_by(&root),
        below: signed_by(&Issuer::new(named("intermediate", true), key(2))),
        forger: key(4),
        root,
    }
});

fn sequence(content: &[u8]) -> Vec<u8> {
    let length = (content.len() as u32).to_be_bytes();
    let length = &length[length.iter().take_while(|byte| **byte == 0).count().min(3)..];
    match *length {
        [short @ ..0x80] => [&[0x30, short], content].concat(),
        _ => [&[0x30, 0x80 | length.len() as u8], length, content].concat(),
    }
}

/// The inverse of [`sequence`].
fn content(sequence: &[u8]) -> Vec<u8> {
    sequence[2 + usize::from(sequence[1].saturating_sub(0x80))..].to_vec()
}

fn sign(fields: &[u8], key: &KeyPair) -> Vec<u8> {
    const ED25519_AND_HEAD_OF_SIGNATURE: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70\x03\x41\0";
    let body = sequence(fields);
    sequence(&[&body, ED25519_AND_HEAD_OF_SIGNATURE, &key.sign(&body).unwrap()].concat())
}

fn chain_examples() -> Vec<Vec<u8>> {
    let fields = |params: CertificateParams| {
        let certificate = params.signed_by(&key(2), &WORLD.root).unwrap();
        content(
            X509Certificate::from_der(certificate.der())
                .unwrap()
                .1
                .tbs_certificate
                .as_ref(),
        )
    };
    let mut unusual = client();
    let mut policies =
        CustomExtension::from_oid_content(&[2, 5, 29, 32], vec![0x30, 6, 0x30, 4, 6, 2, 42, 3]);
    policies.set_criticality(true);
    unusual.custom_extensions.push(policies);
    unusual.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    unusual.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
    unusual.not_before = date_time_ymd(1960, 1, 1);
    // Without extensions, and without its first field, a certificate has version 1.
    let version_1 = fields(named("client", false))[5..].to_vec();
    vec![
        fields(client()),
        fields(unusual),
        version_1,
        fields(named("intermediate", true)),
    ]
}

/// Uses the input as a client's certificate, as an intermediate authority and as a trusted one. A forged twin is never
/// accepted, and an accepted certificate is valid now and within the root's constraints.
fn chain(input: &[u8]) -> bool {
    let World {
        root,
        forger,
        trusted,
        below,
        ..
    } = &*WORLD;
    let (genuine, forged) = (sign(input, root.key()), sign(input, forger));
    let is_accepted = |chain: &[&[u8]]| accepts(trusted, None, chain, NOW) == Some(true);
    assert!(!is_accepted(&[&forged, &genuine]) && !is_accepted(&[below, &forged]));
    accepts(&genuine, None, &[below], NOW);
    let (as_client, as_authority) = (is_accepted(&[&genuine]), is_accepted(&[below, &genuine]));
    if !as_client && !as_authority {
        return false;
    }
    let (_, parsed) = X509Certificate::from_der(&genuine).unwrap();
    assert!(
        parsed
            .validity()
            .is_valid_at(ASN1Time::from_timestamp(NOW as i64).unwrap())
    );
    assert!(parsed.is_ca() || !as_authority);
    let names = parsed.subject_alternative_name().ok().flatten();
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        let is_permitted = match name {
            GeneralName::RFC822Name(name) => ["@a.org", ".a.org"]
                .iter()
                .any(|end| name.to_lowercase().ends_with(end)),
            GeneralName::DNSName(name) => format!(".{name}").to_lowercase().ends_with(".store"),
            _ => true,
        };
        assert!(is_permitted, "{name}");
    }
    true
}

fn list_examples() -> Vec<Vec<u8>> {
    let revoked = |serial: u64| RevokedCertParams {
        serial_number: SerialNumber::from(serial),
        revocation_time: date_time_ymd(2026, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2026, 1, 1),
        next_update: date_time_ymd(2026, 2, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked(1), revoked(SERIAL)],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let list = list.signed_by(&WORLD.root).unwrap();
    vec![content(
        CertificateRevocationList::from_der(list.der())
            .unwrap()
            .1
            .tbs_cert_list
            .as_ref(),
    )]
}

/// A list of the root that has the client's serial number refuses the client, unless the list is refused.
fn list(input: &[u8]) -> bool {
    let World {
        root,
        trusted,
        client,
        ..
    } = &*WORLD;
    let list = sign(input, root.key());
    let Some(is_accepted) = accepts(trusted, Some(&list), &[client], NOW) else {
        return false;
    };
    let (_, parsed) = CertificateRevocationList::from_der(&list).unwrap();
    let is_of_root =
        parsed.issuer().as_raw() == X509Certificate::from_der(trusted).unwrap().1.subject().as_raw();
    let has_client = parsed
        .iter_revoked_certificates()
        .any(|entry| entry.raw_serial() == [SERIAL as u8]);
    assert!(!(is_of_root && has_client && is_accepted));
    true
}
