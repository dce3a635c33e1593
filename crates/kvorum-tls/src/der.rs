//! Splits DER into its elements and joins them, for the parts of certificates that no library exposes.

use x509_parser::asn1_rs::{Any, FromDer};

use crate::provider;

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const OCTET_STRING: u8 = 0x04;
/// Also the first byte of each DER file.
pub(crate) const SEQUENCE: u8 = 0x30;

/// One element of DER.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Element<'a> {
    pub(crate) tag: u8,
    pub(crate) content: &'a [u8],
    /// Tag, length and content.
    pub(crate) raw: &'a [u8],
}

impl<'a> Element<'a> {
    /// `None` unless `bytes` is exactly one element.
    pub(crate) fn of(bytes: &'a [u8]) -> Option<Element<'a>> {
        let (element, rest) = Element::first(bytes)?;
        rest.is_empty().then_some(element)
    }

    fn first(bytes: &'a [u8]) -> Option<(Element<'a>, &'a [u8])> {
        /// The low bits of a tag that continues in the next bytes. X.509 has no such tag.
        const LONG_TAG: u8 = 0x1f;
        let tag = *bytes.first().filter(|tag| *tag & LONG_TAG != LONG_TAG)?;
        let (rest, any) = Any::from_der(bytes).ok()?;
        let (content, raw) = (any.data, &bytes[..bytes.len() - rest.len()]);
        Some((Element { tag, content, raw }, rest))
    }

    /// The elements inside this one.
    pub(crate) fn children(self) -> Option<Vec<Element<'a>>> {
        split(self.content)
    }
}

/// `None` unless `bytes` consists of whole elements.
pub(crate) fn split(mut bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut elements = Vec::new();
    while !bytes.is_empty() {
        let (element, rest) = Element::first(bytes)?;
        elements.push(element);
        bytes = rest;
    }
    Some(elements)
}

/// An element whose content is `parts`, one after the other.
pub(crate) fn join(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = content.len().to_be_bytes();
    let length = without_leading_zeros(&length);
    let head = match *length {
        [] => vec![tag, 0],
        [short @ ..0x80] => vec![tag, short],
        _ => [&[tag, 0x80 | length.len() as u8], length].concat(),
    };
    [head, content].concat()
}

/// A big-endian number in its shortest form.
pub(crate) fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// The three parts of a certificate or a revocation list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signed<'a> {
    /// The part that the signature covers.
    pub(crate) body: Element<'a>,
    pub(crate) algorithm: Element<'a>,
    pub(crate) signature: Element<'a>,
}

impl<'a> Signed<'a> {
    pub(crate) fn of(bytes: &'a [u8]) -> Option<Signed<'a>> {
        let [body, algorithm, signature] = Element::of(bytes)?.children()?[..] else {
            return None;
        };
        Some(Signed {
            body,
            algorithm,
            signature,
        })
    }

    /// Whether `key`, a SubjectPublicKeyInfo, made the signature with an algorithm that is not weak.
    pub(crate) fn is_by(self, key: &[u8]) -> bool {
        let key = key.into();
        // The first byte of a bit string is the number of its unused bits.
        let (Ok(key), [0, signature @ ..]) =
            (webpki::RawPublicKeyEntity::try_from(&key), self.signature.content)
        else {
            return false;
        };
        let algorithms = provider().signature_verification_algorithms.all.iter();
        algorithms
            .filter(|algorithm| algorithm.signature_alg_id().as_ref() == self.algorithm.content)
            .any(|algorithm| key.verify_signature(*algorithm, self.body.raw, signature).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_element_splits_into_its_content() {
        for length in [0, 1, 127, 128, 255, 256, 65_535, 65_536] {
            let content = vec![7; length];
            let joined = join(OCTET_STRING, &[&content]);
            assert_eq!(Element::of(&joined).unwrap().content, content);
            assert!(Element::of(&joined[..joined.len() - 1]).is_none());
            assert!(Element::of(&[&joined[..], &[5, 0]].concat()).is_none());
        }
    }
}
