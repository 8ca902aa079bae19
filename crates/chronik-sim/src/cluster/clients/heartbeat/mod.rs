//! A member of a consumer-protocol or streams group. It fetches the committed offset of each partition that it receives,
//! and commits new ones. Now and then it leaves or vanishes, and continues as a new member.

mod protocol;

use std::collections::BTreeMap;

use chronik_history::{Operation, Outcome};
use chronik_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use chronik_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use chronik_types::{ErrorCode, TopicId};

use super::{Context, IDLE_MS, OWNED_PARTITIONS, group_offset};
use crate::cluster::checkers::{Checkers, Owner, Rule};
use crate::cluster::direct::commit;
use crate::cluster::network::Response;
use crate::cluster::planted_bugs::PlantedBug;
use protocol::Heartbeat;

pub(in crate::cluster) use protocol::Protocol;

const TOPIC: &str = "kept";
/// The first version of `OffsetCommit` and `OffsetFetch` with member epochs.
const OFFSETS_VERSION: i16 = 9;
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// How long a member relies on a heartbeat. It is well below the session and rebalance timeouts.
const OWNERSHIP_MS: u64 = 700;

#[derive(Clone, Copy)]
enum RequestKind {
    Coordinator,
    Heartbeat,
    Fetch { partition: i32 },
    Commit { partition: i32, offset: i64 },
}

pub(in crate::cluster) struct HeartbeatMember {
    protocol: Protocol,
    number: usize,
    restart_count: u64,
    epoch: i32,
    topic_id: TopicId,
    /// Its partitions, and whether it has fetched the offset of each.
    owned: BTreeMap<i32, bool>,
    coordinator: Option<usize>,
    /// The request in flight, and when it was sent.
    in_flight: Option<(RequestKind, u64)>,
    token: u64,
    is_heartbeat_due: bool,
    /// Whether its last heartbeat has failed.
    has_missed_response: bool,
    is_finishing: bool,
}

impl HeartbeatMember {
    pub(super) fn new(protocol: Protocol, number: usize) -> Self {
        Self {
            protocol,
            number,
            restart_count: 0,
            epoch: JOIN_EPOCH,
            topic_id: TopicId::ZERO,
            owned: BTreeMap::new(),
            coordinator: None,
            in_flight: None,
            token: 0,
            is_heartbeat_due: true,
            has_missed_response: false,
            is_finishing: false,
        }
    }

    fn id(&self) -> String {
        format!("{}-{}-{}", self.protocol.group(), self.number, self.restart_count)
    }

    /// Makes the member stop committing, and read back its offsets.
    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
        self.owned.values_mut().for_each(|is_fetched| *is_fetched = false);
    }

    /// Whether the member has a partition and its offset, and all partitions have live owners in the member's epoch.
    pub(in crate::cluster) fn has_converged(&self, checkers: &Checkers, now_ms: u64) -> bool {
        let is_owned = |partition| {
            checkers
                .owner((self.protocol.group(), partition))
                .is_some_and(|it| it.epoch == self.epoch && now_ms < it.until_ms)
        };
        !self.owned.is_empty()
            && self.owned.values().all(|is_fetched| *is_fetched)
            && (0..OWNED_PARTITIONS.into()).all(is_owned)
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        if self.in_flight.is_none() {
            self.token += 1;
            self.in_flight = self.act(context).map(|kind| (kind, context.now_ms));
        }
        let is_idle = self.is_finishing && self.has_converged(context.checkers, context.now_ms);
        let pause_ms = if is_idle { IDLE_MS } else { 20 + context.rng.below(120) };
        context.wake_in(pause_ms);
    }

    fn act(&mut self, context: &mut Context<'_>) -> Option<RequestKind> {
        let group = self.protocol.group();
        let Some(node) = self.coordinator else {
            context.find_coordinator(group, self.token);
            return Some(RequestKind::Coordinator);
        };
        if !self.is_finishing && context.rng.chance(3) {
            self.revoke_all(context);
            if context.rng.chance(70) {
                self.send_heartbeat(context, node, LEAVE_EPOCH);
            }
            self.restart_count += 1;
            return None;
        }
        if !std::mem::replace(&mut self.is_heartbeat_due, true) {
            if let Some((&partition, _)) = self.owned.iter().find(|(_, is_fetched)| !**is_fetched) {
                let topic = OffsetFetchRequestTopics {
                    name: TOPIC.to_owned(),
                    partition_indexes: vec![partition],
                    ..Default::default()
                };
                let groups = vec![OffsetFetchRequestGroup {
                    group_id: group.to_owned(),
                    member_id: Some(self.id()),
                    member_epoch: self.epoch,
                    topics: Some(vec![topic]),
                }];
                let request = OffsetFetchRequest { groups, require_stable: true, ..Default::default() };
                context.call(node, OFFSETS_VERSION, &request, self.token);
                return Some(RequestKind::Fetch { partition });
            }
            if !self.is_finishing
                && let Some(&partition) = self.owned.keys().nth(context.rng.index(self.owned.len()))
            {
                let offset = context.checkers.next_commit((group, partition));
                context.attempt(
                    self.token,
                    Operation::CommitOffset(group_offset(group, partition, offset), None),
                );
                let offsets = [((TOPIC.to_owned(), partition), offset)].into();
                let request = OffsetCommitRequest {
                    member_id: self.id(),
                    generation_id_or_member_epoch: self.epoch,
                    ..commit(group, &offsets)
                };
                context.call(node, OFFSETS_VERSION, &request, self.token);
                return Some(RequestKind::Commit { partition, offset });
            }
        }
        self.send_heartbeat(context, node, self.epoch);
        Some(RequestKind::Heartbeat)
    }

    /// Gives up all partitions. The next heartbeat joins the group.
    fn revoke_all(&mut self, context: &mut Context<'_>) {
        for partition in std::mem::take(&mut self.owned).into_keys() {
            context.checkers.revoked((self.protocol.group(), partition), &self.id());
        }
        self.epoch = JOIN_EPOCH;
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        let Some((kind, sent_ms)) = self.in_flight.take_if(|_| token == self.token) else { return };
        let Some(code) = self.apply_response(context, kind, sent_ms, received) else {
            // A join that arrives late would release the partitions of this member id.
            self.restart_count += u64::from(self.epoch == JOIN_EPOCH);
            self.coordinator = None;
            return;
        };
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None | ErrorCode::StaleMemberEpoch | ErrorCode::UnstableOffsetCommit) => {}
            Some(
                ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress,
            ) => self.coordinator = None,
            Some(error @ (ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch)) => {
                context.trace.record(format_args!("{} {} rejoins after {error}", context.now_ms, self.id()));
                self.revoke_all(context);
            }
            // A real client would report any other error to the application.
            _ => context.checkers.report(Rule::Errors, format!("{} received error {code}", self.id())),
        }
    }

    /// Returns the error code, or `None` if there is no response.
    fn apply_response(
        &mut self,
        context: &mut Context<'_>,
        kind: RequestKind,
        sent_ms: u64,
        received: Option<&Response>,
    ) -> Option<i16> {
        let group = self.protocol.group();
        match kind {
            RequestKind::Coordinator => {
                self.coordinator = context.coordinator_found(received);
                Some(0)
            }
            RequestKind::Heartbeat => {
                let heartbeat = self.read_heartbeat(context, received);
                let successful = heartbeat.as_ref().filter(|it| it.error_code == 0);
                if let Some(heartbeat) = successful {
                    self.on_heartbeat(context, sent_ms, heartbeat);
                }
                self.has_missed_response = successful.is_none();
                Some(heartbeat?.error_code)
            }
            RequestKind::Fetch { partition } => {
                let response: OffsetFetchResponse = context.read(received, OFFSETS_VERSION)?;
                let found = response.groups.first()?;
                if found.error_code != 0 {
                    return Some(found.error_code);
                }
                let part = found.topics.first()?.partitions.first()?;
                if part.error_code == 0 {
                    let offset = part.committed_offset
                        - i64::from(context.bug == Some(PlantedBug::ForgetOwnerCommits));
                    context.observe(Operation::FetchOffset(group_offset(group, partition, offset)));
                    self.owned.insert(partition, true);
                }
                Some(part.error_code)
            }
            RequestKind::Commit { partition, offset } => {
                let response: OffsetCommitResponse = context.read(received, OFFSETS_VERSION)?;
                let code = response.topics.first()?.partitions.first()?.error_code;
                context.trace.record(format_args!(
                    "{} {} commits {offset} of {partition}: error {code}",
                    context.now_ms,
                    self.id()
                ));
                if code == 0 {
                    context.conclude(Outcome::Success);
                }
                Some(code)
            }
        }
    }

    fn on_heartbeat(&mut self, context: &mut Context<'_>, sent_ms: u64, heartbeat: &Heartbeat) {
        let (group, member) = (self.protocol.group(), self.id());
        (self.epoch, self.is_heartbeat_due) = (heartbeat.epoch, false);
        // A streams group repeats a missed revocation only in its second response, and the rebalance timeout runs meanwhile.
        let may_lack_revocation = matches!(self.protocol, Protocol::Streams)
            && self.has_missed_response
            && heartbeat.assigned.is_none();
        let mut until_ms = sent_ms + if may_lack_revocation { 0 } else { OWNERSHIP_MS };
        if let Some(assigned) = &heartbeat.assigned {
            context.trace.record(format_args!(
                "{} {member} owns {assigned:?} in epoch {}",
                context.now_ms, self.epoch
            ));
            let mut before = std::mem::take(&mut self.owned);
            self.owned = assigned.iter().map(|it| (*it, before.remove(it).unwrap_or(false))).collect();
            if !before.is_empty() {
                // The rebalance timeout may have begun long ago, and runs until the next heartbeat confirms this.
                until_ms = sent_ms;
            }
            for partition in
                before.into_keys().filter(|_| context.bug != Some(PlantedBug::KeepRevokedPartitions))
            {
                context.checkers.revoked((group, partition), &member);
            }
        }
        for partition in self.owned.keys() {
            let owner = Owner { member: member.clone(), epoch: self.epoch, until_ms };
            context.checkers.owns(context.now_ms, (group, *partition), owner);
        }
    }
}
