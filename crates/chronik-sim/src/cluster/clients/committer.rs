//! A client that commits increasing offsets and fetches them back.
//!
//! It is the only client of its group, and commits without joining.

use chronik_history::{Operation, Outcome};
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use chronik_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use chronik_types::ErrorCode;

use super::{Context, group_offset};
use crate::cluster::checkers::Rule;
use crate::cluster::network::Response;
use crate::cluster::plan::Plan;
use crate::cluster::planted_bugs::PlantedBug;

const COMMIT_VERSION: i16 = 8;
const FETCH_VERSION: i16 = 8;
/// A topic that is never deleted, because that would delete its offsets.
const TOPIC: &str = "kept";

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Coordinator,
    Commit(i64),
    Fetch,
}

pub(in crate::cluster) struct Committer {
    group: String,
    pause_ms: u64,
    coordinator: Option<usize>,
    in_flight: Option<(u64, RequestKind)>,
    next_token: u64,
    next_offset: i64,
    /// Whether a commit has been acknowledged, which proves that the topic exists.
    knows_topic: bool,
    is_finishing: bool,
    /// Whether the last commit was read back after the faults ended.
    is_confirmed: bool,
}

impl Committer {
    pub(super) fn new(number: usize, plan: &Plan) -> Self {
        Self {
            group: format!("g{number}"),
            pause_ms: plan.produce_pause_ms,
            coordinator: None,
            in_flight: None,
            next_token: 1,
            next_offset: 1,
            knows_topic: false,
            is_finishing: false,
            is_confirmed: false,
        }
    }

    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
    }

    pub(in crate::cluster) fn is_idle(&self) -> bool {
        self.is_finishing && self.is_confirmed
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        if self.in_flight.is_none() && !self.is_idle() {
            self.act(context);
        }
        if !self.is_idle() {
            let pause_ms = 5 + context.rng.below(self.pause_ms * 3);
            context.wake_in(pause_ms);
        }
    }

    fn act(&mut self, context: &mut Context<'_>) {
        let token = self.next_token;
        self.next_token += 1;
        let Some(coordinator) = self.coordinator else {
            context.find_coordinator(&self.group, token);
            self.in_flight = Some((token, RequestKind::Coordinator));
            return;
        };
        if self.is_finishing || context.rng.chance(30) {
            let request = OffsetFetchRequest {
                groups: vec![OffsetFetchRequestGroup {
                    group_id: self.group.clone(),
                    topics: Some(vec![OffsetFetchRequestTopics {
                        name: TOPIC.to_owned(),
                        partition_indexes: vec![0],
                        ..OffsetFetchRequestTopics::default()
                    }]),
                    ..OffsetFetchRequestGroup::default()
                }],
                require_stable: true,
                ..OffsetFetchRequest::default()
            };
            context.call(coordinator, FETCH_VERSION, &request, token);
            self.in_flight = Some((token, RequestKind::Fetch));
            return;
        }
        let offset = self.next_offset;
        self.next_offset += 1;
        let request = OffsetCommitRequest {
            group_id: self.group.clone(),
            generation_id_or_member_epoch: -1,
            topics: vec![OffsetCommitRequestTopic {
                name: TOPIC.to_owned(),
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: 0,
                    committed_offset: offset,
                    ..OffsetCommitRequestPartition::default()
                }],
                ..OffsetCommitRequestTopic::default()
            }],
            ..OffsetCommitRequest::default()
        };
        context.attempt(token, Operation::CommitOffset(group_offset(&self.group, 0, offset), None));
        // Coordinators hold a commit for up to five seconds.
        context.call_with_timeout(coordinator, COMMIT_VERSION, &request, token, 2_500);
        self.in_flight = Some((token, RequestKind::Commit(offset)));
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        let Some((_, kind)) = self.in_flight.take_if(|(in_flight, _)| *in_flight == token) else { return };
        if received.is_none() {
            self.coordinator = None;
            return;
        }
        match kind {
            RequestKind::Coordinator => self.coordinator = context.coordinator_found(received),
            RequestKind::Commit(offset) => {
                let response = context.read::<OffsetCommitResponse>(received, COMMIT_VERSION);
                let part = response.as_ref().and_then(|response| response.topics.first()?.partitions.first());
                let code = part.map(|part| context.reported_error(part.error_code));
                match code.map(ErrorCode::from_code) {
                    Some(Some(ErrorCode::None)) => {
                        self.knows_topic = true;
                        context
                            .trace
                            .record(format_args!("{} {} committed {offset}", context.now_ms, self.group));
                        context.conclude(Outcome::Success);
                    }
                    error => {
                        context.trace.record(format_args!(
                            "{} {} commit of {offset}: {error:?}",
                            context.now_ms, self.group
                        ));
                        self.on_error(context, code.unwrap_or(0));
                    }
                }
            }
            RequestKind::Fetch => self.on_offset_fetch(context, received),
        }
    }

    /// Handles an error. Any error makes the client look up its coordinator again.
    fn on_error(&mut self, context: &mut Context<'_>, code: i16) {
        self.coordinator = None;
        match ErrorCode::from_code(code) {
            Some(
                ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::UnstableOffsetCommit,
            ) => {}
            // The admin client has not created the topic yet.
            Some(ErrorCode::UnknownTopicOrPartition) if !self.knows_topic => {}
            // A real client would report any other error to the application.
            _ => {
                let text = format!("the committer of {} received error {code}", self.group);
                context.checkers.report(Rule::Errors, text);
            }
        }
    }

    fn on_offset_fetch(&mut self, context: &mut Context<'_>, received: Option<&Response>) {
        let Some(response) = context.read::<OffsetFetchResponse>(received, FETCH_VERSION) else { return };
        let group = response.groups.first();
        let part = group.and_then(|group| group.topics.first()?.partitions.first());
        let group_code = group.map_or(0, |group| group.error_code);
        let code = if group_code == 0 { part.map_or(0, |part| part.error_code) } else { group_code };
        let Some(part) = part.filter(|_| code == 0) else {
            self.on_error(context, code);
            return;
        };
        let mut committed = part.committed_offset;
        if context.bug == Some(PlantedBug::ForgetCommits) && committed > 3 {
            committed -= 3;
        }
        context.observe(Operation::FetchOffset(group_offset(&self.group, 0, committed)));
        self.is_confirmed = self.is_finishing;
    }
}
