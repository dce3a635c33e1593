//! The gRPC libraries that are known to repeat a call whose stream was refused.

use http::HeaderMap;
use http::header::{CONTENT_TYPE, TE};

use crate::context::header;

/// A gRPC library. It must state in `grpc-timeout` the exact time that is left for each attempt.
struct Agent {
    /// Its name in `user-agent`.
    product: &'static str,
    /// The oldest version 1.N that was tested.
    minor_min: u32,
}

/// Before you add a row, run that client with one endpoint and with several against a member that is cut off.
/// Python's grpcio 1.49 and 1.85 fail the call instead of repeating it.
static AGENTS: [Agent; 2] = [
    Agent {
        product: "grpc-go",
        minor_min: 26,
    },
    Agent {
        product: "grpc-java-netty",
        minor_min: 60,
    },
];

/// An HTTP proxy passes its client's user agent on, but need not pass the refusal back.
const PROXY_HEADERS: [&str; 4] = ["via", "forwarded", "x-forwarded-for", "x-forwarded-proto"];

/// Whether the library at the other end of the connection repeats refused calls.
pub(super) fn repeats(headers: &HeaderMap) -> bool {
    let text = header(headers, "user-agent").and_then(|value| value.to_str().ok());
    // Applications put their own names before the library's.
    !is_proxied(headers) && text.is_some_and(|text| text.split(' ').any(is_listed))
}

fn is_proxied(headers: &HeaderMap) -> bool {
    // nginx counts a refusal as a failure of the member, and by default adds no header. But it writes `te` before its client's
    // headers, while the listed libraries write it after `content-type`.
    let first = headers.keys().find(|name| **name == TE || **name == CONTENT_TYPE);
    first == Some(&TE)
        || PROXY_HEADERS
            .into_iter()
            .any(|name| header(headers, name).is_some())
}

fn is_listed(word: &str) -> bool {
    let Some((product, version)) = word.split_once("/1.") else {
        return false;
    };
    let minor: u32 = version
        .split('.')
        .next()
        .and_then(|minor| minor.parse().ok())
        .unwrap_or(0);
    AGENTS
        .iter()
        .any(|agent| agent.product == product && minor >= agent.minor_min)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_tested_libraries_without_a_proxy_repeat() {
        for (text, expected) in [
            ("grpc-go/1.83.2", true),
            ("app/1.0 grpc-go/1.100.0-dev", true),
            ("grpc-java-netty/1.76.0", true),
            ("grpc-python/1.85.1 grpc-c/56.0.0 (linux; chttp2)", false),
            ("grpc-go/1.7.5", false),
            ("grpc-go/1.", false),
            ("grpc-node-js/1.99.0", false),
            ("kvorum/0.4.0 tonic/0.14.2", false),
            ("", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("user-agent", HeaderValue::from_static(text));
            assert_eq!(repeats(&headers), expected, "{text}");
            headers.insert("x-forwarded-proto", HeaderValue::from_static("http"));
            assert!(!repeats(&headers), "{text}");
        }
    }
}
