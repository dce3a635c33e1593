//! Formats and parses values as Go and the libraries of `etcdctl` do.

use std::num::{IntErrorKind, ParseIntError};
use std::time::Duration;

use bytes::Bytes;
pub use kvorum_cli::etcdctl::go::{lease, quoted};

/// Formats a duration like Go's `Duration.String`: `1m2.5s`, `3.004ms`.
pub fn duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let fraction = |unit: u128, name: &str| {
        let digits = unit.ilog10() as usize;
        let text = format!("{}.{:0digits$}", nanos / unit, nanos % unit);
        format!("{}{name}", text.trim_end_matches('0').trim_end_matches('.'))
    };
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => fraction(1_000, "µs"),
        1_000_000..1_000_000_000 => fraction(1_000_000, "ms"),
        _ => {
            let seconds = duration.as_secs();
            let rest = Duration::new(seconds % 60, duration.subsec_nanos());
            let text = format!("{}.{:09}", rest.as_secs(), rest.subsec_nanos());
            let rest = text.trim_end_matches('0').trim_end_matches('.');
            match (seconds / 3600, seconds / 60 % 60) {
                (0, 0) => format!("{rest}s"),
                (0, minutes) => format!("{minutes}m{rest}s"),
                (hours, minutes) => format!("{hours}h{minutes}m{rest}s"),
            }
        }
    }
}

/// Splits off a string in double quotes, with Go's escapes, or a raw string in backquotes.
pub fn unquote(text: &str) -> Result<(Bytes, &str), String> {
    const UNCLOSED: &str = "a quote is not closed";
    if let Some(raw) = text.strip_prefix('`') {
        let (word, rest) = raw.split_once('`').ok_or(UNCLOSED)?;
        return Ok((Bytes::copy_from_slice(word.as_bytes()), rest));
    }
    let mut rest = text
        .strip_prefix('"')
        .ok_or("write keys and values in double quotes")?;
    let mut word = Vec::new();
    loop {
        let (plain, special) = rest.split_at(rest.find(['"', '\\']).ok_or(UNCLOSED)?);
        word.extend(plain.as_bytes());
        if let Some(rest) = special.strip_prefix('"') {
            return Ok((word.into(), rest));
        }
        rest = unescape(&special[1..], &mut word)
            .ok_or("a backslash starts no escape of Go; write \\\\ for a backslash")?;
    }
}

/// Appends the meaning of the escape whose backslash precedes `text`. Returns the rest of the text.
fn unescape<'a>(text: &'a str, word: &mut Vec<u8>) -> Option<&'a str> {
    let first = text.chars().next()?;
    if let Some(at) = "abfnrtv\\\"".find(first) {
        word.push(b"\x07\x08\x0c\n\r\t\x0b\\\""[at]);
        return Some(&text[1..]);
    }
    let (start, end, radix) = match first {
        'x' => (1, 3, 16),
        'u' => (1, 5, 16),
        'U' => (1, 9, 16),
        _ => (0, 3, 8),
    };
    let digits = text.get(start..end).filter(|digits| !digits.starts_with('+'))?;
    let number = u32::from_str_radix(digits, radix).ok()?;
    match first {
        'u' | 'U' => word.extend(char::from_u32(number)?.encode_utf8(&mut [0; 4]).as_bytes()),
        _ => word.push(u8::try_from(number).ok()?),
    }
    Some(&text[end..])
}

/// Splits a line of input into words. A word may be in single quotes, or in double quotes with Go's escapes.
pub fn words(line: &str) -> Result<Vec<Bytes>, String> {
    let (mut words, mut rest) = (Vec::new(), line.trim_ascii_start());
    let plain = |(word, rest): (&str, _)| (Bytes::copy_from_slice(word.as_bytes()), rest);
    while let Some(first) = rest.chars().next() {
        let (word, left) = match first {
            '"' => unquote(rest)?,
            '\'' => plain(rest[1..].split_once('\'').ok_or("a quote is not closed")?),
            _ => plain(
                rest.split_once(|c: char| c.is_ascii_whitespace())
                    .unwrap_or((rest, "")),
            ),
        };
        words.push(word);
        rest = left.trim_ascii_start();
    }
    Ok(words)
}

/// Parses a signed number. The error has the text of Go's `strconv`.
pub fn signed(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix).map_err(|error| not_a_number("ParseInt", text, &error))
}

/// Parses the hexadecimal ID of a member. The error has the text of Go's `strconv`.
pub fn member_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|error| not_a_number("ParseUint", text, &error))
}

fn not_a_number(function: &str, text: &str, error: &ParseIntError) -> String {
    let why = match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!("strconv.{function}: parsing {}: {why}", quoted(text.as_bytes()))
}

/// Formats a size in decimal units, with one decimal place if the number is below 10: `25 kB`, `2.1 MB`.
pub fn size(bytes: i64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{} B", bytes.max(0));
    }
    let unit = (bytes.ilog10() / 3) as usize;
    let value = (bytes as f64 / 1000f64.powi(unit as i32) * 10.0 + 0.5).floor() / 10.0;
    match value < 10.0 {
        true => format!("{value:.1} {}", UNITS[unit]),
        false => format!("{value:.0} {}", UNITS[unit]),
    }
}

/// Formats a table with ASCII borders: centred headings in upper case, right-aligned cells.
pub fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let widths: Vec<usize> = (0..head.len())
        .map(|column| {
            let cells = rows.iter().map(|row| row[column].chars().count());
            cells.chain([head[column].len()]).max().unwrap_or(0)
        })
        .collect();
    let line: String = widths
        .iter()
        .map(|width| format!("+{}", "-".repeat(width + 2)))
        .collect();
    let line = line + "+\n";
    let heading: String = head
        .iter()
        .zip(&widths)
        .map(|(name, width)| format!("| {:^width$} ", name.replace('_', " ").to_uppercase()))
        .collect();
    let mut text = format!("{line}{heading}|\n{line}");
    for row in rows {
        for (cell, width) in row.iter().zip(&widths) {
            text.push_str(&format!("| {cell:>width$} "));
        }
        text.push_str("|\n");
    }
    if !rows.is_empty() {
        text.push_str(&line);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_printed_as_by_go() {
        for (nanos, expected) in [
            (0, "0s"),
            (999, "999ns"),
            (1_500, "1.5µs"),
            (2_345_678, "2.345678ms"),
            (20_000_000, "20ms"),
            (1_000_000_000, "1s"),
            (62_500_000_000, "1m2.5s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(duration(Duration::from_nanos(nanos)), expected);
        }
    }

    #[test]
    fn sizes_are_printed_as_by_humanize() {
        for (bytes, expected) in [
            (0, "0 B"),
            (9, "9 B"),
            (82, "82 B"),
            (20_480, "20 kB"),
            (2_147_483_648, "2.1 GB"),
            (999_999, "1000 kB"),
        ] {
            assert_eq!(size(bytes), expected);
        }
    }

    #[test]
    fn lines_are_split_as_by_etcdctl() {
        let split = words(r#" put  "a \"\000\xff\u00e4\a" 'b\n c'x"y"#);
        let expected: [&[u8]; 4] = [b"put", b"a \"\0\xff\xc3\xa4\x07", b"b\\n c", b"x\"y"];
        assert_eq!(split, Ok(expected.map(Bytes::from_static).to_vec()));
        for malformed in [
            r#""a"#,
            "'a",
            r#""\q""#,
            r#""\400""#,
            r#""\x+1""#,
            r#""\ud800""#,
            r#""\"#,
        ] {
            assert!(words(malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn tables_have_a_centred_head() {
        let rows = [vec!["127.0.0.1:1".to_owned(), "7".to_owned()]];
        let expected = "+-------------+---------------+\n\
                        |  ENDPOINT   | HASH REVISION |\n\
                        +-------------+---------------+\n\
                        | 127.0.0.1:1 |             7 |\n\
                        +-------------+---------------+\n";
        assert_eq!(table(&["endpoint", "hash_revision"], &rows), expected);
    }
}
