//! Which pages may use `kvorum ui`, and which of them may act as the user of its certificate.

use std::net::IpAddr;
use std::str::FromStr;

use http::header::{HOST, ORIGIN};
use http::{HeaderMap, Request, Uri, Version};

use crate::hosts::{host_name, is_forwarded, is_from_other_site, is_of_this_machine};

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
#[non_exhaustive]
pub enum Lending {
    /// Everybody logs in with a password.
    #[default]
    Never,
    /// The page at a loopback address, without a proxy. The server must listen only on loopback.
    ToLoopback,
    /// Everybody who may use the server.
    ToAll,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Callers {
    pub(super) origins: Vec<PublicOrigin>,
    pub(super) lending: Lending,
}

impl Callers {
    /// Rejects requests from other websites. `Host` must be an IP address, `localhost` or a public name, because DNS rebinding
    /// lets an attacker point any other name at this server. `Origin`, if present, must match it or be a public one.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), &'static str> {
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
    pub(super) fn may_borrow<B>(&self, request: &Request<B>) -> bool {
        let headers = request.headers();
        match self.lending {
            _ if is_from_other_site(headers) => false,
            Lending::Never => false,
            // HTTP/1.0 is how nginx forwards by default.
            Lending::ToLoopback => {
                is_loopback(host_name(host(headers)))
                    && !is_forwarded(headers)
                    && request.version() > Version::HTTP_10
            }
            Lending::ToAll => true,
        }
    }
}

fn host(headers: &HeaderMap) -> &str {
    headers
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default()
}

fn is_loopback(name: &str) -> bool {
    let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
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
    fn without_the_flag_only_a_direct_caller_on_loopback_borrows_the_user() {
        let borrowing = |version, host: &str, (name, value): (&str, &str)| {
            let request = Request::get("/")
                .version(version)
                .header(HOST, host)
                .header(name, value);
            let request = request.body(()).unwrap();
            [Lending::Never, Lending::ToLoopback, Lending::ToAll].map(|lending| {
                let origins = Vec::new();
                Callers { origins, lending }.may_borrow(&request)
            })
        };
        let (current, own) = (Version::HTTP_11, ("sec-fetch-site", "same-origin"));
        for host in ["127.0.0.1:3000", "localhost:3000", "[::1]:3000"] {
            assert_eq!(borrowing(current, host, own), [false, true, true]);
            assert_eq!(borrowing(Version::HTTP_10, host, own), [false, false, true]);
            assert_eq!(
                borrowing(current, host, ("x-forwarded-for", "10.0.0.9")),
                [false, false, true]
            );
            assert_eq!(
                borrowing(current, host, ("sec-fetch-site", "same-site")),
                [false; 3]
            );
        }
        assert_eq!(borrowing(current, "10.0.0.5:3000", own), [false, false, true]);
    }
}
