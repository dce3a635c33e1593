//! Formats the fields of a record as Go does.

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

use crate::escape::{push_byte_escapes, push_escaped};

/// Formats bytes like Go's verb `%q`: as a string in quotes, with escapes.
pub fn quoted(bytes: &[u8]) -> String {
    // A value with a few escapes fits.
    let mut text = String::with_capacity(2 * bytes.len());
    text.push('"');
    push_escaped(&mut text, bytes, |text, c, _| push_quoted(text, c));
    text + "\""
}

fn push_quoted(text: &mut String, c: char) {
    match c {
        '"' => text.push_str("\\\""),
        '\\' => text.push_str("\\\\"),
        '\x07' => text.push_str("\\a"),
        '\x08' => text.push_str("\\b"),
        '\x0c' => text.push_str("\\f"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        '\x0b' => text.push_str("\\v"),
        c if c.is_ascii_control() => push_byte_escapes(text, &[c as u8]),
        c if is_printable(c) => text.push(c),
        '\0'..='\u{ffff}' => text.push_str(&format!("\\u{:04x}", u32::from(c))),
        c => text.push_str(&format!("\\U{:08x}", u32::from(c))),
    }
}

/// Go's `unicode.IsPrint`: letters, marks, numbers, punctuation, symbols and the space of ASCII.
fn is_printable(c: char) -> bool {
    use GeneralCategoryGroup::{Other, Separator};
    c == ' ' || !matches!(c.general_category_group(), Separator | Other)
}

/// Formats the ID of a lease like Go's `%016x`, which prints a negative number with a sign.
pub fn lease(id: i64) -> String {
    match id {
        0.. => format!("{id:016x}"),
        _ => format!("-{:015x}", id.unsigned_abs()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_quoted_as_by_go() {
        assert_eq!(quoted(b"a\"\n\x00\xff\xc3\xa9"), "\"a\\\"\\n\\x00\\xff\u{e9}\"");
        assert_eq!(quoted(b"it's a\\b~\x7f"), r#""it's a\\b~\x7f""#);
    }

    #[test]
    fn invisible_characters_are_escaped_and_accents_are_not() {
        assert_eq!(
            quoted("\u{a0}\u{200b}e\u{301}\u{e0001}".as_bytes()),
            "\"\\u00a0\\u200be\u{301}\\U000e0001\""
        );
    }
}
