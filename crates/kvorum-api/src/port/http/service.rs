//! A boxed service. All listeners use this one type, so the code for connections and HTTP is compiled only once.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::Service;
use tonic::body::Body;

/// A service that can answer the requests of a listener.
pub trait Serve:
    Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future: Send + Unpin>
    + Clone
    + Send
    + 'static
{
}

impl<S> Serve for S where
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future: Send + Unpin>
        + Clone
        + Send
        + 'static
{
}

/// The future of a response.
pub(super) type Answering = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// A boxed [`Serve`].
pub(super) struct AnyService(Box<dyn CallAndClone>);

/// A dyn-compatible version of [`Serve`], which cannot be a trait object because it requires [`Clone`].
trait CallAndClone: Send {
    fn call(&self, request: Request<Incoming>) -> Answering;
    fn clone(&self) -> AnyService;
}

impl<S: Serve> CallAndClone for S {
    fn call(&self, request: Request<Incoming>) -> Answering {
        Box::pin(Service::call(self, request))
    }

    fn clone(&self) -> AnyService {
        AnyService::new(Clone::clone(self))
    }
}

impl AnyService {
    pub(super) fn new(service: impl Serve) -> Self {
        AnyService(Box::new(service))
    }
}

impl Clone for AnyService {
    fn clone(&self) -> Self {
        CallAndClone::clone(&*self.0)
    }
}

impl Service<Request<Incoming>> for AnyService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answering;

    fn call(&self, request: Request<Incoming>) -> Answering {
        CallAndClone::call(&*self.0, request)
    }
}
