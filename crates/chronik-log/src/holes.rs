//! The format of a partition's `hole` file, which lists the offsets at which the log has lost records: one per line, in
//! ascending order. See [`Log::hole`](crate::Log::hole).

use std::fmt::Write as _;

/// The file's contents.
pub(crate) fn format(holes: &[i64]) -> String {
    let mut text = String::new();
    for hole in holes {
        writeln!(text, "{hole}").expect("writing to a String cannot fail");
    }
    text
}

/// Parses the output of [`format()`], and returns `None` for anything else. The final newline is required, because
/// without it the last number may be truncated.
pub(crate) fn parse(contents: &[u8]) -> Option<Vec<i64>> {
    let text = std::str::from_utf8(contents).ok()?.strip_suffix('\n')?;
    text.split('\n').map(|line| line.parse().ok().filter(|&hole: &i64| hole >= 0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_round_trips() {
        for holes in [vec![0], vec![7, 150, 2_000]] {
            assert_eq!(parse(format(&holes).as_bytes()), Some(holes));
        }
        for bad in ["", "\n", "1", "1\n2", "1\n\n", "x\n", "-1\n"] {
            assert_eq!(parse(bad.as_bytes()), None, "{bad:?}");
        }
    }
}
