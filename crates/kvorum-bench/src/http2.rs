//! A low-overhead HTTP/2 client connection (RFC 9113) for unary and streaming gRPC calls. A single `write` sends the
//! frames of many calls, and received frames are parsed in place. docs/internals/adr/0024 compares it with `h2`.
//!
//! This module implements the features required of a client: settings, pings, flow control in both directions,
//! continuations, padding, resets and GOAWAY. The receive windows are as large as HTTP/2 allows, so that flow control
//! does not slow the server down. The socket is non-blocking; the caller polls it.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::hpack::{Decoder, Encoder};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum flow-control window (RFC 9113 §6.9.1).
const WINDOW_MAX: u32 = (1 << 31) - 1;
const WINDOW_DEFAULT: u32 = 65_535;
const FRAME_HEAD: usize = 9;
/// Size of the largest frame that this client accepts, in bytes (HTTP/2's default). Also limits the frames that it
/// sends, unless the server announces a higher limit.
const FRAME_BYTES_MAX: usize = 16_384;
const READ_BYTES: usize = 256 * 1024;
/// Maximum size of a response message, in bytes.
const MESSAGE_BYTES_MAX: usize = 1 << 30;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 0x1;
const ACK: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// Callbacks for response messages and finished calls. `C` is the caller's per-call state.
pub trait Handler<C> {
    /// Handles a response message. A streaming call may have several.
    fn message(&mut self, call: &mut C, message: &[u8]);
    /// Handles the end of a call. A successful unary call has already passed exactly one response to [`Self::message`].
    fn end(&mut self, call: C, outcome: Result<(), String>);
}

/// Which sides of a call may send more than one message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Streaming {
    Neither,
    Server,
    Both,
}

struct Stream<C> {
    call: C,
    streaming: Streaming,
    /// Bytes received since the last WINDOW_UPDATE.
    received: u32,
    /// Request data that is blocked by flow control.
    unsent: VecDeque<u8>,
    window: i64,
    /// The received part of an incomplete message.
    partial: Vec<u8>,
    answered: bool,
    status: Option<Vec<u8>>,
    message: Vec<u8>,
    http_status: bool,
}

/// A socket, with or without TLS.
enum Socket {
    Plain(TcpStream),
    Secure(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Socket {
    fn stream(&self) -> &TcpStream {
        match self {
            Socket::Plain(stream) => stream,
            Socket::Secure(secure) => &secure.sock,
        }
    }

    /// True if encrypted bytes are waiting to be sent.
    fn wants_write(&self) -> bool {
        matches!(self, Socket::Secure(secure) if secure.conn.wants_write())
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(stream) => stream.read(buffer),
            Socket::Secure(secure) => secure.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(stream) => stream.write(bytes),
            Socket::Secure(secure) => secure.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(stream) => stream.flush(),
            Socket::Secure(secure) => secure.flush(),
        }
    }
}

/// The TLS configuration for connections to one host.
pub struct Security {
    pub config: Arc<ClientConfig>,
    pub host: ServerName<'static>,
}

/// A connection and its calls in flight.
pub struct Connection<C> {
    socket: Socket,
    encoder: Encoder,
    decoder: Decoder,
    streams: FxHashMap<u32, Stream<C>>,
    next_stream: u32,
    out: Vec<u8>,
    sent: usize,
    input: Vec<u8>,
    /// `input[start..end]` is received but not yet handled.
    start: usize,
    end: usize,
    window: i64,
    stream_window: i64,
    frame_bytes_max: usize,
    /// IDs of the streams with unsent data.
    blocked: Vec<u32>,
    received: u32,
    /// An incomplete header block: (stream ID, flags, bytes received so far).
    headers: Option<(u32, u8, Vec<u8>)>,
    going_away: bool,
    /// The buffer of the last response. The next call reuses it.
    spare: Vec<u8>,
}

fn broken(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

fn word(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes[..4].try_into().expect("four bytes"))
}

fn frame(out: &mut Vec<u8>, length: usize, kind: u8, flags: u8, stream: u32) {
    let head = (length as u64) << 40 | u64::from(kind) << 32 | u64::from(flags) << 24;
    out.extend_from_slice(&head.to_be_bytes()[..5]);
    out.extend_from_slice(&stream.to_be_bytes());
}

impl<C> Connection<C> {
    /// Exchanges HTTP/2 settings. `paths` are the gRPC methods to call. `token` is the authentication
    /// token to send with every call.
    pub fn open(
        socket: TcpStream,
        security: Option<Security>,
        authority: &str,
        token: Option<&str>,
        paths: &[&str],
    ) -> io::Result<Self> {
        socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        socket.set_write_timeout(Some(CONNECT_TIMEOUT))?;
        let socket = match security {
            None => Socket::Plain(socket),
            Some(Security { config, host }) => {
                let secure = ClientConnection::new(config, host).map_err(io::Error::other)?;
                Socket::Secure(Box::new(StreamOwned::new(secure, socket)))
            }
        };
        let mut connection = Connection {
            socket,
            encoder: Encoder::new(authority, token, paths, 4096),
            decoder: Decoder::new(),
            streams: FxHashMap::default(),
            next_stream: 1,
            out: Vec::with_capacity(READ_BYTES),
            sent: 0,
            input: vec![0; READ_BYTES],
            start: 0,
            end: 0,
            window: WINDOW_DEFAULT.into(),
            stream_window: WINDOW_DEFAULT.into(),
            frame_bytes_max: FRAME_BYTES_MAX,
            blocked: Vec::new(),
            received: 0,
            headers: None,
            going_away: false,
            spare: Vec::new(),
        };
        let out = &mut connection.out;
        out.extend_from_slice(PREFACE);
        // Disable server push, and raise the receive windows of the streams and of the connection to the maximum.
        frame(out, 12, SETTINGS, 0, 0);
        out.extend_from_slice(&[0, 2, 0, 0, 0, 0, 0, 4]);
        out.extend_from_slice(&WINDOW_MAX.to_be_bytes());
        frame(out, 4, WINDOW_UPDATE, 0, 0);
        out.extend_from_slice(&(WINDOW_MAX - WINDOW_DEFAULT).to_be_bytes());
        connection.flush()?;
        connection.await_settings(authority, token, paths)?;
        connection.socket.stream().set_nonblocking(true)?;
        Ok(connection)
    }

    /// Waits for the server's settings, then creates the HPACK encoder with the table size that they allow.
    fn await_settings(&mut self, authority: &str, token: Option<&str>, paths: &[&str]) -> io::Result<()> {
        loop {
            let input = &self.input[..self.end];
            if input.len() >= FRAME_HEAD {
                let length = (word(input) >> 8) as usize;
                if input[3] != SETTINGS || input[4] & ACK != 0 || length > FRAME_BYTES_MAX {
                    return Err(broken("the server does not speak HTTP/2"));
                }
                if input.len() >= FRAME_HEAD + length {
                    let settings = input[FRAME_HEAD..FRAME_HEAD + length].as_chunks::<6>().0.iter();
                    let table = settings
                        .filter(|setting| setting[..2] == [0, 1])
                        .map(|s| word(&s[2..]))
                        .next_back();
                    self.encoder = Encoder::new(authority, token, paths, table.unwrap_or(4096) as usize);
                    return Ok(());
                }
            }
            let read = self.socket.read(&mut self.input[self.end..])?;
            if read == 0 {
                return Err(broken("the server closed the connection"));
            }
            self.end += read;
        }
    }

    /// Number of calls in flight.
    pub fn in_flight(&self) -> usize {
        self.streams.len()
    }

    /// True if the connection accepts no new calls.
    pub fn is_going_away(&self) -> bool {
        self.going_away || self.next_stream > WINDOW_MAX - 2
    }

    /// True if data is waiting to be sent.
    pub fn wants_write(&self) -> bool {
        self.sent < self.out.len() || self.socket.wants_write()
    }

    /// The file descriptor to poll.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.socket.stream().as_fd()
    }

    /// Starts a unary call. `path` is the index of the method in the paths given to [`open`](Connection::open). `write`
    /// appends the message, which must have `length` bytes.
    pub fn call(&mut self, path: usize, call: C, length: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let id = self.start(path, call, Streaming::Neither);
        self.message(id, length, write);
    }

    /// Like [`call`](Connection::call), for a method with a stream of responses.
    pub fn call_for_stream(&mut self, path: usize, call: C, length: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let id = self.start(path, call, Streaming::Server);
        self.message(id, length, write);
    }

    /// Starts a streaming call and returns its stream ID for [`send`](Connection::send). `path` is an index into the
    /// paths given to [`open`](Connection::open).
    pub fn open_stream(&mut self, path: usize, call: C) -> u32 {
        self.start(path, call, Streaming::Both)
    }

    /// Sends a message on the stream `id`. `write` appends the message, which must have `length` bytes. Does nothing if
    /// the call has ended.
    pub fn send(&mut self, id: u32, length: usize, write: impl FnOnce(&mut Vec<u8>)) {
        if self.streams.contains_key(&id) {
            self.message(id, length, write);
        }
    }

    fn start(&mut self, path: usize, call: C, streaming: Streaming) -> u32 {
        let id = self.next_stream;
        self.next_stream += 2;
        let out = &mut self.out;
        let at = out.len();
        frame(out, 0, HEADERS, END_HEADERS, id);
        self.encoder.request(path, out);
        let block = (out.len() - at - FRAME_HEAD) as u32;
        out[at..at + 3].copy_from_slice(&block.to_be_bytes()[1..]);
        let stream = Stream {
            call,
            streaming,
            received: 0,
            unsent: VecDeque::new(),
            window: self.stream_window,
            partial: std::mem::take(&mut self.spare),
            answered: false,
            status: None,
            message: Vec::new(),
            http_status: false,
        };
        self.streams.insert(id, stream);
        id
    }

    fn message(&mut self, id: u32, length: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let stream = self
            .streams
            .get_mut(&id)
            .expect("the callers check that the stream exists");
        let out = &mut self.out;
        let body = length + 5;
        let fits = stream.unsent.is_empty()
            && body as i64 <= self.window.min(stream.window)
            && body <= self.frame_bytes_max;
        if fits {
            let last = stream.streaming != Streaming::Both;
            frame(out, body, DATA, if last { END_STREAM } else { 0 }, id);
        }
        let at = out.len();
        out.push(0);
        out.extend_from_slice(&(length as u32).to_be_bytes());
        write(out);
        assert_eq!(out.len() - at, body, "a message must have the announced length");
        if fits {
            self.window -= body as i64;
            stream.window -= body as i64;
            return;
        }
        if stream.unsent.is_empty() {
            self.blocked.push(id);
        }
        stream.unsent.extend(out.drain(at..));
        self.send_blocked();
    }

    fn send_blocked(&mut self) {
        self.blocked.retain(|id| {
            let Some(stream) = self.streams.get_mut(id) else {
                return false;
            };
            while !stream.unsent.is_empty() {
                let room = self.window.min(stream.window).max(0) as usize;
                let length = room.min(self.frame_bytes_max).min(stream.unsent.len());
                if length == 0 {
                    return true;
                }
                let last = length == stream.unsent.len() && stream.streaming != Streaming::Both;
                frame(
                    &mut self.out,
                    length,
                    DATA,
                    if last { END_STREAM } else { 0 },
                    *id,
                );
                self.out.extend(stream.unsent.drain(..length));
                self.window -= length as i64;
                stream.window -= length as i64;
            }
            false
        });
    }

    /// Sends as much as the socket accepts without blocking.
    pub fn flush(&mut self) -> io::Result<()> {
        while self.sent < self.out.len() {
            match self.socket.write(&self.out[self.sent..]) {
                Ok(0) => return Err(broken("the connection accepts no more data")),
                Ok(written) => self.sent += written,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.out.clear();
        self.sent = 0;
        match self.socket.flush() {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads the available data and handles every complete frame.
    pub fn receive(&mut self, handler: &mut impl Handler<C>) -> io::Result<()> {
        // With TLS, read until nothing is left: polling the socket does not detect data that rustls has buffered.
        while self.receive_once(handler)? && matches!(self.socket, Socket::Secure(_)) {}
        Ok(())
    }

    /// Reads once. Returns true if data was received.
    fn receive_once(&mut self, handler: &mut impl Handler<C>) -> io::Result<bool> {
        if self.start > 0 {
            self.input.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        match self.socket.read(&mut self.input[self.end..]) {
            Ok(0) => return Err(broken("the server closed the connection")),
            Ok(read) => self.end += read,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(false),
            Err(error) => return Err(error),
        }
        let input = std::mem::take(&mut self.input);
        let outcome = self.frames(&input, handler);
        self.input = input;
        outcome.map(|()| true)
    }

    fn frames(&mut self, input: &[u8], handler: &mut impl Handler<C>) -> io::Result<()> {
        while self.end - self.start >= FRAME_HEAD {
            let head = &input[self.start..self.start + FRAME_HEAD];
            let length = (word(head) >> 8) as usize;
            if length > FRAME_BYTES_MAX {
                return Err(broken("a frame exceeds the maximum size"));
            }
            let (kind, flags, stream) = (head[3], head[4], word(&head[5..]) & WINDOW_MAX);
            let body = self.start + FRAME_HEAD;
            if self.end < body + length {
                break;
            }
            self.start = body + length;
            let payload = &input[body..body + length];
            match kind {
                DATA => self.on_data(stream, flags, payload, handler)?,
                HEADERS => self.on_headers(stream, flags, payload, handler)?,
                CONTINUATION => self.on_continuation(stream, flags, payload, handler)?,
                SETTINGS => self.on_settings(flags, payload)?,
                PING if flags & ACK == 0 && length == 8 => {
                    frame(&mut self.out, 8, PING, ACK, 0);
                    self.out.extend_from_slice(payload);
                }
                WINDOW_UPDATE if length == 4 => self.on_window(stream, word(payload)),
                RST_STREAM if length == 4 => {
                    if let Some(ended) = self.streams.remove(&stream) {
                        handler.end(ended.call, Err(format!("stream reset, code {}", word(payload))));
                    }
                }
                GOAWAY => self.on_goaway(payload, handler),
                // RFC 9113 §4.1: ignore frames of other types.
                _ => {}
            }
        }
        Ok(())
    }

    fn on_data(
        &mut self,
        id: u32,
        flags: u8,
        payload: &[u8],
        handler: &mut impl Handler<C>,
    ) -> io::Result<()> {
        self.received += payload.len() as u32;
        if self.received >= WINDOW_MAX / 2 {
            frame(&mut self.out, 4, WINDOW_UPDATE, 0, 0);
            self.out.extend_from_slice(&self.received.to_be_bytes());
            self.received = 0;
        }
        let data = unpadded(payload, flags, 0)?;
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(());
        };
        stream.received += payload.len() as u32;
        if stream.streaming != Streaming::Neither && stream.received >= WINDOW_MAX / 2 {
            frame(&mut self.out, 4, WINDOW_UPDATE, 0, id);
            self.out.extend_from_slice(&stream.received.to_be_bytes());
            stream.received = 0;
        }
        let mut rest = data;
        if !stream.partial.is_empty() {
            stream.partial.extend_from_slice(data);
            rest = &stream.partial;
        }
        while let Some((message, after)) = split_message(rest) {
            if stream.streaming != Streaming::Neither || !stream.answered {
                stream.answered = true;
                handler.message(&mut stream.call, message);
            }
            rest = after;
        }
        let (left, announced) = (
            rest.len(),
            rest.get(1..5).map_or(0, |length| 5 + word(length) as usize),
        );
        if announced > MESSAGE_BYTES_MAX {
            return Err(broken("a response message is too long"));
        }
        // Buffer the incomplete message and reserve its full length, so that later frames cause no reallocation.
        match stream.partial.len() {
            0 => stream.partial.extend_from_slice(&data[data.len() - left..]),
            held => drop(stream.partial.drain(..held - left)),
        }
        stream.partial.reserve(announced.saturating_sub(left));
        if flags & END_STREAM != 0 {
            self.finish(id, handler);
        }
        Ok(())
    }

    fn on_headers(
        &mut self,
        id: u32,
        flags: u8,
        payload: &[u8],
        handler: &mut impl Handler<C>,
    ) -> io::Result<()> {
        let block = unpadded(payload, flags, if flags & PRIORITY != 0 { 5 } else { 0 })?;
        if flags & END_HEADERS == 0 {
            self.headers = Some((id, flags, block.to_vec()));
            return Ok(());
        }
        self.on_block(id, flags, block, handler)
    }

    fn on_continuation(
        &mut self,
        id: u32,
        flags: u8,
        payload: &[u8],
        handler: &mut impl Handler<C>,
    ) -> io::Result<()> {
        let (stream, first_flags, mut block) = self
            .headers
            .take()
            .ok_or_else(|| broken("a CONTINUATION frame has no preceding HEADERS frame"))?;
        if stream != id || block.len() > READ_BYTES {
            return Err(broken("a malformed CONTINUATION frame"));
        }
        block.extend_from_slice(payload);
        if flags & END_HEADERS == 0 {
            self.headers = Some((id, first_flags, block));
            return Ok(());
        }
        self.on_block(id, first_flags, &block, handler)
    }

    fn on_block(
        &mut self,
        id: u32,
        flags: u8,
        block: &[u8],
        handler: &mut impl Handler<C>,
    ) -> io::Result<()> {
        let mut stream = self.streams.get_mut(&id);
        let decoded = self.decoder.decode(block, |name, value| {
            let Some(stream) = &mut stream else { return };
            match name {
                b":status" => stream.http_status = value == b"200",
                b"grpc-status" => stream.status = Some(value.to_vec()),
                b"grpc-message" => stream.message = value.to_vec(),
                _ => {}
            }
        });
        decoded.map_err(|_| broken("a header block cannot be decoded"))?;
        if flags & END_STREAM != 0 {
            self.finish(id, handler);
        }
        Ok(())
    }

    /// Ends a call after the server has ended its stream.
    fn finish(&mut self, id: u32, handler: &mut impl Handler<C>) {
        let Some(stream) = self.streams.remove(&id) else {
            return;
        };
        let outcome = match stream.status.as_deref() {
            Some(b"0") if stream.answered => Ok(()),
            Some(b"0") => Err("the response has no message".to_owned()),
            Some(status) => {
                let status = String::from_utf8_lossy(status);
                Err(format!(
                    "grpc-status {status}: {}",
                    percent_decoded(&stream.message)
                ))
            }
            None if !stream.http_status => Err("the server returned an HTTP error".to_owned()),
            None => Err("the stream ended without a status".to_owned()),
        };
        self.spare = stream.partial;
        self.spare.clear();
        handler.end(stream.call, outcome);
    }

    fn on_settings(&mut self, flags: u8, payload: &[u8]) -> io::Result<()> {
        if flags & ACK != 0 {
            return Ok(());
        }
        for setting in payload.as_chunks::<6>().0 {
            let value = word(&setting[2..]);
            match setting[1] {
                4 if setting[0] == 0 => {
                    let change = i64::from(value) - self.stream_window;
                    self.stream_window = value.into();
                    self.streams
                        .values_mut()
                        .for_each(|stream| stream.window += change);
                }
                5 if setting[0] == 0 => {
                    if !(FRAME_BYTES_MAX..1 << 24).contains(&(value as usize)) {
                        return Err(broken(
                            "the maximum frame size in the server's settings is out of bounds",
                        ));
                    }
                    self.frame_bytes_max = value as usize;
                }
                _ => {}
            }
        }
        frame(&mut self.out, 0, SETTINGS, ACK, 0);
        self.send_blocked();
        Ok(())
    }

    fn on_window(&mut self, stream: u32, more: u32) {
        match stream {
            0 => self.window += i64::from(more & WINDOW_MAX),
            id => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.window += i64::from(more & WINDOW_MAX);
                }
            }
        }
        if !self.blocked.is_empty() {
            self.send_blocked();
        }
    }

    /// Handles a GOAWAY frame: fails the calls whose stream ID is above the frame's last stream ID. The server may
    /// still respond to earlier calls.
    fn on_goaway(&mut self, payload: &[u8], handler: &mut impl Handler<C>) {
        self.going_away = true;
        let words = String::from_utf8_lossy(payload.get(8..).unwrap_or_default()).into_owned();
        let why = match words.is_empty() {
            true => "the server is closing the connection".to_owned(),
            false => words,
        };
        let last = if payload.len() >= 4 {
            word(payload) & WINDOW_MAX
        } else {
            0
        };
        let unseen: Vec<u32> = self.streams.keys().copied().filter(|id| *id > last).collect();
        for id in unseen {
            if let Some(stream) = self.streams.remove(&id) {
                handler.end(stream.call, Err(why.clone()));
            }
        }
    }

    /// Fails all calls in flight with the error `reason`.
    pub fn abandon(self, reason: &str, handler: &mut impl Handler<C>) {
        for stream in self.streams.into_values() {
            handler.end(stream.call, Err(reason.to_owned()));
        }
    }
}

/// Decodes the text of `grpc-message`, which is percent-encoded.
fn percent_decoded(text: &[u8]) -> String {
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&first, tail)) = rest.split_first() {
        let digits = tail.get(..2).and_then(|digits| std::str::from_utf8(digits).ok());
        let byte = digits
            .filter(|_| first == b'%')
            .and_then(|digits| u8::from_str_radix(digits, 16).ok());
        decoded.push(byte.unwrap_or(first));
        rest = if byte.is_some() { &tail[2..] } else { tail };
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

/// Splits off the first gRPC message; `None` if it is incomplete.
fn split_message(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = word(data.get(1..5)?) as usize;
    data[5..].split_at_checked(length)
}

/// The payload of a frame, without padding and priority field. `skip` is the size of the priority field.
fn unpadded(payload: &[u8], flags: u8, skip: usize) -> io::Result<&[u8]> {
    let malformed = || broken("a frame's padding is longer than the frame");
    if flags & PADDED == 0 {
        return payload.get(skip..).ok_or_else(malformed);
    }
    let padding = usize::from(*payload.first().ok_or_else(malformed)?);
    let end = payload.len().checked_sub(padding).ok_or_else(malformed)?;
    payload.get(1 + skip..end).ok_or_else(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded() {
        assert_eq!(percent_decoded(b"request%20timed out%2C%"), "request timed out,%");
        assert_eq!(percent_decoded(b"100%zz"), "100%zz");
    }

    #[test]
    fn frames_without_padding_and_priority() {
        assert_eq!(unpadded(b"abc", 0, 0).ok(), Some(&b"abc"[..]));
        assert_eq!(unpadded(b"\x02abcxx", PADDED, 0).ok(), Some(&b"abc"[..]));
        assert_eq!(
            unpadded(b"\x01pppppabx", PADDED | PRIORITY, 5).ok(),
            Some(&b"ab"[..])
        );
        assert!(unpadded(b"\x09abc", PADDED, 0).is_err());
        assert!(unpadded(b"", PADDED, 0).is_err());
        assert!(unpadded(b"abc", PRIORITY, 5).is_err());
    }

    #[test]
    fn messages_are_recognised_when_whole() {
        let (one, rest) = split_message(&[0, 0, 0, 0, 2, 7, 8, 0, 0]).expect("the first message is complete");
        assert_eq!((one, rest), (&[7, 8][..], &[0, 0][..]));
        assert_eq!(split_message(&[0, 0, 0, 0, 0]), Some((&[][..], &[][..])));
        assert_eq!(split_message(&[0, 0, 0, 0, 2, 1]), None);
        assert_eq!(split_message(&[0, 0, 0]), None);
    }
}
