//! A client of the schema registry. It sends each request to a random node, and repeats it until the outcome is known.
//!
//! All these clients act at the same times, and choose among the same few subjects and schemas, so that their
//! registrations race.

use std::collections::VecDeque;

use chronik_protocol::messages::SchemaRegistryResponse;
use serde_json::Value;

use super::{Context, REQUEST_TIMEOUT_MS};
use crate::cluster::checkers::Rule;
use crate::cluster::network::Response;
use crate::cluster::plan::Plan;
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::registry::api::{
    CONTEXTS, Call, Fate, Read, Schema, SchemaContext, Subject, VERSION, Version, is_in_context,
};
use crate::cluster::registry::planted_bugs::{make_distinct, undo_skip};
use crate::rng::Rng;

/// The interval at which the clients act.
const TICK_MS: u64 = 150;
/// For how many ticks a subject receives registrations.
const SUBJECT_TICKS: u64 = 3;
/// A timeout that often ends while the change is in progress, and one that covers the longest that a broker may take.
const HASTY_MS: u64 = 10;
const PATIENT_MS: u64 = 6_000;
/// Added to the schemas of a link's destination, which would otherwise often equal those of its source.
const DESTINATION_SCHEMAS: u64 = 1_000_000;
/// The registry's error codes for an operation that is not permitted, and for a failed write.
const NOT_PERMITTED: i64 = 42205;
const STORE_FAILED: i64 = 50001;

pub(in crate::cluster) struct RegistryClient {
    /// The context of its last registration.
    context: SchemaContext,
    first_schema: u64,
    /// The first one is in flight, or is sent next.
    calls: VecDeque<Call>,
    is_in_flight: bool,
    /// The attempts at the first call whose outcome is unknown.
    unknown_count: u64,
    is_finishing: bool,
    /// Whether a registration has succeeded after the faults ended.
    has_resumed: bool,
}

impl RegistryClient {
    pub(super) fn all(plan: &Plan, bug: Option<PlantedBug>) -> impl Iterator<Item = Self> {
        let first_schema = if plan.is_link_destination { DESTINATION_SCHEMAS } else { 0 };
        let allows_anything = bug == Some(PlantedBug::SkipCompatibilityChecks);
        plan.registry.into_iter().flat_map(|_| CONTEXTS).map(move |context| Self {
            context,
            first_schema,
            calls: allows_anything.then_some(Call::AllowAnything).into_iter().collect(),
            is_in_flight: false,
            unknown_count: 0,
            is_finishing: false,
            has_resumed: false,
        })
    }

    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
    }

    pub(in crate::cluster) fn is_idle(&self) -> bool {
        self.has_resumed && self.calls.is_empty()
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        if self.is_idle() {
            return;
        }
        if self.calls.is_empty() && !context.checkers.registry.awaits_mirror {
            let call = self.choose(context);
            self.calls.push_back(call);
        }
        self.send(context);
        context.wake_in(TICK_MS - context.now_ms % TICK_MS);
    }

    fn choose(&self, context: &mut Context<'_>) -> Call {
        let tick = context.now_ms / TICK_MS;
        let schema = Schema(self.first_schema + 2 * tick + context.rng.below(4));
        let subject = |context, fate| Subject { context, fate, number: tick / SUBJECT_TICKS };
        if self.is_finishing {
            return Call::Register(subject(self.context, Fate::Kept), schema);
        }
        let rng = &mut Rng::new(if context.rng.chance(60) { tick } else { context.rng.next_u64() });
        let fate = [Fate::Kept, Fate::Kept, Fate::Kept, Fate::SoftDeleted, Fate::Removed][rng.index(5)];
        // The default context has fewer registrations, so that its next id is often in use in the busy one.
        let common = subject(CONTEXTS[usize::from(rng.chance(70))], fate);
        match (context.rng.below(20), context.checkers.registry.any_version(context.rng)) {
            (0, _) => Call::Register(subject(CONTEXTS[2], Fate::Removed), schema),
            (1 | 2, _) => Call::Latest(Subject { number: common.number.saturating_sub(1), ..common }),
            (3, Some(known)) => Call::Register(known.subject, known.schema),
            (4, Some(known)) => Call::Register(common, known.schema),
            (5..=7, Some(known)) => any_read(context.rng, known),
            (8..=10, _) => {
                Call::Register(context.checkers.registry.subject_for_twin().unwrap_or(common), schema)
            }
            _ => Call::Register(common, schema),
        }
    }

    fn send(&mut self, context: &mut Context<'_>) {
        let Some(call) = self.calls.front().filter(|_| !self.is_in_flight) else { return };
        let mut request = call.request();
        if context.bug == Some(PlantedBug::RegisterRetriesAgain) && 0 < self.unknown_count {
            make_distinct(&mut request, self.unknown_count);
        }
        if context.bug == Some(PlantedBug::ReadOtherContexts)
            && let Call::Read(Read::IdInSubject, version) = call
            && let Some(twin) = context.checkers.registry.twin(version)
        {
            request = Call::Read(Read::IdInSubject, twin.clone()).request();
        }
        let timeout_ms = match context.rng.below(10) {
            0 if !self.is_finishing => HASTY_MS,
            1 | 2 => PATIENT_MS,
            _ => REQUEST_TIMEOUT_MS,
        };
        let node = context.any_node();
        context.trace.record(format_args!("{} REGISTRY node {} gets {call:?}", context.now_ms, node + 1));
        context.call_with_timeout(node, VERSION, &request, 0, timeout_ms);
        self.is_in_flight = true;
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, received: Option<&Response>) {
        self.is_in_flight = false;
        let (Some(received), Some(response)) =
            (received, context.read::<SchemaRegistryResponse>(received, VERSION))
        else {
            self.unknown_count += 1;
            return;
        };
        let Some(call) = self.calls.pop_front() else { return };
        let mut body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        if context.bug == Some(PlantedBug::ReuseIdsAfterRestore) {
            undo_skip(&mut body);
        }
        let (node, code) = (received.node + 1, body["error_code"].as_i64());
        context
            .trace
            .record(format_args!("{} REGISTRY node {node} responds to {call:?}: {body}", context.now_ms));
        let is_understood = match (response.status, &call) {
            (200, _) => self.on_success(context, received, &call, &body).is_some(),
            (500, _) if code != Some(STORE_FAILED) => {
                self.unknown_count += 1;
                return self.calls.push_front(call);
            }
            (404, Call::Read(read, version)) => {
                context.checkers.version_not_found(node, *read, version);
                true
            }
            (409, Call::Register(..)) => {
                context.counts.registry.refused += 1;
                true
            }
            (404, Call::Probe(..) | Call::Latest(_) | Call::Delete { .. }) => true,
            // The topic is a mirror, or the node has no port and does not know the topic yet.
            _ => code == Some(NOT_PERMITTED),
        };
        if !is_understood {
            context.checkers.report(Rule::Errors, format!("node {node} responds to {call:?} with {body}"));
        }
        self.unknown_count = 0;
        self.send(context);
    }

    /// Checks a successful response, and plans the calls that follow it. Returns `None` if it lacks a member.
    fn on_success(
        &mut self,
        context: &mut Context<'_>,
        received: &Response,
        call: &Call,
        body: &Value,
    ) -> Option<()> {
        let (checkers, counts) = (&mut *context.checkers, &mut context.counts.registry);
        match call {
            Call::Register(subject, schema) => {
                let version = Version { schema: *schema, ..Version::parse(*subject, body)? };
                checkers.version_seen(&version);
                counts.registered += 1;
                counts.retried += u64::from(0 < self.unknown_count);
                counts.new_leaders += u64::from(checkers.registry.has_new_leader(&received.image));
                self.has_resumed |= self.is_finishing && subject.context == self.context;
                if checkers.registry.twin(&version).is_some() {
                    self.calls.push_back(Call::Read(Read::IdInSubject, version.clone()));
                }
                self.follow_up(context.rng, &version);
            }
            Call::Read(Read::Id, version) if !is_in_context(version.subject.context, body) => {
                checkers.version_not_found(received.node + 1, Read::Id, version);
            }
            Call::Read(read, version) => {
                checkers.version_read(received.node + 1, *read, version, body["schema"].as_str()?);
                match read {
                    Read::Id | Read::Guid | Read::IdInSubject => {
                        checkers.id_seen(version.subject.context, version.id, Schema::parse(body)?);
                    }
                    Read::Number | Read::Lookup => {
                        checkers.version_seen(&Version::parse(version.subject, body)?);
                    }
                }
                counts.found += 1;
            }
            Call::Probe(within, id) if is_in_context(within, body) => {
                checkers.id_seen(within, *id, Schema::parse(body)?);
            }
            Call::Latest(subject) => checkers.version_seen(&Version::parse(*subject, body)?),
            Call::Delete { is_permanent, .. } => counts.removed += u64::from(*is_permanent),
            Call::Probe(..) | Call::List | Call::AllowAnything => {}
        }
        Some(())
    }

    /// Reads a version as soon as it is acknowledged, and deletes it if its subject calls for that.
    fn follow_up(&mut self, rng: &mut Rng, version: &Version) {
        let subject = version.subject;
        self.calls.push_back(any_read(rng, version.clone()));
        if rng.chance(20) {
            self.calls.push_back(Call::Probe(subject.context, version.id + 1));
        }
        let number = rng.chance(50).then_some(version.number);
        let delete = |is_permanent| Call::Delete { subject, number, is_permanent };
        match subject.fate {
            Fate::Kept => {}
            Fate::SoftDeleted => self.calls.extend([delete(false), any_read(rng, version.clone())]),
            Fate::Removed => self.calls.extend([delete(false), delete(true)]),
        }
    }
}

fn any_read(rng: &mut Rng, version: Version) -> Call {
    let count = match version.subject.fate {
        Fate::Kept => 5,
        Fate::SoftDeleted => 3,
        Fate::Removed => 2,
    };
    Call::Read(
        [Read::Id, Read::Guid, Read::IdInSubject, Read::Number, Read::Lookup][rng.index(count)],
        version,
    )
}
