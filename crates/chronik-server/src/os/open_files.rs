//! Divides the process's limit on open files among its users.
//!
//! Essential descriptors are reserved first: the node's own files, connections to other nodes, health checks and
//! metrics. Clients and logs share the rest, each with its own limit, so that neither can starve the other or use the
//! reserve.
//!
//! Example: with a limit of 1,024, a node of a three-node cluster reserves 368. Of the other 656, clients may use 492,
//! and logs keep 41 files open for appending and 82 for reading. Unsent responses may hold another 41 deleted segments.

use chronik_broker::PeerChannel;
use chronik_net::ADMISSION_QUEUE_MAX;

/// HTTP connections served at once. A further one replaces an idle one, or waits.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = 64;
/// Connections to the schema registry, if the limit on open files allows as many.
const REGISTRY_CONNECTIONS_MAX: u64 = 1_024;
/// Incoming Raft port connections per peer: its messages, a snapshot, a few requests, and as many again that are about
/// to be replaced.
pub(crate) const CONNECTIONS_PER_PEER_MAX: usize = 16;
/// Additional Raft port connections that have not completed the handshake.
pub(crate) const HANDSHAKES_MAX: usize = 32;

/// Standard streams, listening sockets, the runtimes, the metadata log, locks, checkpoints and journals.
const OWN: u64 = 64;
/// Outgoing Raft port connections per peer: its messages, a snapshot and forwarded requests.
const OPENED_PER_PEER: usize = 4;
/// Incoming Kafka port connections per peer that are about to be replaced.
const REPLACED_PER_PEER: usize = 2;
/// The schema registry gets at most the remainder divided by this, before clients and logs.
const PART_FOR_REGISTRY: u64 = 4;
/// Clients get this many quarters of the remainder.
const QUARTERS_FOR_CLIENTS: u64 = 3;
/// Logs keep the remainder divided by this open for appending, and twice as many for reading.
const PART_FOR_LOGS: u64 = 16;
/// Fewer files than this make logs slow and save nothing.
const LOG_FILES_MIN: usize = 16;
/// More files than this only cost kernel memory.
const READ_FILES_MAX: usize = 32_768;

/// The limits for clients and logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileShares {
    /// Connections of clients.
    pub(crate) clients: usize,
    /// Files that logs keep open to append to.
    pub(crate) logs: usize,
    /// Connections to the schema registry.
    pub(crate) registry: usize,
}

impl FileShares {
    /// Divides `open_files_max` on a node with `peer_count` peers. Without a system limit, the shares are unlimited.
    pub(crate) fn of(
        open_files_max: Option<u64>,
        peer_count: usize,
        fetcher_count: u8,
        has_registry: bool,
    ) -> Self {
        let to_usize = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
        let registry = if has_registry { REGISTRY_CONNECTIONS_MAX } else { 0 };
        let Some(max) = open_files_max else {
            return Self { clients: usize::MAX, logs: usize::MAX, registry: to_usize(registry) };
        };
        let set_aside = OWN + to_u64(HTTP_CONNECTIONS_MAX) + for_peers(peer_count, fetcher_count);
        // With a very low limit, the reserve takes at most half.
        let rest = max - set_aside.min(max / 2);
        let registry = registry.min(rest.div_ceil(PART_FOR_REGISTRY));
        let rest = rest - registry;
        Self {
            registry: to_usize(registry),
            clients: to_usize((rest / 4 * QUARTERS_FOR_CLIENTS).max(1)),
            logs: to_usize(rest / PART_FOR_LOGS).max(LOG_FILES_MIN),
        }
    }

    /// Files that logs keep open to read.
    pub(crate) fn reading(self) -> usize {
        self.logs.saturating_mul(2).min(READ_FILES_MAX)
    }
}

/// The Kafka port connections that are reserved for each peer, which is assumed to run `fetcher_count` fetchers too.
pub(crate) fn node_connections_per_peer(fetcher_count: u8) -> usize {
    PeerChannel::count(fetcher_count) + REPLACED_PER_PEER
}

fn for_peers(peer_count: usize, fetcher_count: u8) -> u64 {
    if peer_count == 0 {
        return 0;
    }
    let incoming = CONNECTIONS_PER_PEER_MAX + node_connections_per_peer(fetcher_count);
    let each = to_u64(incoming + OPENED_PER_PEER + PeerChannel::count(fetcher_count));
    to_u64(peer_count) * each + to_u64(HANDSHAKES_MAX + ADMISSION_QUEUE_MAX)
}

fn to_u64(count: usize) -> u64 {
    count as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_for_the_cluster_are_reserved_first() {
        let shares = |max, peer_count| {
            let FileShares { clients, logs, .. } = FileShares::of(max, peer_count, 2, false);
            (clients, logs)
        };
        assert_eq!(shares(None, 2), (usize::MAX, usize::MAX));
        assert_eq!(shares(Some(1_024), 2), (480, 40));
        assert_eq!(shares(Some(1_024), 0), (672, 56));
        assert_eq!(shares(Some(1), 2), (1, LOG_FILES_MIN));
        for (max, peer_count) in [(1_024, 0), (1_024, 2), (4_096, 8), (1_048_576, 100)] {
            let (clients, logs) = shares(Some(max), peer_count);
            let reading = FileShares::of(Some(max), peer_count, 2, false).reading();
            let used = to_u64(clients + logs + reading + reading / 2);
            let set_aside = OWN + to_u64(HTTP_CONNECTIONS_MAX) + for_peers(peer_count, 2);
            assert!(used + set_aside <= max, "{used} and {set_aside} of {max}");
        }
    }

    #[test]
    fn the_registry_takes_its_connections_from_the_other_shares() {
        let shares = |max, has_registry| FileShares::of(max, 0, 2, has_registry);
        assert_eq!(shares(Some(1_024), true), FileShares { clients: 504, logs: 42, registry: 224 });
        assert_eq!([Some(65_536), None].map(|max| shares(max, true).registry), [1_024; 2]);
        assert_eq!(shares(Some(65_536), false).registry, 0);
    }
}
