//! The `build` check: finds nodes that were compiled without `--release`.

use super::Finding;
use super::scrape::metric;
use crate::text::abbreviated_list;

pub(super) fn check(scrapes: &[(i32, &str)]) -> Vec<Finding> {
    let is_unoptimized =
        |text: &str| metric::<f64>(text, "chronik_build_optimized").is_some_and(|value| value < 1.0);
    let nodes: Vec<i32> =
        scrapes.iter().filter(|(_, text)| is_unoptimized(text)).map(|(node, _)| *node).collect();
    let subject = match nodes.as_slice() {
        [] => return Vec::new(),
        [one] => format!("node {one} runs"),
        several => format!("nodes {} run", abbreviated_list(several)),
    };
    let sentence = format!("{subject} an unoptimized build: writes take about ten times the CPU");
    vec![Finding::note("build", sentence).advise("build with --release for real use and measurements")]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optimized_nodes_and_earlier_releases_are_not_reported() {
        let scrapes = [(1, "chronik_build_optimized 1\n"), (2, ""), (3, "chronik_build_optimized 0\n")];
        assert_eq!(check(&scrapes[..2]), []);
        assert!(check(&scrapes)[0].sentence.starts_with("node 3 runs an unoptimized build"));
    }
}
