//! Converts UTF-16 to UTF-8 while it is read. Windows PowerShell writes UTF-16 for `kvorum export > FILE`.
//!
//! The reader of `encoding_rs_io` does not fit: it replaces malformed text silently, so a damaged value would be imported.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};

/// The most text that is converted at once.
const CHUNK_BYTES: usize = 16 << 10;

pub(super) struct Utf16<R> {
    input: BufReader<R>,
    decoder: Decoder,
    converted: Cursor<String>,
    has_ended: bool,
}

impl<R: Read> Utf16<R> {
    /// `input` begins after the byte order mark.
    pub(super) fn new(input: R, encoding: &'static Encoding) -> Self {
        Utf16 {
            input: BufReader::new(input),
            decoder: encoding.new_decoder_without_bom_handling(),
            converted: Cursor::default(),
            has_ended: false,
        }
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.converted.fill_buf()?.is_empty() && !self.has_ended {
            let bytes = self.input.fill_buf()?;
            self.has_ended = bytes.is_empty();
            let mut text = String::with_capacity(CHUNK_BYTES);
            let (result, read) =
                self.decoder
                    .decode_to_string_without_replacement(bytes, &mut text, self.has_ended);
            if let DecoderResult::Malformed(..) = result {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid UTF-16"));
            }
            self.input.consume(read);
            self.converted = Cursor::new(text);
        }
        self.converted.read(buffer)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use encoding_rs::UTF_16LE;

    use super::*;

    fn converted(input: impl Read) -> io::Result<String> {
        io::read_to_string(Utf16::new(input, UTF_16LE))
    }

    #[test]
    fn characters_may_be_split_between_reads() {
        let text = "a€🦀\u{fffd}".repeat(CHUNK_BYTES / 4);
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for at in 0..10 {
            let (first, rest) = bytes.split_at(at);
            assert_eq!(converted(first.chain(rest)).unwrap(), text, "{at}");
        }
    }

    #[test]
    fn malformed_text_is_an_error() {
        for bytes in [&b"a\0b"[..], b"a\0\0\xd8", b"\0\xd8a\0", b"\0\xdca\0"] {
            let error = converted(bytes).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{bytes:?}");
        }
    }
}
