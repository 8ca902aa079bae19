//! Client telemetry (KIP-714): tells clients which metrics to push, and keeps each client's last push for a scrape.
//!
//! Clients are asked for cumulative, uncompressed values, so a push replaces the previous one and nothing is added up.

pub(crate) mod otlp;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{ConfigResource, Delta, MetadataImage};
use chronik_protocol::messages::{GetTelemetrySubscriptionsResponse, PushTelemetryRequest};
use chronik_security::keyed_hash;
use chronik_types::{ErrorCode, Limit, LimitKind, MonotonicMs, TopicId, Usage};
use parking_lot::{Mutex, RwLock};

use crate::audit::sanitize;
use crate::cluster::Cluster;
use crate::config::{PUSH_INTERVAL_MS, Subscription};
use crate::connection::Connection;
use crate::context::RequestContext;

/// A client's state is kept for this many of its intervals.
const KEPT_INTERVALS: u64 = 3;
/// The memory of a client's state beside its push, in bytes.
const CLIENT_BYTES: u64 = 1_024;
/// The maximum number of characters of a client id or principal that are matched and shown.
const LABEL_CHARS_MAX: usize = 249;
/// Kafka reserves the ids up to this one.
const RESERVED_ID_MAX: u128 = 1;

/// The metrics that the subscriptions request from one client.
struct Requested {
    id: i32,
    metrics: Vec<String>,
    interval_ms: i32,
}

/// A client's last push.
#[derive(Clone)]
struct Push {
    client_id: String,
    principal: String,
    payload: Bytes,
}

impl Push {
    fn decode(&self, instance: TopicId) -> Result<(otlp::Samples, usize), ErrorCode> {
        let instance = instance.to_string();
        let labels = [
            ("client_id", &*self.client_id),
            ("client_instance_id", &instance),
            ("principal", &self.principal),
        ];
        otlp::decode(&self.payload, &labels)
    }
}

/// The state of one client instance.
#[derive(Default)]
struct Client {
    /// The subscription that the following fields refer to.
    subscription_id: i32,
    /// The time of the last accepted request.
    requested_at: Option<MonotonicMs>,
    /// Whether that was a push. The first push after a subscription may come early.
    has_pushed: bool,
    /// Whether the last push was rejected in a way that makes the client subscribe again.
    must_subscribe: bool,
    is_terminating: bool,
    expires_at: MonotonicMs,
    push: Option<Push>,
    usage: Usage,
}

impl Client {
    fn is_early(&self, now: MonotonicMs, requested: &Requested) -> bool {
        self.requested_at.is_some_and(|at| now.since_ms(at) < requested.interval_ms.unsigned_abs().into())
    }
}

#[derive(Default)]
struct Clients {
    by_id: BTreeMap<TopicId, Client>,
    by_expiry: BTreeSet<(MonotonicMs, TopicId)>,
}

impl Clients {
    fn expire(&mut self, now: MonotonicMs) {
        while let Some(&(_, id)) = self.by_expiry.first().filter(|(at, _)| *at <= now) {
            self.by_expiry.pop_first();
            self.by_id.remove(&id);
        }
    }
}

/// The subscriptions, and the clients that push to this node.
pub struct Telemetry {
    cluster: Arc<Cluster>,
    subscriptions: RwLock<Vec<Subscription>>,
    clients: Mutex<Clients>,
    /// `max.client.metrics.bytes`.
    pub(crate) limit: Arc<Limit>,
}

impl Telemetry {
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            subscriptions: RwLock::new(subscriptions(&cluster.metadata.image())),
            clients: Mutex::default(),
            limit: Limit::new(LimitKind::ClientMetrics),
        }
    }

    /// Applies changed subscriptions.
    pub(crate) fn follow_image(&self, image: &MetadataImage, delta: &Delta) {
        if delta.configs_changed.iter().any(|resource| matches!(resource, ConfigResource::ClientMetrics(_))) {
            *self.subscriptions.write() = subscriptions(image);
        }
    }

    /// Whether a subscription exists and the client can be given one. librdkafka 2.5.0 aborts the application if a
    /// subscription matches none of its metrics (librdkafka issue 4826).
    pub(crate) fn is_offered_to(&self, connection: &Connection) -> bool {
        let aborts = connection.client_info().is_some_and(|it| {
            it.version.ends_with("rdkafka-2.5.0")
                || it.version.trim_start_matches('v') == "2.5.0"
                    && (it.software == "librdkafka" || it.software.starts_with("confluent-kafka-"))
        });
        !aborts && !self.subscriptions.read().is_empty()
    }

    fn requested(&self, context: &RequestContext, instance: TopicId) -> Requested {
        let connection = &context.connection;
        let info = connection.client_info().cloned().unwrap_or_default();
        let properties = [
            ("client_id", client_id(context)),
            ("client_instance_id", instance.to_string()),
            ("client_software_name", info.software),
            ("client_software_version", info.version),
            ("client_source_address", connection.peer.ip().to_string()),
            ("client_source_port", connection.peer.port().to_string()),
        ];
        let (is_offered, subscriptions) = (self.is_offered_to(connection), self.subscriptions.read());
        let matching: Vec<_> =
            subscriptions.iter().filter(|it| is_offered && it.matches(&properties)).collect();
        let interval_ms = matching.iter().map(|it| it.interval_ms).min().unwrap_or(PUSH_INTERVAL_MS);
        let prefixes: BTreeSet<&str> =
            matching.iter().flat_map(|it| &it.metrics).map(String::as_str).collect();
        let metrics: Vec<String> = if prefixes.contains("*") {
            vec!["*".to_owned()]
        } else {
            prefixes.into_iter().map(str::to_owned).collect()
        };
        // Every node derives the same id, so a client can push to any of them.
        let [a, b, c, d, ..] = keyed_hash(
            &instance.0.to_be_bytes(),
            &[metrics.join(",").as_bytes(), &interval_ms.to_be_bytes()],
        );
        Requested { id: i32::from_be_bytes([a, b, c, d]), metrics, interval_ms }
    }

    /// Calls `update` with a client's state, and keeps that for another period. Fails if there is no room for a new client.
    fn with_client<T>(
        &self,
        now: MonotonicMs,
        instance: TopicId,
        requested: &Requested,
        update: impl FnOnce(&mut Client) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        let mut clients = self.clients.lock();
        clients.expire(now);
        if !clients.by_id.contains_key(&instance) {
            self.reserve(now, CLIENT_BYTES)?;
        }
        let Clients { by_id, by_expiry } = &mut *clients;
        let client = by_id.entry(instance).or_default();
        by_expiry.remove(&(client.expires_at, instance));
        if client.subscription_id != requested.id || client.requested_at.is_none() {
            *client = Client { subscription_id: requested.id, ..Client::default() };
            client.usage.attach(&self.limit);
            client.usage.set(CLIENT_BYTES);
        }
        client.expires_at = now.plus_ms(KEPT_INTERVALS * u64::from(requested.interval_ms.unsigned_abs()));
        by_expiry.insert((client.expires_at, instance));
        update(client)
    }

    /// Checks the memory limit. Clients retry after this error, and stop pushing after most others.
    fn reserve(&self, now: MonotonicMs, bytes: u64) -> Result<(), ErrorCode> {
        if bytes == 0 || self.limit.allows(bytes) {
            return Ok(());
        }
        self.limit.refuse(now, |reached| tracing::warn!("Refused the metrics of a client: {reached}"));
        Err(ErrorCode::ThrottlingQuotaExceeded)
    }

    /// Handles `GetTelemetrySubscriptions`.
    pub(crate) fn subscribe(
        &self,
        context: &RequestContext,
        instance: TopicId,
    ) -> Result<GetTelemetrySubscriptionsResponse, ErrorCode> {
        let instance = if instance.0 == 0 { self.cluster.random.uuid() } else { instance };
        let (now, requested) = (context.now.monotonic, self.requested(context, instance));
        // A client that has nothing to push needs no state.
        if !requested.metrics.is_empty() {
            self.with_client(now, instance, &requested, |client| {
                if client.is_early(now, &requested) && !client.must_subscribe {
                    return Err(ErrorCode::ThrottlingQuotaExceeded);
                }
                (client.requested_at, client.has_pushed, client.must_subscribe) = (Some(now), false, false);
                Ok(())
            })?;
        }
        Ok(GetTelemetrySubscriptionsResponse {
            client_instance_id: instance,
            subscription_id: requested.id,
            push_interval_ms: requested.interval_ms,
            telemetry_max_bytes: self.cluster.config.telemetry_max_bytes,
            requested_metrics: requested.metrics,
            ..Default::default()
        })
    }

    /// Handles `PushTelemetry`, with Kafka's checks in Kafka's order.
    pub(crate) fn push(
        &self,
        context: &RequestContext,
        request: &PushTelemetryRequest,
    ) -> Result<(), ErrorCode> {
        let (now, instance) = (context.now.monotonic, request.client_instance_id);
        if instance.0 <= RESERVED_ID_MAX {
            return Err(ErrorCode::InvalidRequest);
        }
        let requested = self.requested(context, instance);
        let mismatch = if request.subscription_id == requested.id {
            (request.compression_type != 0).then_some(ErrorCode::UnsupportedCompressionType)
        } else {
            Some(ErrorCode::UnknownSubscriptionId)
        };
        if requested.metrics.is_empty() {
            return mismatch.map_or(Ok(()), Err);
        }
        self.with_client(now, instance, &requested, |client| {
            if client.is_terminating {
                return Err(ErrorCode::InvalidRequest);
            }
            if client.has_pushed && client.is_early(now, &requested) && !request.terminating {
                return Err(ErrorCode::ThrottlingQuotaExceeded);
            }
            (client.requested_at, client.has_pushed) = (Some(now), true);
            (client.is_terminating, client.must_subscribe) = (request.terminating, mismatch.is_some());
            mismatch.map_or(Ok(()), Err)
        })?;
        if usize::try_from(self.cluster.config.telemetry_max_bytes)
            .is_ok_and(|max| max < request.metrics.len())
        {
            return Err(ErrorCode::TelemetryTooLarge);
        }
        let principal = sanitize(&context.connection.principal().to_string(), LABEL_CHARS_MAX);
        // The copy releases the request's frame.
        let push = Push {
            client_id: client_id(context),
            principal,
            payload: Bytes::copy_from_slice(&request.metrics),
        };
        // The text of a scrape counts too, so that the limit also bounds that.
        let (_, text_bytes) = push.decode(instance)?;
        let bytes = CLIENT_BYTES + (push.payload.len() + text_bytes) as u64;
        self.with_client(now, instance, &requested, |client| {
            client.push = None;
            client.usage.set(CLIENT_BYTES);
            self.reserve(now, bytes - CLIENT_BYTES)?;
            client.usage.set(bytes);
            client.push = Some(push);
            Ok(())
        })
    }

    /// The last push of each client, in Prometheus' text format.
    pub fn expose(&self) -> String {
        let mut clients = self.clients.lock();
        clients.expire(self.cluster.clock.now().monotonic);
        let pushes: Vec<_> =
            clients.by_id.iter().filter_map(|(id, client)| Some((*id, client.push.clone()?))).collect();
        drop(clients);
        // The samples of one metric must be adjacent.
        let mut by_name = BTreeMap::<String, String>::new();
        for (instance, push) in pushes {
            for ((name, labels), value) in push.decode(instance).unwrap_or_default().0 {
                let lines = by_name.entry(name.clone()).or_default();
                writeln!(lines, "{name}{{{labels}}} {value}").expect("a String accepts all text");
            }
        }
        by_name.into_values().collect()
    }
}

fn client_id(context: &RequestContext) -> String {
    context.header.client_id.as_deref().unwrap_or_default().chars().take(LABEL_CHARS_MAX).collect()
}

/// The valid subscriptions of an image.
fn subscriptions(image: &MetadataImage) -> Vec<Subscription> {
    image.client_metrics_subscriptions().filter_map(|configs| Subscription::parse(configs).ok()).collect()
}
