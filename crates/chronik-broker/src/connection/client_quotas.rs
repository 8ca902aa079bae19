//! The quotas of the client behind a connection.

use std::sync::Arc;

use chronik_security::{Principal, QuotaKind, QuotaMeter};
use chronik_types::LogIndex;

/// A quota, and how much of it is spent by all who share it.
#[derive(Clone, Debug)]
pub(crate) struct SpentQuota {
    /// What is allowed in a second.
    pub(crate) rate: f64,
    pub(crate) meter: Arc<QuotaMeter>,
}

/// The quotas that count for one client, until quotas change.
#[derive(Debug)]
pub(crate) struct ClientQuotas {
    /// The change of quotas up to which this holds.
    pub(crate) changed_at: LogIndex,
    /// Whose they are.
    pub(crate) principal: Arc<Principal>,
    /// The id under which its requests come.
    pub(crate) client_id: String,
    /// By their kinds, in the order of [`QuotaKind::ALL`].
    pub(crate) quotas: [Option<SpentQuota>; QuotaKind::ALL.len()],
}

impl ClientQuotas {
    /// The quota of this kind, if the client has one.
    pub(crate) fn of(&self, kind: QuotaKind) -> Option<&SpentQuota> {
        let position = QuotaKind::ALL.iter().position(|other| *other == kind)?;
        self.quotas.get(position)?.as_ref()
    }
}
