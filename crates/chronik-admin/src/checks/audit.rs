//! The part of the `limits` check that reports dropped audit events. It reads `/metrics`.

use super::scrape::metric;
use super::{Finding, Subject};

pub(super) fn check(scrapes: &[(i32, &str)]) -> Vec<Finding> {
    let findings = scrapes.iter().filter_map(|(node, text)| {
        let count = metric::<f64>(text, "chronik_audit_events_dropped_total").filter(|count| 0.0 < *count)?;
        let finding = Finding::warning(
            "limits",
            format!("node {node} has dropped {count} of its audit events since it started"),
        );
        Some(
            finding
                .about(Subject::Node(*node))
                .advise("check that the output of audit.log is writable, has space and keeps up"),
        )
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_nodes_with_dropped_events_are_reported() {
        let scrapes = [
            (1, ""),
            (2, "chronik_audit_events_dropped_total 0"),
            (3, "chronik_audit_events_dropped_total 7"),
        ];
        let sentences: Vec<_> = super::check(&scrapes).into_iter().map(|it| it.sentence).collect();
        assert_eq!(sentences, ["node 3 has dropped 7 of its audit events since it started"]);
    }
}
