//! Reads a file as systemd reads an `EnvironmentFile=`; see systemd.exec(5).
//!
//! Unlike a shell or a `.env` file, it has no `export`, no `${NAME}`, and no comment after a value. A backslash does not continue a
//! comment, as it did before systemd 254.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

const BLANKS: [char; 2] = [' ', '\t'];
const LINE_ENDS: [char; 2] = ['\n', '\r'];

type Letters<'a> = Peekable<Chars<'a>>;

/// The variables that the service gets. Malformed lines are skipped, and the last assignment of a name counts.
pub fn parse(text: &str) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    let mut letters = text.chars().peekable();
    while let Some(first) = letters.find(|letter| !BLANKS.contains(letter) && !LINE_ENDS.contains(letter)) {
        if matches!(first, '#' | ';') {
            letters.find(|letter| LINE_ENDS.contains(letter));
            continue;
        }
        let mut name = String::from(first);
        while let Some(letter) = letters.next_if(|letter| *letter != '=' && !LINE_ENDS.contains(letter)) {
            name.push(letter);
        }
        if letters.next() == Some('=') {
            variables.insert(name.trim_end_matches(BLANKS).to_owned(), value(&mut letters));
        }
    }
    variables.retain(|name, _| is_name(name));
    variables
}

fn is_name(name: &str) -> bool {
    !name.starts_with(|first: char| first.is_ascii_digit())
        && name
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

/// A value has any number of quoted parts, and then the rest of the line, in which quotes mean nothing.
fn value(letters: &mut Letters<'_>) -> String {
    let mut value = String::new();
    while let Some(opening) =
        letters.next_if(|letter| matches!(letter, '\'' | '"') || BLANKS.contains(letter))
    {
        match opening {
            '\'' => value.extend(letters.take_while(|letter| *letter != '\'')),
            '"' => push_double_quoted(letters, &mut value),
            _ => {}
        }
    }

    let mut kept_bytes = value.len();
    while let Some(letter) = letters.next_if(|letter| !LINE_ENDS.contains(letter)) {
        match letter {
            '\\' => value.extend(letters.next().filter(|escaped| !LINE_ENDS.contains(escaped))),
            _ => value.push(letter),
        }
        if !BLANKS.contains(&letter) {
            kept_bytes = value.len();
        }
    }
    value.truncate(kept_bytes);
    value
}

fn push_double_quoted(letters: &mut Letters<'_>, value: &mut String) {
    while let Some(letter) = letters.next().filter(|letter| *letter != '"') {
        if letter != '\\' {
            value.push(letter);
            continue;
        }
        match letters.next() {
            Some(escaped @ ('"' | '\\' | '`' | '$')) => value.push(escaped),
            Some('\n') | None => {}
            Some(other) => value.extend(['\\', other]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_those_that_systemd_passes_on() {
        for (text, expected) in [
            ("A=/backup # shared", Some("/backup # shared")),
            ("B=1\nA=${B}$B", Some("${B}$B")),
            ("A=1\r\n  A = two words \r\n", Some("two words")),
            ("A='x\n\\y' \"z\" it's", Some("x\n\\yzit's")),
            (r#"A="\n\$\"""#, Some(r#"\n$""#)),
            ("A=one\\\ntwo\\ ", Some("onetwo ")),
            ("no assignment\nA=", Some("")),
            ("export A=1", None),
            ("#A=1\n;A=2", None),
            ("\u{feff}A=1", None),
        ] {
            assert_eq!(parse(text).get("A").map(String::as_str), expected, "{text:?}");
        }
    }
}
