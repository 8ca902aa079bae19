//! Extracts values from the Prometheus text that `/metrics` returns.

use std::str::FromStr;

/// Returns the value of a metric without labels.
pub(super) fn metric<T: FromStr>(text: &str, name: &str) -> Option<T> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

/// Returns the label value and the sample value for each sample of a metric with one label.
pub(super) fn labelled<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    text.lines().filter_map(move |line| {
        line.strip_prefix(name)?.strip_prefix('{')?.split_once("=\"")?.1.split_once("\"} ")
    })
}
