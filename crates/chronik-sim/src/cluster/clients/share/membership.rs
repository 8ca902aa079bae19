//! A share consumer's heartbeats.

use chronik_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use chronik_types::ErrorCode;

use crate::cluster::checkers::{PartitionKey, Rule};
use crate::cluster::clients::Context;
use crate::cluster::network::Response;
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::shares::{FINAL_EPOCH, SHARE_GROUP};

const VERSION: i16 = 1;
const JOIN_EPOCH: i32 = 0;
const RETRY_MS: u64 = 40;

#[derive(Default)]
pub(super) struct Membership {
    pub(super) id: String,
    topics: Vec<String>,
    pub(super) assigned: Vec<PartitionKey>,
    epoch: i32,
    /// The highest epoch that this member id has received, also before it had to rejoin.
    highest_epoch: i32,
    /// Whether the last heartbeat succeeded. Otherwise the next one has all fields, as in Kafka's client.
    is_current: bool,
    coordinator: Option<usize>,
    /// The token of the request in flight.
    in_flight: Option<u64>,
    next_at_ms: u64,
}

impl Membership {
    pub(super) fn new(id: String, topics: Vec<String>) -> Self {
        Self { id, topics, ..Self::default() }
    }

    pub(super) fn restart(&mut self, id: String) {
        *self = Self::new(id, std::mem::take(&mut self.topics));
    }

    /// Sends the next request, if it is due.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, token: u64) {
        if self.in_flight.is_some() || context.now_ms < self.next_at_ms {
            return;
        }
        self.in_flight = Some(token);
        match self.coordinator {
            Some(node) => context.call(node, VERSION, &self.request(self.epoch), token),
            None => context.find_coordinator(SHARE_GROUP, token),
        }
    }

    pub(super) fn leave(&self, context: &mut Context<'_>, token: u64) {
        if let Some(node) = self.coordinator {
            context.call(node, VERSION, &self.request(FINAL_EPOCH), token);
        }
    }

    fn request(&self, member_epoch: i32) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest {
            group_id: SHARE_GROUP.to_owned(),
            member_id: self.id.clone(),
            member_epoch,
            rack_id: None,
            subscribed_topic_names: (!self.is_current).then(|| self.topics.clone()),
        }
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        if self.in_flight.take_if(|in_flight| *in_flight == token).is_none() {
            return;
        }
        self.is_current = false;
        if self.coordinator.is_none() {
            self.coordinator = context.coordinator_found(received);
            self.next_at_ms = context.now_ms + if self.coordinator.is_some() { 0 } else { RETRY_MS };
            return;
        }
        self.next_at_ms = context.now_ms + RETRY_MS;
        let Some(response) = context.read::<ShareGroupHeartbeatResponse>(received, VERSION) else {
            self.coordinator = None;
            return;
        };
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => self.on_success(context, response),
            Some(
                ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress,
            ) => self.coordinator = None,
            Some(error @ (ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch)) => {
                context.trace.record(format_args!("{} {} rejoins after {error}", context.now_ms, self.id));
                self.epoch = JOIN_EPOCH;
                self.assigned.clear();
            }
            // A real client would report any other error to the application.
            _ => {
                let text = format!("a heartbeat of {} failed with error {}", self.id, response.error_code);
                context.checkers.report(Rule::Errors, text);
            }
        }
    }

    fn on_success(&mut self, context: &mut Context<'_>, response: ShareGroupHeartbeatResponse) {
        let is_stale = context.bug == Some(PlantedBug::StaleMemberEpochs) && context.rng.chance(10);
        self.epoch = response.member_epoch - i32::from(is_stale);
        if self.epoch < self.highest_epoch {
            let text =
                format!("the epoch of {} decreased from {} to {}", self.id, self.highest_epoch, self.epoch);
            context.checkers.report(Rule::ShareEpochs, text);
        }
        self.highest_epoch = self.highest_epoch.max(self.epoch);
        self.is_current = true;
        self.next_at_ms = context.now_ms + u64::from(response.heartbeat_interval_ms.unsigned_abs());
        let Some(assignment) = response.assignment else { return };
        self.assigned.clear();
        for topic in assignment.topic_partitions {
            let keys = topic
                .partitions
                .iter()
                .map(|index| PartitionKey { topic: topic.topic_id, partition: *index });
            self.assigned.extend(keys);
        }
        context.trace.record(format_args!(
            "{} {} is assigned {:?} in epoch {}",
            context.now_ms,
            self.id,
            self.assigned.iter().map(ToString::to_string).collect::<Vec<_>>(),
            self.epoch
        ));
    }
}
