//! Names the keys and signatures that are weak or not supported, and says how to replace them.
//!
//! The cryptography provider refuses them without a reason. This module only supplies the words.

use std::ops::RangeInclusive;

use x509_parser::asn1_rs::{FromDer, Oid};
use x509_parser::prelude::X509Certificate;

use crate::certificate::is_self_issued;
use crate::der::{Element, INTEGER, OCTET_STRING, SEQUENCE, Signed, without_leading_zeros};
use crate::provider;

/// Allowed sizes of RSA keys, in bits.
pub(crate) const RSA_BITS: RangeInclusive<usize> = 2048..=8192;

const RSA: &str = "1.2.840.113549.1.1.1";
const RSA_PSS: &str = "1.2.840.113549.1.1.10";
const ECDSA: &str = "1.2.840.10045.2.1";
const ED25519: &str = "1.3.101.112";

/// Why the key of a certificate cannot be used. The text follows the certificate's name.
pub(crate) fn trouble_of_public_key(certificate: &X509Certificate<'_>) -> Option<String> {
    let info = certificate.public_key();
    let key = &info.subject_public_key.data[..];
    let algorithm = Element::of(info.raw)?.children()?.first()?.children()?;
    let trouble = match dotted(*algorithm.first()?)?.as_str() {
        RSA => of_modulus(*Element::of(key)?.children()?.first()?),
        ECDSA if matches!(key, [2 | 3, ..]) => Some(unsupported("an ECDSA key in compressed form")),
        _ => of_algorithm(&algorithm),
    };
    trouble.map(with_new_key)
}

/// Why a private key in PKCS#8, PKCS#1 or SEC1 cannot be used. The text follows the name of the file.
pub(crate) fn trouble_of_private_key(der: &[u8]) -> Option<String> {
    let of_pkcs1 = |der| match Element::of(der)?.children()?[..] {
        [version, ..] if version.content == [1] => Some(unsupported("an RSA key with more than two primes")),
        [_, modulus, ..] => of_modulus(modulus),
        _ => None,
    };
    let trouble = match Element::of(der)?.children()?[..] {
        [_, algorithm, key, ..] if algorithm.tag == SEQUENCE => {
            let algorithm = algorithm.children()?;
            match dotted(*algorithm.first()?)?.as_str() {
                RSA => of_pkcs1(key.content),
                _ => of_algorithm(&algorithm),
            }
        }
        [_, modulus, ..] if modulus.tag == INTEGER => of_pkcs1(der),
        [_, key, curve, ..] if key.tag == OCTET_STRING => of_curve(Element::of(curve.content)?),
        _ => None,
    };
    trouble.map(with_new_key)
}

/// Why the authority's signature on a certificate cannot be accepted. The text follows the certificate's name. `path` is
/// the certificate's file as a word of a shell command. Nobody checks the signature of a self-signed certificate.
pub(crate) fn trouble_of_signature(certificate: &X509Certificate<'_>, path: &str) -> Option<String> {
    let algorithm = Signed::of(certificate.as_raw())?.algorithm;
    let mut supported = provider().signature_verification_algorithms.all.iter();
    if is_self_issued(certificate)
        || supported.any(|known| known.signature_alg_id().as_ref() == algorithm.content)
    {
        return None;
    }
    let what = match dotted(*algorithm.children()?.first()?)?.as_str() {
        "1.2.840.113549.1.1.4" => weak("MD5"),
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" | "1.2.840.10040.4.3" | "1.3.14.3.2.29" => weak("SHA-1"),
        "1.2.840.113549.1.1.14" | "1.2.840.10045.4.3.1" => unsupported("SHA-224"),
        RSA_PSS => unsupported("RSA-PSS with a salt of another length than its hash, or with a short hash"),
        other => unsupported(&format!("the algorithm {other}")),
    };
    Some(format!(
        "is signed with {what}; sign it again with `openssl x509 -x509toreq -in {path} -signkey ITS_KEY -copy_extensions copy \
         | openssl x509 -req -CA CA_FILE -CAkey CA_KEY -copy_extensions copy -sha256 -days 365 -out {path}.new`"
    ))
}

fn of_modulus(modulus: Element<'_>) -> Option<String> {
    let modulus = without_leading_zeros(modulus.content);
    let bits = modulus.len() * 8 - modulus.first()?.leading_zeros() as usize;
    let key = format!("an RSA key with {bits} bits");
    if bits < *RSA_BITS.start() {
        return Some(weak(&key));
    }
    (bits > *RSA_BITS.end()).then(|| format!("{key}, and the limit is {}", RSA_BITS.end()))
}

/// `algorithm` is the identifier of a key that is not RSA, followed by its parameters.
fn of_algorithm(algorithm: &[Element<'_>]) -> Option<String> {
    Some(match dotted(*algorithm.first()?)?.as_str() {
        ED25519 => return None,
        ECDSA => return of_curve(*algorithm.get(1)?),
        RSA_PSS => unsupported("a key of the type RSA-PSS"),
        "1.2.840.10040.4.1" => weak("a DSA key"),
        "1.3.101.113" => unsupported("an Ed448 key"),
        other => unsupported(&format!("a key of the type {other}")),
    })
}

fn of_curve(curve: Element<'_>) -> Option<String> {
    Some(match dotted(curve).as_deref() {
        // P-256, P-384 and P-521.
        Some("1.2.840.10045.3.1.7" | "1.3.132.0.34" | "1.3.132.0.35") => return None,
        Some("1.2.840.10045.3.1.1") => weak("an ECDSA key on P-192"),
        Some("1.3.132.0.33") => weak("an ECDSA key on P-224"),
        Some("1.3.132.0.10") => unsupported("an ECDSA key on secp256k1"),
        Some(other) if other.starts_with("1.3.36.3.3.2.8.") => {
            unsupported("an ECDSA key on a Brainpool curve")
        }
        Some(other) => unsupported(&format!("an ECDSA key on the curve {other}")),
        None => unsupported("an ECDSA key with explicit curve parameters"),
    })
}

/// An object identifier as text. `None` also for one that is too long for a message.
fn dotted(element: Element<'_>) -> Option<String> {
    let (_, oid) = Oid::from_der(element.raw).ok()?;
    (element.content.len() <= 32).then(|| oid.to_id_string())
}

fn weak(what: &str) -> String {
    format!("{what}, which is weak")
}

fn unsupported(what: &str) -> String {
    format!("{what}, which is not supported")
}

fn with_new_key(what: String) -> String {
    format!(
        "has {what}; create another key with `openssl genrsa -out NEW_KEY 3072`, and a certificate for it with `openssl x509 \
         -x509toreq -in CERT -signkey NEW_KEY -copy_extensions copy | openssl x509 -req -CA CA_FILE -CAkey CA_KEY \
         -copy_extensions copy -sha256 -days 365 -out NEW_CERT`"
    )
}
