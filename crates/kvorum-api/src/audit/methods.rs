//! Classifies methods for the audit log. A gRPC method that is not listed below counts as a change, so its requests are
//! always recorded.

use crate::answering::HttpCall;

/// gRPC methods that only read.
const READS: [&str; 17] = [
    "etcdserverpb.KV/Range",
    "etcdserverpb.KV/RangeStream",
    "etcdserverpb.Watch/Watch",
    "etcdserverpb.Lease/LeaseKeepAlive",
    "etcdserverpb.Lease/LeaseTimeToLive",
    "etcdserverpb.Lease/LeaseLeases",
    "etcdserverpb.Cluster/MemberList",
    "etcdserverpb.Maintenance/Status",
    "v3electionpb.Election/Leader",
    "v3electionpb.Election/Observe",
    "kvorum.v1.Kvorum/Status",
    "kvorum.v1.Kvorum/Members",
    "kvorum.v1.Kvorum/JoinTokenList",
    "kv.KVStore/Get",
    "kv.KVStore/GetClusterStatus",
    "kv_pb.KVService/Get",
    "raft_pb.RaftService/Info",
];
/// gRPC methods that read or write, depending on the request.
const BY_CONTENT: [&str; 2] = ["etcdserverpb.KV/Txn", "etcdserverpb.Maintenance/Alarm"];
/// gRPC methods with a stream of requests.
const STREAMS_OF_REQUESTS: [&str; 2] = ["etcdserverpb.Watch/Watch", "etcdserverpb.Lease/LeaseKeepAlive"];
/// Services that are never audited: health checks access no stored data, and `Peer` serves only other members.
const NEVER: [&str; 2] = ["grpc.health.v1.Health/", "kvorum.v1.Peer/"];

/// Maximum length of a method name, in bytes. No existing method has a longer name, so a request with one is not
/// audited.
const NAME_BYTES_MAX: usize = 100;

/// Whether a method reads or writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Only reads. A lease renewal counts as a read, because it changes no data.
    Read,
    /// Writes data, administers the cluster, or downloads a snapshot.
    Change,
    /// Reads or writes, depending on the request.
    ByContent,
}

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
        if NEVER.iter().any(|service| name.starts_with(service)) || name.len() > NAME_BYTES_MAX {
            return None;
        }
        Some(Method {
            kind: match () {
                () if READS.contains(&name) => Kind::Read,
                () if BY_CONTENT.contains(&name) => Kind::ByContent,
                () => Kind::Change,
            },
            is_grpc,
            has_many: STREAMS_OF_REQUESTS.contains(&name),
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
