//! Figures of several rounds, as medians with their spread, and the ratios between systems.

use std::collections::BTreeMap;

use crate::systems::System;

/// What one run of a case noted, by name; the names carry their units.
#[derive(Clone, Debug, Default)]
pub(crate) struct Figures(BTreeMap<String, f64>);

impl Figures {
    pub(crate) fn note(&mut self, name: &str, value: f64) {
        self.0.insert(name.to_owned(), value);
    }
}

/// Ratios between two systems that were measured together, one for each round, by name.
#[derive(Debug, Default)]
pub(crate) struct Ratios(BTreeMap<String, Vec<f64>>);

impl Ratios {
    pub(crate) fn note(&mut self, name: &str, ratio: f64) {
        // Of logarithms, since 0.8 and 1.25 are to cancel out.
        self.0.entry(name.to_owned()).or_default().push(ratio.ln());
    }

    /// Prints a row for each: the geometric mean, and its standard error.
    pub(crate) fn print(&self) {
        for (name, logarithms) in &self.0 {
            let (mean, error) = mean_and_error(logarithms);
            println!("  {name:34}  {:.3} ± {:.3}", mean.exp(), mean.exp() * error);
        }
    }
}

/// Prints a row for each figure: each system's median with least and most, and the ratio of the first system's
/// median to the second's.
pub(crate) fn print(systems: &[System], results: &[Vec<Figures>]) {
    let names: Vec<&String> =
        results.iter().flatten().next().map(|figures| figures.0.keys().collect()).unwrap_or_default();
    for name in names {
        let mut medians = Vec::new();
        let mut row = format!("  {name:34}");
        for (system, runs) in systems.iter().zip(results) {
            let mut values: Vec<f64> =
                runs.iter().filter_map(|figures| figures.0.get(name).copied()).collect();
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

/// The mean of values, and its standard error: not a number for fewer than two.
#[expect(clippy::cast_precision_loss, reason = "figures for people")]
pub(crate) fn mean_and_error(values: &[f64]) -> (f64, f64) {
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0);
    (mean, (variance / count).sqrt())
}

/// The middle value, or the mean of the two in the middle; 0 of nothing.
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
    fn a_mean_and_its_error() {
        let (mean, error) = mean_and_error(&[98.0, 102.0]);
        assert!((mean - 100.0).abs() < f64::EPSILON);
        assert!((error - 2.0).abs() < f64::EPSILON);
    }

    #[test]
    fn medians() {
        assert!((median(&[1.0, 2.0, 9.0]) - 2.0).abs() < f64::EPSILON);
        assert!((median(&[1.0, 2.0, 4.0, 9.0]) - 3.0).abs() < f64::EPSILON);
        assert!(median(&[]).abs() < f64::EPSILON);
    }
}
