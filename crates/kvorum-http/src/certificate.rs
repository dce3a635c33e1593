//! When an HTTP request acts as the user in the client certificate of its connection.
//!
//! A browser presents its certificate for the requests of any page, and a proxy for those of any client. So the certificate
//! alone names no user here. The request must ask for that in a header, and must not come from another site's page.
//! `--cors` does not change that.
//!
//! A member cannot tell a proxy from a client. So a request gets the user only on a connection with HTTP/2, on which gRPC calls
//! have that user anyway. Refusing requests with a proxy's headers is only a precaution.

use std::sync::Arc;

use http::header::ORIGIN;
use http::{HeaderMap, Request, Version};
use kvorum_api::port::Secured;

use crate::hosts::{host_of, is_forwarded, is_from_other_site};

/// A request with the value `true` in this header asks to act as the certificate's user. Pages of other origins cannot send
/// it, because no preflight allows it.
pub(crate) const HEADER: &str = "kvorum-certificate-user";

pub(crate) fn is_wanted(headers: &HeaderMap) -> bool {
    headers.get(HEADER).is_some_and(|value| value == "true")
}

/// The user that this request acts as if it [asks for that](is_wanted).
pub(crate) fn user_of<B>(request: &Request<B>) -> Option<Arc<str>> {
    let user = request.extensions().get::<Secured>()?.user.as_ref()?;
    let headers = request.headers();
    // A proxy that speaks HTTP/2 can already pass on gRPC calls as its user. Other proxies must not gain that.
    let is_eligible = request.version() >= Version::HTTP_2 && !is_forwarded(headers);
    let is_own_origin = headers.get(ORIGIN).is_none_or(|origin| {
        let host = origin
            .to_str()
            .ok()
            .and_then(|origin| origin.strip_prefix("https://"));
        host.is_some() && host == host_of(request)
    });
    (is_eligible && is_own_origin && !is_from_other_site(headers)).then(|| user.clone())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn user(version: Version, headers: &[(&str, &str)]) -> Option<Arc<str>> {
        let mut request = Request::get("https://kv.example:2379/status")
            .version(version)
            .extension(Secured {
                user: Some("alice".into()),
            });
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        user_of(&request.body(()).unwrap())
    }

    #[test]
    fn programs_and_the_own_page_get_the_user() {
        let page = [
            ("origin", "https://kv.example:2379"),
            ("sec-fetch-site", "same-origin"),
        ];
        for headers in [&[][..], &page[..1], &page[1..], &page] {
            assert_eq!(
                user(Version::HTTP_2, headers).as_deref(),
                Some("alice"),
                "{headers:?}"
            );
        }
    }

    #[test]
    fn other_pages_and_proxies_do_not_get_the_user() {
        assert_eq!(user(Version::HTTP_11, &[]), None);
        for header in [
            ("origin", "https://other.example"),
            ("origin", "https://kv.example:2380"),
            ("origin", "http://kv.example:2379"),
            ("origin", "null"),
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-site", "same-site"),
            ("x-forwarded-for", "10.0.0.9"),
            ("forwarded", "for=10.0.0.9"),
            ("via", "2 proxy"),
        ] {
            assert_eq!(user(Version::HTTP_2, &[header]), None, "{header:?}");
        }
    }
}
