//! Derives the audit events of an administrative request from the request and its response, so that no path through a
//! handler can omit them (AUDIT-1).

mod table;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use chronik_metadata::MetadataImage;
use chronik_protocol::api::ApiKey;
use chronik_protocol::messages::{InitProducerIdResponse, Message};
use chronik_remote::undelete::UNDELETE_CONFIG;
use chronik_security::{Principal, hmac_digest};
use chronik_types::{ErrorCode, TopicId};
use serde_json::{Value, json};

use crate::audit::{Activity, Event, Requester, Resources, Status};
use crate::authorization::NODE_APIS;
use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::config::{GROUP_CONFIGS, SUBSCRIPTION_CONFIGS, TopicConfigDef, resource_type};
use crate::context::{OnResponse, RequestContext, ResponseHook};
use crate::peer::CLIENT_ID;

pub(crate) use table::AUDITED;

/// Replaces a value that may be a secret.
const HIDDEN: &str = "[hidden]";
/// The maximum number of partitions in one entry of `resources`.
const PARTITIONS_MAX: usize = 256;

/// Lists the resources of a request, given its response.
type Describe = Box<dyn FnOnce(&dyn Any, &mut Changes<'_>) + Send>;

/// An API whose requests are audit events.
pub(crate) struct Audited {
    pub(crate) key: i16,
    activity: Activity,
    /// Returns `None` for a request that is no administrative change, such as a dry run.
    begin: fn(&dyn Any) -> Option<Describe>,
}

/// Whether a request is traffic between nodes. If a cluster admits unauthenticated nodes, only the client id tells.
pub(super) fn is_between_nodes(broker: &Broker, context: &RequestContext) -> bool {
    NODE_APIS.contains(&context.api_key())
        && (context.connection.access.node.is_some()
            || context.header.client_id.as_deref() == Some(CLIENT_ID)
                && broker.cluster.is_in_cluster()
                && broker.cluster.config.security.secured_flag != Some(true)
                && *context.connection.principal() == Principal::anonymous())
}

/// Returns the callback that logs a request's events, if it has any.
pub(super) fn begin(broker: &Broker, context: &RequestContext, request: &dyn Any) -> Option<OnResponse> {
    if !broker.cluster.audit.is_on() || is_between_nodes(broker, context) {
        return None;
    }
    let audited = AUDITED.iter().find(|it| it.key == context.api_key().key())?;
    let describe = (audited.begin)(request)?;
    // The console is no consumer, so each of its commits is a reset.
    let may_be_consumer = matches!(context.api_key(), ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit)
        && context.connection.access.console_user_address.is_none();
    let consumer_port = may_be_consumer.then(|| context.connection.peer.port());
    Some(OnResponse::new(
        &broker.cluster.audit.detached,
        hook(broker, context.requester(), audited.activity, consumer_port, describe),
    ))
}

/// Like [`begin`], for a step of another request that has the same effect as `request`.
pub(super) fn begin_step<M: Message + 'static>(
    broker: &Broker,
    requester: &Requester,
    request: &M,
) -> Option<OnResponse> {
    let audited = AUDITED.iter().find(|it| it.key == M::API_KEY).filter(|_| broker.cluster.audit.is_on())?;
    Some(OnResponse::attached(hook(
        broker,
        requester.clone(),
        audited.activity,
        None,
        (audited.begin)(request)?,
    )))
}

/// Audits an `InitProducerId`. It has an event only if the returned cell gets the producer id of an ongoing transaction.
pub(super) fn begin_abort(
    broker: &Broker,
    context: &mut RequestContext,
    id: &str,
) -> Option<Arc<OnceLock<i64>>> {
    let ongoing = broker.cluster.audit.is_on().then(|| Arc::new(OnceLock::new()))?;
    let (id, producer_id) = (id.to_owned(), Arc::clone(&ongoing));
    let describe: Describe = Box::new(move |response, changes| {
        // After `CONCURRENT_TRANSACTIONS` the abort may be under way.
        let error = response
            .downcast_ref::<InitProducerIdResponse>()
            .and_then(|it| ErrorCode::from_code(it.error_code))
            .filter(|error| *error != ErrorCode::ConcurrentTransactions)
            .unwrap_or(ErrorCode::RequestTimedOut);
        if let Some(producer_id) = producer_id.get()
            && !matches!(Status::from(error), Status::Failure(_))
        {
            let data = json!({ "producer_id": producer_id, "is_commit": false });
            changes.add("transactional_id", &id, Some(error.code()), data);
        }
    });
    context.audit =
        Some(OnResponse::attached(hook(broker, context.requester(), Activity::Update, None, describe)));
    Some(ongoing)
}

fn hook(
    broker: &Broker,
    requester: Requester,
    activity: Activity,
    consumer_port: Option<u16>,
    describe: Describe,
) -> ResponseHook {
    let api = requester.api_key.name();
    let (cluster, image) = (Arc::downgrade(&broker.cluster), broker.cluster.metadata.image());
    Box::new(move |response| {
        let Some(cluster) = cluster.upgrade() else { return };
        let images = [image, cluster.metadata.image()];
        let failure = response.downcast_ref::<ErrorCode>();
        let mut changes = Changes {
            cluster: &cluster,
            images,
            activity,
            error: 0,
            group: None,
            by_status: BTreeMap::new(),
        };
        describe(if failure.is_some() { &() } else { response }, &mut changes);
        for (&status, resources) in &changes.by_status {
            let (actor, activity) = (requester.actor(), changes.activity);
            let status = failure.map_or(status, |error| Status::Failure(error.name()));
            cluster.report(&match consumer_port {
                Some(port) => Event::Commit { actor, port, api, status, resources },
                None => Event::Change { actor, api, activity, status, resources, is_counted: false },
            });
        }
    })
}

/// The resources of one request, by outcome.
struct Changes<'a> {
    cluster: &'a Cluster,
    /// The metadata at the times of the request and of the response.
    images: [Arc<MetadataImage>; 2],
    activity: Activity,
    /// The error code of the whole request.
    error: i16,
    /// The group whose offsets or members change.
    group: Option<String>,
    by_status: BTreeMap<Status<'static>, Resources>,
}

impl Changes<'_> {
    /// Sets the error code of the whole request, unless it has one.
    fn fail(&mut self, code: i16) {
        if self.error == 0 {
            self.error = code;
        }
    }

    /// Adds a resource. `code` is its error code, if the response has one for it.
    fn add(&mut self, kind: &str, name: &str, code: Option<i16>, data: Value) {
        let code = code.filter(|code| *code != 0).unwrap_or(self.error);
        let error = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
        // A denial has its own event, whose repeats are counted.
        if !error.is_denial() {
            let empty = || self.group.as_deref().map_or_default(Resources::in_group);
            self.by_status.entry(error.into()).or_insert_with(empty).push(kind, name, data);
        }
    }

    /// Adds a topic's partitions, each with its index, error code and details.
    fn add_partitions(
        &mut self,
        topic: &str,
        partitions: &mut dyn Iterator<Item = (i32, Option<i16>, Value)>,
    ) {
        loop {
            let mut by_code: BTreeMap<Option<i16>, Vec<Value>> = BTreeMap::new();
            for (index, code, mut details) in (&mut *partitions).take(PARTITIONS_MAX) {
                details["partition"] = index.into();
                by_code.entry(code).or_default().push(details);
            }
            if by_code.is_empty() {
                return;
            }
            for (code, partitions) in by_code {
                self.add("topic", topic, code, json!({ "partitions": partitions }));
            }
        }
    }

    fn add_configs(&mut self, kind: i8, name: &str, code: Option<i16>, configs: &Value) {
        let (kind, name) = match (kind, name) {
            (resource_type::TOPIC, _) => ("topic", name),
            (resource_type::BROKER, "") => ("cluster", chronik_security::Resource::CLUSTER.name),
            (resource_type::BROKER, _) => ("broker", name),
            (resource_type::BROKER_LOGGER, _) => ("broker_logger", name),
            (resource_type::CLIENT_METRICS, _) => ("client_metrics", name),
            (resource_type::GROUP, _) => ("group", name),
            _ => ("unknown", name),
        };
        self.add(kind, name, code, json!({ "configs": configs }));
    }

    /// A config as an event may show it. An unknown one may be a password (AUDIT-2).
    fn config(&self, kind: i8, name: &str, value: Option<&str>) -> (String, Value) {
        let is_public = |value: &str| match kind {
            _ if value.contains("://") && value.contains(['@', '?']) => false,
            resource_type::TOPIC => TopicConfigDef::find(name).is_some() || name == UNDELETE_CONFIG,
            resource_type::BROKER => !self.cluster.configs.is_sensitive(name),
            resource_type::BROKER_LOGGER => value.len() <= "DEBUG".len(),
            resource_type::CLIENT_METRICS => SUBSCRIPTION_CONFIGS.iter().any(|def| def.0 == name),
            resource_type::GROUP => GROUP_CONFIGS.iter().any(|def| def.name == name),
            _ => false,
        };
        (name.to_owned(), value.map(|value| if is_public(value) { value } else { HIDDEN }).into())
    }

    /// The name of a topic that a request gives by name or by id.
    fn topic_name(&self, name: &str, id: TopicId) -> String {
        if !name.is_empty() {
            return name.to_owned();
        }
        let topic = self.images.iter().find_map(|image| image.topic_by_id(id));
        topic.map_or_else(|| id.to_string(), |topic| topic.name.to_string())
    }

    fn add_token(&mut self, hmac: &[u8], code: i16, expiry_time: i64) {
        let token = self.images.iter().find_map(|image| image.delegation_token_by_hmac(&hmac_digest(hmac)));
        let data = json!({ "owner": token.map(|it| it.owner.to_string()), "expiry_time": expiry_time });
        let id = token.map_or_else(|| "unknown".to_owned(), |it| it.id.clone());
        self.add("delegation_token", &id, Some(code), data);
    }
}
