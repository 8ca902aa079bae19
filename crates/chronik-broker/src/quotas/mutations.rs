//! The controller mutation quota, which limits partition creations and deletions (KIP-599).
//!
//! If the quota is exhausted, a client that supports it gets `THROTTLING_QUOTA_EXCEEDED` and nothing changes. For an
//! older client the change is made, and the client is throttled.

use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_security::QuotaKind;
use chronik_types::{ErrorCode, MonotonicMs};

use super::{MutedConnections, Quotas, number};
use crate::connection::{ClientQuotas, Connection, SpentQuota};
use crate::context::{Quota, RequestContext};

/// The mutation quota of one request.
pub(crate) struct Mutations {
    quotas: Option<Arc<ClientQuotas>>,
    connection: Arc<Connection>,
    /// `None` if the connection is never muted.
    muted: Option<Arc<MutedConnections>>,
    now: MonotonicMs,
    rejects: bool,
    burst_ms: u64,
}

impl Quotas {
    /// Returns a request's mutation quota, which is unlimited if its API has none.
    pub(crate) fn mutations(&self, context: &RequestContext) -> Mutations {
        let (quotas, rejects) = match context.quota {
            Quota::Mutation { rejects_from } => (self.of(context), rejects_from <= context.version()),
            Quota::Request | Quota::Produce | Quota::Fetch => (None, false),
        };
        Mutations {
            quotas,
            connection: Arc::clone(&context.connection),
            muted: Some(Arc::clone(&self.muted)),
            now: context.now.monotonic,
            burst_ms: self.cluster.config.mutation_burst_ms(),
            rejects,
        }
    }

    /// Returns the mutation quota for changes that a heartbeat causes. Muting its connection could end the session.
    pub(crate) fn unmuted_mutations(&self, context: &RequestContext) -> Mutations {
        Mutations { quotas: self.of(context), muted: None, rejects: true, ..self.mutations(context) }
    }
}

impl Mutations {
    /// Charges `partition_count` mutations. Fails only if the quota is already exhausted, so the last accepted change
    /// may exceed it by any amount.
    pub(crate) fn take(&self, partition_count: usize) -> Result<(), ApiError> {
        let quota = self.quotas.as_ref().and_then(|quotas| quotas.of(QuotaKind::Mutation));
        let Some(SpentQuota { rate, meter }) = quota else { return Ok(()) };
        let debt_ms = meter.debt_ms(self.now.0, *rate, self.burst_ms);
        if self.rejects && debt_ms != 0 {
            self.mute(debt_ms);
            let message = "The throttling quota has been exceeded.";
            return Err(ApiError::new(ErrorCode::ThrottlingQuotaExceeded, message));
        }
        let throttle_ms = meter.spend(self.now.0, number(partition_count), *rate, self.burst_ms);
        if !self.rejects {
            self.mute(throttle_ms);
        }
        Ok(())
    }

    fn mute(&self, duration_ms: u64) {
        if let Some(muted) = &self.muted {
            muted.mute(&self.connection, self.now, duration_ms);
        }
    }
}
