//! Name constraints (RFC 5280, 4.2.1.10) for the names that webpki cannot compare: e-mail addresses, URIs, and wildcards
//! with one label behind them. A stand-in lacks exactly these names. The rules are Go's, and a name or constraint that is
//! not plainly well-formed is a violation.

use std::net::IpAddr;

use x509_parser::oid_registry::{OID_X509_EXT_NAME_CONSTRAINTS, OID_X509_EXT_SUBJECT_ALT_NAME};
use x509_parser::prelude::X509Certificate;

use crate::der::{self, Element, SEQUENCE};

const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;

fn is_checked_here(name: &Element<'_>) -> bool {
    match (name.tag, name.content) {
        (EMAIL | URI, _) => true,
        (DNS, [b'*', b'.', rest @ ..]) => !rest.contains(&b'.'),
        _ => false,
    }
}

/// The value of subjectAltName without the names that this module checks. `None` if it has none of them.
pub(super) fn names_for_webpki(value: &[u8]) -> Option<Vec<u8>> {
    let names = Element::of(value)?.children()?;
    let others: Vec<&[u8]> = names
        .iter()
        .filter(|name| !is_checked_here(name))
        .map(|name| name.raw)
        .collect();
    (others.len() < names.len()).then(|| der::join(SEQUENCE, &others))
}

pub(super) fn has_constraints(authority: &X509Certificate<'_>) -> bool {
    authority
        .iter_extensions()
        .any(|extension| extension.oid == OID_X509_EXT_NAME_CONSTRAINTS)
}

/// Whether the constraints of `authority` allow those names of `certificate` that this module checks.
pub(super) fn allow(authority: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let check = || {
        let Some(constraints) = authority
            .get_extension_unique(&OID_X509_EXT_NAME_CONSTRAINTS)
            .ok()?
        else {
            return Some(true);
        };
        let Some(names) = certificate
            .get_extension_unique(&OID_X509_EXT_SUBJECT_ALT_NAME)
            .ok()?
        else {
            return Some(true);
        };
        let lists = Element::of(constraints.value)?.children()?;
        let lists = lists.iter().map(|list| Some((list.tag, bases(*list)?)));
        let lists: Vec<_> = lists.collect::<Option<_>>()?;
        let names = Element::of(names.value)?.children()?;
        let names: Vec<_> = names.into_iter().filter(is_checked_here).collect();
        Some(lists.iter().all(|(list, bases)| {
            names.len() * bases.len() <= COMPARISONS_MAX
                && names
                    .iter()
                    .all(|name| satisfies(*name, *list, bases) == Some(true))
        }))
    };
    check() == Some(true)
}

/// Limit of names times constraints. It bounds the time of a handshake.
const COMPARISONS_MAX: usize = 250_000;

/// The names in a list of subtrees.
fn bases(list: Element<'_>) -> Option<Vec<Element<'_>>> {
    let subtrees = list.children()?;
    subtrees
        .iter()
        .map(|subtree| Element::of(subtree.content))
        .collect()
}

/// `None` if the name or a constraint of its kind is malformed.
fn satisfies(name: Element<'_>, list: u8, bases: &[Element<'_>]) -> Option<bool> {
    let text = |element: &Element<'_>| String::from_utf8(element.content.to_vec()).ok();
    let (mut is_constrained, mut is_found) = (false, false);
    for base in bases.iter().filter(|base| base.tag == name.tag) {
        is_constrained = true;
        is_found |= matches(name.tag, &text(&name)?, &text(base)?, list == EXCLUDED)?;
    }
    match list {
        PERMITTED => Some(is_found || !is_constrained),
        EXCLUDED => Some(!is_found),
        _ => None,
    }
}

fn matches(kind: u8, name: &str, base: &str, is_excluded: bool) -> Option<bool> {
    match kind {
        EMAIL => {
            let (user, domain) = mailbox(name)?;
            if !base.contains('@') {
                return is_within(domain, base);
            }
            let (only_user, only_domain) = mailbox(base)?;
            Some(user == only_user && domain.eq_ignore_ascii_case(only_domain))
        }
        URI => {
            let uri: http::Uri = name.parse().ok()?;
            let host = uri.scheme().and(uri.host());
            is_within(host.filter(|host| host.parse::<IpAddr>().is_err())?, base)
        }
        _ => {
            let parent = name.strip_prefix("*.")?;
            // All hosts of the wildcard must be permitted, and none may be excluded.
            let is_one_of_them = base
                .split_once('.')
                .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent));
            let are_all_within = is_within(parent, base.strip_prefix('.').unwrap_or(base))?;
            Some(are_all_within || (is_excluded && is_one_of_them))
        }
    }
}

/// The user and the domain of an address. Quoted users have several spellings, and are not accepted.
fn mailbox(address: &str) -> Option<(&str, &str)> {
    let (user, domain) = address.split_once('@')?;
    (!user.is_empty() && !user.contains(['"', '\\']) && is_domain(domain)).then_some((user, domain))
}

/// Whether `domain` is `base` or below it. With a leading dot, `base` stands only for what is below it.
fn is_within(domain: &str, base: &str) -> Option<bool> {
    let (domain, base) = (domain.to_ascii_lowercase(), base.to_ascii_lowercase());
    let parent = base.strip_prefix('.').unwrap_or(&base);
    let is_sound = is_domain(&domain) && (base.is_empty() || is_domain(parent));
    is_sound.then(|| base.is_empty() || domain == base || domain.ends_with(&format!(".{parent}")))
}

fn is_domain(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    text.split('.')
        .all(|label| !label.is_empty() && label.bytes().all(is_allowed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_with_constraints_by_whole_labels() {
        // The last two columns: the result for a permitted and for an excluded subtree.
        let (yes, no) = (Some(true), Some(false));
        for (kind, name, base, permitted, excluded) in [
            (EMAIL, "a@Example.org", "example.ORG", yes, yes),
            (EMAIL, "a@b.example.org", ".example.org", yes, yes),
            (EMAIL, "a@example.org", ".example.org", no, no),
            (EMAIL, "a@badexample.org", "example.org", no, no),
            (EMAIL, "a@example.org", "a@EXAMPLE.org", yes, yes),
            (EMAIL, "A@example.org", "a@example.org", no, no),
            (EMAIL, "a@example.org", "", yes, yes),
            (EMAIL, "\"a\"@example.org", "a@example.org", None, None),
            (EMAIL, "a@evil.org@example.org", "example.org", None, None),
            (EMAIL, "a@example.org.", "example.org", None, None),
            (URI, "spiffe://example.org/a", "example.org", yes, yes),
            (URI, "https://a.example.org:1/", ".example.org", yes, yes),
            (
                URI,
                "https://example.org@evil.org/example.org",
                "example.org",
                no,
                no,
            ),
            (URI, "https://10.0.0.1/", "example.org", None, None),
            (URI, "example.org", "example.org", None, None),
            (URI, "https://example.org/", "https://example.org", None, None),
            (DNS, "*.store", "store", yes, yes),
            (DNS, "*.store", ".store", yes, yes),
            (DNS, "*.store", "a.store", no, yes),
            (DNS, "*.store", "ore", no, no),
            (DNS, "*.", "store", None, None),
        ] {
            let results = [false, true].map(|is_excluded| matches(kind, name, base, is_excluded));
            assert_eq!(results, [permitted, excluded], "{name} and {base}");
        }
    }
}
