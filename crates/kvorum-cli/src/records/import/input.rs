//! Reads the records of an input one by one, whatever its size. The start of the input tells its format:
//!
//! - JSON lines, as `export` writes them;
//! - the same objects over several lines each, as `jq` prints them, or in an array;
//! - the response that `etcdctl get -w json` or `kvorum get -o json` prints, or a list of `/v1/keys`.
//!
//! Each may be compressed with gzip, and may be UTF-16 with a byte order mark. This module only finds where a record ends; `serde_json` parses it.

use std::fmt;
use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::UTF_8;
use flate2::read::MultiGzDecoder;

use super::utf16::Utf16;
use crate::failure::{self, Failure};
use crate::records::record::{Encoding, InputRecord, parse_line, parse_response_record};
use crate::text::BYTE_ORDER_MARK;

/// Maximum length of a record, in bytes. Large enough for 1.5 MiB (the default request limit) in which every byte is escaped.
const RECORD_BYTES_MAX: usize = 16 << 20;
/// Enough of an input to tell its format.
const START_BYTES: u64 = 256;
const GZIP: &[u8] = b"\x1f\x8b";
/// The fields with which a response may begin.
const RESPONSE_FIELDS: [&str; 6] = ["header", "revision", "count", "kvs", "keys", "more"];

/// Where a record is in the input, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Line(u64),
    Record(u64),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Line(number) => write!(f, "line {number}"),
            Place::Record(number) => write!(f, "record {number}"),
        }
    }
}

/// What the reader is inside of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Within {
    Lines,
    /// Objects that are not one on each line.
    Objects,
    /// Before or between documents.
    Nothing,
    Array,
    /// The fields of a response.
    Response,
    /// The list of a response.
    Records(Encoding),
}

/// What the fields of a response have said so far.
#[derive(Default)]
struct Response {
    encoding: Option<Encoding>,
    has_list: bool,
    counts_keys: bool,
    has_next_page: bool,
}

impl Response {
    /// Only etcd leaves out an empty list. Any other response without one would import nothing by mistake.
    fn check_complete(&self) -> Result<(), Failure> {
        if self.has_list || (self.encoding == Some(Encoding::Base64) && !self.counts_keys) {
            return Ok(());
        }
        Err(unknown_shape("the response has no list of records"))
    }
}

pub(super) struct Input {
    input: BufReader<Box<dyn Read>>,
    within: Within,
    /// Whether the next element or field is the first one, so that no comma comes before it.
    is_first: bool,
    /// The lines or records so far.
    count: u64,
    buffer: Vec<u8>,
    /// The current or last response.
    response: Response,
    /// Whether any response was cut by a limit.
    is_limited: bool,
}

impl Input {
    pub(super) fn new(mut input: Box<dyn Read>) -> Result<Input, Failure> {
        let peek = |input: &mut dyn Read| {
            let mut start = Vec::new();
            let read = input.take(START_BYTES).read_to_end(&mut start);
            read.map(|_| start).map_err(|error| unreadable(&error))
        };
        let mut start = peek(&mut input)?;
        if start.starts_with(GZIP) {
            input = Box::new(MultiGzDecoder::new(Cursor::new(start).chain(input)));
            start = peek(&mut input)?;
        }
        if let Some((encoding, mark_bytes)) = encoding_rs::Encoding::for_bom(&start) {
            start.drain(..mark_bytes);
            if encoding != UTF_8 {
                input = Box::new(Utf16::new(Cursor::new(start).chain(input), encoding));
                start = peek(&mut input)?;
            }
        }
        if start.starts_with(b"kvSH") || start.get(16..20) == Some(b"\xed\xda\x0c\xed") {
            return Err(Failure::usage("the file is a snapshot; use `kvorum restore`"));
        }
        let text = String::from_utf8_lossy(&start);
        let field = text
            .trim_start()
            .strip_prefix('{')
            .and_then(|rest| rest.split('"').nth(1));
        let is_document =
            text.trim_start().starts_with('[') || field.is_some_and(|name| RESPONSE_FIELDS.contains(&name));
        let first_line = text
            .trim_start()
            .split_once('\n')
            .map_or("", |(line, _)| line.trim_end());
        let is_open = first_line.starts_with('{') && first_line.ends_with(['{', ',']);
        Ok(Input {
            within: match (is_document, is_open) {
                (true, _) => Within::Nothing,
                (false, true) => Within::Objects,
                (false, false) => Within::Lines,
            },
            ..Input::of_lines(Box::new(Cursor::new(start).chain(input)))
        })
    }

    /// Reads JSON lines in plain UTF-8, whatever the input begins with.
    pub(super) fn of_lines(input: Box<dyn Read>) -> Input {
        Input {
            within: Within::Lines,
            input: BufReader::with_capacity(1 << 18, input),
            is_first: true,
            count: 0,
            buffer: Vec::new(),
            response: Response::default(),
            is_limited: false,
        }
    }

    pub(super) fn has_lines(&self) -> bool {
        self.within == Within::Lines
    }

    /// At the end of the input, whether it says that its range has more keys than it contains.
    pub(super) fn is_partial(&self) -> bool {
        self.is_limited || self.response.has_next_page
    }

    pub(super) fn next(&mut self) -> Result<Option<(Place, InputRecord)>, Failure> {
        let read = match self.within {
            Within::Lines => self.next_line(),
            _ => self.next_of_document(),
        };
        let place = self.place();
        let read = read.map_err(|failure| failure.context(&place.to_string()))?;
        self.count += 1;
        Ok(read.map(|record| (place, record)))
    }

    /// The place of the record that is being read.
    fn place(&self) -> Place {
        match self.within {
            Within::Lines => Place::Line(self.count + 1),
            _ => Place::Record(self.count + 1),
        }
    }

    /// Blank lines are counted, but not returned.
    fn next_line(&mut self) -> Result<Option<InputRecord>, Failure> {
        loop {
            self.buffer.clear();
            let mut line = (&mut self.input).take(RECORD_BYTES_MAX as u64 + 1);
            match line
                .read_until(b'\n', &mut self.buffer)
                .map_err(|error| unreadable(&error))?
            {
                0 => return Ok(None),
                read if read > RECORD_BYTES_MAX => return Err(with_cause(too_long(), &self.buffer)),
                _ if self.buffer.trim_ascii().is_empty() => self.count += 1,
                _ => {
                    let record = plain_record(self.buffer.trim_ascii());
                    return record
                        .map(Some)
                        .map_err(|failure| with_cause(failure, &self.buffer));
                }
            }
        }
    }

    fn next_of_document(&mut self) -> Result<Option<InputRecord>, Failure> {
        loop {
            let within = self.within;
            match within {
                Within::Lines | Within::Nothing => match self.peek()? {
                    None => return Ok(None),
                    Some(b'[') => self.enter(b'[', Within::Array)?,
                    Some(_) => {
                        self.response = Response::default();
                        self.enter(b'{', Within::Response)?;
                    }
                },
                Within::Objects if self.peek()?.is_none() => return Ok(None),
                Within::Objects => return plain_record(self.value()?).map(Some),
                Within::Array if self.has_more(b']', Within::Nothing)? => {
                    return plain_record(self.value()?).map(Some);
                }
                Within::Records(encoding) if self.has_more(b']', Within::Response)? => {
                    return parse_response_record(self.value()?, encoding)
                        .map(Some)
                        .map_err(Failure::usage);
                }
                Within::Response if self.has_more(b'}', Within::Nothing)? => self.field()?,
                Within::Response => self.response.check_complete()?,
                _ => {}
            }
        }
    }

    /// Reads a field of a response, or the beginning of its records.
    fn field(&mut self) -> Result<(), Failure> {
        let name = String::from_utf8_lossy(self.value()?).into_owned();
        self.expect(b':')?;
        match name.trim_matches('"') {
            "kvs" => {
                let unknown = "the response has neither `header` nor `revision` before `kvs`, so its encoding is unknown";
                let encoding = self.response.encoding.ok_or_else(|| Failure::usage(unknown))?;
                self.enter_list(encoding)?;
            }
            "keys" => self.enter_list(Encoding::Text)?,
            "header" => self.response.encoding = self.value().map(|_| Some(Encoding::Base64))?,
            "revision" => self.response.encoding = self.value().map(|_| Some(Encoding::Text))?,
            // The JSON gateway puts numbers in quotes.
            "count" => self.response.counts_keys = !matches!(self.value()?, b"0" | br#""0""#),
            "more" => self.is_limited |= self.value()? == b"true",
            "next" => self.response.has_next_page = self.value()? != b"null",
            other => {
                return Err(unknown_shape(&format!(
                    "unknown field `{}`",
                    other.escape_debug()
                )));
            }
        }
        Ok(())
    }

    fn enter_list(&mut self, encoding: Encoding) -> Result<(), Failure> {
        if self.peek()?.is_some_and(|byte| byte != b'[') {
            return Err(unknown_shape("the records of the response are not a list"));
        }
        self.response.has_list = true;
        self.enter(b'[', Within::Records(encoding))
    }

    fn enter(&mut self, opening: u8, within: Within) -> Result<(), Failure> {
        (self.within, self.is_first) = (within, true);
        self.expect(opening)
    }

    /// Moves to the next element or field. If there is none, moves past `closing`, into `outer`.
    fn has_more(&mut self, closing: u8, outer: Within) -> Result<bool, Failure> {
        let is_first = std::mem::replace(&mut self.is_first, false);
        if self.peek()? == Some(closing) {
            self.within = outer;
            return self.expect(closing).map(|()| false);
        }
        if !is_first {
            self.expect(b',')?;
        }
        Ok(true)
    }

    fn expect(&mut self, wanted: u8) -> Result<(), Failure> {
        match self.peek()? {
            Some(found) if found == wanted => self.input.consume(1),
            Some(found) => {
                let (wanted, found) = (char::from(wanted), found.escape_ascii());
                return Err(Failure::usage(format!(
                    "not JSON: expected `{wanted}`, found `{found}`"
                )));
            }
            None => return Err(cut_off()),
        }
        Ok(())
    }

    /// The next byte that is not white space.
    fn peek(&mut self) -> Result<Option<u8>, Failure> {
        loop {
            match self.input.fill_buf().map_err(|error| unreadable(&error))?.first() {
                Some(byte) if byte.is_ascii_whitespace() => self.input.consume(1),
                other => return Ok(other.copied()),
            }
        }
    }

    /// The text of the next value: up to its closing bracket, or to the punctuation after it.
    fn value(&mut self) -> Result<&[u8], Failure> {
        let (mut depth, mut is_in_string, mut is_escaped) = (0usize, false, false);
        let mut is_closed = false;
        self.buffer.clear();
        loop {
            let available = self.input.fill_buf().map_err(|error| unreadable(&error))?;
            if available.is_empty() {
                return if is_closed {
                    Ok(self.buffer.trim_ascii())
                } else {
                    Err(cut_off())
                };
            }
            let end = available.iter().position(|byte| {
                match byte {
                    _ if is_closed => return true,
                    _ if is_escaped => is_escaped = false,
                    b'"' => is_in_string = !is_in_string,
                    b'\\' => is_escaped = is_in_string,
                    _ if is_in_string => {}
                    b',' | b':' | b']' | b'}' if depth == 0 => return true,
                    b'[' | b'{' => depth += 1,
                    b']' | b'}' => {
                        depth -= 1;
                        is_closed = depth == 0;
                    }
                    _ => {}
                }
                false
            });
            let taken = end.unwrap_or(available.len());
            self.buffer.extend_from_slice(&available[..taken]);
            self.input.consume(taken);
            if self.buffer.len() > RECORD_BYTES_MAX {
                return Err(too_long());
            }
            if end.is_some() {
                return Ok(self.buffer.trim_ascii());
            }
        }
    }
}

fn plain_record(text: &[u8]) -> Result<InputRecord, Failure> {
    let (key, value) = parse_line(text).map_err(refused_record)?;
    Ok(InputRecord {
        key,
        value: Some(value),
        has_lease: false,
    })
}

/// Adds the cause if a line was refused for something that an editor does not show.
fn with_cause(failure: Failure, line: &[u8]) -> Failure {
    if line.starts_with(BYTE_ORDER_MARK) {
        failure.advise("the line begins with a byte order mark; import joined files one by one")
    } else if line.contains(&0) {
        failure.advise("the file is binary, or UTF-16 without a byte order mark; save it as UTF-8")
    } else if line.trim_ascii().contains(&b'\r') {
        failure.advise("the file has CR line ends; save it with LF or CRLF")
    } else {
        failure
    }
}

/// Adds the remedy for records that other tools have printed.
fn refused_record(why: String) -> Failure {
    if why.starts_with("unknown field") && why.contains("revision`") {
        return Failure::usage(
            "it is part of a response; import the whole response, which tells the encoding",
        );
    }
    if why.starts_with("unknown field `flags`") {
        return Failure::usage("the file looks like a Consul export, whose values are in base64")
            .advise("convert it with `jq '.[] | {key, value_b64: .value}'`");
    }
    if why.starts_with("invalid type") && why.contains("expected a string") {
        return Failure::usage(why)
            .advise("keys and values are strings; `jq '.value |= tostring'` converts a value");
    }
    Failure::usage(why)
}

fn unknown_shape(reason: &str) -> Failure {
    Failure::usage(reason).advise("`kvorum import --help` lists the formats")
}

fn unreadable(error: &io::Error) -> Failure {
    Failure::error(format!("cannot read: {}", failure::os(error)))
}

fn too_long() -> Failure {
    Failure::usage(format!("longer than {RECORD_BYTES_MAX} bytes"))
}

fn cut_off() -> Failure {
    Failure::usage("the file ends in the middle of its JSON")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Write;

    use super::*;

    /// The records as `place key=value`, with `*` for a lease, and the error that ends them.
    fn read(input: impl AsRef<[u8]>) -> Vec<String> {
        let mut input = match Input::new(Box::new(Cursor::new(input.as_ref().to_vec()))) {
            Ok(input) => input,
            Err(failure) => return vec![failure.to_string()],
        };
        let mut found = Vec::new();
        loop {
            match input.next() {
                Ok(Some((
                    place,
                    InputRecord {
                        key,
                        value,
                        has_lease,
                    },
                ))) => {
                    let lease = if has_lease { "*" } else { "" };
                    found.push(format!(
                        "{place} {}={}{lease}",
                        key.escape_ascii(),
                        value.unwrap_or_default().escape_ascii()
                    ));
                }
                Ok(None) => return found,
                Err(failure) => return [found, vec![failure.to_string()]].concat(),
            }
        }
    }

    #[test]
    fn lines_are_numbered_and_blank_ones_passed_over() {
        let text = "{\"key\":\"a\",\"value\":\"1\"}\n\n  \r\n{\"key\":\"b\",\"value\":\"2\"}";
        assert_eq!(read(text), ["line 1 a=1", "line 4 b=2"]);
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_first_line_and_a_mistake_elsewhere() {
        let found = read("\u{feff}{\"key\":\"a\",\"value\":\"1\"}\n".repeat(2));
        assert_eq!(found[0], "line 1 a=1");
        assert!(found[1].starts_with("line 2: not a JSON object"), "{found:?}");
    }

    #[test]
    fn objects_are_read_as_jq_and_powershell_print_them() {
        let object = "{\r\n  \"key\": \"a\",\r\n  \"value\": \"}🦀\"\r\n}";
        let text = format!("\u{feff}{object}\r\n{object}");
        let expected = [1, 2].map(|number| format!(r"record {number} a=}}\xf0\x9f\xa6\x80"));
        assert_eq!(read(&text), expected);
        for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = text.encode_utf16().flat_map(bytes_of).collect();
            assert_eq!(read(&bytes), expected);
            assert!(read(&bytes[..bytes.len() - 1])[0].contains("cannot read"));
        }
        assert!(read(&text[..text.len() - 1])[1].contains("ends in the middle"));
        assert!(read(r#"{"key":"a","value":1}"#)[0].contains("tostring"));
    }

    #[test]
    fn invisible_cause_of_a_refusal_is_named() {
        let record = r#"{"key":"a","value":"1"}"#;
        for (separator, cause) in [
            ("\r", "CR line ends"),
            ("\n\u{feff}", "begins with a byte order mark"),
            ("\0", "UTF-16"),
        ] {
            let found = read([record, record].join(separator));
            assert!(found.last().unwrap().contains(cause), "{found:?}");
        }
    }

    #[test]
    fn a_malformed_line_is_named() {
        assert!(read("5\n")[0].contains("expected an object with key and value"));
        assert_eq!(
            read("{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\"}\n")[1],
            "line 2: the object has neither `value` nor `value_b64`"
        );
        assert!(read(vec![b'x'; RECORD_BYTES_MAX + 10])[0].contains("line 1: longer than"));
    }

    #[test]
    fn arrays_and_responses_are_read_plain_and_compressed() {
        let etcdctl = r#"{"header":{"cluster_id":1,"revision":3},"kvs":[{"key":"YQ==","create_revision":2,"mod_revision":2,
            "version":1,"value":"MQ=="},{"key":"/w==","version":1,"lease":7}],"more":true,"count":3}"#;
        let own = "{\"revision\":3,\"count\":1,\"kvs\":[\n{\"key\":\"YQ==\",\"value\":\"]}\\\\\",\"version\":1}]}\n";
        for (text, expected) in [
            (etcdctl, &["record 1 a=1", "record 2 \\xff=*"][..]),
            (&own.repeat(2), &["record 1 YQ===]}\\\\", "record 2 YQ===]}\\\\"]),
            (r#"{"header":{"revision":1}}"#, &[]),
            (
                r#"{"keys":[{"key":"YQ==","value_b64":"MQ==","lease":"00000000000000a1"}],"next":"x","revision":3}"#,
                &["record 1 YQ===1*"],
            ),
            (r#"{"revision":3,"keys":[]}"#, &[]),
            (
                "\u{feff} [\r\n {\"key\": \"a,\\\"\", \"value_b64\": \"MQ==\"}\r\n]\r\n",
                &["record 1 a,\\\"=1"],
            ),
            ("[]", &[]),
        ] {
            assert_eq!(read(text), expected, "{text}");
            let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            packed.write_all(text.as_bytes()).unwrap();
            let packed = packed.finish().unwrap();
            assert_eq!(read(&packed), expected, "{text}");
            assert!(
                read(&packed[..packed.len() - 3])
                    .last()
                    .unwrap()
                    .contains("cannot read")
            );
        }
    }

    #[test]
    fn a_document_that_is_cut_or_ambiguous_is_refused() {
        for (text, expected) in [
            (
                r#"[{"key":"a","value":"1"},{"key""#,
                "record 2: the file ends in the middle",
            ),
            (r#"{"header":{},"kvs":[]"#, "the file ends in the middle"),
            (r#"{"kvs":[{"key":"YQ=="}]}"#, "its encoding is unknown"),
            (
                r#"[{"key":"YQ==","create_revision":2}]"#,
                "import the whole response",
            ),
            (
                r#"{"revision":2,"kvs":[{"key":"a","version":1}]}"#,
                "neither `value` nor",
            ),
            (r#"{"header":{},"kvs":[{"key":"a!"}]}"#, "not base64"),
            (r#"[{"key":"a","flags":0,"value":"MQ=="}]"#, "Consul export"),
            (
                r#"{"revision":2,"items":[{"key":"a","value":"1"}]}"#,
                "unknown field `items`",
            ),
            (r#"{"revision":2,"keys":{"a":"1"}}"#, "not a list"),
            (r#"{"revision":2}"#, "no list of records"),
            (r#"{"header":{},"count":2}"#, "no list of records"),
            ("[]x", "expected `{`, found `x`"),
        ] {
            let found = read(text);
            assert!(found.last().unwrap().contains(expected), "{text}: {found:?}");
        }
    }
}
