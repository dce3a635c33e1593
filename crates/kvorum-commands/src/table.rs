//! Formats tables for text output.

use std::fmt::Write as _;

/// Formats rows as a table with aligned columns, two spaces apart. Columns of numbers are right-aligned.
pub fn aligned(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let numeric: Vec<bool> = (0..columns)
        .map(|column| {
            cells(rows, column)
                .skip(1)
                .all(|cell| cell.chars().all(|c| c.is_ascii_digit()))
        })
        .collect();
    format(rows, &numeric)
}

/// Like [`aligned`], but the columns before `first_left` are right-aligned, and no others.
pub fn aligned_left_from(first_left: usize, rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    format(
        rows,
        &Vec::from_iter((0..columns).map(|column| column < first_left)),
    )
}

fn cells(rows: &[Vec<String>], column: usize) -> impl Iterator<Item = &String> {
    rows.iter().filter_map(move |row| row.get(column))
}

fn format(rows: &[Vec<String>], numeric: &[bool]) -> String {
    let widths: Vec<usize> = (0..numeric.len())
        .map(|column| {
            cells(rows, column)
                .map(|cell| cell.chars().count())
                .max()
                .unwrap_or(0)
        })
        .collect();
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            // Not with a width in `write!`, which panics above 65,535: a cell may be a long key.
            let padding = " ".repeat(widths[column] - cell.chars().count());
            let _ = match numeric[column] {
                true => write!(line, "{padding}{cell}  "),
                false => write!(line, "{cell}{padding}  "),
            };
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}
