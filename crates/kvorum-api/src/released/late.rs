//! Services that see what the released setters store after the routes were built.

use http::Request;

use super::core::Core;
use crate::core::Core as Current;
use crate::grpc::received::Received;
use crate::grpc::routes::{Grpc, GrpcAnswering, RoutesBuilder};
use crate::grpc::service::Service;
use crate::methods::{MethodInfo, describe};

type Make = fn(Current) -> Service<Current>;

struct Late {
    name: &'static str,
    core: Core,
    make: Make,
}

impl Grpc for Late {
    fn call(&self, request: Request<Received>) -> GrpcAnswering {
        let core = Current::from(&self.core);
        let bytes_max = core.wire_bytes_max();
        let service = (self.make)(core).message_bytes_max(bytes_max);
        service.into_table().call(request)
    }

    fn describe(&self, method: &str) -> &'static MethodInfo {
        describe(self.name, method, false)
    }
}

impl Core {
    /// Adds a service without state of its own, for which this core is converted at each call.
    pub fn add_late(&self, builder: RoutesBuilder, make: Make) -> RoutesBuilder {
        let name = make(self.into()).into_table().name;
        let core = self.clone();
        builder.entry(name, Box::new(Late { name, core, make }))
    }
}
