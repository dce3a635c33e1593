//! Decides whether the certificate of the other side is trusted, for clients, servers and peers.
//!
//! webpki builds the path to an authority and checks it. This module accepts what Go accepts in addition
//! ([`stand_in`], and certificates that are in the trusted file themselves), and adds the checks that webpki leaves out:
//! the dates and rights of the trusted authority, and [`revocation`]. See docs/internals/adr/0016.

mod constraints;
mod revocation;
mod stand_in;

use std::cell::Cell;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::X509Certificate;

pub(crate) use self::revocation::List;
use self::stand_in::{Context, OnOriginals};
use crate::certificate::{Purpose, Validity, is_authority, is_self_issued, parse, seconds, shown_name};
use crate::der::Signed;
use crate::files::File;
use crate::provider;
use crate::strength::{trouble_of_public_key, trouble_of_signature};

/// Trusted certificates, and revocation lists.
#[derive(Debug)]
pub(crate) struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    /// One for each of `certificates`.
    anchors: Vec<TrustAnchor<'static>>,
    lists: Vec<List>,
}

/// A certificate that the other side sent.
struct Link<'a> {
    original: X509Certificate<'a>,
    /// What webpki gets: the original or its stand-in.
    given: CertificateDer<'a>,
}

impl Trust {
    /// Leaves out the certificates that cannot be read.
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>, lists: Vec<List>) -> Trust {
        let with_anchor = |certificate: CertificateDer<'static>| {
            let stand_in = stand_in::of(&parse(&certificate)?, Context::default());
            let anchor = webpki::anchor_from_trusted_cert(stand_in.as_ref().unwrap_or(&certificate));
            let anchor = anchor.ok()?.to_owned();
            Some((certificate, anchor))
        };
        let (certificates, anchors) = certificates.into_iter().filter_map(with_anchor).unzip();
        Trust {
            certificates,
            anchors,
            lists,
        }
    }

    /// Reads the files. A certificate with a weak key is an error if the file has no other, and a warning otherwise.
    pub(crate) fn read(trusted: File<'_>, revocations: Option<File<'_>>) -> Result<Trust, String> {
        let certificates = trusted.certificates()?;
        let trust = Trust::new(
            certificates,
            revocations.map_or(Ok(Vec::new()), |file| file.revocations())?,
        );
        let weak = trust.parsed().filter_map(|certificate| {
            let trouble = trouble_of_public_key(&certificate)?;
            Some(trusted.complaint(format!("{} {trouble}", shown_name(&certificate))))
        });
        let mut weak: Vec<String> = weak.collect();
        if weak.len() == trust.certificates.len() {
            return Err(weak
                .pop()
                .unwrap_or_else(|| trusted.complaint("has no certificate that can be used")));
        }
        for complaint in weak {
            tracing::warn!("ignored a trusted certificate: {complaint}");
        }
        Ok(trust)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    pub(crate) fn has_authority(&self) -> bool {
        self.parsed().any(|certificate| is_authority(&certificate))
    }

    /// The names by which a client chooses its certificate.
    pub(crate) fn subjects(&self) -> Vec<DistinguishedName> {
        self.parsed()
            .map(|certificate| certificate.subject().as_raw().to_vec().into())
            .collect()
    }

    fn parsed(&self) -> impl Iterator<Item = X509Certificate<'_>> {
        self.certificates
            .iter()
            .filter_map(|certificate| parse(certificate))
    }

    /// Checks a certificate, except for its hosts. Returns when the first certificate of its path expires, in seconds since
    /// 1970.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<i64, Error> {
        let mut shown = vec![parse(leaf).ok_or(CertificateError::BadEncoding)?];
        shown.extend(intermediates.iter().filter_map(|certificate| parse(certificate)));
        let links = self.links(shown);
        match self.certificates.iter().any(|trusted| trusted == leaf) {
            true => self.verify_listed(&links[0], purpose, now),
            false => self.verify_chain(&links, purpose, now),
        }
    }

    fn links<'a>(&self, shown: Vec<X509Certificate<'a>>) -> Vec<Link<'a>> {
        let requires_policy = |certificate: &X509Certificate<'_>| match certificate.policy_constraints() {
            Ok(found) => found.is_some_and(|found| found.value.require_explicit_policy.is_some()),
            Err(_) => true,
        };
        let context = Context {
            is_leaf: false,
            has_constraints: self
                .anchors
                .iter()
                .any(|anchor| anchor.name_constraints.is_some())
                || shown.iter().any(constraints::has_constraints),
            requires_policy: shown.iter().any(requires_policy),
        };
        let link = |(at, original): (usize, X509Certificate<'a>)| {
            let is_leaf = at == 0;
            let stand_in = stand_in::of(&original, Context { is_leaf, ..context });
            let given = stand_in.unwrap_or_else(|| original.as_raw().into());
            Link { original, given }
        };
        shown.into_iter().enumerate().map(link).collect()
    }

    /// Checks a certificate that is in the trusted file itself. It needs no authority.
    fn verify_listed(&self, leaf: &Link<'_>, purpose: Purpose, now: UnixTime) -> Result<i64, Error> {
        EndEntityCert::try_from(&leaf.given).map_err(|error| translate(error, purpose))?;
        let validity = Validity::from(&leaf.original);
        validity.check(now)?;
        // A client that was given the server's own certificate means this server, whatever usage the certificate states.
        if purpose == Purpose::Client && !purpose.is_allowed_by(&leaf.original) {
            return Err(not_for(purpose));
        }
        self.check_revocation(&leaf.original, &[])?;
        Ok(validity.end().0)
    }

    fn verify_chain(&self, links: &[Link<'_>], purpose: Purpose, now: UnixTime) -> Result<i64, Error> {
        let bodies = links.iter().filter_map(|link| {
            let body = |der| Some(Signed::of(der)?.body.raw);
            body(&link.given).zip(body(link.original.as_raw()))
        });
        let bodies: Vec<_> = bodies.collect();
        let algorithms = provider().signature_verification_algorithms.all.iter();
        let algorithms: Vec<_> = algorithms
            .map(|&algorithm| OnOriginals {
                algorithm,
                bodies: &bodies,
            })
            .collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|each| each as _).collect();

        // webpki tries the next path if this closure rejects one, but cannot pass on its result.
        let verdict = Cell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            let result = self.check_path(path, links, purpose, now);
            let is_accepted = result.is_ok();
            verdict.set(Some(result));
            is_accepted.then_some(()).ok_or(webpki::Error::UnknownIssuer)
        };
        let usage = match purpose {
            Purpose::Client => KeyUsage::client_auth(),
            Purpose::Server => KeyUsage::server_auth(),
        };
        let intermediates: Vec<CertificateDer<'_>> =
            links[1..].iter().map(|link| link.given[..].into()).collect();
        let found = EndEntityCert::try_from(&links[0].given).and_then(|leaf| {
            leaf.verify_for_usage(
                &algorithms,
                &self.anchors,
                &intermediates,
                now,
                usage,
                None,
                Some(&check_path),
            )
            .map(drop)
        });
        match (found, verdict.take()) {
            (Ok(()), verdict) => verdict.expect("webpki accepts only a path that was checked"),
            (Err(_), Some(Err(error))) => Err(error),
            (Err(error), _) => Err(self
                .weakness(&error, links)
                .unwrap_or_else(|| translate(error, purpose))),
        }
    }

    /// The checks that webpki leaves out, for a path whose signatures are valid.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        links: &[Link<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<i64, Error> {
        let at = self
            .anchors
            .iter()
            .position(|anchor| std::ptr::eq(anchor, path.anchor()));
        let anchor = at
            .and_then(|at| parse(&self.certificates[at]))
            .expect("each anchor has a readable certificate");
        let mut chain = vec![&links[0].original];
        for intermediate in path.intermediate_certificates() {
            let link = links[1..].iter().find(|link| link.given == intermediate.der());
            chain.push(&link.expect("webpki has no other certificates").original);
        }
        chain.push(&anchor);
        for (at, authority) in chain.iter().enumerate().skip(1) {
            if let Some(trouble) = trouble_of_authority(authority, &chain[..at], purpose, now) {
                return Err(refused(format!("its CA {} {trouble}", shown_name(authority))));
            }
        }
        // The list of a root may have the root's own serial number: it then means another certificate.
        let revocable = &chain[..chain.len() - usize::from(is_self_issued(&anchor))];
        revocable
            .iter()
            .try_for_each(|certificate| self.check_revocation(certificate, &chain[1..]))?;
        Ok(chain
            .iter()
            .map(|certificate| Validity::from(*certificate).end().0)
            .fold(i64::MAX, i64::min))
    }

    fn check_revocation(
        &self,
        certificate: &X509Certificate<'_>,
        path: &[&X509Certificate<'_>],
    ) -> Result<(), Error> {
        let authorities = || {
            let trusted = self.certificates.iter().map(|trusted| &trusted[..]);
            path.iter().map(|authority| authority.as_raw()).chain(trusted)
        };
        match self
            .lists
            .iter()
            .any(|list| list.revokes(certificate, authorities()))
        {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(()),
        }
    }

    /// The weak key or signature that made a signature check fail, if there is one.
    fn weakness(&self, error: &webpki::Error, links: &[Link<'_>]) -> Option<Error> {
        use webpki::Error::*;
        let (InvalidSignatureForPublicKey
        | UnsupportedSignatureAlgorithmContext(_)
        | UnsupportedSignatureAlgorithmForPublicKeyContext(_)) = error
        else {
            return None;
        };
        let shown = || links.iter().map(|link| &link.original);
        let is_issuer =
            |trusted: &X509Certificate<'_>| shown().any(|link| link.issuer() == trusted.subject());
        let issuers: Vec<_> = self.parsed().filter(is_issuer).collect();
        let named = |certificate, trouble| refused(format!("{} {trouble}", shown_name(certificate)));
        let mut keys = shown().chain(&issuers);
        keys.find_map(|certificate| Some(named(certificate, trouble_of_public_key(certificate)?)))
            .or_else(|| {
                shown().find_map(|certificate| {
                    Some(named(certificate, trouble_of_signature(certificate, "FILE")?))
                })
            })
    }
}

/// Why `authority` cannot vouch for the certificates `below` it. The text follows the authority's name.
fn trouble_of_authority(
    authority: &X509Certificate<'_>,
    below: &[&X509Certificate<'_>],
    purpose: Purpose,
    now: UnixTime,
) -> Option<String> {
    let constraints = authority.basic_constraints().ok().flatten();
    let intermediates_max = constraints.and_then(|found| found.value.path_len_constraint);
    let trouble = if !is_authority(authority) {
        "may not sign certificates: that needs CA:TRUE and, if it has a key usage, keyCertSign"
    } else if intermediates_max.is_some_and(|max| below.len() - 1 > max as usize) {
        "allows fewer intermediate CAs (pathlen)"
    } else if !purpose.is_allowed_by(authority) {
        &format!("is not for {purpose} (extendedKeyUsage)")
    } else if !below
        .iter()
        .all(|certificate| constraints::allow(authority, certificate))
    {
        "may not sign for one of its names (nameConstraints)"
    } else {
        return Validity::from(authority).trouble_at(seconds(now));
    };
    Some(trouble.to_owned())
}

/// The check of a handshake's signature in one version of TLS, as rustls has it.
type SignatureCheck = fn(
    &[u8],
    &CertificateDer<'_>,
    &DigitallySignedStruct,
    &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error>;

/// Checks that the other side has the private key of its certificate.
pub(crate) fn verify_handshake(
    check: SignatureCheck,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let stand_in = EndEntityCert::try_from(certificate)
        .err()
        .and_then(|_| stand_in::for_key(&parse(certificate)?));
    let algorithms = provider().signature_verification_algorithms;
    check(
        message,
        stand_in.as_ref().unwrap_or(certificate),
        signature,
        &algorithms,
    )
    .map_err(|error| {
        let weakness = parse(certificate).and_then(|certificate| {
            let trouble = trouble_of_public_key(&certificate)?;
            Some(refused(format!("{} {trouble}", shown_name(&certificate))))
        });
        weakness.unwrap_or(error)
    })
}

/// The reason for a rejected certificate. The text follows "the certificate is refused".
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Reason(String);

pub(crate) fn refused(why: impl Into<String>) -> Error {
    CertificateError::Other(OtherError(Arc::new(Reason(why.into())))).into()
}

fn not_for(purpose: Purpose) -> Error {
    refused(format!("it or its chain is not for {purpose} (extendedKeyUsage)"))
}

/// The kind of a rustls error chooses the alert that the other side receives.
fn translate(error: webpki::Error, purpose: Purpose) -> Error {
    use webpki::Error::*;
    match error {
        CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after }.into(),
        CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }.into()
        }
        UnknownIssuer => CertificateError::UnknownIssuer.into(),
        InvalidSignatureForPublicKey | UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            CertificateError::BadSignature.into()
        }
        BadDer | BadDerTime | TrailingData(_) => CertificateError::BadEncoding.into(),
        RequiredEkuNotFoundContext(_) | EmptyEkuExtension => not_for(purpose),
        InvalidCertValidity => refused("its validity ends before it begins"),
        EndEntityUsedAsCa => {
            refused("its chain has a certificate that may not sign others: that needs CA:TRUE")
        }
        PathLenConstraintViolated => {
            refused("its chain has more intermediate CAs than one of them allows (pathlen)")
        }
        MaximumPathDepthExceeded => refused("its chain has more than 6 intermediate CAs"),
        NameConstraintViolation => refused("a CA may not sign for one of its names (nameConstraints)"),
        UnsupportedCriticalExtension => {
            refused("it or its chain has a critical extension that is not supported")
        }
        other => refused(other.to_string()),
    }
}
