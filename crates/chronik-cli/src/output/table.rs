//! Text tables with two spaces between columns, no borders and right-aligned numbers.

use unicode_width::UnicodeWidthStr as _;

use super::clean::clean;

/// Columns are never truncated below this width.
const TRUNCATED_WIDTH_MIN: usize = 12;
const GAP: &str = "  ";

/// A table with a header row. Control characters in cells are escaped.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<String>>,
    /// The minimum width of each column.
    widths_min: Vec<usize>,
}

#[derive(Clone, Debug)]
struct Column {
    header: &'static str,
    is_number: bool,
}

impl Table {
    /// Creates a table. A header that starts with `>` marks a numeric, right-aligned column.
    pub(crate) fn new(headers: &[&'static str]) -> Self {
        let column = |header: &&'static str| match header.strip_prefix('>') {
            Some(header) => Column { header, is_number: true },
            None => Column { header, is_number: false },
        };
        Self { columns: headers.iter().map(column).collect(), rows: Vec::new(), widths_min: Vec::new() }
    }

    /// Returns an empty table without a header that keeps this table's column widths, for printing further rows.
    pub(crate) fn continued(&self) -> Self {
        let mut widths_min = self.widths();
        // The last column needs no padding.
        widths_min.pop();
        let columns = self.columns.iter().map(|column| Column { header: "", ..column.clone() });
        Self { columns: columns.collect(), rows: Vec::new(), widths_min }
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().map(|cell| clean(&cell).into_owned()).collect());
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Renders the table. If `width` is given, the widest text columns are truncated to fit.
    pub(crate) fn render(&self, width: Option<usize>) -> String {
        let mut widths = self.widths();
        if let Some(width) = width {
            self.fit(&mut widths, width);
        }
        let mut text = String::new();
        let headers: Vec<String> = self.columns.iter().map(|column| column.header.to_owned()).collect();
        if !headers.iter().all(String::is_empty) {
            self.line(&headers, &widths, &mut text);
        }
        for row in &self.rows {
            self.line(row, &widths, &mut text);
        }
        text
    }

    /// Returns the natural width of each column.
    fn widths(&self) -> Vec<usize> {
        let headers = self.columns.iter().map(|column| column.header.width());
        let mut widths: Vec<usize> = headers.collect();
        for (width, min) in widths.iter_mut().zip(&self.widths_min) {
            *width = (*width).max(*min);
        }
        for row in &self.rows {
            for (cell, width) in row.iter().zip(&mut widths) {
                *width = cell.width().max(*width);
            }
        }
        widths
    }

    fn fit(&self, widths: &mut [usize], width_max: usize) {
        loop {
            let total: usize = widths.iter().sum::<usize>() + GAP.len() * widths.len().saturating_sub(1);
            let overflow = total.saturating_sub(width_max);
            let texts = widths.iter_mut().zip(&self.columns).filter(|(_, column)| !column.is_number);
            let widest = texts.map(|(width, _)| width).max().filter(|width| **width > TRUNCATED_WIDTH_MIN);
            match widest {
                Some(widest) if overflow > 0 => {
                    *widest = widest.saturating_sub(overflow).max(TRUNCATED_WIDTH_MIN);
                }
                Some(_) | None => return,
            }
        }
    }

    fn line(&self, cells: &[String], widths: &[usize], text: &mut String) {
        let begin = text.len();
        for (index, ((cell, width), column)) in cells.iter().zip(widths).zip(&self.columns).enumerate() {
            if index > 0 {
                text.push_str(GAP);
            }
            let cell = truncate_cell(cell, *width);
            let padding = " ".repeat(width.saturating_sub(cell.width()));
            let (before, after) = if column.is_number { (&*padding, "") } else { ("", &*padding) };
            text.push_str(before);
            text.push_str(&cell);
            text.push_str(after);
        }
        text.truncate(begin + text[begin..].trim_end_matches(' ').len());
        text.push('\n');
    }
}

/// Truncates text to `width_max`, ending it with an ellipsis if anything was removed.
fn truncate_cell(text: &str, width_max: usize) -> String {
    if text.width() <= width_max {
        return text.to_owned();
    }
    let mut kept = String::new();
    for char in text.chars() {
        let longer = format!("{kept}{char}");
        if longer.width() + 1 > width_max {
            break;
        }
        kept = longer;
    }
    kept.push('…');
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Table {
        let mut table = Table::new(&["TOPIC", ">SIZE", "NOTE"]);
        table.row(["orders".into(), "4.4 MB".into(), String::new()]);
        table.row(["日本".into(), "1 B".into(), "a\nlong note that needs room".into()]);
        table
    }

    #[test]
    fn columns_use_display_width() {
        let expected = "\
TOPIC     SIZE  NOTE
orders  4.4 MB
日本       1 B  a\\nlong note that needs room
";
        assert_eq!(sample().render(None), expected);
    }

    #[test]
    fn continued_table_keeps_column_widths() {
        let mut later = sample().continued();
        later.row(["a".into(), "2 B".into(), "b".into()]);
        assert_eq!(later.render(None), "a          2 B  b\n");
    }

    #[test]
    fn rows_are_truncated_to_the_terminal_width() {
        let expected = "\
TOPIC     SIZE  NOTE
orders  4.4 MB
日本       1 B  a\\nlong note …
";
        assert_eq!(sample().render(Some(30)), expected);
        assert_eq!(truncate_cell("日本語", 5), "日本…");
        assert_eq!(truncate_cell("日本語", 4), "日…");
    }
}
