//! The timeouts that detect a failed node, and the rules between them (ADR 13, ADR 31).

use thiserror::Error;

use crate::node::{CONTACT_TIMEOUT_MS, HEARTBEAT_MS, SESSION_TIMEOUT_MS};

/// The default election timeout, in milliseconds: ten ticks, as the `raft` crate recommends.
const ELECTION_TIMEOUT_MS: u64 = 500;

/// The shortest election timeout, in milliseconds: two of the leader's heartbeats.
const ELECTION_TIMEOUT_MS_MIN: u64 = 200;

/// Heartbeats per session, if one of the two is derived from the other.
const HEARTBEATS_PER_SESSION: u64 = 6;

/// Election timeouts per lease, if one of the two is derived from the other.
const ELECTIONS_PER_LEASE: u64 = 3;

/// The timeouts that an operator has set, in milliseconds. The others are derived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeoutSettings {
    /// How long the controller waits for a heartbeat before it fences a broker.
    pub session_ms: Option<u64>,
    /// How often a broker sends a heartbeat.
    pub heartbeat_ms: Option<u64>,
    /// How long a node acts as a partition leader after a majority last confirmed its metadata.
    pub lease_ms: Option<u64>,
    /// How long a voter waits for the leader of the metadata log before it starts an election.
    pub election_ms: Option<u64>,
}

/// Timeouts that contradict each other. All values are in milliseconds.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum TimeoutError {
    /// One lost heartbeat would fence a broker.
    #[error(
        "broker.heartbeat.interval.ms is {heartbeat_ms}, but broker.session.timeout.ms is {session_ms}; set the session \
         timeout to at least twice the heartbeat interval"
    )]
    HeartbeatTooRare {
        /// The heartbeat interval.
        heartbeat_ms: u64,
        /// The session timeout.
        session_ms: u64,
    },
    /// A fenced broker would still act as a leader.
    #[error(
        "quorum.lease.ms is {lease_ms}, but broker.session.timeout.ms is {session_ms}; the lease must end before the \
         controller fences the broker, so set it to at most the session timeout minus broker.heartbeat.interval.ms \
         ({heartbeat_ms})"
    )]
    LeaseTooLong {
        /// The lease.
        lease_ms: u64,
        /// The heartbeat interval.
        heartbeat_ms: u64,
        /// The session timeout.
        session_ms: u64,
    },
    /// Every controller election would outlast all leases.
    #[error(
        "controller.quorum.election.timeout.ms is {election_ms}, but quorum.lease.ms is {lease_ms}; an election must end \
         within the lease, so lower the election timeout, or raise broker.session.timeout.ms and the lease"
    )]
    ElectionTooLong {
        /// The election timeout.
        election_ms: u64,
        /// The lease.
        lease_ms: u64,
    },
}

/// Timeouts that are consistent with each other. See [`TimeoutSettings`] for their meanings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimeouts {
    session: u64,
    heartbeat: u64,
    lease: u64,
    election: u64,
}

impl Default for RaftTimeouts {
    fn default() -> Self {
        Self {
            session: SESSION_TIMEOUT_MS,
            heartbeat: HEARTBEAT_MS,
            lease: CONTACT_TIMEOUT_MS,
            election: ELECTION_TIMEOUT_MS,
        }
    }
}

impl RaftTimeouts {
    /// Derives the timeouts that are not set. Any single setting is consistent with the derived ones.
    pub fn derive(settings: TimeoutSettings) -> Result<Self, TimeoutError> {
        let session_ms = settings.session_ms.unwrap_or_else(|| {
            let heartbeat_ms = settings.heartbeat_ms.unwrap_or(HEARTBEAT_MS);
            let for_elections = settings.election_ms.map(|ms| ms.saturating_mul(ELECTIONS_PER_LEASE));
            let for_lease = settings.lease_ms.or(for_elections).unwrap_or(0).saturating_add(heartbeat_ms);
            SESSION_TIMEOUT_MS.max(heartbeat_ms.saturating_mul(HEARTBEATS_PER_SESSION)).max(for_lease)
        });
        let heartbeat_ms =
            settings.heartbeat_ms.unwrap_or(HEARTBEAT_MS.min(session_ms / HEARTBEATS_PER_SESSION));
        if session_ms < heartbeat_ms.saturating_mul(2) {
            return Err(TimeoutError::HeartbeatTooRare { heartbeat_ms, session_ms });
        }
        let lease_ms_max = session_ms.saturating_sub(heartbeat_ms);
        let lease_ms = settings.lease_ms.unwrap_or(lease_ms_max);
        if lease_ms_max < lease_ms {
            return Err(TimeoutError::LeaseTooLong { lease_ms, heartbeat_ms, session_ms });
        }
        let election_ms =
            settings.election_ms.unwrap_or(ELECTION_TIMEOUT_MS.min(lease_ms / ELECTIONS_PER_LEASE));
        let election_ms = election_ms.max(ELECTION_TIMEOUT_MS_MIN);
        if lease_ms <= election_ms {
            return Err(TimeoutError::ElectionTooLong { election_ms, lease_ms });
        }
        Ok(Self { session: session_ms, heartbeat: heartbeat_ms, lease: lease_ms, election: election_ms })
    }

    /// The session timeout.
    pub const fn session_ms(&self) -> u64 {
        self.session
    }

    /// The heartbeat interval.
    pub const fn heartbeat_ms(&self) -> u64 {
        self.heartbeat
    }

    /// The quorum lease.
    pub const fn lease_ms(&self) -> u64 {
        self.lease
    }

    /// The election timeout.
    pub const fn election_ms(&self) -> u64 {
        self.election
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Session, heartbeat, lease and election; 0 is unset.
    fn derive(given: [u64; 4]) -> Result<[u64; 4], TimeoutError> {
        let [session_ms, heartbeat_ms, lease_ms, election_ms] = given.map(|ms| (ms != 0).then_some(ms));
        let found =
            RaftTimeouts::derive(TimeoutSettings { session_ms, heartbeat_ms, lease_ms, election_ms })?;
        Ok([found.session, found.heartbeat, found.lease, found.election])
    }

    #[test]
    fn unset_timeouts_are_derived_from_the_set_ones() {
        assert_eq!(RaftTimeouts::derive(TimeoutSettings::default()), Ok(RaftTimeouts::default()));
        assert_eq!(derive([9_000, 0, 0, 0]), Ok([9_000, 300, 8_700, 500]));
        assert_eq!(derive([9_000, 2_000, 0, 1_000]), Ok([9_000, 2_000, 7_000, 1_000]), "Kafka's defaults");
        assert_eq!(derive([600, 0, 0, 0]), Ok([600, 100, 500, 200]));
        assert_eq!(derive([0, 2_000, 0, 0]), Ok([12_000, 2_000, 10_000, 500]));
        assert_eq!(derive([0, 0, 5_000, 0]), Ok([5_300, 300, 5_000, 500]));
        assert_eq!(derive([0, 0, 900, 0]), Ok([1_800, 300, 900, 300]));
        assert_eq!(derive([0, 0, 0, 1_000]), Ok([3_300, 300, 3_000, 1_000]));
    }

    #[test]
    fn contradictory_timeouts_are_refused() {
        assert!(matches!(derive([1_800, 901, 0, 0]), Err(TimeoutError::HeartbeatTooRare { .. })));
        assert!(matches!(derive([1_800, 0, 1_501, 0]), Err(TimeoutError::LeaseTooLong { .. })));
        assert!(matches!(derive([1_800, 0, 0, 1_500]), Err(TimeoutError::ElectionTooLong { .. })));
    }
}
