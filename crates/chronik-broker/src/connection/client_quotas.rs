//! The quotas that a connection caches for its client.

use std::sync::Arc;

use chronik_security::{Principal, QuotaKind, QuotaMeter};
use chronik_types::LogIndex;

/// A quota and its usage meter, which all clients under that quota share.
#[derive(Clone, Debug)]
pub(crate) struct SpentQuota {
    /// The allowed rate per second.
    pub(crate) rate: f64,
    pub(crate) meter: Arc<QuotaMeter>,
}

/// The quotas that apply to one client, valid until any quota changes.
#[derive(Debug)]
pub(crate) struct ClientQuotas {
    /// The last quota change at the time of the lookup.
    pub(crate) changed_at: LogIndex,
    /// The client's principal.
    pub(crate) principal: Arc<Principal>,
    /// The client's `client.id`.
    pub(crate) client_id: String,
    /// The quotas, in the order of [`QuotaKind::ALL`].
    pub(crate) quotas: [Option<SpentQuota>; QuotaKind::ALL.len()],
}

impl ClientQuotas {
    /// The quota of this kind, if the client has one.
    pub(crate) fn of(&self, kind: QuotaKind) -> Option<&SpentQuota> {
        let position = QuotaKind::ALL.iter().position(|other| *other == kind)?;
        self.quotas.get(position)?.as_ref()
    }
}
