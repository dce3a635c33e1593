//! The names of dist-kv-store's variables, shared by the modules `variables` and `dist_kv`.

/// The variable with the member's name.
pub const MEMBER_NAME: &str = "SERVICE_RAFT_NODE_ID";

/// Setting any of these variables selects the configuration of dist-kv-store.
pub const VARIABLES: [&str; 11] = [
    MEMBER_NAME,
    "SERVICE_RAFT_LEADER",
    "SERVICE_RAFT_STORE_DIR",
    "SERVICE_RAFT_ADDR",
    "SERVICE_RAFT_JOIN_ADDR",
    "SERVICE_RAFT_TIMEOUT",
    "SERVICE_DEBUG",
    "SERVICE_KEY_MAX_LEN",
    "SERVICE_VAL_MAX_LEN",
    "SERVICE_MAX_MAP_SIZE",
    "ROUTER_REQUEST_TIMEOUT",
];

/// Variables of dist-kv-store that other programs also use. They are ignored unless one of [`VARIABLES`] is set.
pub const COMMON: [&str; 2] = ["SERVER_ADDRESS", "SERVER_SHUTDOWN_TIMEOUT"];

pub const PREFIXES: [&str; 3] = ["SERVER_", "ROUTER_", "SERVICE_"];

/// True if the name begins with one of [`PREFIXES`]. Only such variables are read from the default `.env`.
pub fn owns(name: &str) -> bool {
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}
