//! Stand-ins for certificates that Go accepts and webpki, which follows the rules of the public web, does not.
//!
//! A stand-in is a copy of a certificate without the detail that webpki rejects. webpki checks the stand-in, with one
//! change: [`OnOriginals`] checks each signature on the bytes that the authority signed. So names, dates, path lengths,
//! usages and signatures are still checked by the library. [`of`] has the complete list of the differences.
//!
//! Invariant: a stand-in has the subject, issuer, key and expiry of its original.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::oid_registry::{
    OID_X509_EXT_CERTIFICATE_POLICIES, OID_X509_EXT_INHIBIT_ANY_POLICY, OID_X509_EXT_POLICY_CONSTRAINTS,
    OID_X509_EXT_POLICY_MAPPINGS,
};
use x509_parser::prelude::{ParsedExtension, X509Certificate, X509Extension, X509Version};

use super::constraints;
use crate::der::{self, Element, OCTET_STRING, SEQUENCE, Signed};

const VERSION: u8 = 0xa0;
const VERSION_3: &[u8] = &[VERSION, 3, 2, 1, 2];
const ISSUER_ID: u8 = 0x81;
const SUBJECT_ID: u8 = 0x82;
const EXTENSIONS: u8 = 0xa3;
const START_OF_1970: &[u8] = b"\x17\x0d700101000000Z";

/// What decides about a stand-in, besides the certificate.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Context {
    /// The certificate is that of the other side of the connection, not of an authority.
    pub(super) is_leaf: bool,
    /// An authority may have name constraints.
    pub(super) has_constraints: bool,
    /// A certificate of the chain requires an explicit policy. Otherwise every set of policies is valid (RFC 5280, 6.1).
    pub(super) requires_policy: bool,
}

/// The stand-in of a certificate. `None` if it needs none, or is malformed: webpki then gets the original.
pub(super) fn of(certificate: &X509Certificate<'_>, context: Context) -> Option<CertificateDer<'static>> {
    let changes: Vec<Change> = certificate
        .iter_extensions()
        .map(|extension| change(extension, context))
        .collect();
    let is_needed = certificate.version() != X509Version::V3
        || certificate.issuer_uid.is_some()
        || certificate.subject_uid.is_some()
        || starts_before_1970(certificate)
        || changes.iter().any(|change| !matches!(change, Change::Keep));
    if !is_needed {
        return None;
    }
    // Only version 3 has extensions, and none twice.
    let is_old = [X509Version::V1, X509Version::V2].contains(&certificate.version());
    let is_sound = certificate.version() == X509Version::V3 || (is_old && changes.is_empty());
    certificate.extensions_map().ok().filter(|_| is_sound)?;
    rewrite(certificate, &changes)
}

/// A stand-in without extensions, for the check of a handshake's signature. That check reads only the key.
pub(super) fn for_key(certificate: &X509Certificate<'_>) -> Option<CertificateDer<'static>> {
    let changes: Vec<Change> = certificate.iter_extensions().map(|_| Change::Remove).collect();
    rewrite(certificate, &changes)
}

/// What a stand-in does with an extension.
enum Change {
    Keep,
    Remove,
    /// The new value.
    Replace(Vec<u8>),
}

fn change(extension: &X509Extension<'_>, context: Context) -> Change {
    let policies = [
        OID_X509_EXT_CERTIFICATE_POLICIES,
        OID_X509_EXT_POLICY_MAPPINGS,
        OID_X509_EXT_POLICY_CONSTRAINTS,
        OID_X509_EXT_INHIBIT_ANY_POLICY,
    ];
    match extension.parsed_extension() {
        ParsedExtension::BasicConstraints(constraints) if constraints.ca && context.is_leaf => Change::Remove,
        ParsedExtension::ExtendedKeyUsage(usage) if usage.any => Change::Remove,
        ParsedExtension::SubjectAlternativeName(_) if context.has_constraints => {
            constraints::names_for_webpki(extension.value).map_or(Change::Keep, Change::Replace)
        }
        _ if extension.critical && policies.contains(&extension.oid) && !context.requires_policy => {
            Change::Remove
        }
        _ => Change::Keep,
    }
}

/// Go programs that set no start of the validity write the year 1.
fn starts_before_1970(certificate: &X509Certificate<'_>) -> bool {
    certificate.validity().not_before.timestamp() < 0
}

/// Writes a certificate as version 3, without unique identifiers, and with one change for each extension.
fn rewrite(certificate: &X509Certificate<'_>, changes: &[Change]) -> Option<CertificateDer<'static>> {
    let signed = Signed::of(certificate.as_raw())?;
    let fields = signed.body.children()?;
    let fields = &fields[usize::from(fields.first()?.tag == VERSION)..];
    let [
        serial,
        algorithm,
        issuer,
        validity,
        subject,
        key,
        ref optional @ ..,
    ] = *fields
    else {
        return None;
    };
    let validity = match validity.children()?[..] {
        [_, end] if starts_before_1970(certificate) => der::join(SEQUENCE, &[START_OF_1970, end.raw]),
        _ => validity.raw.to_vec(),
    };
    let ids = optional
        .iter()
        .take_while(|field| matches!(field.tag, ISSUER_ID | SUBJECT_ID));
    let extensions = match optional[ids.count()..] {
        [] => Vec::new(),
        [extensions] if extensions.tag == EXTENSIONS => Element::of(extensions.content)?.children()?,
        _ => return None,
    };
    if extensions.len() != changes.len() {
        return None;
    }
    let mut kept = Vec::new();
    for (extension, change) in extensions.into_iter().zip(changes) {
        match change {
            Change::Keep => kept.extend(extension.raw),
            Change::Remove => {}
            Change::Replace(value) => {
                let oid = *extension.children()?.first()?;
                kept.extend(der::join(
                    SEQUENCE,
                    &[oid.raw, &der::join(OCTET_STRING, &[value])],
                ));
            }
        }
    }
    let extensions = der::join(EXTENSIONS, &[&der::join(SEQUENCE, &[&kept])]);
    let body = der::join(
        SEQUENCE,
        &[
            VERSION_3,
            serial.raw,
            algorithm.raw,
            issuer.raw,
            &validity,
            subject.raw,
            key.raw,
            &extensions,
        ],
    );
    Some(der::join(SEQUENCE, &[&body, signed.algorithm.raw, signed.signature.raw]).into())
}

/// A signature algorithm that checks the original's body when it is asked for the body of a stand-in.
#[derive(Debug)]
pub(super) struct OnOriginals<'a> {
    pub(super) algorithm: &'static dyn SignatureVerificationAlgorithm,
    /// For each certificate of the chain: the body that webpki has, and the original body.
    pub(super) bodies: &'a [(&'a [u8], &'a [u8])],
}

impl SignatureVerificationAlgorithm for OnOriginals<'_> {
    fn verify_signature(&self, key: &[u8], body: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        // Two certificates can have the same stand-in. A genuine one must not pass for a forged one beside it.
        let mut originals = self
            .bodies
            .iter()
            .filter(|(given, _)| *given == body)
            .map(|(_, original)| *original);
        match originals.next() {
            Some(original) if originals.all(|other| other == original) => {
                self.algorithm.verify_signature(key, original, signature)
            }
            _ => Err(InvalidSignature),
        }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
