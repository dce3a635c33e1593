//! Parser for `.env` files, whose lines are `NAME=value` or `NAME: value`. Like shells and common dotenv libraries, it
//! supports `export`, quotes, comments and references to other variables.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Maximum number of lines in one quoted value.
const VALUE_LINES_MAX: usize = 200;
/// Maximum total size that the `$NAME` references in one file may expand to, in bytes. Without a limit, nested
/// references could grow exponentially and exhaust memory.
const REFERENCED_BYTES_MAX: usize = 1 << 20;

/// The parsed content of a `.env` file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Parsed {
    /// Name, value and line number of each variable.
    pub variables: Vec<(String, String, usize)>,
    /// The malformed lines, as `(line number, variable name)`. The name is the text before `=` or `:`, and may be
    /// invalid.
    pub malformed: Vec<(usize, String)>,
    /// The lines whose value a later line refers to.
    pub referenced: BTreeSet<usize>,
    /// For each line with references that cannot be resolved, the name in the first of them.
    pub unset: BTreeMap<usize, String>,
}

/// Parses the text of a file. A variable that is defined twice is returned twice; the caller must use the last value.
///
/// `$NAME` and `${NAME}` expand to the value from an earlier line, or else to `outside(NAME)`, which looks up variables
/// defined outside this file. Any other `$` is literal.
pub fn parse(text: &str, outside: impl Fn(&str) -> Option<String>) -> Parsed {
    let mut parsed = Parsed::default();
    let mut values: HashMap<String, (String, usize)> = HashMap::new();
    let (referenced_lines, unset) = (RefCell::new(BTreeSet::new()), RefCell::new(BTreeMap::new()));
    let referenced = Cell::new(0);
    let mut rest = text;
    let mut number = 0;
    while !rest.is_empty() {
        let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
        number += 1;
        let known = |name: &str| {
            let earlier = || {
                let (value, line) = values.get(name)?;
                referenced_lines.borrow_mut().insert(*line);
                Some(value.clone())
            };
            let is_legal = name.chars().all(is_in_reference);
            let Some(value) = is_legal.then(|| earlier().or_else(|| outside(name))).flatten() else {
                unset
                    .borrow_mut()
                    .entry(number)
                    .or_insert_with(|| name.to_owned());
                return None;
            };
            referenced.set(referenced.get() + value.len());
            // Stop expanding once the file's expanded references exceed the size limit. This assignment and all later
            // ones are then reported as malformed.
            (referenced.get() <= REFERENCED_BYTES_MAX).then_some(value)
        };
        let content = line.trim().trim_start_matches('\u{feff}');
        if content.is_empty() || content.starts_with('#') {
            rest = after;
            continue;
        }
        let found = assignment(content, &known).map(|found| (found, after));
        let found = found.or_else(|| over_lines(rest, &known));
        match found.filter(|_| referenced.get() <= REFERENCED_BYTES_MAX) {
            Some(((name, value), after)) => {
                let taken = &rest[..rest.len() - after.len()];
                values.insert(name.clone(), (value.clone(), number));
                parsed.variables.push((name, value, number));
                number += taken.trim_end_matches('\n').matches('\n').count();
                rest = after;
            }
            None => {
                parsed.malformed.push((number, name(content).to_owned()));
                rest = after;
            }
        }
    }
    (parsed.referenced, parsed.unset) = (referenced_lines.into_inner(), unset.into_inner());
    parsed
}

/// Parses an assignment whose quoted value has several lines. Also returns the text after the assignment.
fn over_lines<'a>(
    text: &'a str,
    known: &dyn Fn(&str) -> Option<String>,
) -> Option<((String, String), &'a str)> {
    let (_, value) = text.lines().next()?.split_once(['=', ':'])?;
    let quote = value
        .trim_start()
        .chars()
        .next()
        .filter(|c| matches!(c, '"' | '\''))?;
    let begin = text.find(quote)? + 1;
    // The value extends to the first line that ends in the closing quote.
    let mut end = begin;
    for line in text[begin..].split_inclusive('\n').take(VALUE_LINES_MAX) {
        end += line.len();
        if line.trim_end().ends_with(quote) {
            return Some((assignment(text[..end].trim(), known)?, &text[end..]));
        }
    }
    None
}

/// The name in an assignment: the text before `=` or `:`, without `export`.
fn name(line: &str) -> &str {
    let line = line.strip_prefix("export ").unwrap_or(line);
    line.split_once(['=', ':']).map_or(line, |(name, _)| name).trim()
}

fn assignment(line: &str, known: &dyn Fn(&str) -> Option<String>) -> Option<(String, String)> {
    let (_, rest) = line.split_once(['=', ':'])?;
    let name = name(line);
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.');
    let is_name = !name.is_empty() && !name.starts_with(|c: char| c.is_ascii_digit());
    (is_name && name.chars().all(legal)).then_some(())?;
    Some((name.to_owned(), value(rest.trim(), known)?))
}

/// The value of an assignment; `None` if a quote is not closed or text follows the closing quote.
fn value(text: &str, known: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let quote = match text.chars().next() {
        Some(quote @ ('"' | '\'')) => quote,
        _ => return Some(expand(without_comment(text), known)),
    };
    let mut value = String::new();
    let mut rest = &text[1..];
    loop {
        let c = rest.chars().next()?;
        rest = &rest[c.len_utf8()..];
        match c {
            c if c == quote => break,
            '\\' if quote == '"' => {
                let escaped = rest.chars().next()?;
                rest = &rest[escaped.len_utf8()..];
                match escaped {
                    'n' => value.push('\n'),
                    't' => value.push('\t'),
                    'r' => value.push('\r'),
                    c @ ('"' | '\\' | '$') => value.push(c),
                    c => value.extend(['\\', c]),
                }
            }
            '$' if quote == '"' => match reference(rest, known) {
                Some((found, after)) => {
                    value.push_str(&found);
                    rest = after;
                }
                None => value.push('$'),
            },
            c => value.push(c),
        }
    }
    let rest = rest.trim();
    (rest.is_empty() || rest.starts_with('#')).then_some(value)
}

/// Expands `$NAME` references in an unquoted value. `\$` is a literal `$`.
fn expand(text: &str, known: &dyn Fn(&str) -> Option<String>) -> String {
    let mut value = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        if let Some(before) = before.strip_suffix('\\') {
            value.extend([before, "$"]);
            rest = after;
            continue;
        }
        value.push_str(before);
        match reference(after, known) {
            Some((found, after)) => {
                value.push_str(&found);
                rest = after;
            }
            None => {
                value.push('$');
                rest = after;
            }
        }
    }
    value + rest
}

/// Resolves a `$NAME` or `${NAME}` reference. `text` begins after the `$`. Returns the variable's value and the
/// remaining text, or `None` if there is no such variable. As in common dotenv libraries, the name must be upper case.
fn reference<'a>(text: &'a str, known: &dyn Fn(&str) -> Option<String>) -> Option<(String, &'a str)> {
    let (name, rest) = match text.strip_prefix('{') {
        Some(inner) => {
            let (name, rest) = inner.split_at(inner.find(['}', '$', '\n'])?);
            (name, rest.strip_prefix('}')?)
        }
        None => text.split_at(text.find(|c| !is_in_reference(c)).unwrap_or(text.len())),
    };
    Some((Some(name).filter(|name| !name.is_empty()).and_then(known)?, rest))
}

fn is_in_reference(c: char) -> bool {
    c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_'
}

/// Removes a trailing comment: a `#` at the start of the text or after a space or tab, and everything that follows.
fn without_comment(text: &str) -> &str {
    if text.starts_with('#') {
        return "";
    }
    match [" #", "\t#"].iter().filter_map(|mark| text.find(mark)).min() {
        Some(at) => text[..at].trim_end(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_alone(text: &str) -> Parsed {
        parse(text, |_| None)
    }

    fn found(parsed: &Parsed) -> Vec<(&str, &str, usize)> {
        let variables = parsed.variables.iter();
        variables
            .map(|(name, value, line)| (&**name, &**value, *line))
            .collect()
    }

    #[test]
    fn references_that_multiply_are_refused() {
        let mut text = "A0=0123456789\n".to_owned();
        for n in 1..40 {
            text.push_str(&format!("A{n}=$A{0}$A{0}\n", n - 1));
        }
        let parsed = parse_alone(&text);
        assert!(
            parsed
                .variables
                .iter()
                .all(|(_, value, _)| value.len() <= REFERENCED_BYTES_MAX)
        );
        assert!(parsed.malformed.len() > 10);
    }

    #[test]
    fn references_and_long_values_are_read_as_the_usual_libraries_do() {
        let outside = |name: &str| (name == "HOME").then(|| "/home/z".to_owned());
        let parsed = parse(
            "HOST=db\nPORT: 5\nURL=http://${HOST}:$PORT/x\nQ=\"$HOST \\$HOST\"\nS='$HOST'\nP=pa$$word$NONE\nE=\\$HOST\n\
             D=$HOME/d\nKEY=\"-----\nabc=\n-----\"\nLAST=1\n",
            outside,
        );
        let expected = [
            ("HOST", "db", 1),
            ("PORT", "5", 2),
            ("URL", "http://db:5/x", 3),
            ("Q", "db $HOST", 4),
            ("S", "$HOST", 5),
            ("P", "pa$$word$NONE", 6),
            ("E", "$HOST", 7),
            ("D", "/home/z/d", 8),
            ("KEY", "-----\nabc=\n-----", 9),
            ("LAST", "1", 12),
        ];
        assert_eq!(found(&parsed), expected);
        assert!(parsed.malformed.is_empty());
    }

    #[test]
    fn lines_are_read_as_shells_do() {
        let parsed = parse_alone(
            "\u{feff}# a comment\nA=1\n\nexport B = two words # and a comment\nC=\"./node 2\" # x\nD='a\\n#b'\n\
             E=\"a\\n\\\"b\\\"\"\nF=\nG=a#b\nH=#nothing\r\n",
        );
        let expected = [
            ("A", "1", 2),
            ("B", "two words", 4),
            ("C", "./node 2", 5),
            ("D", "a\\n#b", 6),
            ("E", "a\n\"b\"", 7),
            ("F", "", 8),
            ("G", "a#b", 9),
            ("H", "", 10),
        ];
        assert_eq!(found(&parsed), expected);
        assert!(parsed.malformed.is_empty());
    }

    #[test]
    fn lines_that_are_none_are_told() {
        let parsed = parse_alone("A\n=1\n1A=2\nB=\"x\nC='x' y\nA-B=1\nGOOD=1\n");
        let malformed: Vec<(usize, &str)> =
            parsed.malformed.iter().map(|(at, name)| (*at, &**name)).collect();
        assert_eq!(
            malformed,
            [(1, "A"), (2, ""), (3, "1A"), (4, "B"), (5, "C"), (6, "A-B")]
        );
        assert_eq!(parsed.variables.len(), 1);
    }
}
