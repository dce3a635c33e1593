//! Reads names, usage and validity of certificates.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate, X509Version};

use crate::files::File;
use crate::strength::trouble_of_signature;

/// Longest name of a certificate in a message, in characters. The other side of a connection chooses the name.
const SHOWN_NAME_MAX: usize = 64;

/// `None` unless `der` is exactly one certificate.
pub(crate) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, parsed) = X509Certificate::from_der(der).ok()?;
    rest.is_empty().then_some(parsed)
}

/// The last common name of the subject, which is the most specific one. `None` if it is missing or not text.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    last_common_name(&parse(certificate)?)
}

fn last_common_name(certificate: &X509Certificate<'_>) -> Option<String> {
    text(certificate.subject().iter_common_name().last()?.attr_value())
}

/// Decodes the string types of names.
fn text(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::NumericString | Tag::VisibleString => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        // Tools write Latin-1 into this type.
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = value.data.as_chunks() else {
                return None;
            };
            let units: Vec<u16> = units.iter().copied().map(u16::from_be_bytes).collect();
            String::from_utf16(units.strip_suffix(&[0]).unwrap_or(&units)).ok()
        }
        Tag::UniversalString => match value.data.as_chunks() {
            (units, []) => units
                .iter()
                .map(|unit| char::from_u32(u32::from_be_bytes(*unit)))
                .collect(),
            _ => None,
        },
        _ => None,
    }
}

/// The name of a certificate for a message, in quotes.
pub(crate) fn shown_name(certificate: &X509Certificate<'_>) -> String {
    let name = last_common_name(certificate).unwrap_or_else(|| certificate.subject().to_string());
    let name: String = name.chars().take(SHOWN_NAME_MAX).collect();
    format!("`{}`", name.escape_debug())
}

/// Whether the certificate may sign others. Versions 1 and 2 cannot state that, so all of them may.
pub(crate) fn is_authority(certificate: &X509Certificate<'_>) -> bool {
    let usage = certificate.key_usage().ok().flatten();
    (certificate.is_ca() || certificate.version() != X509Version::V3)
        && usage.is_none_or(|usage| usage.value.flags == 0 || usage.value.key_cert_sign())
}

pub(crate) fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Client,
    Server,
}

impl Purpose {
    /// A certificate without extended key usage allows both.
    pub(crate) fn is_allowed_by(self, certificate: &X509Certificate<'_>) -> bool {
        match (certificate.extended_key_usage(), self) {
            (Ok(None), _) => true,
            (Ok(Some(usage)), Purpose::Client) => usage.value.any || usage.value.client_auth,
            (Ok(Some(usage)), Purpose::Server) => usage.value.any || usage.value.server_auth,
            (Err(_), _) => false,
        }
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Purpose::Client => "clients",
            Purpose::Server => "servers",
        })
    }
}

pub(crate) fn is_for_servers(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_some_and(|parsed| Purpose::Server.is_allowed_by(&parsed))
}

pub(crate) fn is_for_clients(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_some_and(|parsed| Purpose::Client.is_allowed_by(&parsed))
}

/// The hosts in a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hosts {
    /// IP addresses.
    pub addresses: Vec<IpAddr>,
    /// DNS names. `*.` stands for any first label.
    pub names: Vec<String>,
}

impl Hosts {
    /// Reads the hosts of this certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Hosts {
        let mut hosts = Hosts::default();
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
            return hosts;
        };
        let names = parsed.subject_alternative_name().ok().flatten();
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::DNSName(name) => hosts.names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => {
                    let four = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                    let address = four.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                    hosts.addresses.extend(address);
                }
                _ => {}
            }
        }
        hosts
    }

    /// Whether `host`, a name or an IP address, is one of these.
    pub(crate) fn contains(&self, host: &str) -> bool {
        if let Ok(address) = host.parse() {
            return self.addresses.contains(&address);
        }
        let host = host.strip_suffix('.').unwrap_or(host);
        let parent = host.split_once('.').map(|(_, parent)| parent);
        self.names.iter().any(|name| {
            let wildcard = name.strip_prefix("*.").zip(parent);
            name.eq_ignore_ascii_case(host)
                || wildcard.is_some_and(|(rest, parent)| rest.eq_ignore_ascii_case(parent))
        })
    }

    /// The error for a certificate with these hosts, where `expected` is needed.
    pub(crate) fn mismatch(self, expected: &ServerName<'_>) -> Error {
        let addresses = self.addresses.iter().map(ToString::to_string);
        let names = self.names.iter().map(|name| name.escape_debug().to_string());
        let (expected, presented) = (expected.to_owned(), names.chain(addresses).collect());
        CertificateError::NotValidForNameContext { expected, presented }.into()
    }
}

/// A server's name as text. An IPv6 address has its usual short form.
pub(crate) fn host_text(name: &ServerName<'_>) -> String {
    match name {
        ServerName::IpAddress(address) => IpAddr::from(*address).to_string(),
        name => name.to_str().into_owned(),
    }
}

/// Why the other side will reject this certificate of `file`, whatever it is used for. The text follows the file's name.
pub(crate) fn trouble_of_own(certificate: &CertificateDer<'_>, file: File<'_>) -> Option<String> {
    let parsed = parse(certificate)?;
    let trouble = Validity::from(&parsed).trouble_at(seconds(UnixTime::now()));
    trouble.or_else(|| trouble_of_signature(&parsed, &file.shell_word()))
}

/// Why clients will reject this server certificate. The text follows the certificate's name.
pub(crate) fn trouble_of_server(certificate: &CertificateDer<'_>, file: File<'_>) -> Option<String> {
    if !is_for_servers(certificate) {
        return Some("is a client's certificate, not a server's".to_owned());
    }
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let names = parsed.subject_alternative_name().ok().flatten();
    if names.is_none_or(|names| names.value.general_names.is_empty()) {
        return Some("names no host (subjectAltName)".to_owned());
    }
    trouble_of_own(certificate, file)
}

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    from: i64,
    to: i64,
}

impl From<&X509Certificate<'_>> for Validity {
    fn from(certificate: &X509Certificate<'_>) -> Validity {
        let validity = certificate.validity();
        Validity {
            from: validity.not_before.timestamp(),
            to: validity.not_after.timestamp(),
        }
    }
}

impl Validity {
    /// `None` if the certificate cannot be read.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Validity> {
        parse(certificate).as_ref().map(Validity::from)
    }

    /// Fails as a handshake does if the certificate is not valid at `time`.
    pub(crate) fn check(self, time: UnixTime) -> Result<(), CertificateError> {
        let unix = |date: i64| UnixTime::since_unix_epoch(Duration::from_secs(date.try_into().unwrap_or(0)));
        let (not_before, not_after) = (unix(self.from), unix(self.to));
        match seconds(time) {
            now if now > self.to => Err(CertificateError::ExpiredContext { time, not_after }),
            now if now < self.from => Err(CertificateError::NotValidYetContext { time, not_before }),
            _ => Ok(()),
        }
    }

    /// Why the certificate is not valid at `now`. The text follows the certificate's name.
    pub(crate) fn trouble_at(self, now: i64) -> Option<String> {
        if now > self.to {
            return Some(format!("expired on {}", Date(self.to)));
        }
        (now < self.from).then(|| format!("is not valid before {}", Date(self.from)))
    }

    /// The end of the validity period.
    pub(crate) fn end(self) -> Date {
        Date(self.to)
    }
}

/// Seconds since 1970.
pub(crate) fn seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Seconds since 1970, displayed as date and time in UTC.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Date(pub(crate) i64);

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match ASN1Time::from_timestamp(self.0) {
            Ok(time) => {
                let time = time.to_datetime();
                let (date, clock) = (time.date(), time.time());
                let (hour, minute) = (clock.hour(), clock.minute());
                write!(f, "{date} {hour:02}:{minute:02} UTC")
            }
            Err(_) => write!(f, "second {}", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_in_each_string_type() {
        let read = |tag, bytes: &[u8]| text(&Any::from_tag_and_data(tag, bytes));
        for (tag, bytes) in [
            (Tag::Utf8String, "zoë".as_bytes()),
            (Tag::T61String, b"zo\xeb"),
            (Tag::BmpString, b"\0z\0o\0\xeb"),
            (Tag::BmpString, b"\0z\0o\0\xeb\0\0"),
            (Tag::UniversalString, b"\0\0\0z\0\0\0o\0\0\0\xeb"),
        ] {
            assert_eq!(read(tag, bytes).as_deref(), Some("zoë"), "{tag}");
        }
        assert_eq!(read(Tag::BmpString, b"\0r\0o\0o\0t\0"), None);
        assert_eq!(read(Tag::OctetString, b"root"), None);
    }

    #[test]
    fn wildcard_stands_for_exactly_one_label() {
        let hosts = Hosts {
            addresses: vec![IpAddr::from([10, 0, 0, 1])],
            names: [
                "*.store",
                "A.example",
                "*",
                "*.",
                "x*.example",
                "10.0.0.2",
                "*.0.0.3",
            ]
            .map(str::to_owned)
            .into(),
        };
        for host in ["pod-0.store", "POD.Store.", "*.store", "a.example", "10.0.0.1"] {
            assert!(hosts.contains(host), "{host}");
        }
        for host in [
            "store",
            "store.",
            "a.b.store",
            "a.restore",
            "a.store.org",
            "xy.example",
            "10.0.0.2",
            "10.0.0.3",
        ] {
            assert!(!hosts.contains(host), "{host}");
        }
    }

    #[test]
    fn dates_are_for_people() {
        let day = Validity {
            from: 1_700_000_000,
            to: 1_700_086_400,
        };
        assert_eq!(day.trouble_at(1_700_000_001), None);
        assert_eq!(
            day.trouble_at(1_700_086_401).as_deref(),
            Some("expired on 2023-11-15 22:13 UTC")
        );
        assert_eq!(
            day.trouble_at(0).as_deref(),
            Some("is not valid before 2023-11-14 22:13 UTC")
        );
    }
}
