//! Host names in requests.

/// Removes the port from `host:port`.
pub(crate) fn host_name(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => authority,
    }
}

/// Whether `name` is `localhost` or any IP address, local or not. Such hosts are safe from DNS rebinding, which needs a
/// domain that the attacker controls.
pub(crate) fn is_of_this_machine(name: &str) -> bool {
    let bare = name.trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || bare.parse::<std::net::IpAddr>().is_ok()
}
