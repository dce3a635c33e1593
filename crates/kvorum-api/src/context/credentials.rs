//! Finds the caller's token in the headers of a request. All transports use this parser.

use http::HeaderMap;

use super::header;

/// The scheme that may stand before a token, in any letter case.
pub const BEARER: &str = "Bearer";

/// The token of a gRPC request.
#[inline]
pub(crate) fn token_of_grpc(metadata: &HeaderMap) -> Option<&str> {
    token_in(metadata, &["token", "authorization"])
}

/// The token of an HTTP request. Clients of etcd's JSON gateway put `Grpc-Metadata-` before the names of gRPC's metadata.
pub fn token_of_http(headers: &HeaderMap) -> Option<&str> {
    let names = [
        "token",
        "grpc-metadata-token",
        "authorization",
        "grpc-metadata-authorization",
    ];
    token_in(headers, &names)
}

/// The first of `names` that is present decides. If its value is not ASCII, the token is empty, and fails authentication.
#[inline]
fn token_in<'a>(headers: &'a HeaderMap, names: &[&'static str]) -> Option<&'a str> {
    let value = names.iter().find_map(|name| header(headers, name))?;
    let text = value.to_str().unwrap_or_default();
    Some(match text.split_at_checked(BEARER.len()) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case(BEARER) && token.starts_with(' ') => {
            token.trim()
        }
        _ => text,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn map_of(headers: &[(&'static str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, value.as_bytes().try_into().unwrap());
        }
        map
    }

    #[test]
    fn grpc_and_http_spell_a_token_alike() {
        let check = |headers: &[(&'static str, &str)], expected: Option<&str>| {
            let map = map_of(headers);
            assert_eq!(token_of_grpc(&map), expected, "{headers:?}");
            assert_eq!(token_of_http(&map), expected, "{headers:?}");
        };
        check(&[], None);
        check(&[("token", "a.1")], Some("a.1"));
        check(&[("authorization", "a.1")], Some("a.1"));
        check(&[("authorization", "Bearer a.1")], Some("a.1"));
        check(&[("authorization", "bearer  a.1 ")], Some("a.1"));
        check(
            &[("authorization", "bearerABCDEFGHIJ.1")],
            Some("bearerABCDEFGHIJ.1"),
        );
        check(&[("token", "Bearer a.1")], Some("a.1"));
        check(&[("authorization", "b.2"), ("token", "a.1")], Some("a.1"));
        check(&[("token", "a.1"), ("token", "b.2")], Some("a.1"));
        check(&[("token", "ü")], Some(""));
    }

    #[test]
    fn token_for_the_gateway_stands_above_the_login_of_a_proxy() {
        let headers = map_of(&[("authorization", "Basic YTpi"), ("grpc-metadata-token", "a.1")]);
        assert_eq!(token_of_http(&headers), Some("a.1"));
    }
}
