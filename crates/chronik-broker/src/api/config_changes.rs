//! What `AlterConfigs` and `IncrementalAlterConfigs` share: resources are planned one by one, those that pass are proposed, and
//! the request is answered when all of them are applied here.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::Refusal;
use chronik_metadata::MetadataImage;
use chronik_types::ErrorCode;

use crate::broker::Broker;
use crate::config::{PlannedConfigs, WantedConfigs};
use crate::context::RequestContext;

use super::config_lines::ConfigLines;
pub(super) use super::config_proposals::AskedResource;
use super::config_proposals::{PlannedChange, propose_all};
use super::describe_configs::check_rights;
use super::outcomes::Outcomes;
use super::row::Operation;

/// The most resources that one request may change. The largest clusters have some ten thousand topics.
const RESOURCES_PER_REQUEST_MAX: usize = 200_000;
/// How long a request waits for its proposals: as long as Kafka's clients wait for the answer.
const WAIT_MS_MAX: i32 = 30_000;
/// How much of an error a client is told.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// What became of one resource.
pub(super) struct ResourceAnswer {
    pub(super) kind: i8,
    pub(super) name: String,
    pub(super) code: ErrorCode,
    pub(super) message: Option<String>,
}

/// What is known of one resource before its proposal is applied, where it has one.
struct Planned {
    kind: i8,
    name: String,
    result: Result<Option<usize>, Refusal>,
}

/// Plans everything on an image as new as any answer that the client may have seen, and proposes it; `finish` makes
/// the answer of it.
pub(super) fn run(
    broker: &Arc<Broker>,
    context: RequestContext,
    validate_only: bool,
    resources: Vec<AskedResource>,
    finish: impl FnOnce(RequestContext, Vec<ResourceAnswer>) + Send + 'static,
) {
    let again = Arc::clone(broker);
    broker.cluster.with_fresh_image(move |image| {
        // Without a quorum nothing can be proposed either, and the proposals say so.
        let image = image.unwrap_or_else(|_| again.cluster.metadata.image());
        run_on(&again, &image, context, validate_only, resources, finish);
    });
}

fn run_on(
    broker: &Arc<Broker>,
    image: &MetadataImage,
    context: RequestContext,
    validate_only: bool,
    resources: Vec<AskedResource>,
    finish: impl FnOnce(RequestContext, Vec<ResourceAnswer>) + Send + 'static,
) {
    let mut asked: BTreeMap<(i8, String), Option<WantedConfigs>> = BTreeMap::new();
    let mut order = Vec::new();
    for AskedResource { kind, name, wanted } in resources {
        // A resource that is named again is answered once, so that answers do not grow with repetition.
        match asked.entry((kind, name)) {
            std::collections::btree_map::Entry::Vacant(place) => {
                order.push(place.key().clone());
                place.insert(Some(wanted));
            }
            std::collections::btree_map::Entry::Occupied(mut place) => *place.get_mut() = None,
        }
    }
    let lines = ConfigLines::of(&context);
    let rights = broker.guard.rights(&context);
    let is_too_large = RESOURCES_PER_REQUEST_MAX < order.len();
    // All resources of a request are judged by the same image.
    let mut proposals = Vec::new();
    let planned: Vec<Planned> = order
        .into_iter()
        .map(|(kind, name)| {
            let key = (kind, name);
            let wanted = asked.remove(&key).flatten();
            let (kind, name) = key;
            let plan = match wanted {
                None => {
                    Err(Refusal::new(ErrorCode::InvalidRequest, "Each resource must appear at most once."))
                }
                Some(_) if is_too_large => Err(Refusal::new(
                    ErrorCode::InvalidRequest,
                    format!("A request may alter at most {RESOURCES_PER_REQUEST_MAX} resources."),
                )),
                Some(wanted) => check_rights(&rights, Operation::AlterConfigs, kind, &name)
                    .and_then(|()| broker.cluster.configs.plan(image, kind, &name, &wanted))
                    .map(|plan| (plan, wanted)),
            };
            let result = plan.map(|(plan, wanted)| match plan {
                _ if validate_only => None,
                PlannedConfigs::Changes(changes) if changes.is_empty() => None,
                PlannedConfigs::Changes(changes) => {
                    let asked = AskedResource { kind, name: name.clone(), wanted };
                    proposals.push(PlannedChange { asked, changes });
                    Some(proposals.len().saturating_sub(1))
                }
                PlannedConfigs::LogLevels(levels) => {
                    if let Some(loggers) = broker.cluster.configs.loggers() {
                        loggers.set(&levels);
                        for (logger, level) in &levels {
                            lines.tell_level(logger, *level);
                        }
                    }
                    None
                }
            });
            Planned { kind, name, result }
        })
        .collect();
    let outcomes = Outcomes::new(
        broker,
        context,
        proposals.len(),
        Box::new(move |context, mut outcomes: Vec<Option<Result<(), Refusal>>>| {
            let answers = planned.into_iter().map(|planned| answer(planned, &mut outcomes)).collect();
            finish(context, answers);
        }),
    );
    propose_all(broker, proposals, &outcomes, &lines);
    outcomes.wait(WAIT_MS_MAX);
}

fn answer(planned: Planned, outcomes: &mut [Option<Result<(), Refusal>>]) -> ResourceAnswer {
    let Planned { kind, name, result } = planned;
    let result = match result {
        Ok(None) => Ok(()),
        Ok(Some(position)) => outcomes.get_mut(position).and_then(Option::take).unwrap_or_else(|| {
            Err(Refusal::new(ErrorCode::RequestTimedOut, "The change was not applied in time."))
        }),
        Err(error) => Err(error),
    };
    let (code, message) = match result {
        Ok(()) => (ErrorCode::None, None),
        Err(error) => (error.code, Some(error.message.chars().take(MESSAGE_CHARS_MAX).collect())),
    };
    ResourceAnswer { kind, name, code, message }
}
