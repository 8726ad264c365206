//! Prints results to standard output, as tables or JSON.

use std::io::{self, IsTerminal as _, Write as _};

use serde::Serialize;

use super::exit::Failure;

/// Standard output with the requested format.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    json: bool,
}

impl Output {
    /// Creates an output that prints JSON or text.
    #[must_use]
    pub fn new(json: bool) -> Self {
        Self { json }
    }

    /// Returns whether JSON was requested.
    #[must_use]
    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Prints a result as one line of JSON, or as formatted by `text`.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub fn result<T: Serialize>(
        &self,
        result: &T,
        text: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        let mut line = if self.json {
            json(result)
        } else {
            text(result)
        };
        if !line.is_empty() && !line.ends_with('\n') {
            line.push('\n');
        }
        self.bytes(line.as_bytes())
    }

    /// Writes these bytes unchanged.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub fn bytes(&self, bytes: &[u8]) -> Result<(), Failure> {
        let mut stdout = io::stdout().lock();
        stdout
            .write_all(bytes)
            .and_then(|()| stdout.flush())
            .map_err(|error| Failure::from_stdout(&error))
    }
}

/// Serializes a value as one line of JSON.
///
/// # Panics
/// If serialization fails. It cannot for this crate's types, whose maps have string keys.
pub fn json<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("results serialize to JSON")
}

/// Formats a table whose first row is the heading. Each column is as wide as its widest cell.
/// Columns of numbers are right-aligned, and may have dashes for missing values.
#[must_use]
pub fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let cells = |column: usize| rows.iter().filter_map(move |row| row.get(column));
    let widths: Vec<usize> = (0..columns)
        .map(|c| cells(c).map(|cell| cell.chars().count()).max().unwrap_or(0))
        .collect();
    let numeric: Vec<bool> = (0..columns)
        .map(|c| {
            let has_digits = |cell: &String| cell.bytes().any(|b| b.is_ascii_digit());
            let is_numeric = cells(c).skip(1).all(|cell| is_number(cell));
            is_numeric && cells(c).skip(1).any(has_digits)
        })
        .collect();
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for ((cell, width), right) in row.iter().zip(&widths).zip(&numeric) {
            let padded = if *right {
                format!("{cell:>width$}  ")
            } else {
                format!("{cell:<width$}  ")
            };
            line.push_str(&padded);
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Formats a table, splitting it into stacked tables if it is wider than `width` characters. Each
/// part repeats the first column.
pub fn tables_within(rows: &[Vec<String>], width: usize) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let part = |from: usize, to: usize| -> Vec<Vec<String>> {
        let cells = |row: &Vec<String>| row[..1].iter().chain(&row[from..to]).cloned().collect();
        rows.iter().map(cells).collect()
    };
    let fits = |text: &str| text.lines().all(|line| line.chars().count() <= width);
    let mut tables = Vec::new();
    let mut from = 1;
    while from < columns {
        let wider = (from + 2..=columns).take_while(|to| fits(&table(&part(from, *to))));
        let to = wider.last().unwrap_or(from + 1);
        tables.push(table(&part(from, to)));
        from = to;
    }
    tables.join("\n")
}

fn is_number(cell: &str) -> bool {
    !cell.is_empty()
        && cell
            .bytes()
            .all(|b| b.is_ascii_digit() || b == b'-' || b == b'.')
}

/// Prints a command's failure to standard error.
pub fn print_failure(failure: &Failure, as_json: bool) {
    #[derive(Serialize)]
    struct Error<'a> {
        error: &'a str,
        exit_code: u8,
    }

    if failure.message.is_empty() {
        return;
    }
    let line = if as_json {
        json(&Error {
            error: &failure.message,
            exit_code: failure.exit as u8,
        })
    } else if io::stderr().is_terminal() {
        format!("\x1b[1;31merror:\x1b[0m {failure}")
    } else {
        format!("error: {failure}")
    };
    note(&line);
}

/// Prints a line to standard error, ignoring write errors.
pub fn note(line: &str) {
    let _ = writeln!(io::stderr().lock(), "{line}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_columns_are_aligned() {
        let row = |cells: [&str; 3]| cells.map(String::from).to_vec();
        let rows = [
            row(["NAME", "PARTITIONS", "ID"]),
            row(["a", "12", "x1"]),
            row(["long-name", "3", ""]),
        ];
        let expected = "\
NAME       PARTITIONS  ID
a                  12  x1
long-name           3
";
        assert_eq!(table(&rows), expected);
        let rows = [
            row(["A", "BBB", "CCC"]),
            row(["-", "-", "1"]),
            row(["-", "2", "3"]),
        ];
        let expected = "\
A  BBB  CCC
-    -    1
-    2    3
";
        assert_eq!(table(&rows), expected);
        assert_eq!(table(&[]), "");
    }
}
