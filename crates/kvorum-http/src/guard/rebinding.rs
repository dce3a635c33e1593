//! The host check of `kvorum serve`: refuses plaintext requests for a host name that a stranger could own.
//!
//! It applies to a port on loopback while authentication is disabled, because nothing else keeps web pages away from such
//! a port. Other ports are called by names that a member cannot know, so they are checked only with `--host-whitelist`.

use http::Request;
use kvorum_api::grpc::routes::OnLoopback;
use kvorum_api::member::MemberApi;

use crate::hosts::{host_of_url, is_from_secure_page, is_of_this_machine};
use crate::rest::is_health_check;

/// Top-level domains under which nobody can register a name. Docker has `host.docker.internal`.
const RESERVED_DOMAINS: [&str; 2] = ["localhost", "internal"];

/// Whether to refuse this plaintext request for the host name `host`.
pub(super) fn refuses<B>(api: &MemberApi, request: &Request<B>, host: &str) -> bool {
    let is_exempt =
        has_no_owner(host) || is_from_secure_page(request.headers()) || is_health_check(request.uri().path());
    !is_exempt && applies(api, request) && !is_configured(api, host)
}

/// The text of the refusal.
pub(super) fn refusal(host: &str) -> String {
    format!(
        "the host name {host:?} is refused to prevent DNS rebinding; call this member by its IP address, or start it with \
         --host-whitelist {host} (for a web page, with --cors ORIGIN)\n"
    )
}

fn applies<B>(api: &MemberApi, request: &Request<B>) -> bool {
    if !api.options.network.host_whitelist.is_empty() {
        return true;
    }
    api.options.etcd.identity.is_none()
        && request.extensions().get::<OnLoopback>().is_some()
        && !api.handle.state().auth().is_enabled()
}

/// Whether public DNS cannot have this name.
fn has_no_owner(host: &str) -> bool {
    let Some((_, domain)) = host.rsplit_once('.') else {
        return true;
    };
    is_of_this_machine(host)
        || RESERVED_DOMAINS
            .iter()
            .any(|reserved| reserved.eq_ignore_ascii_case(domain))
}

/// Whether a setting lists this name, or a member advertises it.
fn is_configured(api: &MemberApi, host: &str) -> bool {
    let options = &api.options;
    let status = api.handle.status();
    let of_members = status
        .cluster
        .members
        .values()
        .flat_map(|member| &member.client_urls);
    let own_peer = options.peer_address().host;
    let mut entries = (options.network.host_whitelist.iter())
        .chain(&options.compat.cors)
        .chain(&options.network.advertise_client)
        .chain([&own_peer])
        .chain(of_members);
    entries.any(|entry| entry == "*" || host_of_url(entry).eq_ignore_ascii_case(host))
}
