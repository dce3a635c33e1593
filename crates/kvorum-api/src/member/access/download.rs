//! A stream of stored data that was authorized once, such as a snapshot. It ends with its caller's API token.

use std::pin::Pin;
use std::task::{Context as TaskContext, Poll};

use kvorum_model::{Error, TokenHash};
use kvorum_proto::status_of;
use tokio::sync::mpsc::Receiver;
use tokio_stream::Stream;
use tonic::Status;

use crate::auth::api_tokens::has_ended;
use crate::context::Context;
use crate::member::MemberApi;
use crate::replica::handle::ReplicaHandle;

/// See the module.
pub struct Download<T> {
    handle: ReplicaHandle,
    api_token: Option<TokenHash>,
    /// `None` after the refusal.
    messages: Option<Receiver<Result<T, Status>>>,
}

impl<T> Download<T> {
    /// Passes `messages` on to the caller of `context`.
    pub fn new(api: &MemberApi, context: &Context, messages: Receiver<Result<T, Status>>) -> Self {
        Download {
            handle: api.handle.clone(),
            api_token: context.api_token().copied(),
            messages: Some(messages),
        }
    }
}

impl<T> Stream for Download<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        if has_ended(&self.handle.state().auth(), self.api_token.as_ref()) && self.messages.take().is_some() {
            return Poll::Ready(Some(Err(status_of(&Error::InvalidToken))));
        }
        let messages = self.messages.as_mut();
        messages.map_or(Poll::Ready(None), |messages| messages.poll_recv(context))
    }
}
