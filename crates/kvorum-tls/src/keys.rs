//! Reads the keys that sign tokens, from the same file formats as TLS keys.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::sign::SigningKey;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::public_key::RSAPublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::files::{File, is_der};
use crate::provider;
use crate::strength::RSA_BITS;

/// The type of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// RSA, with either padding.
    Rsa,
    /// ECDSA on P-256.
    P256,
    /// ECDSA on P-384.
    P384,
    /// Ed25519.
    Ed25519,
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyKind::Rsa => "an RSA key",
            KeyKind::P256 => "a P-256 key",
            KeyKind::P384 => "a P-384 key",
            KeyKind::Ed25519 => "an Ed25519 key",
        })
    }
}

/// A public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    /// The type of the key.
    pub kind: KeyKind,
    /// RSA: `RSAPublicKey` of RFC 8017 in DER; ECDSA: the uncompressed point; Ed25519: its 32 bytes.
    pub bytes: Vec<u8>,
}

impl PublicKey {
    fn from_der(der: &[u8]) -> Result<Self, String> {
        if let Ok((_, info)) = SubjectPublicKeyInfo::from_der(der) {
            return PublicKey::from_info(&info);
        }
        match X509Certificate::from_der(der) {
            Ok((_, certificate)) => PublicKey::from_info(certificate.public_key()),
            Err(_) => PublicKey::rsa(der),
        }
    }

    fn from_info(info: &SubjectPublicKeyInfo<'_>) -> Result<Self, String> {
        let bytes = &info.subject_public_key.data[..];
        let algorithm = &info.algorithm.algorithm;
        let curve = info.algorithm.parameters.as_ref();
        let curve = curve.and_then(|curve| curve.as_oid().ok());
        let is_ec = *algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY;
        let (kind, length) = match curve {
            _ if *algorithm == OID_PKCS1_RSAENCRYPTION => return PublicKey::rsa(bytes),
            _ if *algorithm == OID_SIG_ED25519 => (KeyKind::Ed25519, 32),
            Some(curve) if is_ec && curve == OID_EC_P256 => (KeyKind::P256, 65),
            Some(curve) if is_ec && curve == OID_NIST_EC_P384 => (KeyKind::P384, 97),
            _ => return Err("has a key of another kind than RSA, P-256, P-384 and Ed25519".to_owned()),
        };
        if bytes.len() != length {
            return Err(format!("has {kind} in compressed form, which is not supported"));
        }
        Ok(PublicKey {
            kind,
            bytes: bytes.to_vec(),
        })
    }

    fn rsa(der: &[u8]) -> Result<Self, String> {
        let bits = RSAPublicKey::from_der(der).map_or(0, |(_, key)| key.key_size());
        match bits {
            0 => Err("has no public key".to_owned()),
            bits if !RSA_BITS.contains(&bits) => Err(format!(
                "has an RSA key with {bits} bits; it must have {} to {}",
                RSA_BITS.start(),
                RSA_BITS.end()
            )),
            _ => Ok(PublicKey {
                kind: KeyKind::Rsa,
                bytes: der.to_vec(),
            }),
        }
    }
}

/// Reads a public key, or the public key of a certificate. `setting` names the file in error messages.
///
/// # Errors
/// One line that names the file and says what to do.
pub fn public_key(setting: &'static str, path: &Path) -> Result<PublicKey, String> {
    let file = File { setting, path };
    let bytes = file.read()?;
    let is_public = |part: &Pem| part.label.ends_with("PUBLIC KEY") || part.label == "CERTIFICATE";
    let der = match is_der(&bytes) {
        true => bytes,
        false => {
            // Unlike the parser of the other files, this one does not know CR as a line end.
            let text = String::from_utf8_lossy(&bytes).replace('\r', "\n");
            let mut parts = Pem::iter_from_buffer(text.as_bytes()).map_while(Result::ok);
            let part = parts.find(is_public).ok_or_else(|| {
                file.complaint(
                    "has no public key (`-----BEGIN PUBLIC KEY-----`); `openssl pkey -in PRIVATE_KEY -pubout` prints it",
                )
            });
            part?.contents
        }
    };
    PublicKey::from_der(&der).map_err(|why| file.complaint(why))
}

/// Reads a private key. Also returns its public key.
///
/// # Errors
/// As [`public_key`].
pub fn private_key(setting: &'static str, path: &Path) -> Result<(Arc<dyn SigningKey>, PublicKey), String> {
    let file = File { setting, path };
    let key = file.signing_key(&provider())?;
    let public = key.public_key().ok_or_else(|| "has no public key".to_owned());
    let public = public.and_then(|info| PublicKey::from_der(&info));
    let public = public.map_err(|why| file.complaint(why))?;
    Ok((key, public))
}

/// Reads a secret: all bytes of the file, including a line end.
///
/// # Errors
/// As [`public_key`].
pub fn secret(setting: &'static str, path: &Path) -> Result<Vec<u8>, String> {
    File { setting, path }.raw()
}
