//! Converts UTF-16 to UTF-8 while it is read. Windows PowerShell writes UTF-16 for `kvorum export > FILE`.

use std::io::{self, BufRead, BufReader, Cursor, Read};

/// Characters that are converted at once.
const CHUNK_CHARS: usize = 4096;

pub(super) struct Utf16<R> {
    input: BufReader<R>,
    /// Reads two bytes in the order of the input.
    unit: fn([u8; 2]) -> u16,
    converted: Cursor<String>,
}

impl<R: Read> Utf16<R> {
    pub(super) fn new(input: R, unit: fn([u8; 2]) -> u16) -> Self {
        Utf16 {
            input: BufReader::new(input),
            unit,
            converted: Cursor::default(),
        }
    }

    fn next_unit(&mut self) -> io::Result<u16> {
        let mut bytes = [0; 2];
        self.input.read_exact(&mut bytes)?;
        Ok((self.unit)(bytes))
    }

    fn next_char(&mut self) -> io::Result<char> {
        let first = self.next_unit()?;
        if let Some(single) = char::from_u32(first.into()) {
            return Ok(single);
        }
        let pair = char::decode_utf16([first, self.next_unit()?])
            .next()
            .and_then(Result::ok);
        pair.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "invalid UTF-16"))
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.converted.fill_buf()?.is_empty() {
            let mut text = String::new();
            for _ in 0..CHUNK_CHARS {
                if self.input.fill_buf()?.is_empty() {
                    break;
                }
                text.push(self.next_char()?);
            }
            self.converted = Cursor::new(text);
        }
        self.converted.read(buffer)
    }
}
