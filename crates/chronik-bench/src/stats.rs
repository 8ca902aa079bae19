//! Aggregates the results of several rounds into medians, ranges and ratios between systems.

use std::collections::BTreeMap;

use crate::systems::System;

/// The measurements of one run of a case, by name. Each name includes its unit.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurements(BTreeMap<String, f64>);

impl Measurements {
    pub(crate) fn record(&mut self, name: &str, value: f64) {
        self.0.insert(name.to_owned(), value);
    }
}

/// The ratios between two systems that were measured together, by name, with one value per round.
#[derive(Debug, Default)]
pub(crate) struct Ratios(BTreeMap<String, Vec<f64>>);

impl Ratios {
    pub(crate) fn record(&mut self, name: &str, ratio: f64) {
        // Store logarithms, so that ratios such as 0.8 and 1.25 cancel out.
        self.0.entry(name.to_owned()).or_default().push(ratio.ln());
    }

    /// Prints one row per name, with the geometric mean and its standard error.
    pub(crate) fn print(&self) {
        for (name, logarithms) in &self.0 {
            let (mean, error) = mean_and_error(logarithms);
            println!("  {name:34}  {:.3} ± {:.3}", mean.exp(), mean.exp() * error);
        }
    }
}

/// Prints one row per measurement: each system's median, minimum and maximum, and the ratio of the first system's
/// median to the second's.
pub(crate) fn print(systems: &[System], results: &[Vec<Measurements>]) {
    let names: Vec<&String> = results
        .iter()
        .flatten()
        .next()
        .map(|measurements| measurements.0.keys().collect())
        .unwrap_or_default();
    for name in names {
        let mut medians = Vec::new();
        let mut row = format!("  {name:34}");
        for (system, runs) in systems.iter().zip(results) {
            let mut values: Vec<f64> =
                runs.iter().filter_map(|measurements| measurements.0.get(name).copied()).collect();
            values.sort_by(f64::total_cmp);
            let (Some(least), Some(most)) = (values.first(), values.last()) else { continue };
            let median = median(&values);
            row = format!("{row}  {} {median:.2} ({least:.2} to {most:.2})", system.name);
            medians.push(median);
        }
        if let [ours, theirs] = medians.as_slice() {
            row = format!("{row}  ratio {:.3}", ours / theirs);
        }
        println!("{row}");
    }
}

/// Returns the mean and its standard error. The error is NaN for fewer than two values.
#[expect(clippy::cast_precision_loss, reason = "the results are only displayed")]
pub(crate) fn mean_and_error(values: &[f64]) -> (f64, f64) {
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0);
    (mean, (variance / count).sqrt())
}

/// Returns the median of sorted values, or 0 if there are none.
fn median(sorted: &[f64]) -> f64 {
    let middle = sorted.len() / 2;
    match (sorted.len() % 2, sorted.get(middle), middle.checked_sub(1).and_then(|below| sorted.get(below))) {
        (1, Some(value), _) => *value,
        (0, Some(above), Some(below)) => f64::midpoint(*above, *below),
        _ => 0.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_values_give_their_mean_and_standard_error() {
        let (mean, error) = mean_and_error(&[98.0, 102.0]);
        assert!((mean - 100.0).abs() < f64::EPSILON);
        assert!((error - 2.0).abs() < f64::EPSILON);
    }

    #[test]
    fn median_handles_odd_even_and_empty_input() {
        assert!((median(&[1.0, 2.0, 9.0]) - 2.0).abs() < f64::EPSILON);
        assert!((median(&[1.0, 2.0, 4.0, 9.0]) - 3.0).abs() < f64::EPSILON);
        assert!(median(&[]).abs() < f64::EPSILON);
    }
}
