//! Client quotas: finds the quotas that apply to a client, and throttles the client when it exceeds them.
//!
//! A throttled response is sent at once with its throttle time, and the connection is muted for that long (KIP-219).
//! Quotas apply per broker. Cluster nodes are exempt.
//!
//! A quota change applies to existing debts, and unmutes the connections that no longer have to wait.

mod mutations;
mod muted;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_metadata::MetadataImage;
use chronik_security::{
    CONNECTION_RATE, Principal, QuotaEntity, QuotaKind, QuotaMeter, QuotaName, matching_entities,
};
use chronik_types::{Limit, LimitKind, LogIndex, MonotonicMs};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::config::Authorization;
use crate::connection::{ClientQuotas, Connection, ConnectionId, SpentQuota};
use crate::context::{Quota, RequestContext};
use crate::peer::CLIENT_ID as NODE_CLIENT_ID;

pub(crate) use mutations::Mutations;
use muted::MutedConnections;

/// The maximum number of usage meters. Further clients share one meter.
const METERS_MAX: usize = 100_000;
/// The memory that a request of another node may always take, in bytes: enough for a replica fetch of 100,000
/// partitions.
const NODE_REQUEST_BYTES_MIN: u64 = 128 << 20;
/// The longest throttle time for the request quota, in milliseconds.
const REQUEST_THROTTLE_MS_MAX: u64 = 1_000;
/// The request quota is a percentage of one thread.
const HUNDREDTHS: f64 = 100.0;

/// A meter's quota kind and entity. The kind is `None` for the connection rate.
type MeterKey = (Option<QuotaKind>, QuotaEntity);

/// The usage of all client quotas.
pub(crate) struct Quotas {
    cluster: Arc<Cluster>,
    /// Whether any quota is set. If not, all checks are skipped.
    are_set: AtomicBool,
    meters: Mutex<BTreeMap<MeterKey, Arc<QuotaMeter>>>,
    /// `max.request.memory.bytes`, which applies to every client.
    pub(crate) request_memory: Arc<Limit>,
    /// Applies to other nodes if `request_memory` is lower.
    node_request_memory: Arc<Limit>,
    muted: Arc<MutedConnections>,
    /// The last quota change that was applied to the meters and muted connections.
    changed_at: Mutex<LogIndex>,
}

impl Quotas {
    /// Creates the component from the current image.
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Self {
        let image = cluster.metadata.image();
        let quotas = Self {
            cluster: Arc::clone(cluster),
            are_set: AtomicBool::new(false),
            meters: Mutex::default(),
            request_memory: Limit::new(LimitKind::RequestMemory),
            node_request_memory: Limit::new(LimitKind::RequestMemory),
            muted: Arc::default(),
            changed_at: Mutex::new(image.client_quotas_changed_at()),
        };
        quotas.node_request_memory.set_max(NODE_REQUEST_BYTES_MIN);
        quotas.follow_image(&image);
        quotas
    }

    /// Applies a metadata change.
    pub(crate) fn follow_image(&self, image: &MetadataImage) {
        self.are_set.store(image.all_client_quotas().next().is_some(), Ordering::Relaxed);
        let changed_at = image.client_quotas_changed_at();
        if std::mem::replace(&mut *self.changed_at.lock(), changed_at) == changed_at {
            return;
        }
        let now = self.cluster.clock.now().monotonic;
        // The debt of a removed quota must not return if the quota is set again.
        self.meters.lock().retain(|key, meter| meter.is_idle(now.0) || has_quota(image, key));
        for connection in self.muted.list(now) {
            self.shorten_mute(image, now, &connection);
        }
    }

    /// Limits the mute of a connection to the debt of its client under the quotas of `image`.
    fn shorten_mute(&self, image: &MetadataImage, now: MonotonicMs, connection: &Connection) {
        let Some(before) = connection.quotas() else { return };
        let quotas = self.look_up(image, now, Arc::clone(&before.principal), &before.client_id);
        let throttle_ms = QuotaKind::ALL.into_iter().map(|kind| self.debt_ms(now, &quotas, kind)).max();
        if connection.shorten_mute(now.plus_ms(throttle_ms.unwrap_or(0))) {
            self.cluster.resume_connection(connection.id);
        }
    }

    /// Mutes a connection for a throttle that was calculated from `quotas`.
    fn mute(&self, connection: &Arc<Connection>, now: MonotonicMs, quotas: &ClientQuotas, throttle_ms: u64) {
        if throttle_ms == 0 {
            return;
        }
        self.muted.mute(connection, now, throttle_ms);
        // A concurrent change of quotas may have listed the muted connections before this one was added.
        let image = self.cluster.metadata.image();
        if image.client_quotas_changed_at() != quotas.changed_at {
            self.shorten_mute(&image, now, connection);
        }
    }

    /// Returns whether any quota is set.
    pub(crate) fn are_set(&self) -> bool {
        self.are_set.load(Ordering::Relaxed)
    }

    /// How long a client has to wait for its debt of one kind, in milliseconds.
    fn debt_ms(&self, now: MonotonicMs, quotas: &ClientQuotas, kind: QuotaKind) -> u64 {
        let Some(SpentQuota { rate, meter }) = quotas.of(kind) else { return 0 };
        match kind {
            QuotaKind::Produce | QuotaKind::Fetch => meter.debt_ms(now.0, *rate, self.burst_ms()),
            QuotaKind::Request => meter.debt_ms(now.0, *rate, self.burst_ms()).min(REQUEST_THROTTLE_MS_MAX),
            QuotaKind::Mutation => meter.debt_ms(now.0, *rate, self.cluster.config.mutation_burst_ms()),
        }
    }

    fn burst_ms(&self) -> u64 {
        self.cluster.config.quota_burst_ms()
    }

    /// Charges a produce request's bytes, and throttles the client for the processing time of its earlier requests. The
    /// response reports the longer throttle. Also caches the client's quotas for [`Self::spend_time`].
    pub(crate) fn charge_request(&self, context: &RequestContext, amount: usize) {
        let Some(quotas) = self.of(context) else { return };
        let now = context.now.monotonic;
        self.mute(&context.connection, now, &quotas, self.debt_ms(now, &quotas, QuotaKind::Request));
        if context.quota == Quota::Produce
            && let Some(SpentQuota { rate, meter }) = quotas.of(QuotaKind::Produce)
        {
            self.mute(
                &context.connection,
                now,
                &quotas,
                meter.spend(now.0, number(amount), *rate, self.burst_ms()),
            );
        }
    }

    /// Throttles the client for its earlier requests, if a request is rejected before its client id is known.
    pub(crate) fn charge_rejection(&self, now: MonotonicMs, connection: &Arc<Connection>) {
        if let Some(quotas) = connection.quotas().filter(|_| self.are_set()) {
            self.mute(connection, now, &quotas, self.debt_ms(now, &quotas, QuotaKind::Request));
        }
    }

    /// Returns whether a consumer may get records, and throttles it otherwise. Only its debt decides, so that a response of
    /// any size is served in its turn.
    pub(crate) fn admit_fetch(&self, context: &RequestContext) -> bool {
        let Some(quotas) = self.of(context) else { return true };
        let now = context.now.monotonic;
        let debt_ms = self.debt_ms(now, &quotas, QuotaKind::Fetch);
        self.mute(&context.connection, now, &quotas, debt_ms);
        debt_ms == 0
    }

    /// Charges the bytes of an admitted fetch, whose response reports the throttle.
    pub(crate) fn charge_fetch(&self, context: &RequestContext, amount: u64) {
        let Some(quotas) = self.of(context) else { return };
        let Some(SpentQuota { rate, meter }) = quotas.of(QuotaKind::Fetch) else { return };
        let (now, amount) = (context.now.monotonic, number(usize::try_from(amount).unwrap_or(usize::MAX)));
        self.mute(&context.connection, now, &quotas, meter.spend(now.0, amount, *rate, self.burst_ms()));
    }

    /// Returns the size limit of a fetch response, in bytes: one burst of the client's quota. A larger batch is sent alone.
    pub(crate) fn amount_max(&self, context: &RequestContext) -> i32 {
        let quotas = self.of(context).filter(|_| context.quota == Quota::Fetch);
        let rate = quotas.as_ref().and_then(|quotas| quotas.of(QuotaKind::Fetch)).map(|quota| quota.rate);
        rate.map_or(i32::MAX, |rate| saturating_i32(rate * (number_of_ms(self.burst_ms()) / 1_000.0)).max(1))
    }

    /// Charges a request's processing time. Its response may already be sent, so the next one reports the throttle. For
    /// example, 5.25 s under a quota of half a thread cost 10.5 s, which is 500 ms more than the allowed burst.
    pub(crate) fn spend_time(&self, now: MonotonicMs, connection: &Connection, seconds: f64) {
        // Use the quotas of the connection's last request.
        let Some(quotas) = connection.quotas().filter(|_| self.are_set()) else { return };
        let Some(SpentQuota { rate, meter }) = quotas.of(QuotaKind::Request) else { return };
        meter.spend(now.0, seconds * HUNDREDTHS, *rate, self.burst_ms());
    }

    /// Applies the connection rate quota of an IP address. Returns `None` to accept a new connection, or how long to
    /// hold it before closing it, in milliseconds.
    pub(crate) fn connection_delay_ms(&self, now: MonotonicMs, from: IpAddr) -> Option<u64> {
        if !self.are_set() {
            return None;
        }
        let image = self.cluster.metadata.image();
        let named = QuotaName::Named(from.to_canonical().to_string().into());
        let entity = |ip| QuotaEntity { ip: Some(ip), ..QuotaEntity::default() };
        let rate = |entity: &QuotaEntity| image.client_quotas(entity)?.get(CONNECTION_RATE).copied();
        let entity_of_address = entity(named);
        let rate = rate(&entity_of_address).or_else(|| rate(&entity(QuotaName::Default)))?;
        let meter = self.meter(now, None, entity_of_address);
        meter.try_spend(now.0, 1.0, rate, self.burst_ms()).err()
    }

    /// Whether a request comes from another node.
    fn is_node(&self, connection: &Connection, client_id: &str) -> bool {
        // Without authorization, unauthenticated nodes are recognized by their client id, which suffices because
        // nothing else is checked either.
        connection.access.node.is_some()
            || self.cluster.config.security.authorization == Authorization::Off && client_id == NODE_CLIENT_ID
    }

    /// The limit on the memory of a request. A node cannot split its requests, so a low limit for clients does not
    /// apply to it.
    pub(crate) fn request_memory_of(&self, connection: &Connection, client_id: Option<&str>) -> Arc<Limit> {
        let is_raised = self.request_memory.max() < NODE_REQUEST_BYTES_MIN
            && self.is_node(connection, client_id.unwrap_or_default());
        Arc::clone(if is_raised { &self.node_request_memory } else { &self.request_memory })
    }

    /// Returns the quotas of a request's client. The connection caches them until the quotas, the client id or the
    /// principal change.
    fn of(&self, context: &RequestContext) -> Option<Arc<ClientQuotas>> {
        if !self.are_set() {
            return None;
        }
        let connection = &context.connection;
        let client_id = context.header.client_id.as_deref().unwrap_or_default();
        let is_node = connection.id == ConnectionId::FORWARDED || self.is_node(connection, client_id);
        // A client that has yet to authenticate is exempt, or it would share the quota of ANONYMOUS with all
        // unauthenticated clients.
        if is_node || connection.awaits_authentication() {
            return None;
        }
        let image = self.cluster.metadata.image();
        let (changed_at, principal) = (image.client_quotas_changed_at(), connection.principal());
        let is_current = |known: &Arc<ClientQuotas>| {
            known.changed_at == changed_at
                && known.client_id == client_id
                && Arc::ptr_eq(&known.principal, &principal)
        };
        if let Some(known) = connection.quotas().filter(is_current) {
            return Some(known);
        }
        let known = Arc::new(self.look_up(&image, context.now.monotonic, principal, client_id));
        connection.cache_quotas(Arc::clone(&known));
        Some(known)
    }

    fn look_up(
        &self,
        image: &MetadataImage,
        now: MonotonicMs,
        principal: Arc<Principal>,
        client_id: &str,
    ) -> ClientQuotas {
        let entities = matching_entities(principal.name(), client_id);
        let quota = |kind: QuotaKind| {
            let rate = |entity: &QuotaEntity| image.client_quotas(entity)?.get(kind.key()).copied();
            let (entity, rate) = entities.iter().find_map(|entity| Some((entity, rate(entity)?)))?;
            // A user quota is shared by the user's clients, and a client-id quota by all users. A default quota gives
            // each entity its own meter.
            let own = QuotaEntity {
                user: entity.user.as_ref().map(|_| QuotaName::from(Some(principal.name()))),
                client_id: entity.client_id.as_ref().map(|_| QuotaName::from(Some(client_id))),
                ip: None,
            };
            Some(SpentQuota { rate, meter: self.meter(now, Some(kind), own) })
        };
        let quotas = QuotaKind::ALL.map(quota);
        let changed_at = image.client_quotas_changed_at();
        ClientQuotas { changed_at, principal, client_id: client_id.to_owned(), quotas }
    }

    fn meter(&self, now: MonotonicMs, kind: Option<QuotaKind>, entity: QuotaEntity) -> Arc<QuotaMeter> {
        let mut meters = self.meters.lock();
        if let Some(meter) = meters.get(&(kind, entity.clone())) {
            return Arc::clone(meter);
        }
        if METERS_MAX <= meters.len() {
            // A meter without debt equals a new one, so it can be dropped unless a connection holds it.
            meters.retain(|_, meter| !meter.is_idle(now.0) || 1 < Arc::strong_count(meter));
        }
        let entity = if meters.len() < METERS_MAX { entity } else { QuotaEntity::default() };
        Arc::clone(meters.entry((kind, entity)).or_default())
    }
}

/// Whether a quota is set for the entity of a meter, by name or as a default.
fn has_quota(image: &MetadataImage, (kind, entity): &MeterKey) -> bool {
    let key = kind.map_or(CONNECTION_RATE, QuotaKind::key);
    let names = |name: &Option<QuotaName>| [name.clone(), name.as_ref().map(|_| QuotaName::Default)];
    names(&entity.user).into_iter().any(|user| {
        names(&entity.client_id).into_iter().zip(names(&entity.ip)).any(|(client_id, ip)| {
            let entity = QuotaEntity { user: user.clone(), client_id, ip };
            image.client_quotas(&entity).is_some_and(|quotas| quotas.contains_key(key))
        })
    })
}

#[expect(clippy::cast_precision_loss, reason = "precision is lost only at petabytes")]
fn number(amount: usize) -> f64 {
    amount as f64
}

#[expect(clippy::cast_precision_loss, reason = "the value is a few thousand")]
fn number_of_ms(ms: u64) -> f64 {
    ms as f64
}

#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn saturating_i32(amount: f64) -> i32 {
    amount as i32
}
