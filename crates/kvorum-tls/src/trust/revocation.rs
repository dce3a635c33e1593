//! Revocation lists. Every list of a file counts, whatever distribution point or dates it has. A list only ever refuses
//! the serial numbers in it: an authority without a list has revoked nothing.

use std::collections::BTreeSet;

use x509_parser::prelude::{CertificateRevocationList, FromDer, ParsedExtension, X509Certificate};

use crate::certificate::parse;
use crate::der::{Element, INTEGER, SEQUENCE, Signed, without_leading_zeros};

const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const EXTENSIONS: u8 = 0xa0;
/// The OID of the extension that marks a list of additions to another list.
const DELTA: &str = "2.5.29.27";

#[derive(Debug)]
pub(crate) struct List {
    der: Vec<u8>,
    issuer: Vec<u8>,
    /// When it was signed, in seconds since 1970.
    made: i64,
    /// It has serial numbers of other authorities than its issuer.
    is_indirect: bool,
    serials: BTreeSet<Vec<u8>>,
}

impl List {
    /// # Errors
    /// A text that follows the name of the file.
    pub(crate) fn read(der: &[u8]) -> Result<List, String> {
        let damaged = || "has a revocation list that is damaged, or is not a revocation list".to_owned();
        let (_, parsed) = CertificateRevocationList::from_der(der).map_err(|_| damaged())?;
        let mut is_indirect = false;
        for extension in parsed.extensions() {
            match (extension.parsed_extension(), extension.oid.to_id_string()) {
                (ParsedExtension::IssuingDistributionPoint(point), _) => is_indirect |= point.indirect_crl,
                (ParsedExtension::CRLNumber(_) | ParsedExtension::AuthorityKeyIdentifier(_), _) => {}
                (_, oid) if extension.critical && oid != DELTA => {
                    return Err(format!(
                        "has a revocation list with the unknown critical extension {oid}"
                    ));
                }
                _ => {}
            }
        }
        Ok(List {
            der: der.to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            made: parsed.last_update().timestamp(),
            is_indirect,
            serials: serials(der).ok_or_else(damaged)?,
        })
    }

    /// Whether the list revokes `certificate`. `authorities` are those that are trusted or in the certificate's chain.
    pub(super) fn revokes<'a>(
        &self,
        certificate: &X509Certificate<'_>,
        authorities: impl Iterator<Item = &'a [u8]>,
    ) -> bool {
        if !self
            .serials
            .contains(without_leading_zeros(certificate.raw_serial()))
        {
            return false;
        }
        // Serial numbers are unique only for one authority, and authorities can have the same name.
        match self.signer(authorities) {
            _ if self.is_indirect => true,
            Some(signer) => {
                Signed::of(certificate.as_raw()).is_some_and(|signed| signed.is_by(signer.public_key().raw))
            }
            // The signer is no longer trusted, or its signature is weak or damaged. In doubt the certificate is refused.
            None => {
                self.issuer == certificate.issuer().as_raw()
                    && certificate.validity().not_before.timestamp() <= self.made
            }
        }
    }

    fn signer<'a>(&self, authorities: impl Iterator<Item = &'a [u8]>) -> Option<X509Certificate<'a>> {
        let signed = Signed::of(&self.der)?;
        authorities.filter_map(parse).find(|authority| {
            authority.subject().as_raw() == self.issuer && signed.is_by(authority.public_key().raw)
        })
    }
}

/// The serial numbers of a list. `None` if the entries are damaged: a revocation must not be skipped.
fn serials(der: &[u8]) -> Option<BTreeSet<Vec<u8>>> {
    let fields = Signed::of(der)?.body.children()?;
    // The version, the signature algorithm and the issuer come first. A list of version 1 has no field for the version.
    let rest = fields.get(usize::from(fields.first()?.tag == INTEGER) + 2..)?;
    let is_other = |field: &&Element<'_>| matches!(field.tag, UTC_TIME | GENERALIZED_TIME | EXTENSIONS);
    let entries = match rest.iter().filter(|field| !is_other(field)).collect::<Vec<_>>()[..] {
        [] => Vec::new(),
        [entries] if entries.tag == SEQUENCE => entries.children()?,
        _ => return None,
    };
    let serials = entries
        .iter()
        .map(|entry| Some(without_leading_zeros(entry.children()?.first()?.content).to_vec()));
    serials.collect()
}
