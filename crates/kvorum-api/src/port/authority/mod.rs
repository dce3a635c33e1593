//! Removes an `:authority` that is no host and port from the requests of an HTTP/2 connection.
//!
//! gRPC clients put their target there: a list of endpoints, a URL, or the path of a socket. etcd ignores the field. `h2`
//! resets the stream before a handler sees it, and has no option for that. It does accept a request without the field.
//!
//! The filter reads the bytes of the client before `h2` does:
//! - It adds and removes no frame, and makes none longer. So `h2`'s limits on frames, streams and resets work as before.
//! - A valid authority stays, because the checks of hosts and origins need it. Such requests are read in place.
//! - It holds back only an incomplete header block, and no more of it than `h2` accepts.
//! - It leaves what is malformed to `h2`, with the rest of the connection. If `h2`'s table of fields already differs from
//!   the client's (see [`fields`]), it ends the connection instead.

mod fields;
mod huffman;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use self::fields::FieldFilter;

/// Size of a frame header: payload length (3 bytes), type (1), flags (1) and stream ID (4). RFC 9113, 4.1.
const HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The client has broken a rule of HTTP/2, or a limit.
#[derive(Debug)]
struct Malformed;

/// Filters what a client sends after the preface.
#[derive(Debug)]
pub(crate) struct AuthorityFilter {
    frame_bytes_max: usize,
    /// Maximum number of frames of one header block.
    block_frames_max: usize,
    fields: FieldFilter,
    mode: FilterMode,
    /// How many of the next bytes pass unread, as the rest of a frame.
    passing: usize,
    /// An incomplete frame header or header block.
    held: Vec<u8>,
    /// Filtered bytes that the server has not read.
    ready: Bytes,
}

#[derive(Debug, PartialEq, Eq)]
enum FilterMode {
    Filtering,
    /// All further bytes pass.
    Off,
    /// No further bytes pass.
    Broken,
}

/// What to do with the bytes at the start of a frame.
enum FrameStep {
    /// Pass on so many. They need not all have arrived.
    Pass(usize),
    Replace {
        bytes: usize,
        with: Vec<u8>,
    },
    Wait,
}

impl AuthorityFilter {
    /// The limits are those that `h2` has for the connection.
    pub(crate) fn new(frame_bytes_max: usize, header_bytes_max: usize) -> Self {
        // As in `h2`, which does not count the first and the last frame.
        let continuations_max = (header_bytes_max / frame_bytes_max * 5 / 4).max(5);
        AuthorityFilter {
            frame_bytes_max,
            block_frames_max: continuations_max + 2,
            fields: FieldFilter::new(header_bytes_max),
            mode: FilterMode::Filtering,
            passing: 0,
            held: Vec::new(),
            ready: Bytes::new(),
        }
    }

    /// Takes bytes from the client, and returns how many at their start the server reads as they are. The others come
    /// from [`Self::read`], which must be empty before the next call.
    pub(crate) fn take_in(&mut self, bytes: &[u8]) -> usize {
        assert!(self.ready.is_empty(), "filtered bytes are read first");
        if self.held.is_empty() {
            let Filtered {
                unchanged,
                changed,
                end,
            } = self.filter(bytes);
            if unchanged < bytes.len() {
                self.ready = changed.into();
                self.held = bytes[end..].to_vec();
            }
            return unchanged;
        }
        let mut held = std::mem::take(&mut self.held);
        held.extend_from_slice(bytes);
        let Filtered {
            unchanged,
            changed,
            end,
        } = self.filter(&held);
        self.ready = [&held[..unchanged], &changed[..]].concat().into();
        // A block that arrives byte by byte is not copied each time.
        self.held = if end == 0 { held } else { held[end..].to_vec() };
        0
    }

    /// Takes up to `bytes_max` of the bytes that are ready for the server.
    pub(crate) fn read(&mut self, bytes_max: usize) -> Option<Bytes> {
        match self.ready.len() {
            0 => None,
            ready if ready <= bytes_max => Some(std::mem::take(&mut self.ready)),
            _ => Some(self.ready.split_to(bytes_max)),
        }
    }

    /// Whether the connection must be closed when [`Self::read`] is empty.
    pub(crate) fn is_broken(&self) -> bool {
        self.mode == FilterMode::Broken
    }

    fn filter(&mut self, input: &[u8]) -> Filtered {
        let mut filtered = Filtered::default();
        while filtered.end < input.len() {
            let rest = &input[filtered.end..];
            let step = match self.mode {
                FilterMode::Filtering if self.passing > 0 => Ok(FrameStep::Pass(self.passing)),
                FilterMode::Filtering => self.step(rest),
                FilterMode::Off => Ok(FrameStep::Pass(rest.len())),
                FilterMode::Broken => break,
            };
            match step {
                Ok(FrameStep::Pass(bytes)) => {
                    let arrived = bytes.min(rest.len());
                    self.passing = bytes - arrived;
                    filtered.end += arrived;
                    match filtered.changed.is_empty() {
                        true => filtered.unchanged += arrived,
                        false => filtered.changed.extend_from_slice(&rest[..arrived]),
                    }
                }
                Ok(FrameStep::Replace { bytes, with }) => {
                    filtered.end += bytes;
                    filtered.changed.extend_from_slice(&with);
                }
                Ok(FrameStep::Wait) => break,
                Err(Malformed) if self.fields.tables_differ() => self.mode = FilterMode::Broken,
                Err(Malformed) => self.mode = FilterMode::Off,
            }
        }
        filtered
    }

    fn step(&mut self, input: &[u8]) -> Result<FrameStep, Malformed> {
        let Some(head) = input.first_chunk::<HEAD_BYTES>() else {
            return Ok(FrameStep::Wait);
        };
        if head[3] != HEADERS {
            return Ok(FrameStep::Pass(HEAD_BYTES + payload_bytes(head)));
        }
        let Some(first) = self.frame(input, HEADERS)? else {
            return Ok(FrameStep::Wait);
        };
        if first.is_last() {
            return self.block(&[first], first.fragment);
        }
        let mut frames = vec![first];
        let mut at = first.bytes();
        while frames.len() < self.block_frames_max {
            let Some(next) = self.frame(&input[at..], CONTINUATION)? else {
                return Ok(FrameStep::Wait);
            };
            at += next.bytes();
            frames.push(next);
            if next.is_last() {
                let fragments: Vec<&[u8]> = frames.iter().map(|frame| frame.fragment).collect();
                return self.block(&frames, &fragments.concat());
            }
        }
        Err(Malformed)
    }

    /// The frame at the start of `input`, which must be of this `kind`. `None` if it is incomplete.
    fn frame<'a>(&self, input: &'a [u8], kind: u8) -> Result<Option<BlockFrame<'a>>, Malformed> {
        let Some((head, rest)) = input.split_first_chunk::<HEAD_BYTES>() else {
            return Ok(None);
        };
        if payload_bytes(head) > self.frame_bytes_max || head[3] != kind {
            return Err(Malformed);
        }
        let Some(payload) = rest.get(..payload_bytes(head)) else {
            return Ok(None);
        };
        let has = |flag: u8| kind == HEADERS && head[4] & flag != 0;
        let before_bytes = usize::from(has(PADDED)) + PRIORITY_BYTES * usize::from(has(PRIORITY));
        let (before, rest) = payload.split_at_checked(before_bytes).ok_or(Malformed)?;
        let padding_bytes = if has(PADDED) { usize::from(before[0]) } else { 0 };
        let (fragment, padding) = rest.split_at(rest.len().checked_sub(padding_bytes).ok_or(Malformed)?);
        Ok(Some(BlockFrame {
            head,
            before,
            fragment,
            padding,
        }))
    }

    /// Filters the header `block` of these frames.
    fn block(&mut self, frames: &[BlockFrame<'_>], block: &[u8]) -> Result<FrameStep, Malformed> {
        let bytes = frames.iter().map(BlockFrame::bytes).sum();
        let Some(filtered) = self.fields.filter(block)? else {
            return Ok(FrameStep::Pass(bytes));
        };
        let mut with = Vec::with_capacity(bytes);
        let mut rest = &filtered[..];
        for frame in frames {
            let (fragment, later) = rest.split_at(frame.fragment.len().min(rest.len()));
            BlockFrame { fragment, ..*frame }.write(&mut with);
            rest = later;
        }
        assert!(rest.is_empty(), "a filtered block is not longer");
        Ok(FrameStep::Replace { bytes, with })
    }
}

/// The server reads `unchanged` bytes of the input, and then `changed`. The input from `end` on is not filtered yet.
#[derive(Default)]
struct Filtered {
    unchanged: usize,
    changed: Vec<u8>,
    end: usize,
}

fn payload_bytes(head: &[u8; HEAD_BYTES]) -> usize {
    u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize
}

/// A frame with a fragment of a header block.
#[derive(Clone, Copy)]
struct BlockFrame<'a> {
    head: &'a [u8; HEAD_BYTES],
    /// The length of the padding, and the priority.
    before: &'a [u8],
    fragment: &'a [u8],
    padding: &'a [u8],
}

impl BlockFrame<'_> {
    fn is_last(&self) -> bool {
        self.head[4] & END_HEADERS != 0
    }

    fn bytes(&self) -> usize {
        HEAD_BYTES + self.before.len() + self.fragment.len() + self.padding.len()
    }

    fn write(&self, out: &mut Vec<u8>) {
        let length = ((self.bytes() - HEAD_BYTES) as u32).to_be_bytes();
        for part in [
            &length[1..],
            &self.head[3..],
            self.before,
            self.fragment,
            self.padding,
        ] {
            out.extend_from_slice(part);
        }
    }
}
