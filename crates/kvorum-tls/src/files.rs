//! Reads certificates, keys and revocation lists in common formats: DER, or PEM with any line ends and an optional byte
//! order mark. A certificate chain can be in any order.

use std::path::Path;
use std::sync::Arc;

use encoding_rs::UTF_8;
use kvorum_model::shell;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};

use crate::certificate::parse;
use crate::der::{self, Element, INTEGER, SEQUENCE};
use crate::strength::{trouble_of_private_key, trouble_of_public_key};
use crate::trust::List;

/// Maximum file size. A system's list of authorities has about 250 KB.
const BYTES_MAX: u64 = 16 << 20;

/// A file, and the setting that contains its path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct File<'a> {
    pub(crate) setting: &'static str,
    pub(crate) path: &'a Path,
}

impl File<'_> {
    /// An error message about this file.
    pub(crate) fn complaint(&self, why: impl std::fmt::Display) -> String {
        format!("{} {}: {why}", self.setting, self.path.display())
    }

    /// The path as one word of a shell command.
    pub(crate) fn shell_word(&self) -> String {
        shell::word(&self.path.to_string_lossy())
    }

    /// The content of the file. A file with only white space is an error.
    pub(crate) fn raw(&self) -> Result<Vec<u8>, String> {
        let unreadable = |error: std::io::Error| {
            let text = error.to_string();
            let words = text.split(" (os error").next().unwrap_or_default();
            self.complaint(format!("cannot be read: {}", words.to_lowercase()))
        };
        let found = std::fs::metadata(self.path).map_err(unreadable)?;
        if found.is_dir() {
            return Err(self.complaint("is a directory"));
        }
        if found.len() > BYTES_MAX {
            return Err(self.complaint(format!("is larger than {} MiB", BYTES_MAX >> 20)));
        }
        let bytes = std::fs::read(self.path).map_err(unreadable)?;
        match bytes.iter().all(u8::is_ascii_whitespace) {
            true => Err(self.complaint("is empty")),
            false => Ok(bytes),
        }
    }

    /// The content of the file as DER, or as UTF-8 with PEM.
    pub(crate) fn read(&self) -> Result<Vec<u8>, String> {
        let bytes = self.raw()?;
        if !is_der(&bytes) {
            // The text between blocks may have any encoding. Within a block, a malformed character is not base64.
            let (text, ..) = UTF_8.decode(&bytes);
            return Ok(text.into_owned().into_bytes());
        }
        if is_pkcs12(&bytes) {
            // openssl empties its output before it reads its input, so no advice may name one file for both.
            let path = self.shell_word();
            return Err(self.complaint(format!(
                "is a PKCS#12 file; convert it with `openssl pkcs12 -nodes -in {path} -out {path}.pem`, and use that file"
            )));
        }
        Ok(bytes)
    }

    /// All certificates, at least one.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let found = self.objects("CERTIFICATE", CertificateDer::from)?;
        match found.is_empty() {
            true => Err(self.complaint("has no certificate (`-----BEGIN CERTIFICATE-----`)")),
            false => Ok(found),
        }
    }

    /// All revocation lists, at least one.
    pub(crate) fn revocations(&self) -> Result<Vec<List>, String> {
        let found = self.objects("X509 CRL", CertificateRevocationListDer::from)?;
        match found.is_empty() {
            true => Err(self.complaint("has no revocation list (`-----BEGIN X509 CRL-----`)")),
            false => found
                .iter()
                .map(|list| List::read(list).map_err(|why| self.complaint(why)))
                .collect(),
        }
    }

    fn objects<T: PemObject>(&self, label: &str, from_der: impl Fn(Vec<u8>) -> T) -> Result<Vec<T>, String> {
        let bytes = self.read()?;
        if is_der(&bytes) {
            let elements = der::split(&bytes).or_else(|| der::split(bytes.trim_ascii_end()));
            let elements = elements
                .ok_or_else(|| self.complaint("is damaged or truncated: it is neither DER nor PEM"))?;
            return Ok(elements
                .iter()
                .map(|element| from_der(element.raw.to_vec()))
                .collect());
        }
        let bytes = with_plain_label(&bytes, label);
        T::pem_slice_iter(&bytes)
            .collect::<Result<_, _>>()
            .map_err(|error| {
                self.complaint(match error {
                    pem::Error::MissingSectionEnd { .. } => "is truncated: its last part has no end",
                    pem::Error::IllegalSectionStart { .. } => {
                        "is damaged: a line that begins with `-----` is not complete"
                    }
                    _ => "is damaged: the text between two `-----` lines is not base64",
                })
            })
    }

    /// The first private key. Its content decides its form, whatever its label says.
    fn private_key(&self) -> Result<PrivateKeyDer<'static>, String> {
        let bytes = self.read()?;
        let der = match is_der(&bytes) {
            true => Some(bytes.clone()),
            false => PrivateKeyDer::from_pem_slice(&with_plain_label(&bytes, "PRIVATE KEY"))
                .ok()
                .map(|key| key.secret_der().to_vec()),
        };
        der.and_then(|der| PrivateKeyDer::try_from(der).ok()).ok_or_else(|| {
            let (text, path) = (String::from_utf8_lossy(&bytes), self.shell_word());
            self.complaint(if text.contains("ENCRYPTED") {
                format!(
                    "is protected by a password; write a copy without it with `openssl pkey -in {path} -out {path}.new`, \
                     and use that file"
                )
            } else if text.contains("OPENSSH PRIVATE KEY") {
                "has a key of SSH; use the key that the certificate was created for".to_owned()
            } else {
                "has no private key (`-----BEGIN PRIVATE KEY-----`)".to_owned()
            })
        })
    }

    /// The private key, ready to sign.
    pub(crate) fn signing_key(&self, provider: &CryptoProvider) -> Result<Arc<dyn SigningKey>, String> {
        let key = self.private_key()?;
        if let Some(trouble) = trouble_of_private_key(key.secret_der()) {
            return Err(self.complaint(trouble));
        }
        provider.key_provider.load_private_key(key).map_err(|_| {
            let path = self.shell_word();
            self.complaint(format!(
                "has a damaged private key; `openssl pkey -in {path} -check -noout` tells more"
            ))
        })
    }
}

/// A certificate with its key and its chain.
pub(crate) fn key_pair(
    certificate: File<'_>,
    key: File<'_>,
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, String> {
    let mut chain = certificate.certificates()?;
    let signing = key.signing_key(provider)?;
    let public = signing.public_key();
    let is_of_key = |der: &CertificateDer<'_>| {
        parse(der).is_some_and(|parsed| public.as_deref() == Some(parsed.public_key().raw))
    };
    let Some(at) = chain.iter().position(is_of_key) else {
        return Err(
            match chain
                .iter()
                .find_map(|der| parse(der))
                .as_ref()
                .map(trouble_of_public_key)
            {
                None => certificate.complaint("has no certificate that can be read"),
                Some(Some(trouble)) => certificate.complaint(trouble),
                Some(None) => key.complaint(format!(
                    "does not belong to the certificate in {}",
                    certificate.path.display()
                )),
            },
        );
    };
    // The certificate that matches the key goes first.
    chain[..=at].rotate_right(1);
    Ok(Arc::new(CertifiedKey::new(chain, signing.clone())))
}

/// Text before the first block of PEM can begin with `0`, as DER does.
pub(crate) fn is_der(bytes: &[u8]) -> bool {
    const BEGIN: &[u8] = b"-----BEGIN ";
    bytes.first() == Some(&SEQUENCE) && !bytes.windows(BEGIN.len()).any(|part| part == BEGIN)
}

/// A PKCS#12 file is a sequence that begins with the version 3.
fn is_pkcs12(bytes: &[u8]) -> bool {
    Element::of(bytes).is_some_and(|file| file.tag == SEQUENCE && file.content.starts_with(&[INTEGER, 1, 3]))
}

/// Replaces each PEM label that ends with `label` by `label`: `ECDSA PRIVATE KEY` by `PRIVATE KEY`, for example. Labels of
/// encrypted keys stay.
fn with_plain_label(pem: &[u8], label: &str) -> Vec<u8> {
    let (text, end) = (String::from_utf8_lossy(pem), format!(" {label}-----"));
    let plain = |line: &str| {
        let start = ["-----BEGIN", "-----END"]
            .into_iter()
            .find(|start| line.starts_with(start));
        match start.filter(|_| line.trim_end().ends_with(&end) && !line.contains("ENCRYPTED")) {
            Some(start) => format!("{start}{end}\n"),
            None => line.to_owned(),
        }
    };
    text.split_inclusive(['\r', '\n'])
        .map(plain)
        .collect::<String>()
        .into_bytes()
}
