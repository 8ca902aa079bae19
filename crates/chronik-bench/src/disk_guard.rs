//! Stops the run before it fills a broker's disk. A cluster that does not report its free space is not guarded.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::{AdminError, Layout, disks};
use chronik_client::Deadline;

use crate::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The run stops once this fraction of a log directory's initial free space is left.
const LEFT_DIVISOR: u64 = 4;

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
            reason:
                "three quarters of the free space are used; lower --duration or --rate, or add retention=5m"
                    .to_owned(),
        })
    }
}

pub(crate) fn run(shared: &Shared<'_>) -> Result<(), AdminError> {
    let mut initial = FreeSpace::default();
    loop {
        let layout = Layout { nodes: shared.client.nodes(), ..Layout::default() };
        for (node, usage) in disks(shared.client, &layout, Some(&[]), Deadline::after(CHECK_INTERVAL)) {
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
    fn each_directory_keeps_a_quarter_of_its_own_initial_space() {
        let mut initial = FreeSpace::default();
        let checks = [(1, 1_000), (2, 40), (1, 250), (2, 10), (1, 249)];
        assert_eq!(
            checks.map(|(node, free)| initial.check(node, "/data", free).is_ok()),
            [true, true, true, true, false]
        );
    }
}
