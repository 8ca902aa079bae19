//! Stops the run before it fills a broker's disk. Warns about a node that does not report its free space.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::{AdminError, Layout, disks};
use chronik_client::Deadline;

use crate::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The run stops once this fraction of a log directory's initial free space is left.
const LEFT_DIVISOR: u64 = 4;
/// A node that has reported its free space is unguarded once it has missed this many checks in a row.
const MISSES_MAX: u32 = 5;

/// The free bytes of each node's log directories when they were first seen.
#[derive(Debug, Default)]
struct FreeSpace(BTreeMap<(i32, String), u64>);

impl FreeSpace {
    fn check(&mut self, node: i32, path: &str, free_bytes: u64) -> Result<(), AdminError> {
        if *self.0.entry((node, path.to_owned())).or_insert(free_bytes) / LEFT_DIVISOR <= free_bytes {
            return Ok(());
        }
        Err(AdminError::Rejected {
            operation: format!("the benchmark stopped before it filled {path} on node {node}"),
            reason: "three quarters of the free space are used; lower --duration or --rate, or limit each partition \
                     with settings such as retention.bytes=1GB segment.bytes=100MB"
                .to_owned(),
        })
    }
}

/// The checks that each node may still miss.
#[derive(Debug, Default)]
struct Misses(BTreeMap<i32, u32>);

impl Misses {
    /// Notes a check, and returns whether the node has become unguarded with it.
    fn note(&mut self, node: i32, has_reported: bool) -> bool {
        let left = self.0.entry(node).or_insert(1);
        let is_last = !has_reported && *left == 1;
        *left = if has_reported { MISSES_MAX } else { left.saturating_sub(1) };
        is_last
    }
}

pub(crate) fn run(shared: &Shared<'_>) -> Result<(), AdminError> {
    let (mut initial, mut misses) = (FreeSpace::default(), Misses::default());
    loop {
        let layout = Layout { nodes: shared.client.nodes(), ..Layout::default() };
        for (node, usage) in disks(shared.client, &layout, Some(&[]), Deadline::after(CHECK_INTERVAL)) {
            if misses.note(node, usage.as_ref().is_ok_and(|usage| usage.free_bytes.is_some())) {
                let warning = if initial.0.keys().any(|(known, _)| *known == node) {
                    format!(
                        "node {node} no longer reports its free space; it is checked again once it responds"
                    )
                } else {
                    format!(
                        "node {node} does not report its free space, so the run may fill its disks; the check requires \
                         DESCRIBE on the cluster, and Kafka 3.3 or later"
                    )
                };
                shared.state.lock().warnings.push(warning);
            }
            for dir in usage.iter().flat_map(|usage| &usage.dirs) {
                dir.disk_free_bytes
                    .map_or(Ok(()), |free_bytes| initial.check(node, &dir.path, free_bytes))?;
            }
        }
        if !shared.pause(CHECK_INTERVAL) {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_unguarded_once_if_it_never_reports_or_misses_five_checks() {
        let mut misses = Misses::default();
        assert_eq!([false; 2].map(|it| misses.note(1, it)), [true, false]);
        let checks = [true, false, true, false, false, false, false, false, false];
        let unguarded = (0..checks.len()).filter(|index| misses.note(2, checks[*index]));
        assert_eq!(unguarded.collect::<Vec<_>>(), [7]);
    }

    #[test]
    fn each_directory_keeps_a_quarter_of_its_own_initial_space() {
        let mut initial = FreeSpace::default();
        let checks = [(1, 1_000), (2, 40), (1, 250), (2, 10), (1, 249)];
        assert_eq!(
            checks.map(|(node, free)| initial.check(node, "/data", free).is_ok()),
            [true, true, true, true, false]
        );
    }
}
