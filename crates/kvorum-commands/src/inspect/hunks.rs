//! The changed lines of a value, which commands print below the line of its key.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use kvorum_cli::escape;
use kvorum_client::proto::v1::Version;
use similar::algorithms::{Capture, Replace, myers};
use similar::{DiffOp, DiffTag, group_diff_ops};

use super::objects::{self, Stored};
use super::words::{PREVIEW_BYTES, is_whole};

pub const INDENT: &str = "    ";
/// The unchanged lines before and after a change.
const CONTEXT_LINES: usize = 2;
/// The search for the shortest diff can take quadratic time. After this limit, the remaining lines count as replaced, so the
/// diff gets longer but hides no change.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);

/// Prints the hunks between two versions. Prints nothing for a key that is added or deleted.
pub fn print_versions(out: &mut impl Write, from: Option<&Version>, to: Option<&Version>) -> io::Result<()> {
    match (from, to) {
        (Some(from), Some(to)) if is_whole(from) && is_whole(to) => print(out, &from.value, &to.value),
        (Some(_), Some(_)) => writeln!(out, "{INDENT}(long value; it may differ in more places)"),
        _ => Ok(()),
    }
}

/// Prints the changed fields of a Kubernetes object, or the changed lines of another value.
pub fn print(out: &mut impl Write, from: &[u8], to: &[u8]) -> io::Result<()> {
    if from == to {
        return Ok(());
    }
    match [from, to].map(Stored::of) {
        [Some(Stored::Object(from)), Some(Stored::Object(to))] => objects::print_changes(out, &from, &to),
        sides if sides.iter().flatten().all(Stored::is_plain) => print_text(out, from, to),
        _ => writeln!(
            out,
            "{INDENT}(the values differ, but their fields cannot be compared)"
        ),
    }
}

/// Prints all changed lines as the indented hunks of a unified diff. Prints nothing for two short lines, because
/// [`super::words::change`] shows all that differs in them.
pub fn print_text(out: &mut impl Write, from: &[u8], to: &[u8]) -> io::Result<()> {
    if is_short_line(from) && is_short_line(to) {
        return Ok(());
    }
    let (Some(from), Some(to)) = (lines(from), lines(to)) else {
        return writeln!(out, "{INDENT}(binary value; it may differ in more places)");
    };
    print_hunks(out, &from, &to, Instant::now() + SEARCH_TIMEOUT)
}

fn is_short_line(value: &[u8]) -> bool {
    value.len() <= PREVIEW_BYTES && !value.trim_ascii_end().contains(&b'\n')
}

/// The lines with their line ends; `None` if the value is not text.
fn lines(value: &[u8]) -> Option<Vec<&str>> {
    let text = std::str::from_utf8(value)
        .ok()
        .filter(|text| !text.contains('\0'))?;
    Some(text.split_inclusive('\n').collect())
}

fn print_hunks(out: &mut impl Write, from: &[&str], to: &[&str], deadline: Instant) -> io::Result<()> {
    // `capture_diff` would also shift the changes afterwards, which ignores the deadline.
    let mut edits = Replace::new(Capture::new());
    let Ok(()) = myers::diff_deadline(&mut edits, from, 0..from.len(), to, 0..to.len(), Some(deadline));

    // Many values have no final line end. That is worth a remark only if the other value has one.
    let is_ended = |lines: &[&str]| lines.last().is_some_and(|line| line.ends_with('\n'));
    let marks_end = is_ended(from) != is_ended(to);

    for hunk in group_diff_ops(edits.into_inner().into_ops(), CONTEXT_LINES) {
        writeln!(out, "{INDENT}{}", header(&hunk))?;
        for (tag, old, new) in hunk.iter().map(DiffOp::as_tag_tuple) {
            if tag == DiffTag::Equal {
                print_lines(out, ' ', &from[old], marks_end)?;
            } else {
                print_lines(out, '-', &from[old], marks_end)?;
                print_lines(out, '+', &to[new], marks_end)?;
            }
        }
    }
    Ok(())
}

/// `@@ -4,3 +4,5 @@`: the first line and the number of lines, in the old and in the new value.
fn header(hunk: &[DiffOp]) -> String {
    let [old, new] = [DiffOp::old_range, DiffOp::new_range].map(|side| {
        let start = hunk.first().map_or(0, |edit| side(edit).start);
        let lines: usize = hunk.iter().map(|edit| side(edit).len()).sum();
        format!("{},{lines}", start + usize::from(lines > 0))
    });
    format!("@@ -{old} +{new} @@")
}

fn print_lines(out: &mut impl Write, sign: char, lines: &[&str], marks_end: bool) -> io::Result<()> {
    for line in lines {
        let text = escape::value(line.trim_end_matches('\n').as_bytes());
        writeln!(out, "{INDENT}{sign}{text}")?;
        if marks_end && !line.ends_with('\n') {
            writeln!(out, "{INDENT}\\ no newline at the end")?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines without their indentation, joined by `|`.
    fn joined(out: &[u8]) -> String {
        let text = String::from_utf8_lossy(out);
        let lines: Vec<_> = text
            .lines()
            .map(|line| line.strip_prefix(INDENT).unwrap())
            .collect();
        lines.join("|")
    }

    #[track_caller]
    fn check(from: &str, to: &str, expected: &str) {
        let mut out = Vec::new();
        print(&mut out, from.as_bytes(), to.as_bytes()).unwrap();
        assert_eq!(joined(&out), expected);
    }

    #[test]
    fn every_change_is_shown() {
        check(
            "a\n2\n3\n4\n5\n6\nb\n",
            "A\n2\n3\n4\n5\n6\n",
            "@@ -1,3 +1,3 @@|-a|+A| 2| 3|@@ -5,3 +5,2 @@| 5| 6|-b",
        );
        check("", "a\nb", "@@ -0,0 +1,2 @@|+a|+b");
        let [from, to] = [1, 2].map(|end| format!("{end}{}{end}", "x".repeat(PREVIEW_BYTES)));
        check(&from, &to, &format!("@@ -1,1 +1,1 @@|-{from}|+{to}"));
    }

    #[test]
    fn line_ends_and_control_characters_are_visible() {
        check(
            "a\nb\n",
            "a\nb",
            r"@@ -1,2 +1,2 @@| a|-b|+b|\ no newline at the end",
        );
        check("a\n\x1b", "a\r\n\x1b", r"@@ -1,2 +1,2 @@|-a|+a\x0d| \x1b");
    }

    #[test]
    fn short_equal_and_binary_values_have_no_hunks() {
        check("1\n", "2\n", "");
        check("a\nb", "a\nb", "");
        check("a\n\0", "b\n\0", "(binary value; it may differ in more places)");
    }

    #[test]
    fn search_that_runs_out_of_time_hides_no_change() {
        let mut out = Vec::new();
        let past = Instant::now() - Duration::from_millis(1);
        print_hunks(&mut out, &["a", "2", "b"], &["A", "2", "B"], past).unwrap();
        assert_eq!(joined(&out), "@@ -1,3 +1,3 @@|-a|-2|-b|+A|+2|+B");
    }
}
