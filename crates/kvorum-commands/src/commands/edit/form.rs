//! Takes back what an editor does to a text without being asked: other line ends, a final newline, a byte order mark.

use std::time::{Duration, Instant};

use similar::algorithms::{Capture, Replace, myers};

const BYTE_ORDER_MARK: &str = "\u{feff}";
const LINE_ENDS: [char; 2] = ['\r', '\n'];
/// After this time, the remaining lines are paired by their position.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

/// The lines of a text. Only the last one can have an empty end.
#[derive(Default)]
struct Lines<'a> {
    texts: Vec<&'a str>,
    ends: Vec<&'a str>,
}

impl<'a> Lines<'a> {
    fn of(text: &'a str) -> Self {
        let mut lines = Lines::default();
        for line in text.split_inclusive('\n') {
            // An editor that adds a CR to each LF turns CRLF into CR CR LF, which is still one line end.
            let content = if line.ends_with('\n') {
                line.trim_end_matches(LINE_ENDS)
            } else {
                line.strip_suffix('\r').unwrap_or(line)
            };
            lines.texts.extend(content.split('\r'));
            lines.ends.resize(lines.texts.len() - 1, "\r");
            lines.ends.push(&line[content.len()..]);
        }
        lines
    }

    /// The most frequent line end; LF in case of doubt.
    fn usual_end(&self) -> &'static str {
        let frequency = |wanted: &&str| self.ends.iter().filter(|end| **end == *wanted).count();
        ["\r", "\r\n", "\n"]
            .into_iter()
            .max_by_key(frequency)
            .expect("there are candidates")
    }
}

/// The text `edited`, which has no byte order mark, in the form of `original`.
pub fn restore(original: &str, edited: &str) -> String {
    let unmarked = original.trim_start_matches(BYTE_ORDER_MARK);
    let old = Lines::of(unmarked);
    let new = Lines::of(edited);

    // A value may mix line ends, so each line gets the end of the line whose place it takes.
    let mut ends = vec![old.usual_end(); new.texts.len()];
    let mut edits = Replace::new(Capture::new());
    let deadline = Some(Instant::now() + DIFF_TIMEOUT);
    let Ok(()) = myers::diff_deadline(
        &mut edits,
        &old.texts,
        0..old.texts.len(),
        &new.texts,
        0..new.texts.len(),
        deadline,
    );
    for edit in edits.into_inner().ops() {
        for (from, to) in edit.old_range().zip(edit.new_range()) {
            if !old.ends[from].is_empty() {
                ends[to] = old.ends[from];
            }
        }
    }

    let mut text = original[..original.len() - unmarked.len()].to_owned();
    for (line, end) in new.texts.into_iter().zip(ends) {
        text.extend([line, end]);
    }
    // A final newline would break a host name or a password.
    if !original.ends_with(LINE_ENDS) {
        text.truncate(text.trim_end_matches(LINE_ENDS).len());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_typed_change_remains_whatever_the_editor_saves() {
        for (original, typed, expected) in [
            ("", "a\nb", "a\nb"),
            ("a", "b", "b"),
            ("a", "b\n\n", "b"),
            ("a\n", "a\n\nb", "a\n\nb\n"),
            ("a\r\nb", "a\nb\nc", "a\r\nb\r\nc"),
            ("a\rb\r", "c\nb", "c\rb\r"),
            ("\u{feff}a\r\n", "b", "\u{feff}b\r\n"),
            ("a\nb\r\nc\n", "new\na\nB\nc", "new\na\nB\r\nc\n"),
        ] {
            for end in ["\n", "\r\n", "\r", "\r\r\n"] {
                for last in ["", end] {
                    let saved = typed.replace('\n', end) + last;
                    assert_eq!(restore(original, &saved), expected, "{original:?} {saved:?}");
                }
            }
        }
    }

    #[test]
    fn unchanged_text_stays_as_it_is() {
        for text in ["", "\n", "\r\r", "a\n\n", "a\r\r\nb\rc\n\rd"] {
            assert_eq!(restore(text, text), text);
        }
    }
}
