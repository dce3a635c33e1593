//! An in-process gRPC client for the member's own services. It encodes messages using their protobuf descriptors.

use std::convert::Infallible;
use std::task::{Context, Poll};

use http::{Request, Response};
use kvorum_api::routes::{GrpcAnswering, Services};
use prost_reflect::prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// A gRPC codec for dynamic protobuf messages. The descriptor gives the message type to decode.
#[derive(Clone, Debug)]
pub(super) struct ByDescriptor(pub(super) MessageDescriptor);

impl Codec for ByDescriptor {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for ByDescriptor {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, message: DynamicMessage, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message
            .encode(out)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for ByDescriptor {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        DynamicMessage::decode(self.0.clone(), bytes)
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

/// Makes the member's services usable as a gRPC channel.
#[derive(Clone)]
pub(super) struct Within(pub(super) Services);

impl tonic::codegen::Service<Request<Body>> for Within {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = GrpcAnswering;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> GrpcAnswering {
        self.0.call_within(request)
    }
}
