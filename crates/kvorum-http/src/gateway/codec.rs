//! Converts the responses of this member's own services to JSON while they arrive, so that a long list is never in memory as
//! a whole.

use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use kvorum_api::memory::ClientMemory;
use kvorum_api::memory::budget::{Budget, Held, Reserved};
use prost_reflect::MessageDescriptor;
use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use tokio_stream::{Stream, StreamExt};
use tonic::Status;
use tonic::body::Body;

use super::object::Object;
use super::{Caller, Gateway, Method};
use crate::calls::{PREFIX_BYTES, check};

/// The fields of an incomplete message are converted once they have this many bytes.
const BATCH_BYTES: usize = 16 * 1024;
/// Maximum time that a large field of a stream waits for memory.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits for `bytes` of the budget, or for all of it if it is smaller.
pub(super) async fn reserve(budget: &Budget, bytes: usize) -> Result<Reserved, Status> {
    let deadline = Instant::now() + MEMORY_TIMEOUT;
    let reserved = budget.reserve_until(bytes.min(budget.max()), deadline).await;
    reserved
        .ok_or_else(|| Status::unavailable("kvorum: timed out waiting for memory for the response; retry"))
}

impl Gateway {
    /// Calls a method with framed requests. Fails if the service refuses the call before it responds.
    pub(super) async fn start(
        &self,
        method: &Method,
        caller: Caller,
        requests: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Responses, Status> {
        let frames = requests.map(|message| Ok::<_, Status>(Frame::data(message)));
        let requests = Body::new(StreamBody::new(frames));
        let call = caller
            .of_service
            .start(&self.0.services, method.path.clone(), requests);
        let (body, held) = call.await?;
        let budget = self.0.api.reads.memory().responses();
        Ok(Responses {
            held,
            field_bytes_max: (budget.max() / 3).max(2 * self.0.api.wire_bytes_max() + BATCH_BYTES),
            // A unary response has reserved its memory itself.
            budget: method.descriptor.is_server_streaming().then(|| budget.clone()),
            ..Responses::new(body, method.descriptor.output())
        })
    }
}

/// A piece of the JSON of one response.
pub(super) struct Text {
    pub(super) json: Vec<u8>,
    /// Whether the piece begins the response.
    pub(super) is_first: bool,
    /// Whether the piece ends the response.
    pub(super) is_last: bool,
}

/// The responses of a call.
pub(super) struct Responses {
    /// The memory reservation of the service's response.
    pub(super) held: Option<Held>,
    body: Body,
    object: Object,
    budget: Option<Budget>,
    /// A field is converted as a whole, which takes three times its size. Only the operations of a transaction can be large.
    field_bytes_max: usize,
    received: BytesMut,
    /// The bytes of the current message that are not converted yet; `None` between messages.
    left: Option<usize>,
}

impl Responses {
    fn new(body: Body, descriptor: MessageDescriptor) -> Self {
        Responses {
            held: None,
            body,
            object: Object::new(descriptor),
            budget: None,
            field_bytes_max: usize::MAX,
            received: BytesMut::new(),
            left: None,
        }
    }

    /// Between two responses, waits for the next one and returns its encoded size; `None` after the last one.
    pub(super) async fn next_bytes(&mut self) -> Result<Option<usize>, Status> {
        while self.received.len() < PREFIX_BYTES {
            if !self.receive().await? {
                return Ok(None);
            }
        }
        Ok(Some((&self.received[1..]).get_u32() as usize))
    }

    /// Receives all of the response whose size [`Self::next_bytes`] has returned, in protobuf.
    pub(super) async fn next_whole(&mut self, bytes: usize) -> Result<Bytes, Status> {
        self.received.advance(PREFIX_BYTES);
        self.received.reserve(bytes.saturating_sub(self.received.len()));
        self.left = Some(bytes);
        while self.received.len() < bytes {
            self.receive().await?;
        }
        self.left = None;
        Ok(self.take(bytes))
    }

    /// Appends the JSON of a response from [`Self::next_whole`]. With `memory`, other streams share the work.
    pub(super) fn write_whole(
        &mut self,
        message: &[u8],
        json: &mut Vec<u8>,
        memory: Option<&ClientMemory>,
    ) -> Result<(), Status> {
        Ok(self.object.write_whole(message, json, memory)?)
    }

    /// Takes a frame from the service. Returns false after the last response.
    async fn receive(&mut self) -> Result<bool, Status> {
        match self.body.frame().await.transpose()?.map(Frame::into_data) {
            Some(Ok(data)) => self.received.extend_from_slice(&data),
            Some(Err(trailers)) => check(&trailers.into_trailers().unwrap_or_default())?,
            None if self.left.is_none() => return Ok(false),
            None => return Err(Status::internal("kvorum: the response ends within a message")),
        }
        Ok(true)
    }

    /// The next piece of JSON; `None` after the last response.
    pub(super) async fn next(&mut self) -> Result<Option<Text>, Status> {
        let is_first = self.left.is_none();
        let mut reserved = None;
        loop {
            if self.left.is_none() && self.received.len() >= PREFIX_BYTES {
                self.received.advance(1);
                self.left = Some(self.received.get_u32() as usize);
            }
            if let Some(left) = self.left {
                let (complete, next_field) = match self.received.len() >= left {
                    true => (left, 0),
                    false => complete_fields(&self.received),
                };
                if complete == left || complete >= BATCH_BYTES {
                    self.left = (complete < left).then(|| left - complete);
                    let fields = self.take(complete);
                    return self.convert(&fields, is_first, complete == left).map(Some);
                }
                if next_field > self.field_bytes_max {
                    return Err(Status::aborted(
                        "kvorum: an operation of the transaction ran, but its answer is too large for the JSON gateway \
                         (a third of KVORUM_RANGE_BYTES_MAX); use gRPC, or read the range outside of the transaction",
                    ));
                }
                if let Some(budget) = self
                    .budget
                    .as_ref()
                    .filter(|_| next_field > BATCH_BYTES && reserved.is_none())
                {
                    // The field, and its JSON with values in base64.
                    reserved = Some(reserve(budget, 3 * next_field).await?);
                }
            }
            if !self.receive().await? {
                return Ok(None);
            }
        }
    }

    /// Removes the first `bytes` of the received data.
    fn take(&mut self, bytes: usize) -> Bytes {
        let taken = self.received.split_to(bytes).freeze();
        if bytes > self.received.len() {
            // Frees the buffer, which may be large.
            self.received = BytesMut::from(&self.received[..]);
        }
        taken
    }

    /// Converts the next fields of a message.
    fn convert(&mut self, fields: &[u8], is_first: bool, is_last: bool) -> Result<Text, Status> {
        let mut json = Vec::with_capacity(2 * fields.len());
        if is_first {
            json.push(b'{');
        }
        self.object.write_fields(fields, &mut json, None)?;
        if is_last {
            self.object.end(&mut json);
        }
        Ok(Text {
            json,
            is_first,
            is_last,
        })
    }
}

/// The size of the complete fields at the start of `data`, and the size of the next field if it is known, or else 0.
fn complete_fields(data: &[u8]) -> (usize, usize) {
    let field_bytes = |field: &[u8]| {
        let mut rest = field;
        let content = match decode_key(&mut rest).ok()?.1 {
            WireType::Varint => decode_varint(&mut rest).map(|_| 0).ok()?,
            WireType::LengthDelimited => decode_varint(&mut rest).ok()? as usize,
            WireType::SixtyFourBit => 8,
            _ => 4,
        };
        Some(field.len() - rest.len() + content)
    };
    let mut complete = 0;
    loop {
        match field_bytes(&data[complete..]) {
            Some(bytes) if complete + bytes <= data.len() => complete += bytes,
            next => return (complete, next.unwrap_or(0)),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_api::methods::request_limits::Lists;
    use prost_reflect::DescriptorPool;

    use super::*;
    use crate::calls::framed;
    use crate::gateway::json;

    #[tokio::test]
    async fn the_json_does_not_depend_on_the_frames() {
        let pool = DescriptorPool::decode(kvorum_proto::DESCRIPTORS).unwrap();
        let descriptor = pool.get_message_by_name("etcdserverpb.RangeResponse").unwrap();
        let kv = |n: usize| {
            format!(
                r#"{{"key":"YQ==","value":"{}"}}"#,
                "QUFB".repeat(1 + n * n % 9000)
            )
        };
        let kvs = (0..100).map(kv).collect::<Vec<_>>().join(",");
        let texts = [
            format!(r#"{{"header":{{"revision":"7"}},"kvs":[{kvs}],"more":true,"count":"300"}}"#),
            "{}".to_owned(),
            format!(r#"{{"kvs":[{kvs}]}}"#),
            format!(r#"{{"kvs":[{}],"count":"1"}}"#, kv(90)),
        ];
        let wire = texts
            .iter()
            .flat_map(|text| framed(&json::read(&descriptor, text.as_bytes(), Lists::Flat, 100).unwrap()));
        let wire: Vec<u8> = wire.collect();
        for frame_bytes in [3, 1000, 20_000, wire.len()] {
            let open = || {
                let frames = wire
                    .chunks(frame_bytes)
                    .map(|data| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(data))));
                let body = Body::new(StreamBody::new(tokio_stream::iter(frames.collect::<Vec<_>>())));
                Responses::new(body, descriptor.clone())
            };
            let (mut responses, mut found) = (open(), Vec::<String>::new());
            while let Some(text) = responses.next().await.unwrap() {
                found.extend(text.is_first.then(String::new));
                found
                    .last_mut()
                    .unwrap()
                    .push_str(str::from_utf8(&text.json).unwrap());
            }
            assert!(found == texts, "in frames of {frame_bytes}");

            let mut responses = open();
            for text in &texts {
                let bytes = responses.next_bytes().await.unwrap().unwrap();
                let (message, mut json) = (responses.next_whole(bytes).await.unwrap(), Vec::new());
                responses.write_whole(&message, &mut json, None).unwrap();
                assert!(json == text.as_bytes(), "as a whole, in frames of {frame_bytes}");
            }
        }
    }
}
