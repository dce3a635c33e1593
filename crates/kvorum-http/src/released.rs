//! Released names that the program no longer uses. Each keeps working at its old path.

#![allow(deprecated)]

use kvorum_api::Core;
use kvorum_api::grpc::routes::{RoutesBuilder, Services};

use crate::compat::{self, RaftKv, RaftKvStore};
use crate::gateway::Gateway;
use crate::rest::RestApi;

/// See [`compat::add_services`].
#[deprecated = "use `add_services`"]
pub fn add(builder: RoutesBuilder, core: &Core) -> RoutesBuilder {
    compat::add_services(builder, &core.into())
}

impl RaftKv {
    /// Creates the service.
    #[deprecated = "use `compat::add_services`"]
    pub fn new(core: Core) -> Self {
        Self::of((&core).into())
    }
}

impl RaftKvStore {
    /// Creates the service.
    #[deprecated = "use `compat::add_services`"]
    pub fn new(core: Core) -> Self {
        Self::of((&core).into())
    }
}

impl Gateway {
    /// See [`Self::of`].
    #[deprecated = "use `of`"]
    pub fn new(core: Core, services: Services) -> Self {
        Self::of((&core).into(), services)
    }
}

impl RestApi {
    /// See [`Self::of`].
    #[deprecated = "use `of`"]
    pub fn new(core: Core, services: Services) -> Self {
        Self::of((&core).into(), services)
    }
}
