//! Which pages may use `kvorum ui`, and which of them may act as the user of its certificate.

use std::str::FromStr;

use http::header::{HOST, ORIGIN};
use http::{HeaderMap, Uri};

use super::UrlSecret;
use crate::hosts::{host_name, is_from_other_site, is_of_this_machine};

pub(super) const NO_SECRET: &str =
    "the secret is missing or out of date; open the whole URL that `kvorum ui` printed\n";

/// The origin under which a proxy offers the console, as browsers write it: `https://kv.example`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicOrigin(String);

impl FromStr for PublicOrigin {
    type Err = &'static str;

    /// Accepts the console's whole URL, too.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const ADVICE: &str =
            "not an origin; give the console's address as browsers show it, such as https://kv.example";
        let url: Uri = text.trim().to_ascii_lowercase().parse().map_err(|_| ADVICE)?;
        let (scheme, usual_port) = match url.scheme_str() {
            Some("http") => ("http", 80),
            Some("https") => ("https", 443),
            _ => return Err(ADVICE),
        };
        let host = url
            .host()
            .filter(|host| !host.is_empty() && !host.contains('*'))
            .ok_or(ADVICE)?;
        Ok(PublicOrigin(
            match url.port_u16().filter(|port| *port != usual_port) {
                Some(port) => format!("{scheme}://{host}:{port}"),
                None => format!("{scheme}://{host}"),
            },
        ))
    }
}

impl PublicOrigin {
    fn has_name(&self, name: &str) -> bool {
        let authority = self.0.split_once("://").map(|(_, authority)| authority);
        authority.is_some_and(|authority| host_name(authority).eq_ignore_ascii_case(name))
    }
}

/// Who may act as the user in the certificate of `kvorum ui`. The certificate opens the connections in any case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CertificatePolicy {
    /// Everybody logs in with a password. That replaces the [secret](super::Ui::with_secret), while the cluster requires it.
    #[default]
    Never,
    /// Callers with the [secret](super::Ui::with_secret). The server must listen only on loopback, because it has no TLS.
    ToLoopback,
    /// Everybody who may use the server.
    ToAll,
}

/// How long a caller may use the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admitted {
    Always,
    /// Only while the members require a login. Otherwise the certificate alone would grant all access.
    WhileLoginIsRequired,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Callers {
    pub(super) origins: Vec<PublicOrigin>,
    pub(super) certificate_policy: CertificatePolicy,
    pub(super) secret: Option<UrlSecret>,
}

impl Callers {
    /// Rejects requests from other websites, and those that certainly need the secret and lack it.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<Admitted, &'static str> {
        self.check_origin(headers)?;
        match self.certificate_policy {
            _ if self.secret.is_none() || self.has_secret(headers) => Ok(Admitted::Always),
            CertificatePolicy::Never => Ok(Admitted::WhileLoginIsRequired),
            CertificatePolicy::ToLoopback | CertificatePolicy::ToAll => Err(NO_SECRET),
        }
    }

    fn has_secret(&self, headers: &HeaderMap) -> bool {
        self.secret.as_ref().is_some_and(|secret| secret.is_in(headers))
    }

    /// Rejects requests from other websites. `Host` must be an IP address, `localhost` or a public name, because DNS rebinding
    /// lets an attacker point any other name at this server. `Origin`, if present, must match it or be a public one.
    fn check_origin(&self, headers: &HeaderMap) -> Result<(), &'static str> {
        let host = host(headers);
        let is_direct = is_of_this_machine(host_name(host));
        if !is_direct && !self.origins.iter().any(|origin| origin.has_name(host_name(host))) {
            return Err(
                "this host name is not allowed; open the console at an IP address or at localhost, or start `kvorum ui` with \
                 --cors and the origin of this page\n",
            );
        }
        let Some(origin) = headers.get(ORIGIN) else {
            return Ok(());
        };
        let origin = origin.to_str().unwrap_or_default();
        let is_own = is_direct && origin.strip_prefix("http://") == Some(host);
        match is_own || self.origins.iter().any(|public| public.0 == origin) {
            true => Ok(()),
            false => Err(
                "pages of other origins cannot use the console's server; start `kvorum ui` with --cors ORIGIN\n",
            ),
        }
    }

    /// Whether a request that has passed [`Self::check`] may act as the certificate's user.
    pub(super) fn may_borrow(&self, headers: &HeaderMap) -> bool {
        match self.certificate_policy {
            _ if is_from_other_site(headers) => false,
            CertificatePolicy::Never => false,
            CertificatePolicy::ToLoopback => self.has_secret(headers),
            CertificatePolicy::ToAll => true,
        }
    }
}

fn host(headers: &HeaderMap) -> &str {
    headers
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn is_served(callers: &Callers, host: &str, origin: Option<&str>) -> bool {
        let mut headers = HeaderMap::new();
        headers.insert(HOST, host.parse().unwrap());
        if let Some(origin) = origin {
            headers.insert(ORIGIN, origin.parse().unwrap());
        }
        callers.check(&headers).is_ok()
    }

    #[test]
    fn only_its_own_pages_are_served() {
        let asked = |host: &str, origin: Option<&str>| is_served(&Callers::default(), host, origin);
        for host in [
            "127.0.0.1:3000",
            "localhost:3000",
            "localhost",
            "[::1]:3000",
            "10.0.0.5:80",
        ] {
            assert!(asked(host, None), "{host}");
            assert!(asked(host, Some(&format!("http://{host}"))), "{host}");
            assert!(!asked(host, Some("http://evil.example")), "{host}");
            assert!(!asked(host, Some("null")), "{host}");
        }
        for host in ["evil.example:3000", "127.0.0.1.evil.example", ""] {
            assert!(!asked(host, None), "{host}");
        }
    }

    #[test]
    fn a_public_origin_is_served_whether_or_not_the_proxy_rewrites_the_host() {
        let callers = Callers {
            origins: vec!["https://KV.example:443/tools/kv/".parse().unwrap()],
            ..Callers::default()
        };
        for host in ["kv.example", "kv.example:443", "127.0.0.1:3000"] {
            assert!(is_served(&callers, host, None), "{host}");
            assert!(is_served(&callers, host, Some("https://kv.example")), "{host}");
            for other in [
                "http://kv.example",
                "https://kv.example:8443",
                "https://other.example",
            ] {
                assert!(!is_served(&callers, host, Some(other)), "{host} {other}");
            }
        }
        assert!(!is_served(&callers, "other.example", None));
        for bad in [
            "*",
            "kv.example",
            "https://*.example",
            "ftp://kv.example",
            "null",
            "",
        ] {
            assert!(bad.parse::<PublicOrigin>().is_err(), "{bad}");
        }
    }

    #[test]
    fn without_the_flag_only_a_caller_with_the_secret_borrows_the_user() {
        let secret = UrlSecret::generate().unwrap();
        let fragment = secret.fragment();
        let (_, text) = fragment.split_once('=').unwrap();
        let borrowing = |secret: Option<&UrlSecret>, sent: &str, site: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, "127.0.0.1:3000".parse().unwrap());
            headers.insert("kvorum-secret", sent.parse().unwrap());
            headers.insert("sec-fetch-site", site.parse().unwrap());
            [
                CertificatePolicy::Never,
                CertificatePolicy::ToLoopback,
                CertificatePolicy::ToAll,
            ]
            .map(|certificate_policy| {
                let callers = Callers {
                    origins: Vec::new(),
                    certificate_policy,
                    secret: secret.cloned(),
                };
                callers.may_borrow(&headers)
            })
        };
        assert_eq!(borrowing(Some(&secret), text, "same-origin"), [false, true, true]);
        assert_eq!(borrowing(Some(&secret), text, "same-site"), [false; 3]);
        let other = UrlSecret::generate().unwrap();
        assert_eq!(borrowing(Some(&other), text, "same-origin"), [false, false, true]);
        assert_eq!(borrowing(None, "", "same-origin"), [false, false, true]);
    }
}
