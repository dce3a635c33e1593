//! Classifies requests for the audit log. A gRPC method without a row in [`crate::methods`] counts as a change, so its
//! requests are always recorded.

pub(super) use crate::methods::Audited as Kind;
use crate::methods::{HttpCall, Shape, describe};

/// Maximum length of a method name, in bytes. No existing method has a longer name, so a request with one is not
/// audited.
const NAME_BYTES_MAX: usize = 100;

/// A method that the audit log can record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Method {
    /// For gRPC, `package.Service/Method`. For a REST route, the HTTP method and the path.
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) is_grpc: bool,
    /// Whether the client sends a stream of requests.
    pub(super) has_many: bool,
}

impl Method {
    /// Classifies a call to the REST API or the JSON gateway. Returns `None` if the call is never audited.
    pub(crate) fn of(asked: HttpCall) -> Option<Method> {
        match asked {
            HttpCall::Method(service, method) => Method::grpc(&format!("{service}/{method}"), false),
            HttpCall::Route(method, path) => Some(Method {
                name: format!("{method} {path}"),
                kind: match method {
                    "GET" => Kind::Read,
                    _ => Kind::Change,
                },
                is_grpc: false,
                has_many: false,
            }),
        }
    }

    /// Classifies the gRPC method `name` (`package.Service/Method`). Returns `None` if the method is never audited.
    /// Pass `is_grpc = false` for a call through the JSON gateway.
    pub(crate) fn grpc(name: &str, is_grpc: bool) -> Option<Method> {
        let (service, method) = name.split_once('/').unwrap_or_default();
        let row = describe(service, method);
        if row.audited == Kind::Never || name.len() > NAME_BYTES_MAX {
            return None;
        }
        Some(Method {
            kind: row.audited,
            is_grpc,
            has_many: row.shape == Shape::Bidirectional,
            name: name.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_have_the_names_of_their_methods() {
        let check = |found: Option<Method>, expected: Option<(&str, Kind)>| {
            let found = found.as_ref().map(|found| (found.name.as_str(), found.kind));
            assert_eq!(found, expected);
        };
        let put = Some(("etcdserverpb.KV/Put", Kind::Change));
        check(Method::grpc("etcdserverpb.KV/Put", true), put);
        check(Method::of(HttpCall::Method("etcdserverpb.KV", "Put")), put);
        let watch = Some(("etcdserverpb.Watch/Watch", Kind::Read));
        check(Method::of(HttpCall::Method("etcdserverpb.Watch", "Watch")), watch);
        let route = |method| Method::of(HttpCall::Route(method, "/kv/{key}"));
        check(route("DELETE"), Some(("DELETE /kv/{key}", Kind::Change)));
        check(route("GET"), Some(("GET /kv/{key}", Kind::Read)));
        check(Method::grpc("grpc.health.v1.Health/Check", true), None);
        check(Method::grpc("kvorum.v1.Peer/Append", true), None);
    }
}
