//! The common part of `AlterConfigs` and `IncrementalAlterConfigs`: plans each resource's change, proposes the valid
//! ones, and responds once this broker has applied them all.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{Command, CommandBatch, MetadataImage};
use chronik_types::{ErrorCode, LogIndex};

use crate::broker::Broker;
use crate::config::{ConfigRequest, GroupCapacity, PlannedConfigs, is_condition, resource_type};
use crate::context::RequestContext;

use super::config_audit::ConfigAudit;
pub(super) use super::config_proposals::ResourceChange;
use super::config_proposals::{PlannedChange, propose_all};
use super::describe_configs::authorize_resource;
use super::entry::Operation;
use super::outcomes::Outcomes;

/// The maximum number of resources per request. The largest clusters have tens of thousands of topics.
const RESOURCES_PER_REQUEST_MAX: usize = 200_000;
/// How long a request waits for its proposals, in milliseconds. Matches the request timeout of Kafka's clients.
const WAIT_MS_MAX: i32 = 30_000;
/// Error messages are truncated to this many characters.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// Returns the operation that a change requires on a resource of a type, or `None` if it is authorized already.
pub(super) type RequiredOperation = fn(i8, &ConfigRequest) -> Option<Operation>;
/// Kafka's rule.
pub(super) const ALTER_CONFIGS: RequiredOperation = |_, _| Some(Operation::AlterConfigs);

/// The result for one resource.
pub(super) struct ResourceResult {
    pub(super) kind: i8,
    pub(super) name: String,
    pub(super) code: ErrorCode,
    pub(super) message: Option<String>,
}

/// A planned resource. `result` holds the position of its proposed change, if it needs one.
struct Planned {
    kind: i8,
    name: String,
    result: Result<Option<usize>, ApiError>,
}

/// Plans the changes on an image at least as new as any response that the client has seen, and proposes them. `finish`
/// builds the response.
pub(super) fn run(
    broker: &Arc<Broker>,
    context: RequestContext,
    validate_only: bool,
    resources: Vec<ResourceChange>,
    required: RequiredOperation,
    finish: impl FnOnce(RequestContext, Vec<ResourceResult>) + Send + 'static,
) {
    let again = Arc::clone(broker);
    broker.cluster.with_fresh_image(move |image| {
        // The barrier fails without a quorum. The proposals then fail too, and report the error.
        let image = image.unwrap_or_else(|_| again.cluster.metadata.image());
        run_on(&again, &image, context, validate_only, resources, required, finish);
    });
}

fn run_on(
    broker: &Arc<Broker>,
    image: &MetadataImage,
    context: RequestContext,
    validate_only: bool,
    resources: Vec<ResourceChange>,
    required: RequiredOperation,
    finish: impl FnOnce(RequestContext, Vec<ResourceResult>) + Send + 'static,
) {
    let mut by_resource: BTreeMap<(i8, String), Option<ConfigRequest>> = BTreeMap::new();
    let mut order = Vec::new();
    for ResourceChange { kind, name, wanted } in resources {
        // A duplicate resource gets a single result, so that repetition cannot inflate the response.
        match by_resource.entry((kind, name)) {
            std::collections::btree_map::Entry::Vacant(entry) => {
                order.push((order.len(), entry.key().clone()));
                entry.insert(Some(wanted));
            }
            std::collections::btree_map::Entry::Occupied(mut entry) => *entry.get_mut() = None,
        }
    }
    let audit = ConfigAudit::of(&context);
    let permissions = broker.access_control.permissions(&context);
    let is_too_large = RESOURCES_PER_REQUEST_MAX < order.len();
    // Topics inherit from brokers, so a broker's change comes last. It must be valid with and without this request's
    // changes of topics, which may still fail.
    order.sort_by_key(|(_, (kind, _))| *kind == resource_type::BROKER);
    let (mut topic_commands, mut altered) = (Vec::new(), None::<MetadataImage>);
    let mut proposals = Vec::new();
    let mut group_capacity = GroupCapacity::of(image);
    let planned: BTreeMap<usize, Planned> = order
        .into_iter()
        .map(|(position, key)| {
            let wanted = by_resource.remove(&key).flatten();
            let (kind, name) = key;
            if kind == resource_type::BROKER && !topic_commands.is_empty() {
                let batch = CommandBatch::new(std::mem::take(&mut topic_commands));
                let index = LogIndex(image.applied_index().get() + 1);
                altered = image.apply(index, image.applied_term(), &batch).ok().map(|it| it.image);
            }
            let plan = match wanted {
                None => {
                    Err(ApiError::new(ErrorCode::InvalidRequest, "Each resource must appear at most once."))
                }
                Some(_) if is_too_large => Err(ApiError::new(
                    ErrorCode::InvalidRequest,
                    format!("A request may alter at most {RESOURCES_PER_REQUEST_MAX} resources."),
                )),
                Some(wanted) => {
                    required(kind, &wanted)
                        .map_or(Ok(()), |it| authorize_resource(&permissions, it, kind, &name))
                        .and_then(|()| {
                            let is_for_one = kind == resource_type::BROKER && !name.is_empty();
                            // Clients of the controller listener send the changes for all brokers to the controller.
                            let must_be_own = is_for_one && !context.connection.access.is_controller_listener;
                            if must_be_own { broker.cluster.configs.check_own_id(&name) } else { Ok(()) }
                        })
                        .and_then(|()| match &altered {
                            Some(next) => {
                                broker.cluster.configs.plan_for_client(next, kind, &name, &wanted).map(drop)
                            }
                            None => Ok(()),
                        })
                        .and_then(|()| broker.cluster.configs.plan_for_client(image, kind, &name, &wanted))
                        .and_then(|plan| check_registry_for(broker, image, &plan).map(|()| plan))
                        .and_then(|plan| group_capacity.reserve(&plan).map(|()| (plan, wanted)))
                }
            };
            if let (resource_type::TOPIC, Ok((PlannedConfigs::Changes(changes), _))) = (kind, &plan) {
                topic_commands.extend(changes.iter().cloned().map(Command::from));
            }
            let result = plan.map(|(plan, wanted)| match plan {
                _ if validate_only => None,
                PlannedConfigs::Changes(changes) if changes.is_empty() => None,
                PlannedConfigs::Changes(changes) => {
                    let requested = ResourceChange { kind, name: name.clone(), wanted };
                    proposals.push(PlannedChange { requested, changes });
                    Some(proposals.len().saturating_sub(1))
                }
                PlannedConfigs::LogLevels(levels) => {
                    if let Some(loggers) = broker.cluster.configs.loggers() {
                        loggers.set(&levels);
                        for (logger, level) in &levels {
                            audit.log_level_change(logger, *level);
                        }
                    }
                    None
                }
            });
            (position, Planned { kind, name, result })
        })
        .collect();
    let outcomes = Outcomes::new(
        broker,
        context,
        proposals.len(),
        Box::new(move |context, mut outcomes: Vec<Option<Result<(), ApiError>>>| {
            let results = planned.into_values().map(|planned| to_result(planned, &mut outcomes)).collect();
            finish(context, results);
        }),
    );
    propose_all(broker, proposals, &outcomes, &audit);
    outcomes.wait(WAIT_MS_MAX);
}

/// Rejects a change that enables schema validation in a cluster without a registry.
fn check_registry_for(broker: &Broker, image: &MetadataImage, plan: &PlannedConfigs) -> Result<(), ApiError> {
    let PlannedConfigs::Changes(changes) = plan else { return Ok(()) };
    let set = changes
        .iter()
        .filter(|it| !is_condition(it))
        .filter_map(|change| Some((&change.key, change.value.as_ref()?)));
    broker.controller.check_registry(image, set)
}

fn to_result(planned: Planned, outcomes: &mut [Option<Result<(), ApiError>>]) -> ResourceResult {
    let Planned { kind, name, result } = planned;
    let result = match result {
        Ok(None) => Ok(()),
        Ok(Some(position)) => outcomes.get_mut(position).and_then(Option::take).unwrap_or_else(|| {
            Err(ApiError::new(ErrorCode::RequestTimedOut, "The change was not applied in time."))
        }),
        Err(error) => Err(error),
    };
    let (code, message) = match result {
        Ok(()) => (ErrorCode::None, None),
        Err(error) => (error.code, Some(error.message.chars().take(MESSAGE_CHARS_MAX).collect())),
    };
    ResourceResult { kind, name, code, message }
}
