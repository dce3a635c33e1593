//! The memory in which a stream receives its requests.
//!
//! A stream stays open for as long as its client wants, and its libraries keep the buffers that its largest request has needed.
//! So that request counts from its first bytes until the stream ends, whether it is ever completed or not.

use tonic::Status;

use crate::errors::Cause;
use crate::memory::ClientMemory;
use crate::memory::budget::Reserved;

/// A request of this size fits into the buffers that each stream has anyway.
const FREE_BYTES: usize = 8 * 1024;
/// A request is in two buffers at a time, or in one that has doubled.
const COPIES: usize = 2;

/// The reservation of one stream.
#[derive(Debug)]
pub struct StreamBuffers {
    memory: ClientMemory,
    /// The largest request that has room.
    request_bytes: usize,
    reserved: Vec<Reserved>,
}

impl StreamBuffers {
    /// Reserves nothing yet.
    pub fn new(memory: &ClientMemory) -> StreamBuffers {
        StreamBuffers {
            memory: memory.clone(),
            request_bytes: FREE_BYTES,
            reserved: Vec::new(),
        }
    }

    /// Makes room for a request of this size.
    ///
    /// # Errors
    /// The memory for requests in progress is used up. The stream must end.
    pub fn fit(&mut self, bytes: usize) -> Result<(), Status> {
        if bytes <= self.request_bytes {
            return Ok(());
        }
        let bytes = bytes.next_power_of_two();
        let more = COPIES * (bytes - self.request_bytes);
        let Some(reserved) = self.memory.calls().reserve_leaving_some(more) else {
            self.memory.note_refusal();
            return Err(Cause::Overloaded.not_applied().into());
        };
        self.request_bytes = bytes;
        self.reserved.push(reserved);
        Ok(())
    }
}
