//! Decoder for text files that users edit: configuration files and `.env` files.
//!
//! Editors and shells save text as UTF-8 with or without a byte order mark, or as UTF-16 with one, and end lines with
//! LF, CR LF or CR. This module accepts all of these. It refuses other encodings with an error, because a misread
//! setting can do harm: for example, a member could start with another data directory.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};
use kvorum_model::units::format_size;

use crate::failure;

/// Maximum size of a file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The byte order mark of UTF-8.
pub const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Reads a file and converts its line endings to LF. `option` is the flag that set `path`, for error messages.
///
/// # Errors
/// The file cannot be read, is larger than 1 MiB, or is refused by [`decode`]. The message is one line that names the
/// file, the cause and the remedy.
pub fn read(path: &Path, option: &str) -> Result<String, String> {
    let refused = |why: String| format!("cannot read {}: {why}", path.display());
    let mut bytes = Vec::new();
    File::open(path)
        // Do not rely on the file's size: a pipe has none, and a device may be endless.
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| refused(format!("{}; check {option}", failure::os(&error))))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(refused(format!(
            "larger than {}, the limit of a configuration file; check {option}",
            format_size(FILE_BYTES_MAX)
        )));
    }
    let text = decode(&bytes).map_err(refused)?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Decodes text and removes its byte order mark. Line ends stay unchanged.
///
/// # Errors
/// The bytes are neither UTF-8 nor UTF-16 with a byte order mark, or the text contains a NUL. The message gives the
/// cause and the remedy.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    // This check comes first. UTF-16 without a byte order mark often fails both, and only this error mentions it.
    if let Some((before, _)) = text.split_once('\0') {
        return Err(format!(
            "line {} has a NUL byte: the file is binary, or UTF-16 without a byte order mark; save it as UTF-8",
            line_of(before.as_bytes())
        ));
    }
    if is_malformed && encoding == UTF_8 {
        let (before, rest) = bytes.split_at(Encoding::utf8_valid_up_to(bytes));
        return Err(format!(
            "line {} is not UTF-8 (byte 0x{:02X}); save the file as UTF-8",
            line_of(before),
            rest[0]
        ));
    }
    if is_malformed {
        return Err("invalid UTF-16; save the file as UTF-8".to_owned());
    }
    // Strip repeated byte order marks: each program that saved the file may have added one.
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Whether the bytes begin with a byte order mark of UTF-16.
pub fn is_utf16(bytes: &[u8]) -> bool {
    Encoding::for_bom(bytes).is_some_and(|(encoding, _)| encoding != UTF_8)
}

/// The value without what editors add. Text of several lines, such as a private key, may need its final line end.
pub fn trimmed(mut value: &[u8]) -> &[u8] {
    while let Some(rest) = value.strip_prefix(BYTE_ORDER_MARK) {
        value = rest;
    }
    let is_line_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
    match value.iter().position(is_line_end) {
        Some(end) if value[end..].iter().all(is_line_end) => &value[..end],
        _ => value,
    }
}

/// The 1-based line number of a position in a file, given all bytes `before` that position.
fn line_of(before: &[u8]) -> usize {
    1 + before.iter().filter(|byte| **byte == b'\n').count()
}

/// The first invisible character, such as a zero-width space or a byte order mark within the text.
pub fn invisible(text: &str) -> Option<char> {
    text.chars().find(|c| {
        let is_mark = matches!(
            c,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}'
        );
        is_mark || c.is_control() || (c.is_whitespace() && *c != ' ')
    })
}

/// `1 key`, `2000 keys`. The number has no separators, because scripts read such lines.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a character for messages: `U+200B`.
pub fn code(c: char) -> String {
    format!("U+{:04X}", u32::from(c))
}

/// A hint to append to a parse error. It names the first invisible character in `text`, which may be the cause. Empty
/// if there is no such character.
pub fn invisible_character_hint(text: &str) -> String {
    // Ignore tabs: they are normal indentation, and the parsers report misplaced ones.
    let lines = text.lines().map(|line| line.replace('\t', " ")).enumerate();
    let found = lines
        .filter_map(|(at, line)| Some((at + 1, invisible(&line)?)))
        .next();
    found.map_or(String::new(), |(line, c)| {
        format!("; line {line} has the invisible character {}", code(c))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const TEXT: &str = "name: Zoë\ndata-dir: /d\n";

    fn utf16_of(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let marked = format!("\u{feff}{text}");
        marked.encode_utf16().flat_map(bytes).collect()
    }

    fn read_bytes(bytes: &[u8]) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        let name = file.path().display().to_string();
        read(file.path(), "--config").map_err(|why| why.replace(&name, "FILE"))
    }

    #[test]
    fn a_file_means_the_same_however_it_is_saved() {
        let crlf = TEXT.replace('\n', "\r\n");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            format!("\u{feff}{TEXT}").into_bytes(),
            format!("\u{feff}{crlf}").into_bytes(),
            format!("\u{feff}\u{feff}{TEXT}").into_bytes(),
            TEXT.replace('\n', "\r").into_bytes(),
            utf16_of(TEXT, u16::to_le_bytes),
            utf16_of(&crlf, u16::to_be_bytes),
        ] {
            assert_eq!(read_bytes(&bytes).unwrap(), TEXT, "{bytes:?}");
        }
    }

    #[track_caller]
    fn refused(bytes: &[u8], expected: &str) {
        assert_eq!(
            read_bytes(bytes).unwrap_err(),
            format!("cannot read FILE: {expected}")
        );
    }

    #[test]
    fn what_cannot_be_decoded_is_refused_with_the_reason() {
        refused(
            b"a: 1\nb: Zo\xeb\n",
            "line 2 is not UTF-8 (byte 0xEB); save the file as UTF-8",
        );
        refused(
            b"\xef\xbb\xbfa: \xef\xbf\xbd\nb: Zo\xeb\n",
            "line 2 is not UTF-8 (byte 0xEB); save the file as UTF-8",
        );
        let nul = "line 1 has a NUL byte: the file is binary, or UTF-16 without a byte order mark; save it as UTF-8";
        refused(&utf16_of(TEXT, u16::to_le_bytes)[2..20], nul);
        refused(b"\xff\xfe\0\0a\0\0\0", nul);
        let damaged = "invalid UTF-16; save the file as UTF-8";
        refused(b"\xff\xfea", damaged);
        refused(b"\xff\xfe\0\xd8", damaged);
    }

    #[test]
    fn a_file_has_a_size_limit() {
        let largest = vec![b'#'; 1 << 20];
        assert_eq!(read_bytes(&largest).unwrap().len(), 1 << 20);
        let larger = [largest, vec![b'#']].concat();
        refused(
            &larger,
            "larger than 1MiB, the limit of a configuration file; check --config",
        );
        let endless = read(Path::new("/dev/zero"), "--config").unwrap_err();
        assert!(endless.contains("larger than"), "{endless}");
        let missing = read(Path::new("/nowhere/f"), "--config").unwrap_err();
        assert_eq!(
            missing,
            "cannot read /nowhere/f: no such file or directory; check --config"
        );
    }

    #[test]
    fn a_suspicious_line_is_named() {
        assert_eq!(invisible_character_hint("a: 1\n\tb: Zoë\n"), "");
        assert_eq!(
            invisible_character_hint("a: 1\nb:\u{a0}2\n"),
            "; line 2 has the invisible character U+00A0"
        );
    }

    #[test]
    fn invisible_characters() {
        assert_eq!(invisible("/data/Zoë's store"), None);
        for c in ['\u{feff}', '\u{200b}', '\u{a0}', '\t', '\u{7f}'] {
            assert_eq!(invisible(&format!("/data{c}")), Some(c));
        }
    }
}
