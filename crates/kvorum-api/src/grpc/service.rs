//! A gRPC service as a table of its handlers. [`crate::methods`] describes the methods.
//!
//! tonic's generated servers compile a copy of tonic's generic code for each message type. This table replaces them, so
//! that most methods share one copy (see [`kvorum_proto::codec`]).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::Request as HttpRequest;
use kvorum_proto::codec::{Outgoing, Received as ReceivedAs, decode};
use prost::Message;
use tokio_stream::{Stream, StreamExt};
use tonic::codec::Codec;
use tonic::server::{ClientStreamingService, Grpc, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use crate::answering::GrpcAnswering;
use crate::grpc::intake::Intake;
use crate::grpc::received::Received;
use crate::grpc::unary::{self, Encoded, EncodedStream};
use crate::member::MemberApi;
use crate::methods::{MethodInfo, describe};

/// The future of a method's response.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;
/// A stream of responses.
struct Answers(Pin<Box<dyn Stream<Item = Result<Outgoing, Status>> + Send>>);

impl Stream for Answers {
    type Item = Result<Outgoing, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

/// A gRPC service as a table of its methods.
pub struct Service<S> {
    service: Arc<S>,
    table: Table,
}

/// The methods of a [`Service`], with the service's type erased.
#[derive(Clone)]
pub(crate) struct Table {
    pub(crate) name: &'static str,
    methods: Vec<Method>,
    message_bytes_max: Option<usize>,
    /// Checks large requests before they are decoded.
    pub(crate) api: Option<Arc<MemberApi>>,
}

#[derive(Clone)]
struct Method {
    name: &'static str,
    info: &'static MethodInfo,
    call: Arc<dyn Fn(HttpRequest<Received>, Intake) -> GrpcAnswering + Send + Sync>,
}

impl<S: Send + Sync + 'static> Service<S> {
    /// Creates a service without methods. `name` is its full name, `package.Service`.
    pub fn new(name: &'static str, service: S) -> Self {
        Service {
            service: Arc::new(service),
            table: Table {
                name,
                methods: Vec::new(),
                message_bytes_max: None,
                api: None,
            },
        }
    }

    /// Sets the maximum size of a received message, in bytes.
    pub fn message_bytes_max(mut self, bytes: usize) -> Self {
        self.table.message_bytes_max = Some(bytes);
        self
    }

    /// Adds a method with one request and one answer.
    pub fn unary<Q, A>(
        self,
        name: &'static str,
        call: impl for<'a> Fn(&'a S, Request<Q>) -> Answer<'a, A> + Send + Sync + 'static,
    ) -> Self
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
    {
        self.unary_encoded(name, call, Encoded::whole)
    }

    /// Like [`Self::unary`], but uses `encode` to encode the answer.
    pub fn unary_encoded<Q: Message + Default + 'static, A: 'static>(
        self,
        name: &'static str,
        call: impl for<'a> Fn(&'a S, Request<Q>) -> Answer<'a, A> + Send + Sync + 'static,
        encode: fn(A) -> Encoded,
    ) -> Self {
        let handler = self.handler(call, decoded, encode);
        self.plain(name, handler)
    }

    /// Adds a method with one request and a stream of answers.
    pub fn stream<Q, A, T>(
        self,
        name: &'static str,
        call: impl for<'a> Fn(&'a S, Request<Q>) -> Answer<'a, T> + Send + Sync + 'static,
    ) -> Self
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
        T: Stream<Item = Result<A, Status>> + Send + 'static,
    {
        let handler = self.handler(call, decoded, |answers| encoded(answers, Encoded::whole));
        self.server_streaming(name, handler)
    }

    /// Like [`Self::stream`] for a method that encodes its answers, so that a large one can leave in pieces.
    pub fn stream_encoded<Q, T>(
        self,
        name: &'static str,
        call: impl for<'a> Fn(&'a S, Request<Q>) -> Answer<'a, T> + Send + Sync + 'static,
    ) -> Self
    where
        Q: Message + Default + 'static,
        T: Stream<Item = Result<Encoded, Status>> + Send + 'static,
    {
        let handler = self.handler(call, decoded, |answers| Box::pin(answers) as EncodedStream);
        self.server_streaming(name, handler)
    }

    /// Like [`Self::bidirectional`], but `encode` encodes the answers, so that a large one can leave in pieces.
    pub fn bidirectional_encoded<Q, A, T>(
        self,
        name: &'static str,
        call: impl for<'a> Fn(&'a S, Request<Streaming<Q>>) -> Answer<'a, T> + Send + Sync + 'static,
        encode: fn(A) -> Encoded,
    ) -> Self
    where
        Q: Message + Default + 'static,
        A: 'static,
        T: Stream<Item = Result<A, Status>> + Send + 'static,
    {
        let handler = self.handler(call, Ok, std::convert::identity);
        self.method(name, move |request, intake| {
            let answer = unary::refuse_compression(request.headers()).map(|()| {
                let request = request.map(|body| {
                    Streaming::new_request(ReceivedAs::<Q>::default(), body, None, Some(intake.bytes_max))
                });
                (handler.0)(Request::from_http(request))
            });
            Box::pin(async move {
                let answer = async { Ok(answer?.await?.map(|answers| encoded(answers, encode))) };
                Ok(unary::respond_stream(answer.await))
            })
        })
    }

    /// Adds a method with a stream of requests and a stream of answers.
    pub fn bidirectional<Q, A, T>(
        self,
        name: &'static str,
        call: impl for<'a> Fn(&'a S, Request<Streaming<Q>>) -> Answer<'a, T> + Send + Sync + 'static,
    ) -> Self
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
        T: Stream<Item = Result<A, Status>> + Send + 'static,
    {
        let handler = self.handler(call, Ok, outgoing);
        self.method(name, move |request, intake| {
            let handler = handler.clone();
            Box::pin(async move {
                let mut grpc = grpc(ReceivedAs::<Q>::default(), intake.bytes_max);
                Ok(grpc.streaming(handler, request).await)
            })
        })
    }

    /// Adds a method with a stream of requests and one answer.
    pub fn upload<Q, A>(
        self,
        name: &'static str,
        call: impl for<'a> Fn(&'a S, Request<Streaming<Q>>) -> Answer<'a, A> + Send + Sync + 'static,
    ) -> Self
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
    {
        let handler = self.handler(call, Ok, Outgoing::new);
        self.method(name, move |request, intake| {
            let handler = handler.clone();
            Box::pin(async move {
                let mut grpc = grpc(ReceivedAs::<Q>::default(), intake.bytes_max);
                Ok(grpc.client_streaming(handler, request).await)
            })
        })
    }

    /// Converts a method to a handler. `before` converts the received request to the type that the method
    /// expects. `after` converts the method's answer to the type that is sent.
    fn handler<W: 'static, Q: Send + 'static, A: 'static, O: 'static>(
        &self,
        call: impl for<'a> Fn(&'a S, Request<Q>) -> Answer<'a, A> + Send + Sync + 'static,
        before: fn(Request<W>) -> Result<Request<Q>, Status>,
        after: fn(A) -> O,
    ) -> Handler<W, O> {
        let both = Arc::new((self.service.clone(), call));
        Handler(Arc::new(move |request| {
            let both = both.clone();
            let request = before(request);
            Box::pin(async move {
                let (service, call) = &*both;
                Ok(call(service, request?).await?.map(after))
            })
        }))
    }
}

impl<S> Service<S> {
    fn plain(self, name: &'static str, handler: Handler<Bytes, Encoded>) -> Self {
        self.method(name, move |request, intake| {
            let handler = handler.clone();
            Box::pin(async move {
                let (answer, _reserved) = match unary::receive(request, &intake).await {
                    Ok((request, reserved)) => ((handler.0)(request), reserved),
                    Err(status) => return Ok(status.into_http()),
                };
                Ok(unary::respond(answer.await))
            })
        })
    }

    fn server_streaming(self, name: &'static str, handler: Handler<Bytes, EncodedStream>) -> Self {
        self.method(name, move |request, intake| {
            let handler = handler.clone();
            Box::pin(async move {
                let answer = async {
                    let (request, _reserved) = unary::receive(request, &intake).await?;
                    (handler.0)(request).await
                };
                Ok(unary::respond_stream(answer.await))
            })
        })
    }

    fn method(
        mut self,
        name: &'static str,
        call: impl Fn(HttpRequest<Received>, Intake) -> GrpcAnswering + Send + Sync + 'static,
    ) -> Self {
        let call = Arc::new(call);
        let info = describe(self.table.name, name);
        self.table.methods.push(Method { name, info, call });
        self
    }

    pub(crate) fn into_table(self) -> Table {
        self.table
    }
}

impl<S> Clone for Service<S> {
    fn clone(&self) -> Self {
        Service {
            service: self.service.clone(),
            table: self.table.clone(),
        }
    }
}

impl Table {
    fn find(&self, name: &str) -> Option<&Method> {
        self.methods.iter().find(|method| method.name == name)
    }

    pub(crate) fn describe(&self, name: &str) -> &'static MethodInfo {
        self.find(name)
            .map_or_else(|| describe(self.name, name), |method| method.info)
    }

    pub(crate) fn intake(&self, method: &MethodInfo) -> Intake {
        Intake::new(method, self.message_bytes_max, self.api.as_ref())
    }

    /// Calls the method named in the request's path.
    pub(crate) fn call(&self, request: HttpRequest<Received>) -> GrpcAnswering {
        let name = request.uri().path().rsplit('/').next().unwrap_or_default();
        match self.find(name) {
            Some(method) => (method.call)(request, self.intake(method.info)),
            None => {
                let text = format!("unknown method {name} for service {}", self.name);
                Box::pin(std::future::ready(Ok(Status::unimplemented(text).into_http())))
            }
        }
    }
}

fn decoded<Q: Message + Default>(request: Request<Bytes>) -> Result<Request<Q>, Status> {
    let (metadata, extensions, message) = request.into_parts();
    let message = decode(message).map_err(unary::unreceived)?;
    Ok(Request::from_parts(metadata, extensions, message))
}

fn encoded<A: 'static>(
    answers: impl Stream<Item = Result<A, Status>> + Send + 'static,
    encode: fn(A) -> Encoded,
) -> EncodedStream {
    Box::pin(answers.map(move |answer| answer.map(encode)))
}

fn outgoing<A, T>(answers: T) -> Answers
where
    A: Message + 'static,
    T: Stream<Item = Result<A, Status>> + Send + 'static,
{
    Answers(Box::pin(answers.map(|answer| answer.map(Outgoing::new))))
}

fn grpc<C: Codec>(codec: C, message_bytes_max: usize) -> Grpc<C> {
    Grpc::new(codec).max_decoding_message_size(message_bytes_max)
}

/// A method in the form that tonic requires.
struct Handler<Q, A>(Arc<dyn Fn(Request<Q>) -> Answer<'static, A> + Send + Sync>);

impl<Q, A> Clone for Handler<Q, A> {
    fn clone(&self) -> Self {
        Handler(self.0.clone())
    }
}

impl<Q> StreamingService<Q> for Handler<Streaming<Q>, Answers> {
    type Response = Outgoing;
    type ResponseStream = Answers;
    type Future = Answer<'static, Answers>;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Self::Future {
        (self.0)(request)
    }
}

impl<Q> ClientStreamingService<Q> for Handler<Streaming<Q>, Outgoing> {
    type Response = Outgoing;
    type Future = Answer<'static, Outgoing>;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Self::Future {
        (self.0)(request)
    }
}
