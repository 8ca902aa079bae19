//! Standard output in the layouts of Kafka's scripts.

use std::fmt::Display;
use std::io::{self, BufWriter, Stdout, Write as _};

use super::error::ToolError;
use crate::output::clean;

/// Buffered standard output.
#[derive(Debug)]
pub(super) struct Printer {
    stdout: BufWriter<Stdout>,
    is_closed: bool,
}

impl Printer {
    pub(super) fn new() -> Self {
        Self { stdout: BufWriter::new(io::stdout()), is_closed: false }
    }

    /// Prints a line. Control characters other than tabs are escaped. As in Java, a failed write does not stop the
    /// script, so a closed pipe never leaves a series of changes half done.
    pub(super) fn line(&mut self, text: &str) {
        let cells: Vec<_> = text.split('\t').map(clean).collect();
        self.is_closed |= writeln!(self.stdout, "{}", cells.join("\t")).is_err();
    }

    /// Prints bytes unchanged.
    pub(super) fn raw(&mut self, bytes: &[u8]) -> Result<(), ToolError> {
        Ok(self.stdout.write_all(bytes)?)
    }

    /// Prints rows whose cells are padded to the widest of their column, and at least to `widths_min`.
    pub(super) fn table(&mut self, widths_min: &[usize], separator: &str, rows: &[Vec<String>]) {
        let width = |(column, width_min): (usize, &usize)| {
            let cells = rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).fold(*width_min, usize::max)
        };
        let widths: Vec<usize> = widths_min.iter().enumerate().map(width).collect();
        for row in rows {
            let cells = row.iter().enumerate().map(|(column, cell)| {
                let padding =
                    widths.get(column).map_or(0, |width| width.saturating_sub(cell.chars().count()));
                format!("{cell}{}", " ".repeat(padding))
            });
            self.line(&join(cells, separator));
        }
    }

    pub(super) fn flush(&mut self) -> Result<(), ToolError> {
        self.stdout.flush()?;
        if self.is_closed { Err(ToolError::Done) } else { Ok(()) }
    }
}

/// Joins the text of items.
pub(super) fn join(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

/// Converts the cells of a table row.
pub(super) fn row(cells: &[&dyn Display]) -> Vec<String> {
    cells.iter().map(ToString::to_string).collect()
}

/// Returns a cell's text, or Kafka's `-` for a missing value.
pub(super) fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Starts a table with its comma-separated column names.
pub(super) fn header(names: &str) -> Vec<Vec<String>> {
    vec![names.split(',').map(str::to_owned).collect()]
}
