//! The simulated consumers. This module has the state that both protocols share.

mod classic;
mod consumer;
mod embedded;
mod ownership;

use chronik_coordinator::{RequestId, Response};
use chronik_types::MonotonicMs;

use self::classic::Classic;
use self::consumer::Consumer;
use self::ownership::Ownership;
use super::request::{Body, Commit, Request};
use super::topics::{Image, NAMES, REGEXES, is_match};
use crate::rng::Rng;

/// The topics that a client consumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Subscription {
    names: Vec<String>,
    /// Empty if there is none.
    regex: &'static str,
}

impl Subscription {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let regex = if rng.chance(30) { REGEXES[rng.index(REGEXES.len())] } else { "" };
        let percent = if regex.is_empty() { 70 } else { 15 };
        Self { names: NAMES.into_iter().filter(|_| rng.chance(percent)).map(str::to_owned).collect(), regex }
    }

    pub(super) fn includes(&self, topic: &str) -> bool {
        self.names.iter().any(|name| name == topic) || is_match(self.regex, topic)
    }

    /// The names, for a client that resolves its regex itself.
    fn resolve(&self, image: &Image) -> Vec<String> {
        let is_wanted = |name: &&str| {
            self.names.iter().any(|named| named == name)
                || self.includes(name) && image.topics.contains_key(name)
        };
        NAMES.into_iter().filter(is_wanted).map(str::to_owned).collect()
    }
}

/// The state that does not depend on the protocol.
#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) id: String,
    pub(super) instance_id: Option<String>,
    /// The member epoch or generation; not positive until the client has joined.
    pub(super) epoch: i32,
    pub(super) subscription: Subscription,
    pub(super) ownership: Ownership,
}

#[derive(Debug)]
enum Protocol {
    Consumer(Consumer),
    Classic(Classic),
}

/// How a client continues after a response.
pub(super) enum Outcome {
    Continue,
    /// The error is fatal, but the protocol allows it here. The process exits.
    Exit,
    /// A correct coordinator does not return this response.
    Unexpected,
}

/// An application instance, which runs one process after another.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) member: Member,
    /// `None` while no process is running.
    protocol: Option<Protocol>,
    /// The membership request in flight. Commits are sent beside it.
    pub(super) awaited: Option<RequestId>,
    /// The position of the newest membership request that has reached the coordinator.
    pub(super) last_arrived: u64,
    /// The client does nothing until this time.
    pub(super) paused_until: MonotonicMs,
    /// Until this time the application does not poll: the client sends heartbeats, but neither revokes nor rejoins.
    pub(super) hangs_until: MonotonicMs,
}

impl Client {
    pub(super) fn new(instance_id: Option<String>, subscription: Subscription) -> Self {
        Self {
            member: Member { instance_id, subscription, ..Member::default() },
            protocol: None,
            awaited: None,
            last_arrived: 0,
            paused_until: MonotonicMs(0),
            hangs_until: MonotonicMs(0),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.protocol.is_some()
    }

    pub(super) fn is_classic(&self) -> bool {
        matches!(self.protocol, Some(Protocol::Classic(_)))
    }

    /// Starts a process. `member_id` is used if the protocol lets the client choose it.
    pub(super) fn start(&mut self, rng: &mut Rng, is_classic: bool, member_id: String) {
        self.member.epoch = 0;
        self.member.id.clear();
        self.protocol = Some(if is_classic {
            Protocol::Classic(Classic::new(rng, &self.member))
        } else {
            Protocol::Consumer(Consumer::new(rng, &mut self.member, member_id))
        });
    }

    /// Ends the process without a request.
    pub(super) fn exit(&mut self) {
        self.protocol = None;
        self.awaited = None;
        self.hangs_until = MonotonicMs(0);
        self.member.ownership.release_all();
    }

    /// Gives up all partitions, and returns the request to leave the group with its version. The process can rejoin.
    pub(super) fn leave(&mut self, rng: &mut Rng) -> Option<(i16, Body)> {
        self.disconnect();
        self.member.ownership.release_all();
        match self.protocol.as_mut().filter(|_| !self.member.id.is_empty())? {
            Protocol::Consumer(consumer) => Some(consumer.leave(&mut self.member, rng)),
            Protocol::Classic(classic) => classic.leave(&mut self.member, rng),
        }
    }

    /// The next membership request and its version.
    pub(super) fn next_request(&mut self, now: MonotonicMs, image: &Image) -> Option<(i16, Body)> {
        let polls = self.hangs_until <= now;
        Some(match self.protocol.as_mut()? {
            Protocol::Consumer(consumer) => consumer.heartbeat(&mut self.member, image, polls),
            Protocol::Classic(classic) => classic.next_request(&mut self.member, image, polls),
        })
    }

    /// A commit for one of the client's partitions, and its version.
    pub(super) fn commit(&self, rng: &mut Rng) -> Option<(i16, Body)> {
        let Member { id, instance_id, epoch, ownership, .. } = &self.member;
        let (partition, acquisition) = ownership.choose(rng)?;
        let first_version = match (self.is_classic(), instance_id) {
            (false, _) => 9,
            (true, Some(_)) => 7,
            (true, None) => 2,
        };
        let commit = Commit {
            member_id: id.clone(),
            instance_id: instance_id.clone(),
            epoch: *epoch,
            partition,
            acquisition,
        };
        Some((rng.version(first_version, 10), Body::Commit(commit)))
    }

    /// Handles the response to the awaited request.
    pub(super) fn on_response(&mut self, request: &Request, response: &Response) -> Outcome {
        self.awaited = None;
        match &mut self.protocol {
            Some(Protocol::Consumer(consumer)) => consumer.on_response(&mut self.member, request, response),
            Some(Protocol::Classic(classic)) => classic.on_response(&mut self.member, request, response),
            None => Outcome::Continue,
        }
    }

    /// Gives up on the awaited request, if there is one.
    pub(super) fn disconnect(&mut self) {
        if self.awaited.take().is_some()
            && let Some(Protocol::Consumer(consumer)) = &mut self.protocol
        {
            consumer.resend_all_fields();
        }
    }

    /// Compensates for an outdated request that has reached the coordinator. Neither protocol can detect one, so the
    /// client would never learn what it has changed.
    pub(super) fn on_outdated_request(&mut self, body: &Body) {
        if body.releases_partitions() {
            self.member.ownership.forfeit();
        }
        match &mut self.protocol {
            Some(Protocol::Consumer(consumer)) => consumer.resend_all_fields(),
            Some(Protocol::Classic(classic)) if body.releases_partitions() => classic.force_rebalance(),
            Some(Protocol::Classic(_)) | None => {}
        }
    }
}
