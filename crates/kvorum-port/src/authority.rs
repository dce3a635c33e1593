//! Repairs an invalid `:authority` that old etcd clients send.
//!
//! `etcdctl` 3.4 (grpc-go 1.26 and similar versions) sends the endpoint as `:authority` for `endpoint status`,
//! `hashkv`, `defrag` and `move-leader`. An endpoint of the form `http://host:port` is not a valid authority. etcd's
//! server ignores the field, but hyper rejects the stream as malformed before any handler sees it.
//!
//! This module inspects the first HEADERS frame of each HTTP/2 connection before hyper reads it. If the authority
//! begins with `http://`, that prefix is replaced with `httpx--`, which makes the authority valid. Any other error is
//! left to hyper. At most one frame is buffered, and only until it is complete.
//!
//! `http://` and `httpx--` have the same length, in plain text and in HPACK's Huffman code. So nothing else in the
//! frame changes, and HPACK's dynamic table has the same size in client and server. Later requests need no repair: they
//! refer to the table entry that holds the repaired authority.

/// Size of a frame header: payload length (3 bytes), type (1), flags (1) and stream ID (4). RFC 9113, 4.1.
const HEAD_BYTES: usize = 9;
/// HTTP/2's default for the maximum payload of a frame, in bytes. A longer frame is a connection error.
const FRAME_BYTES_MAX: usize = 16_384;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in HPACK's static table. RFC 7541, appendix A.
const AUTHORITY: usize = 1;

/// The prefix that makes an `:authority` invalid, and a valid replacement of the same length.
const PLAIN: (&[u8; 7], &[u8; 7]) = (b"http://", b"httpx--");
/// The two strings of `PLAIN` in HPACK's Huffman code (RFC 7541, appendix B): 41 bits each, zero-padded to 6 bytes.
const CODED: (u64, u64) = (0x9d29_aee3_0c00, 0x9d29_afca_cb00);
const CODED_BYTES: usize = 6;
const CODED_MASK: u64 = 0xffff_ffff_ff80;

/// Buffers the first frames of a connection after the HTTP/2 preface, and repairs the first HEADERS frame.
#[derive(Debug, Default)]
pub(crate) struct AuthorityRepair {
    held: Vec<u8>,
    /// Number of bytes at the start of `held` that the server may read.
    clean: usize,
    /// Number of bytes of `held` that the server has read.
    taken: usize,
    /// Whether the check of the first HEADERS frame is over. All further bytes pass unchanged.
    has_passed: bool,
}

impl AuthorityRepair {
    /// Adds bytes from the client.
    pub(crate) fn take_in(&mut self, bytes: &[u8]) {
        self.held.drain(..self.taken);
        self.clean -= self.taken;
        self.taken = 0;
        self.held.extend_from_slice(bytes);
        while !self.has_passed {
            let frame = &mut self.held[self.clean..];
            let Some(head) = frame.first_chunk::<HEAD_BYTES>() else {
                return;
            };
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            if length > FRAME_BYTES_MAX {
                break;
            }
            let is_headers = head[3] == HEADERS;
            let Some(frame) = frame.get_mut(..HEAD_BYTES + length) else {
                return;
            };
            if is_headers {
                // The result is ignored: a frame that is malformed or needs no repair is passed on unchanged.
                let _ = repair(frame);
                break;
            }
            self.clean += frame.len();
        }
        self.end();
    }

    /// Releases all buffered bytes to the server. Called after the first HEADERS frame, or at the end of the stream.
    pub(crate) fn end(&mut self) {
        self.has_passed = true;
        self.clean = self.held.len();
    }

    /// Consumes and returns up to `bytes_max` of the buffered bytes that are ready for the server.
    pub(crate) fn read(&mut self, bytes_max: usize) -> &[u8] {
        let from = self.taken;
        self.taken = self.clean.min(from.saturating_add(bytes_max));
        &self.held[from..self.taken]
    }

    /// Whether further bytes can bypass this buffer.
    pub(crate) fn is_done(&self) -> bool {
        self.has_passed && self.taken == self.held.len()
    }
}

/// Repairs the authority of a HEADERS frame. Returns `None` if the frame needs no repair or is malformed.
fn repair(frame: &mut [u8]) -> Option<()> {
    let flags = frame[4];
    let mut at = HEAD_BYTES;
    at += usize::from(flags & PADDED != 0);
    at += if flags & PRIORITY != 0 { 5 } else { 0 };
    loop {
        // The first bits of a header field give its representation (RFC 7541, 6).
        let (prefix_bits, is_literal) = match frame.get(at)? {
            0x80.. => (7, false),
            0x40..=0x7f => (6, true),
            0x20..=0x3f => (5, false),
            _ => (4, true),
        };
        let index = integer(frame, &mut at, prefix_bits)?;
        if !is_literal {
            continue;
        }
        if index == 0 {
            string(frame, &mut at)?;
        }
        let (is_coded, value) = string(frame, &mut at)?;
        if index == AUTHORITY {
            return repair_value(is_coded, value);
        }
    }
}

fn repair_value(is_coded: bool, value: &mut [u8]) -> Option<()> {
    if !is_coded {
        let start = value.first_chunk_mut::<7>()?;
        return (start == PLAIN.0).then(|| *start = *PLAIN.1);
    }
    let start = value.first_chunk_mut::<CODED_BYTES>()?;
    let mut word = [0; 8];
    word[2..].copy_from_slice(start);
    let bits = u64::from_be_bytes(word);
    (bits & CODED_MASK == CODED.0).then(|| {
        let repaired = bits & !CODED_MASK | CODED.1;
        start.copy_from_slice(&repaired.to_be_bytes()[2..]);
    })
}

/// Reads the integer (RFC 7541, 5.1) that begins in the last `prefix_bits` bits of the byte at `at`.
fn integer(frame: &[u8], at: &mut usize, prefix_bits: u32) -> Option<usize> {
    let most = (1 << prefix_bits) - 1;
    let mut value = usize::from(*frame.get(*at)?) & most;
    *at += 1;
    if value < most {
        return Some(value);
    }
    // Reads at most three continuation bytes. Their 21 bits can hold any length that fits in a frame.
    for shift in [0, 7, 14] {
        let byte = *frame.get(*at)?;
        *at += 1;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Reads a string (RFC 7541, 5.2). Returns whether it is Huffman-coded, and its bytes.
fn string<'a>(frame: &'a mut [u8], at: &mut usize) -> Option<(bool, &'a mut [u8])> {
    let is_coded = frame.get(*at)? & 0x80 != 0;
    let length = integer(frame, at, 7)?;
    let from = *at;
    *at += length;
    Some((is_coded, frame.get_mut(from..*at)?))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let head = [length[1], length[2], length[3], kind, flags, 0, 0, 0, 1];
        [&head[..], payload].concat()
    }

    /// Returns what the server reads if the client sends `bytes` in pieces of `piece` bytes.
    fn passed(bytes: &[u8], piece: usize) -> Vec<u8> {
        let mut authority_repair = AuthorityRepair::default();
        let mut read = Vec::new();
        for piece in bytes.chunks(piece) {
            authority_repair.take_in(piece);
            loop {
                let some = authority_repair.read(3);
                if some.is_empty() {
                    break;
                }
                read.extend_from_slice(some);
            }
        }
        authority_repair.end();
        read.extend_from_slice(authority_repair.read(usize::MAX));
        assert!(authority_repair.is_done());
        read
    }

    /// Feeds in a request with the header fields `before` and `authority`. Asserts that the server reads `expected` in
    /// place of `authority`.
    fn check(flags: u8, before: &[u8], authority: &[u8], expected: &[u8]) {
        let connection = |authority: &[u8]| {
            let ahead: &[u8] = match flags {
                0x2c => &[2, 0, 0, 0, 0, 15],
                0x0c => &[2],
                0x24 => &[0, 0, 0, 0, 15],
                _ => &[],
            };
            let padding: &[u8] = if flags & PADDED != 0 { &[0, 0] } else { &[] };
            let headers = [ahead, before, authority, &[0x86], padding].concat();
            [
                frame(4, 0, &[0, 3, 0, 0, 0, 100]),
                frame(8, 0, &[0, 0, 255, 255]),
                frame(HEADERS, flags, &headers),
                // The second HEADERS frame is not changed.
                frame(HEADERS, 4, b"\x41\x08http://b"),
            ]
            .concat()
        };
        let (from, to) = (connection(authority), connection(expected));
        for piece in [1, 2, 9, 10, 33, from.len()] {
            assert_eq!(passed(&from, piece), to, "pieces of {piece}");
        }
    }

    #[test]
    fn an_authority_with_a_scheme_is_mended() {
        // `:method: POST`, `:scheme: http`, `:path: /a` as grpc-go sends them.
        let before = b"\x83\x86\x44\x02/a";
        let plain = (b"\x41\x08http://a", b"\x41\x08httpx--a");
        // `http://127.0.0.1:2379` in Huffman code, as a field that enters the dynamic table.
        let coded = (
            b"\x41\x8f\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f",
            b"\x41\x8f\x9d\x29\xaf\xca\xcb\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f",
        );
        for flags in [0x04, 0x0c, 0x24, 0x2c] {
            check(flags, before, plain.0, plain.1);
            check(flags, before, coded.0, coded.1);
        }
        check(0x04, b"", b"\x01\x08http://a", b"\x01\x08httpx--a");
        // The authority follows a table size update, a field with a literal name, and a field with a long index.
        check(0x04, b"\x3f\x01\x40\x01k\x01v\x7f\x00\x01v", plain.0, plain.1);
    }

    #[test]
    fn anything_else_is_left_as_it_is() {
        for same in [
            &b"\x41\x06a:2379"[..],
            b"\x41\x06http:/",
            b"\x41\x08https://",
            // `http://` is in `:path`, not in `:authority`.
            b"\x44\x08http://a",
            // A string that is longer than the frame, an integer that does not end, and no authority at all.
            b"\x41\x7fhttp://a",
            b"\x41\xff\xff\xff\xff\xff\xff\xff",
            b"",
        ] {
            check(0x04, b"", same, same);
        }
        let endless = [&[0xff, 0xff, 0xff, HEADERS, 4, 0, 0, 0, 1][..], &[0x41; 64]].concat();
        for piece in [1, 5, 73] {
            assert_eq!(passed(&endless, piece), endless);
        }
    }
}
