//! Keys and values as text that cannot control a terminal, and the way back from that text.
//!
//! There is one escape: `\xNN` stands for one byte. A key that needs it is shown in single quotes, so that every shell passes
//! it on unchanged, and `--escaped` reads it.

use std::borrow::Cow;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Args;

use crate::failure::Failure;
use crate::text::invisible;

/// How keys on the command line are written.
#[derive(Clone, Copy, Debug, Args)]
pub struct KeySyntax {
    /// Read `\xNN` in a key or prefix as one byte, as in the keys that are shown in quotes
    #[arg(long)]
    escaped: bool,
}

impl KeySyntax {
    /// The key that an argument stands for.
    ///
    /// # Errors
    /// With `--escaped`, a backslash does not begin an escape.
    pub fn read(self, argument: OsString) -> Result<OsString, Failure> {
        match self.escaped {
            true => unescape(argument.as_encoded_bytes())
                .map(OsString::from_vec)
                .map_err(Failure::usage),
            false => Ok(argument),
        }
    }
}

/// Control characters, and the characters that reorder or break a line.
fn controls(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn is_invisible(c: char) -> bool {
    match c.is_ascii() {
        true => c.is_ascii_control(),
        false => invisible(c.encode_utf8(&mut [0; 4])).is_some(),
    }
}

/// `\xNN`.
#[inline]
fn byte_escape(byte: u8) -> [u8; 4] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    [
        b'\\',
        b'x',
        DIGITS[byte as usize >> 4],
        DIGITS[byte as usize & 0xf],
    ]
}

/// Each byte as `\xNN`.
pub(crate) fn every_byte(bytes: &[u8]) -> Vec<u8> {
    let mut escapes = vec![[0; 4]; bytes.len()];
    // Patterns instead of iterators, for the reason in the documentation of the crate.
    let mut rest = (bytes, escapes.as_mut_slice());
    while let ([byte, bytes @ ..], [escape, escapes @ ..]) = rest {
        *escape = byte_escape(*byte);
        rest = (bytes, escapes);
    }
    escapes.into_flattened()
}

pub(crate) fn push_byte_escapes(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        text.push_str(str::from_utf8(&byte_escape(*byte)).expect("an escape is ASCII"));
    }
}

/// Splits off the start that no syntax escapes: printable ASCII without quotes and backslashes.
fn split_ordinary(text: &str) -> (&str, &str) {
    // A pattern instead of an iterator, for the reason in the documentation of the crate.
    let mut rest = text.as_bytes();
    while let [byte @ b' '..=b'~', others @ ..] = rest
        && !matches!(byte, b'"' | b'\'' | b'\\')
    {
        rest = others;
    }
    text.split_at(text.len() - rest.len())
}

/// Appends `bytes`, and escapes those that are not UTF-8. `push_special` appends each character that is not
/// [ordinary](split_ordinary). It also gets the text behind that character.
pub(crate) fn push_escaped(text: &mut String, bytes: &[u8], push_special: impl Fn(&mut String, char, &str)) {
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        loop {
            let (ordinary, special) = split_ordinary(rest);
            text.push_str(ordinary);
            let mut chars = special.chars();
            let Some(c) = chars.next() else { break };
            rest = chars.as_str();
            push_special(text, c, rest);
        }
        push_byte_escapes(text, chunk.invalid());
    }
}

/// Escapes the bytes that are not UTF-8, and the special characters that `is_escaped` selects. It also gets the text behind them.
fn escape(bytes: &[u8], is_escaped: impl Fn(char, &str) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    push_escaped(&mut text, bytes, |text, c, rest| match is_escaped(c, rest) {
        true => push_byte_escapes(text, c.encode_utf8(&mut [0; 4]).as_bytes()),
        false => text.push(c),
    });
    text
}

/// The key as text, if a reader can see all of it and cannot mistake it for a quoted one.
pub fn plain(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key)
        .ok()
        .filter(|text| !text.starts_with(['\'', ' ']) && !text.ends_with(' '))
        .filter(|text| !split_ordinary(text).1.contains(is_invisible))
}

/// The form that [`unescape`] reads, without quotes around it and without any in it.
pub fn escaped(key: &[u8]) -> String {
    escape(key, |c, _| c == '\\' || c == '\'' || is_invisible(c))
}

/// A key for people: unchanged if it is [`plain`], else escaped and in single quotes.
pub fn key(key: &[u8]) -> Cow<'_, str> {
    plain(key).map_or_else(|| format!("'{}'", escaped(key)).into(), Cow::from)
}

/// A value for people. It keeps its tabs and line ends.
pub fn value(value: &[u8]) -> String {
    escape(value, |c, rest| match c {
        '\n' | '\t' => false,
        '\r' => !rest.starts_with('\n'),
        c => controls(c),
    })
}

/// Any bytes for people, on one line.
pub fn line(bytes: &[u8]) -> String {
    escape(bytes, |c, _| controls(c))
}

/// The same JSON, with escapes for the control characters that a JSON string may contain as they are.
pub fn json(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c >= '\u{7f}' && controls(c) {
            true => safe.push_str(&format!("\\u{:04x}", u32::from(c))),
            false => safe.push(c),
        }
    }
    safe
}

/// Replaces each `\xNN` by its byte.
///
/// # Errors
/// A backslash does not begin such an escape.
pub fn unescape(text: &[u8]) -> Result<Vec<u8>, String> {
    let mut parts = text.split(|byte| *byte == b'\\');
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    for part in parts {
        if let [b'x', high, low, rest @ ..] = part
            && let (Some(high), Some(low)) = (digit(high), digit(low))
        {
            bytes.push((high * 16 + low) as u8);
            bytes.extend_from_slice(rest);
        } else {
            return Err(format!(
                "`{}` has a malformed escape; write a byte as \\xNN, and a backslash as \\x5c",
                line(text)
            ));
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_keys_stay_as_they_are() {
        for text in ["a/b", "a b", "Zoë/名前", "../<b>", r"a\x41", "it's"] {
            assert_eq!(key(text.as_bytes()), text);
        }
    }

    #[test]
    fn odd_keys_are_quoted_and_read_back() {
        let cases: [(&[u8], &str); 7] = [
            (b"a\x1b[2J", r"'a\x1b[2J'"),
            (b"\0\n\xff", r"'\x00\x0a\xff'"),
            (b"a\\'\t", r"'a\x5c\x27\x09'"),
            (br"'a\x1b'", r"'\x27a\x5cx1b\x27'"),
            (b"a ", "'a '"),
            ("\u{9b}é".as_bytes(), r"'\xc2\x9bé'"),
            ("a\u{200b}".as_bytes(), r"'a\xe2\x80\x8b'"),
        ];
        for (bytes, shown) in cases {
            assert_eq!(key(bytes), shown);
            assert_eq!(unescape(shown.trim_matches('\'').as_bytes()).unwrap(), bytes);
        }
        for malformed in [r"\", r"\x1", r"\n", r"\\", r"\x+1"] {
            assert!(unescape(malformed.as_bytes()).is_err(), "{malformed}");
        }
    }

    #[test]
    fn values_keep_their_lines_but_cannot_overwrite_them() {
        assert_eq!(value(b"a:\n\tb\r\nc\rd\x07\xff"), "a:\n\tb\r\nc\\x0dd\\x07\\xff");
        assert_eq!(line("a\n\u{202e}".as_bytes()), r"a\x0a\xe2\x80\xae");
    }

    #[test]
    fn any_byte_can_be_escaped() {
        assert_eq!(every_byte(b"k1\0\xfe"), br"\x6b\x31\x00\xfe");
    }

    #[test]
    fn escaped_json_has_the_same_meaning() {
        let value = serde_json::json!({"k": "\u{1b}\u{7f}\u{9b}\u{202e}é"});
        let safe = json(&value.to_string());
        assert_eq!(safe, r#"{"k":"\u001b\u007f\u009b\u202eé"}"#);
        assert_eq!(serde_json::from_str::<serde_json::Value>(&safe).unwrap(), value);
    }
}
