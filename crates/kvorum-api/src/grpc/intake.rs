//! The checks of a gRPC message before it is decoded: its size, its sender, and the length of its lists.

use std::sync::Arc;

use http::request::Parts;
use kvorum_model::limits::TXN_OPS_MAX;
use tonic::Status;

use crate::audit::Subject;
use crate::context::Context;
use crate::errors::Cause;
use crate::member::MemberApi;
use crate::memory::budget::Reserved;
use crate::methods::MethodInfo;
use crate::methods::request_limits::Lists;

/// gRPC's default limit on a received message, in bytes.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// So many elements need neither a known caller nor a reservation: the three full lists of an ordinary transaction.
const SMALL_ELEMENTS: usize = 3 * TXN_OPS_MAX;
/// An element takes at least this many bytes on the wire.
const ENCODED_ELEMENT_BYTES_MIN: usize = 2;
/// The memory of a decoded element, without its keys and values.
const DECODED_ELEMENT_BYTES: usize = 256;

/// What one call may receive.
pub(crate) struct Intake {
    pub(crate) bytes_max: usize,
    lists: Lists,
    is_etcd: bool,
    /// `None` for the calls of peers, and at a member that waits for its cluster.
    api: Option<Arc<MemberApi>>,
}

impl Intake {
    pub(crate) fn new(
        method: &MethodInfo,
        service_bytes_max: Option<usize>,
        api: Option<&Arc<MemberApi>>,
    ) -> Intake {
        Intake {
            bytes_max: method.message_bytes_max(service_bytes_max.unwrap_or(MESSAGE_BYTES_MAX)),
            lists: method.lists,
            is_etcd: method.is_etcd,
            api: api.filter(|_| method.is_listed()).cloned(),
        }
    }

    /// Refuses a large request of a caller that is not known.
    pub(crate) async fn check_sender(&self, head: &Parts) -> Result<(), Status> {
        let Some(api) = &self.api else { return Ok(()) };
        let context = Context::of_grpc(&head.headers, &head.extensions, &api.handle)?;
        if !self.is_etcd {
            api.require_token(&context, Subject::Nothing)?;
        }
        api.require_known_sender(&context).await
    }

    /// Whether a message must pass [`Self::check_lists`].
    #[inline]
    pub(crate) fn may_have_long_lists(&self, message: &[u8]) -> bool {
        self.lists != Lists::None && message.len() > SMALL_ELEMENTS * ENCODED_ELEMENT_BYTES_MIN
    }

    /// Refuses a message whose lists are too long. Waits for the memory that long ones take when they are decoded.
    pub(crate) async fn check_lists(&self, head: &Parts, message: &[u8]) -> Result<Option<Reserved>, Status> {
        let Some(api) = &self.api else { return Ok(None) };
        let elements_max = self.lists.elements_max(&api.handle.limits());
        let elements = self.lists.count(message, elements_max)?;
        if elements <= SMALL_ELEMENTS {
            return Ok(None);
        }
        self.check_sender(head).await?;

        let budget = api.writes.long_lists();
        let bytes = budget.max().min(elements * DECODED_ELEMENT_BYTES);
        let deadline = api.handle.deadline(crate::context::timeout_of(&head.headers));
        match budget.reserve_until(bytes, deadline).await {
            None => Err(Cause::Overloaded.not_applied().into()),
            reserved => Ok(reserved),
        }
    }
}
