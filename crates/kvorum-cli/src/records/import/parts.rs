//! Checks a large file of JSON lines on all cores, because no record is written until the check has ended.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;
use std::thread;

use super::input::Input;

/// A smaller part is not worth a thread.
const PART_BYTES_MIN: u64 = 1 << 20;
/// Each part needs memory for its longest line.
const PARTS_MAX: u64 = 8;

/// Whether each line of the file is blank or a record, in plain UTF-8. Only `true` is a verdict. Otherwise the caller must
/// read the file in order, which also finds the place of an error.
pub(super) fn are_well_formed(path: &Path, length: u64) -> bool {
    let cores = thread::available_parallelism().map_or(1, usize::from) as u64;
    let parts = (length / PART_BYTES_MIN).min(cores).min(PARTS_MAX);
    parts > 1 && check(path, length, parts).unwrap_or(false)
}

fn check(path: &Path, length: u64, parts: u64) -> io::Result<bool> {
    let mut file = BufReader::new(File::open(path)?);
    thread::scope(|scope| {
        let (mut checks, mut start) = (Vec::new(), 0);
        for part in 1..=parts {
            // A part goes on to the end of its last line.
            let end = file.seek(SeekFrom::Start(length * part / parts))? + file.skip_until(b'\n')? as u64;
            let lines = open(path, start..end)?;
            checks.push(thread::Builder::new().spawn_scoped(scope, || is_well_formed(lines))?);
            start = end;
        }
        Ok(checks.into_iter().all(|check| check.join().unwrap_or(false)))
    })
}

fn open(path: &Path, part: Range<u64>) -> io::Result<io::Take<File>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(part.start))?;
    Ok(file.take(part.end.saturating_sub(part.start)))
}

fn is_well_formed(lines: io::Take<File>) -> bool {
    let mut input = Input::of_lines(Box::new(lines));
    loop {
        match input.next() {
            Ok(Some(_)) => {}
            ended => return ended.is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_line_is_found_wherever_the_parts_begin() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let check_lines = |lines: &[&str], parts| {
            let text = lines.join("\n");
            std::fs::write(file.path(), &text).unwrap();
            check(file.path(), text.len() as u64, parts).unwrap()
        };
        let record = r#"{"key":"a","value":"1"}"#;
        let well_formed = [record, "", record, record, record];
        for parts in 1..=PARTS_MAX {
            assert!(check_lines(&well_formed, parts), "{parts}");
            for at in 0..well_formed.len() {
                for malformed in ["x", &record.repeat(2), &format!("\u{feff}{record}")] {
                    let mut lines: [&str; _] = well_formed;
                    lines[at] = malformed;
                    assert!(!check_lines(&lines, parts), "{parts} parts of {lines:?}");
                }
            }
        }
    }
}
