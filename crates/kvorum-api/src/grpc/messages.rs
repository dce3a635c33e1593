//! Checks each message of a client's stream by the size in its prefix, before tonic makes room for it.

use kvorum_proto::codec::{PREFIX_BYTES, announced_bytes};
use tonic::Status;

use crate::answering::too_large;
use crate::memory::stream_buffers::StreamBuffers;

/// Follows the messages through the data of a request body.
#[derive(Debug)]
pub struct Messages {
    buffers: StreamBuffers,
    bytes_max: usize,
    /// What has arrived of the next prefix.
    prefix: Vec<u8>,
    /// What the present message still lacks.
    missing_bytes: usize,
}

impl Messages {
    pub(crate) fn new(buffers: StreamBuffers, bytes_max: usize) -> Messages {
        Messages {
            buffers,
            bytes_max,
            prefix: Vec::new(),
            missing_bytes: 0,
        }
    }

    /// Takes the next data of the body. Fails if a message begins in it that is too large, or finds no memory.
    pub(super) fn check(&mut self, mut data: &[u8]) -> Result<(), Status> {
        while let Some(after_message) = data.get(self.missing_bytes..) {
            self.missing_bytes = 0;
            let wanted = PREFIX_BYTES - self.prefix.len();
            let (arrived, rest) = after_message.split_at(wanted.min(after_message.len()));
            self.prefix.extend_from_slice(arrived);
            let Some(framed_bytes) = announced_bytes(&self.prefix) else {
                return Ok(());
            };
            let bytes = framed_bytes - PREFIX_BYTES;
            if bytes > self.bytes_max {
                return Err(too_large(bytes, self.bytes_max));
            }
            self.buffers.fit(bytes)?;
            self.prefix.clear();
            (self.missing_bytes, data) = (bytes, rest);
        }
        self.missing_bytes -= data.len();
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::memory::ClientMemory;
    use crate::memory::budget::Budget;

    #[test]
    fn the_largest_message_counts_however_the_data_is_cut() {
        let framed = |bytes: u32| [&[0][..], &bytes.to_be_bytes(), &vec![0xff; bytes as usize]].concat();
        let body = [0, 7, 10_000, 0, 9000].map(framed).concat();
        for piece_bytes in [1, 3, 4096, body.len()] {
            let memory = ClientMemory::new(Budget::new(0));
            let mut messages = Messages::new(StreamBuffers::new(&memory), 10_000);
            for piece in body.chunks(piece_bytes) {
                messages.check(piece).unwrap();
            }
            assert_eq!(memory.calls().used(), 16 * 1024);

            let refusal = messages.check(&framed(10_001)[..PREFIX_BYTES]).unwrap_err();
            assert_eq!(refusal.code(), Code::ResourceExhausted);
            drop(messages);
            assert_eq!(memory.calls().used(), 0);
        }
    }
}
