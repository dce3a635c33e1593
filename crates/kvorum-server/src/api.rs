//! Defines which services each kind of socket offers.

pub use kvorum_api::shared::{Core, WIRE_OVERHEAD_BYTES};

use kvorum_api::etcd_options::Serves;
use kvorum_api::routes::{Only, Routes, RoutesBuilder, Services};
use kvorum_api::watching::WatchHandle;
use kvorum_http::compat;
use kvorum_http::guard::Guard;
use kvorum_http::rest::RestApi;
use kvorum_services::table;

/// The routes of a client port that offers all services.
pub fn routes(core: &Core, watch: WatchHandle) -> Routes {
    routes_of(RoutesBuilder::default(), core, &watch, Serves::All)
}

/// Builds the routes of a client socket. `serves` selects which services are added to `builder`.
pub(crate) fn routes_of(builder: RoutesBuilder, core: &Core, watch: &WatchHandle, serves: Serves) -> Routes {
    let all = |builder| add_services(builder, core, watch.clone());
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
                    let paths = &["/metrics", "/health", "/livez", "/readyz"];
                    Only::new(RestApi::new(core, services), paths)
                })
                .purpose("only /metrics, /health, /livez and /readyz are served here")
        }
    }
    .build()
}

/// Returns a function that builds the REST API and the JSON gateway from a socket's gRPC services. The [`Guard`] around
/// them rejects unknown host names, and gateway requests if the gateway is disabled.
fn guarded(core: &Core) -> impl FnOnce(Services) -> Guard<RestApi> + use<> {
    let core = core.clone();
    |services| {
        let (hosts, gateway) = (core.operations.hosts.clone(), core.operations.gateway);
        Guard::new(RestApi::new(core, services), hosts, gateway)
    }
}

/// Adds all gRPC services for clients to `builder`.
pub fn add_services(builder: RoutesBuilder, core: &Core, watch: WatchHandle) -> RoutesBuilder {
    let builder = builder
        .replica(core.handle.clone())
        .counting(core.metrics.clone())
        .writes(core.writes.clone())
        .memory(core.reads.memory().clone())
        .audited(core.audit.clone());
    compat::add(table::add(builder, core, &watch), core)
}
