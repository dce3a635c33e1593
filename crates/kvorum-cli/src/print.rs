//! Standard output of commands that print results.
//!
//! A pipe gets keys and values byte for byte. A terminal gets them escaped (see [`crate::escape`]).

use std::borrow::Cow;
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};

use serde::Serialize;

use crate::escape;
use crate::failure::Failure;

/// Buffered standard output. Callers must call [`Output::end`], which flushes the buffer and returns errors.
pub struct Output {
    buffer: BufWriter<Stdout>,
    is_terminal: bool,
    /// A key was shown in quotes.
    has_quoted: bool,
}

impl Output {
    /// Creates the buffer.
    pub fn start() -> Self {
        Output {
            buffer: BufWriter::with_capacity(64 * 1024, io::stdout()),
            is_terminal: io::stdout().is_terminal(),
            has_quoted: false,
        }
    }

    /// Whether a terminal shows the output.
    pub fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// A key as it is written: escaped for a terminal, else unchanged.
    pub fn key<'a>(&mut self, key: &'a [u8]) -> Cow<'a, [u8]> {
        match self.is_terminal {
            true => self.escaped_key(key).into_bytes().into(),
            false => key.into(),
        }
    }

    /// A key for text that only people read: escaped wherever the output goes.
    pub fn escaped_key(&mut self, key: &[u8]) -> String {
        let shown = escape::key(key);
        self.has_quoted |= shown.starts_with('\'');
        shown.into_owned()
    }

    /// A value as it is written: escaped for a terminal, else unchanged.
    pub fn value<'a>(&self, value: &'a [u8]) -> Cow<'a, [u8]> {
        match self.is_terminal {
            true => escape::value(value).into_bytes().into(),
            false => value.into(),
        }
    }

    /// Writes a JSON value on one line.
    pub fn json(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        self.json_part(value)?;
        Ok(self.buffer.write_all(b"\n")?)
    }

    /// Writes a JSON value without a line end.
    pub fn json_part(&mut self, value: &impl Serialize) -> io::Result<()> {
        match self.is_terminal {
            true => self.json_text(&serde_json::to_string(value)?),
            false => Ok(serde_json::to_writer(&mut self.buffer, value)?),
        }
    }

    /// Writes JSON that is text already, without a line end.
    pub fn json_text(&mut self, text: &str) -> io::Result<()> {
        match self.is_terminal {
            true => self.buffer.write_all(escape::json(text).as_bytes()),
            false => self.buffer.write_all(text.as_bytes()),
        }
    }

    /// Writes the bytes and a newline.
    pub fn line(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.buffer.write_all(bytes)?;
        Ok(self.buffer.write_all(b"\n")?)
    }

    /// Writes a key and a newline.
    pub fn key_line(&mut self, key: &[u8]) -> Result<(), Failure> {
        let key = self.key(key);
        self.line(&key)
    }

    /// Writes a value and a newline.
    pub fn value_line(&mut self, value: &[u8]) -> Result<(), Failure> {
        self.line(&self.value(value))
    }

    /// Writes a key or a value, and a zero byte.
    pub fn ended(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.buffer.write_all(&self.value(bytes))?;
        Ok(self.buffer.write_all(b"\0")?)
    }

    /// Writes a key and a value on one line, separated by a tab.
    pub fn pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        let key = self.key(key);
        self.buffer.write_all(&key)?;
        self.buffer.write_all(b"\t")?;
        self.value_line(value)
    }

    /// Writes the buffer to standard output.
    pub fn flush(&mut self) -> Result<(), Failure> {
        Ok(self.buffer.flush()?)
    }

    /// Flushes the buffer. If a terminal shows keys in quotes, says how to type them.
    pub fn end(mut self) -> Result<(), Failure> {
        self.flush()?;
        if self.is_terminal && self.has_quoted {
            eprintln!("to use a key that is shown in quotes, give it with the quotes and add --escaped");
        }
        Ok(())
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.write(bytes)
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.write_all(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.buffer.flush()
    }
}
