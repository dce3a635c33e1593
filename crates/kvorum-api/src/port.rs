//! The listening ports of a member: sockets, TLS, connection limits, HTTP/1.1 and HTTP/2. The caller passes in the
//! services.

mod authority;
mod bind_error;
mod connections;
mod descriptors;
mod discard;
mod handshakes;
mod holding;
mod hosts;
pub mod http;
mod origin;
mod repeated;
mod secure;
mod send_queue;
pub mod sockets;
mod traffic;
mod unrouted;

use std::time::Duration;

use ::http::header::CONTENT_TYPE;
use ::http::{HeaderValue, Response};
use tonic::body::Body;

pub use self::bind_error::BindError;
pub use self::connections::{Dismissal, Http1Connection};
pub use self::descriptors::Share;
pub use self::discard::discard;
pub use self::holding::Holding;
pub use self::http::{ClientAddress, HttpLimits, HttpServer, Phase, RefusedStream, listen};
pub use self::secure::{REFUSAL, Secured};
pub use self::sockets::Socket;
pub use self::traffic::Traffic;
pub(crate) use self::unrouted::ErrorForm;
pub use self::unrouted::{Unrouted, typed};

/// A client has stalled if it takes none of its data for this time. That costs it nothing while there is enough memory.
pub(crate) const STALL: Duration = Duration::from_secs(3);

/// A response with a short plain text.
pub fn plain(status: u16, text: impl Into<bytes::Bytes>) -> Response<Body> {
    let body = Body::new(http_body_util::Full::new(text.into()));
    let mut response = Response::new(body);
    *response.status_mut() = ::http::StatusCode::from_u16(status).expect("a status of this module");
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}
