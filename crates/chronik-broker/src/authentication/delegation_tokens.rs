//! The node's part in delegation tokens: their key, their SCRAM credentials, and the removal of expired ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_metadata::{CommandBatch, MetadataImage, RemoveDelegationToken};
use chronik_security::{
    AuthenticationFailure, DelegationToken, DelegationTokenKey, ITERATIONS_MIN, ScramCredential,
    ScramMechanism,
};
use chronik_types::{Limit, LimitKind, MonotonicMs, Now, TimestampMs, Usage};
use parking_lot::Mutex;

use crate::cluster::Cluster;

/// The maximum number of cached credentials. The cache is cleared when it is full.
const CACHED_MAX: usize = 10_000;
/// The maximum number of expired tokens that one proposal removes.
const REMOVED_PER_BATCH_MAX: usize = 10_000;

/// This node's state for delegation tokens.
pub(crate) struct DelegationTokens {
    cluster: Arc<Cluster>,
    /// `None` if tokens are disabled.
    pub(crate) key: Option<DelegationTokenKey>,
    /// `max.delegation.tokens`.
    pub(crate) limit: Arc<Limit>,
    usage: Mutex<Usage>,
    /// Deriving a credential takes milliseconds, and all tasks of a job share one token.
    credentials: Mutex<BTreeMap<(String, ScramMechanism), Arc<ScramCredential>>>,
    next_check: Mutex<MonotonicMs>,
}

impl DelegationTokens {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        let (limit, mut usage) = (Limit::new(LimitKind::DelegationTokens), Usage::default());
        usage.attach(&limit);
        usage.set(cluster.metadata.image().delegation_tokens().len() as u64);
        Self {
            cluster: Arc::clone(cluster),
            key: cluster.config.delegation_token_secret_key.as_ref().map(DelegationTokenKey::new),
            limit,
            usage: Mutex::new(usage),
            credentials: Mutex::default(),
            next_check: Mutex::default(),
        }
    }

    /// Counts the tokens of a new image toward their limit.
    pub(crate) fn follow_image(&self, image: &MetadataImage) {
        self.usage.lock().set(image.delegation_tokens().len() as u64);
    }

    /// Returns the token with this id, if it can authenticate now.
    pub(super) fn valid(
        &self,
        id: &str,
        now: TimestampMs,
    ) -> Result<Arc<DelegationToken>, AuthenticationFailure> {
        let key =
            self.key.as_ref().ok_or(AuthenticationFailure::new("delegation.token.secret.key is not set"))?;
        let token = self.cluster.metadata.image().delegation_token(id).cloned();
        let token = token.ok_or(AuthenticationFailure::new("unknown delegation token"))?;
        if !key.has_issued(&token) {
            return Err(AuthenticationFailure::new(
                "the token was issued under another delegation.token.secret.key",
            ));
        }
        if token.is_expired(now) {
            return Err(AuthenticationFailure::new("the delegation token has expired"));
        }
        Ok(token)
    }

    /// Returns the SCRAM credential of a token that exists.
    pub(super) fn credential(
        &self,
        id: &str,
        mechanism: ScramMechanism,
        salt: &[u8],
    ) -> Option<Arc<ScramCredential>> {
        let key =
            self.key.as_ref().filter(|_| self.cluster.metadata.image().delegation_token(id).is_some())?;
        let name = (id.to_owned(), mechanism);
        if let Some(cached) = self.credentials.lock().get(&name) {
            return Some(Arc::clone(cached));
        }
        let derived = Arc::new(ScramCredential::from_password(
            mechanism,
            key.password(id).expose(),
            salt,
            ITERATIONS_MIN,
        ));
        let mut credentials = self.credentials.lock();
        if CACHED_MAX <= credentials.len() {
            credentials.clear();
        }
        credentials.insert(name, Arc::clone(&derived));
        Some(derived)
    }

    /// Removes expired tokens if this node is the controller. Returns when to run again.
    pub(crate) fn remove_expired(&self, now: Now) -> Option<MonotonicMs> {
        let (image, mut next_check) = (self.cluster.metadata.image(), self.next_check.lock());
        if image.delegation_tokens().len() == 0 || !self.cluster.metadata.is_leader() {
            return None;
        }
        if now.monotonic < *next_check {
            return Some(*next_check);
        }
        *next_check = now.monotonic.plus_ms(self.cluster.config.delegation_token_expiry_check_interval_ms);
        let due = *next_check;
        drop(next_check);
        let expired = image.delegation_tokens().filter(|token| token.is_expired(now.wall));
        let removals: Vec<_> =
            expired.map(|token| RemoveDelegationToken { id: token.id.clone() }.into()).collect();
        for batch in removals.chunks(REMOVED_PER_BATCH_MAX) {
            let done = |outcome: Result<_, _>| {
                if let Err(error) = outcome {
                    tracing::debug!("Cannot remove expired delegation tokens; will retry: {error}");
                }
            };
            self.cluster.metadata.propose(CommandBatch::new(batch.to_vec()), Box::new(done));
        }
        Some(due)
    }
}
