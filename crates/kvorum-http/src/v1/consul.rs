//! What those who come from Consul should send instead.

const ROUTES: &str = "Consul's /v1/kv/KEY is /v1/keys/KEY here";

/// Consul's parameters, and their equivalents.
const PARAMETERS: [(&str, &str); 5] = [
    (
        "recurse",
        r#"list with GET /v1/keys?prefix=PREFIX, or delete with POST /v1/txn and {"then":[{"delete":{"prefix":"PREFIX"}}]}"#,
    ),
    ("keys", "list with GET /v1/keys?prefix=PREFIX&keys_only"),
    ("separator", "list with GET /v1/keys?prefix=PREFIX&delimiter=/"),
    (
        "raw",
        "leave it out, because GET /v1/keys/KEY returns the bare value",
    ),
    (
        "cas",
        r#"send the header `If-Match: "MOD_REVISION"`, or `If-None-Match: *` in the place of cas=0"#,
    ),
];

/// The advice for a parameter, if it is one of Consul's.
pub(super) fn for_parameter(name: &str) -> Option<&'static str> {
    let (_, advice) = PARAMETERS.iter().find(|(known, _)| *known == name)?;
    Some(advice)
}

/// The advice for a path, if it is one of Consul's.
pub(super) fn for_path(path: &str) -> Option<&'static str> {
    (path == "/v1/kv" || path.starts_with("/v1/kv/")).then_some(ROUTES)
}
