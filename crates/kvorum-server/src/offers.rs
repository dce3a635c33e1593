//! Defines which services each kind of socket offers.

use kvorum_api::grpc::routes::{Only, Routes, RoutesBuilder, Services};
use kvorum_api::member::MemberApi;
use kvorum_http::compat;
use kvorum_http::guard::Guard;
use kvorum_http::rest::RestApi;
use kvorum_options::etcd::Serves;
use kvorum_services::table;

/// Builds the routes of a client socket. `serves` selects which services are added to `builder`.
pub fn routes_of(builder: RoutesBuilder, api: &MemberApi, serves: Serves) -> Routes {
    let all = |builder| add_services(builder, api);
    match serves {
        Serves::All => all(builder).rest(guarded(api)),
        Serves::Grpc => all(builder).purpose("gRPC is served here; HTTP is on --listen-client-http-urls"),
        Serves::Http => all(builder)
            .rest(guarded(api))
            .without_grpc()
            .purpose("gRPC is served on --listen-client-urls"),
        Serves::Metrics => {
            let api = api.clone();
            builder
                .rest(|services| {
                    let paths = &["/metrics", "/health", "/livez", "/readyz", "/primary"];
                    Only::new(RestApi::of(api, services), paths)
                })
                .purpose("only /metrics, /health, /livez, /readyz and /primary are served here")
        }
    }
    .build()
}

/// Returns a function that builds the REST API and the JSON gateway from a socket's gRPC services. The [`Guard`] around
/// them rejects unknown host names, and requests for keys if the gateway is disabled.
fn guarded(api: &MemberApi) -> impl FnOnce(Services) -> Guard<RestApi> + use<> {
    let api = api.clone();
    |services| Guard::new(RestApi::of(api.clone(), services), api)
}

/// Adds all gRPC services for clients to `builder`.
fn add_services(builder: RoutesBuilder, api: &MemberApi) -> RoutesBuilder {
    let builder = builder
        .replica(api.handle.clone())
        .stepping_aside(api)
        .counting(api.metrics.clone())
        .checking(api)
        .writes(api.writes.clone())
        .memory(api.reads.memory().clone())
        .audited(api.audit.clone());
    compat::add_services(table::add_services(builder, api), api)
}
