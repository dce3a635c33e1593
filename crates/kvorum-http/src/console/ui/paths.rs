//! Which requests `kvorum ui` forwards, and which of them change the cluster.

use http::Method;
use kvorum_api::methods::{METHODS, MethodInfo, Shape};

/// What a forwarded request may do to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// It only reads, or logs in or out.
    Reads,
    Changes,
}

/// The effect of a request to a member; `None` if it is not forwarded. Streams of the JSON gateway are not forwarded.
pub(super) fn effect(method: &Method, path: &str) -> Option<Effect> {
    let only_reads = match path.strip_prefix("/v3/") {
        Some(path) => {
            let row = METHODS.iter().find(|row| row.gateway.contains(&path));
            only_reads(row.filter(|row| row.shape == Shape::Unary)?)
        }
        None if matches!(path, "/raft/info" | "/status" | "/version" | "/kv") || path.starts_with("/kv/") => {
            matches!(*method, Method::GET | Method::HEAD)
        }
        None if path == "/v1/logout" => true,
        None => return None,
    };
    Some(if only_reads {
        Effect::Reads
    } else {
        Effect::Changes
    })
}

fn only_reads(row: &MethodInfo) -> bool {
    match (row.service, row.name) {
        ("etcdserverpb.Auth", "Authenticate") | ("kvorum.v1.Tokens", "Logout") => true,
        // Most methods of these services change the cluster, although the table does not count them as writes.
        ("etcdserverpb.Cluster", name) => name == "MemberList",
        ("etcdserverpb.Maintenance", name) => matches!(name, "Status" | "Hash" | "HashKV"),
        _ => !row.is_write,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(method: &Method, paths: &str, expected: Option<Effect>) {
        for path in paths.split_whitespace() {
            assert_eq!(effect(method, path), expected, "{method} {path}");
        }
    }

    #[test]
    fn reads_and_the_login_are_told_from_changes() {
        let reads = "/v3/kv/range /v3/auth/authenticate /v3/auth/status /v3/auth/user/list /v3/auth/role/get
            /v3/lease/timetolive /v3/lease/leases /v3/cluster/member/list /v3/maintenance/status
            /v3/kvorum/list /v3/kvorum/plan-undo /v3/kvorum/top /v3/kvorum/checkup
            /v3/kvorum/token/list /v3/kvorum/logout /v1/logout";
        check(&Method::POST, reads, Some(Effect::Reads));
        let changes = "/kv /kv/a /v3/kv/put /v3/kv/txn /v3/kv/deleterange /v3/kv/compaction /v3/lease/grant
            /v3/kv/lease/revoke /v3/auth/disable /v3/auth/user/changepw /v3/lock/lock /v3/cluster/member/remove
            /v3/maintenance/alarm /v3/maintenance/defragment /v3/maintenance/transfer-leadership
            /v3/maintenance/downgrade /v3/kvorum/undo /v3/kvorum/token/create /v3/kvorum/token/revoke";
        check(&Method::POST, changes, Some(Effect::Changes));
        check(
            &Method::GET,
            "/kv/a /status /version /raft/info",
            Some(Effect::Reads),
        );
        check(&Method::DELETE, "/kv/a", Some(Effect::Changes));
    }

    #[test]
    fn streams_and_other_paths_are_not_forwarded() {
        let paths =
            "/v3/watch /v3/lease/keepalive /v3/maintenance/snapshot /v3/ /v3/kv/range/../put /v3/kv/%70ut
            /batch /key /metrics /";
        check(&Method::POST, paths, None);
    }
}
