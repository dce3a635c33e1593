//! Defines which services each kind of socket offers.

use kvorum_api::core::Core;
use kvorum_api::grpc::routes::{Only, Routes, RoutesBuilder, Services};
use kvorum_http::compat;
use kvorum_http::guard::Guard;
use kvorum_http::rest::RestApi;
use kvorum_options::etcd::Serves;
use kvorum_services::table;

/// Builds the routes of a client socket. `serves` selects which services are added to `builder`.
pub fn routes_of(builder: RoutesBuilder, core: &Core, serves: Serves) -> Routes {
    let all = |builder| add_services(builder, core);
    match serves {
        Serves::All => all(builder).rest(guarded(core)),
        Serves::Grpc => all(builder).purpose("gRPC is served here; HTTP is on --listen-client-http-urls"),
        Serves::Http => all(builder)
            .rest(guarded(core))
            .without_grpc()
            .purpose("gRPC is served on --listen-client-urls"),
        Serves::Metrics => {
            let core = core.clone();
            builder
                .rest(|services| {
                    let paths = &["/metrics", "/health", "/livez", "/readyz", "/primary"];
                    Only::new(RestApi::of(core, services), paths)
                })
                .purpose("only /metrics, /health, /livez, /readyz and /primary are served here")
        }
    }
    .build()
}

/// Returns a function that builds the REST API and the JSON gateway from a socket's gRPC services. The [`Guard`] around
/// them rejects unknown host names, and requests for keys if the gateway is disabled.
fn guarded(core: &Core) -> impl FnOnce(Services) -> Guard<RestApi> + use<> {
    let core = core.clone();
    |services| Guard::new(RestApi::of(core.clone(), services), core)
}

/// Adds all gRPC services for clients to `builder`.
fn add_services(builder: RoutesBuilder, core: &Core) -> RoutesBuilder {
    let builder = builder
        .replica(core.handle.clone())
        .stepping_aside(core)
        .counting(core.metrics.clone())
        .writes(core.writes.clone())
        .memory(core.reads.memory().clone())
        .audited(core.audit.clone());
    compat::add_services(table::add_services(builder, core), core)
}
