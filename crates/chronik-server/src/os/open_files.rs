//! Who may have how many of the files that the process may have open.
//!
//! What the node cannot do without is set aside first: its own files, the other nodes, health checks and metrics. Clients
//! and logs share the rest, each within its own bound, so that neither can take the other's or what is set aside.
//!
//! Example: a node of three that may have 1,024 files open sets 292 aside. Of the other 732 clients may have 549, and logs
//! keep 45 open to append to and 90 to read. Unsent responses may hold another 45 of deleted segments.

use chronik_net::{LOBBY_MAX, NODE_CONNECTIONS_PER_PEER};

/// HTTP connections served at once. Further connections wait to be accepted.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = 64;
/// Incoming Raft port connections per peer: its messages, a snapshot, a few requests, and as many again that are about to
/// be replaced.
pub(crate) const CONNECTIONS_PER_PEER_MAX: usize = 16;
/// Additional Raft port connections that have not completed the handshake.
pub(crate) const STRANGERS_MAX: usize = 32;

/// Standard streams, listening sockets, what the runtimes need, the metadata log, locks, checkpoints and journals.
const OWN: u64 = 64;
/// Connections that this node opens to each other one: messages, a snapshot, requests that are passed on, and replication.
const OPENED_PER_PEER: u64 = 10;
/// Clients have this many quarters of what is left.
const QUARTERS_FOR_CLIENTS: u64 = 3;
/// Logs keep this part of what is left open to append to, and twice as much to read.
const PART_FOR_LOGS: u64 = 16;
/// Fewer files than this make logs slow and save nothing.
const LOG_FILES_MIN: usize = 16;
/// More files than this only cost kernel memory.
const READ_FILES_MAX: usize = 32_768;

/// What each may have at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileShares {
    /// Connections of clients.
    pub(crate) clients: usize,
    /// Files that logs keep open to append to.
    pub(crate) logs: usize,
}

impl FileShares {
    /// Of `open_files_max` files, on a node with so many others. Where the system sets no limit there is none.
    pub(crate) fn of(open_files_max: Option<u64>, peer_count: usize) -> Self {
        let Some(max) = open_files_max else { return Self { clients: usize::MAX, logs: usize::MAX } };
        let set_aside = OWN + to_u64(HTTP_CONNECTIONS_MAX) + for_peers(peer_count);
        // Where there is far too little, everybody gets some.
        let rest = max - set_aside.min(max / 2);
        let to_usize = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
        Self {
            clients: to_usize((rest / 4 * QUARTERS_FOR_CLIENTS).max(1)),
            logs: to_usize(rest / PART_FOR_LOGS).max(LOG_FILES_MIN),
        }
    }

    /// Files that logs keep open to read.
    pub(crate) fn reading(self) -> usize {
        self.logs.saturating_mul(2).min(READ_FILES_MAX)
    }
}

fn for_peers(peer_count: usize) -> u64 {
    if peer_count == 0 {
        return 0;
    }
    let each = to_u64(CONNECTIONS_PER_PEER_MAX + NODE_CONNECTIONS_PER_PEER) + OPENED_PER_PEER;
    to_u64(peer_count) * each + to_u64(STRANGERS_MAX + LOBBY_MAX)
}

fn to_u64(count: usize) -> u64 {
    count as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_cluster_needs_is_set_aside_first() {
        let shares = |max, peer_count| {
            let FileShares { clients, logs } = FileShares::of(max, peer_count);
            (clients, logs)
        };
        assert_eq!(shares(None, 2), (usize::MAX, usize::MAX));
        assert_eq!(shares(Some(1_024), 2), (549, 45));
        assert_eq!(shares(Some(1_024), 0), (672, 56));
        assert_eq!(shares(Some(1), 2), (1, LOG_FILES_MIN));
        for (max, peer_count) in [(1_024, 0), (1_024, 2), (4_096, 8), (1_048_576, 100)] {
            let (clients, logs) = shares(Some(max), peer_count);
            let reading = FileShares::of(Some(max), peer_count).reading();
            let used = to_u64(clients + logs + reading + reading / 2);
            let set_aside = OWN + to_u64(HTTP_CONNECTIONS_MAX) + for_peers(peer_count);
            assert!(used + set_aside <= max, "{used} and {set_aside} of {max}");
        }
    }
}
