//! A gRPC codec for messages of any type.
//!
//! tonic's client and server are generic over the messages of a method, so each of some hundred methods would be compiled
//! with machinery of its own. With this codec it is compiled once: a received message is bytes until the method decodes it,
//! and a message to send is encoded behind a pointer.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Size of gRPC's message prefix: a one-byte compression flag and a four-byte length.
pub const PREFIX_BYTES: usize = 5;

/// The size of a message with its prefix, if `start` contains the prefix.
pub fn announced_bytes(start: &[u8]) -> Option<usize> {
    let [_, length @ ..] = start.first_chunk::<PREFIX_BYTES>()?;
    (u32::from_be_bytes(*length) as usize).checked_add(PREFIX_BYTES)
}

/// A message to send. Cheap to clone, so that a request can be sent again.
#[derive(Clone)]
pub struct Outgoing(Arc<dyn Encode>);

impl Outgoing {
    /// From any message.
    pub fn new(message: impl Message + 'static) -> Self {
        Outgoing(Arc::new(message))
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Outgoing")
    }
}

/// Decodes a received message.
///
/// # Errors
/// `Internal`, as gRPC wants it, if the bytes are no message of this type.
pub fn decode<M: Message + Default>(received: Bytes) -> Result<M, Status> {
    M::decode(received).map_err(|error| Status::internal(error.to_string()))
}

/// [`Message`] has generic functions, which a trait object cannot have.
trait Encode: Send + Sync {
    fn encode(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Encode for M {
    fn encode(&self, buffer: &mut EncodeBuf<'_>) {
        buffer.reserve(self.encoded_len());
        self.encode_raw(buffer);
    }
}

/// The codec.
#[derive(Clone, Copy, Debug, Default)]
pub struct AnyMessage;

/// The codec for a stream of requests, whose handler has to know their type.
#[derive(Clone, Copy, Debug)]
pub struct Received<M>(PhantomData<fn() -> M>);

impl<M> Default for Received<M> {
    fn default() -> Self {
        Received(PhantomData)
    }
}

impl<M: Message + Default + 'static> Codec for Received<M> {
    type Encode = Outgoing;
    type Decode = M;
    type Encoder = AnyMessage;
    type Decoder = Self;

    fn encoder(&mut self) -> AnyMessage {
        AnyMessage
    }

    fn decoder(&mut self) -> Self {
        Received(PhantomData)
    }
}

impl<M: Message + Default> Decoder for Received<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        decode(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}

impl Codec for AnyMessage {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = AnyMessage;
    type Decoder = AnyMessage;

    fn encoder(&mut self) -> AnyMessage {
        AnyMessage
    }

    fn decoder(&mut self) -> AnyMessage {
        AnyMessage
    }
}

impl Encoder for AnyMessage {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.encode(buffer);
        Ok(())
    }
}

impl Decoder for AnyMessage {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
