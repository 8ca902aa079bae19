//! Request deduplication: stores each request's outcome for as long as its sender may retry it.
//!
//! A process numbers its requests, and sends with each one the sequence number below which it no longer waits for a
//! result (client sessions, Raft thesis section 6.3). Outcomes below that number are discarded, and a late request
//! below it is rejected without being evaluated. So a request takes effect at most once however often it arrives, and a
//! rejected request stays rejected.
//!
//! Two limits bound the memory. A process has at most [`REQUESTS_OUTSTANDING_MAX`] requests in flight, and no more
//! outcomes are kept for it. Only a node's last [`INCARNATIONS_REMEMBERED_MAX`] processes are remembered, so a delayed
//! message is mistaken for a new request only if it outlives more than three restarts of its sender.

use std::sync::Arc;

use chronik_types::{BrokerEpoch, ErrorCode, LogIndex, ProducerId};
use prost::Message;
use rpds::RedBlackTreeMapSync;

use crate::apply::{BatchOutcome, CommandOutput};
use crate::command::{COMMANDS_PER_BATCH_MAX, RequestId};
use crate::error::CommandError;
use crate::records::Section;
use crate::snapshot::{SnapshotError, inconsistent};

/// The maximum number of in-flight requests per process: its newest and oldest sequence numbers differ by less than
/// this.
pub const REQUESTS_OUTSTANDING_MAX: u64 = 4096;

/// How many processes of each node are remembered.
pub(super) const INCARNATIONS_REMEMBERED_MAX: usize = 4;

/// The maximum stored length of a rejection's message.
const REJECTION_BYTES_MAX: usize = 512;

/// The requests of all nodes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Requests {
    /// The sessions of each node, in order of first appearance.
    nodes: RedBlackTreeMapSync<i32, Arc<Vec<Arc<Session>>>>,
}

/// The requests of one process.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Session {
    pub(super) incarnation: u64,
    /// The process no longer waits for any request below this sequence number.
    pub(super) completed_below: u64,
    /// The outcomes of its applied requests from that number on.
    pub(super) outcomes: RedBlackTreeMapSync<u64, Arc<RememberedRequest>>,
}

/// The stored outcome of one request: enough to respond to a duplicate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RememberedRequest {
    pub(super) index: LogIndex,
    pub(super) command_count: usize,
    /// The outputs other than [`CommandOutput::Done`], by position.
    pub(super) outputs: Vec<(usize, CommandOutput)>,
    pub(super) rejection: Option<Rejection>,
}

/// Why a request was rejected, with a truncated message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rejection {
    pub(super) command_position: usize,
    pub(super) error_code: ErrorCode,
    pub(super) reason: String,
}

/// A request's status in the deduplication state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestStatus {
    /// It has not been applied.
    New,
    /// It was applied at this entry, with this outcome.
    Applied {
        /// The entry.
        index: LogIndex,
        /// Its outcome.
        outcome: BatchOutcome,
    },
    /// Its sender has stopped waiting for it, and its outcome has been discarded.
    Expired,
}

impl RememberedRequest {
    fn of(index: LogIndex, outcome: &BatchOutcome) -> Self {
        match outcome {
            BatchOutcome::Applied(outputs) => {
                let values =
                    outputs.iter().copied().enumerate().filter(|(_, output)| *output != CommandOutput::Done);
                Self { index, command_count: outputs.len(), outputs: values.collect(), rejection: None }
            }
            BatchOutcome::Refused { command_position, error } => {
                let mut reason = error.to_string();
                let end = (0..=REJECTION_BYTES_MAX.min(reason.len()))
                    .rev()
                    .find(|end| reason.is_char_boundary(*end));
                reason.truncate(end.unwrap_or_default());
                let rejection =
                    Rejection { command_position: *command_position, error_code: error.error_code(), reason };
                Self { index, command_count: 0, outputs: Vec::new(), rejection: Some(rejection) }
            }
        }
    }

    fn outcome(&self) -> BatchOutcome {
        if let Some(rejection) = &self.rejection {
            let Rejection { command_position, error_code, reason } = rejection.clone();
            let error = CommandError::RefusedBefore { error_code, reason };
            return BatchOutcome::Refused { command_position, error };
        }
        let mut outputs = vec![CommandOutput::Done; self.command_count];
        for (position, output) in &self.outputs {
            if let Some(slot) = outputs.get_mut(*position) {
                *slot = *output;
            }
        }
        BatchOutcome::Applied(outputs)
    }
}

impl Requests {
    /// Looks up a request.
    pub(super) fn status(&self, id: RequestId) -> RequestStatus {
        let sessions = self.nodes.get(&id.node_id);
        let session = sessions.and_then(|all| all.iter().find(|one| one.incarnation == id.incarnation));
        let Some(session) = session else { return RequestStatus::New };
        match session.outcomes.get(&id.sequence) {
            Some(known) => RequestStatus::Applied { index: known.index, outcome: known.outcome() },
            None if id.sequence < session.completed_below => RequestStatus::Expired,
            None => RequestStatus::New,
        }
    }

    /// Stores a request's outcome, and discards the outcomes that its process no longer waits for.
    pub(super) fn remember(
        &mut self,
        id: RequestId,
        completed_below: u64,
        index: LogIndex,
        outcome: &BatchOutcome,
    ) {
        let mut sessions = self.nodes.get(&id.node_id).map_or_default(|all| Vec::clone(all));
        let known = sessions.iter().position(|one| one.incarnation == id.incarnation);
        let mut session = match known {
            Some(position) => Session::clone(&sessions.remove(position)),
            None => Session {
                incarnation: id.incarnation,
                completed_below: 0,
                outcomes: RedBlackTreeMapSync::new_sync(),
            },
        };
        session.completed_below = session.completed_below.max(completed_below);
        session.outcomes.insert_mut(id.sequence, Arc::new(RememberedRequest::of(index, outcome)));
        while let Some(oldest) = session.outcomes.first().map(|(sequence, _)| *sequence)
            && (oldest < session.completed_below || REQUESTS_OUTSTANDING_MAX < session.outcomes.size() as u64)
        {
            session.completed_below = session.completed_below.max(oldest.saturating_add(1));
            session.outcomes.remove_mut(&oldest);
        }
        // An existing session keeps its position, so a delayed message cannot make an old process look recent.
        let position = known.unwrap_or(sessions.len());
        sessions.insert(position, Arc::new(session));
        if INCARNATIONS_REMEMBERED_MAX < sessions.len() {
            sessions.remove(0);
        }
        self.nodes.insert_mut(id.node_id, Arc::new(sessions));
    }

    /// All sessions, sorted by node and then oldest first.
    pub(super) fn sessions(&self) -> impl Iterator<Item = (i32, &Arc<Session>)> {
        self.nodes.iter().flat_map(|(node, sessions)| sessions.iter().map(|session| (*node, session)))
    }

    /// Restores a session from [`Requests::sessions`]. Returns `false` if that exceeds the limits.
    pub(super) fn restore(&mut self, node_id: i32, session: Session) -> bool {
        let mut sessions = self.nodes.get(&node_id).map_or_default(|all| Vec::clone(all));
        let fits = sessions.len() < INCARNATIONS_REMEMBERED_MAX
            && session.outcomes.size() as u64 <= REQUESTS_OUTSTANDING_MAX;
        sessions.push(Arc::new(session));
        self.nodes.insert_mut(node_id, Arc::new(sessions));
        fits
    }
}

/// The requests of one process of one node.
#[derive(Clone, PartialEq, Message)]
struct SessionMessage {
    #[prost(int32, tag = "1")]
    node_id: i32,
    #[prost(fixed64, tag = "2")]
    incarnation: u64,
    #[prost(uint64, tag = "3")]
    completed_below: u64,
    #[prost(message, repeated, tag = "4")]
    outcomes: Vec<OutcomeMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct OutcomeMessage {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint32, tag = "3")]
    command_count: u32,
    #[prost(message, repeated, tag = "4")]
    outputs: Vec<OutputMessage>,
    #[prost(message, optional, tag = "5")]
    rejection: Option<RejectionMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct RejectionMessage {
    #[prost(uint32, tag = "1")]
    command_position: u32,
    #[prost(int32, tag = "2")]
    error_code: i32,
    #[prost(string, tag = "3")]
    reason: String,
}

#[derive(Clone, PartialEq, Message)]
struct OutputMessage {
    #[prost(uint32, tag = "1")]
    position: u32,
    #[prost(int64, optional, tag = "2")]
    broker_epoch: Option<i64>,
    #[prost(int64, optional, tag = "3")]
    first_producer_id: Option<i64>,
    #[prost(int32, tag = "4")]
    producer_id_count: i32,
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RequestsMessage {
    #[prost(message, repeated, tag = "9")]
    sessions: Vec<SessionMessage>,
}

impl Section for Requests {
    type Message = RequestsMessage;

    fn to_message(&self) -> RequestsMessage {
        let sessions = self.sessions().map(|(node, session)| session_message(node, session));
        RequestsMessage { sessions: sessions.collect() }
    }

    fn from_message(message: RequestsMessage) -> Result<Self, SnapshotError> {
        let mut requests = Self::default();
        for session in message.sessions {
            let (node_id, session) = session_from(session)?;
            if !requests.restore(node_id, session) {
                return Err(inconsistent(format!("too many stored requests for node {node_id}")));
            }
        }
        Ok(requests)
    }
}

fn session_message(node_id: i32, session: &Session) -> SessionMessage {
    SessionMessage {
        node_id,
        incarnation: session.incarnation,
        completed_below: session.completed_below,
        outcomes: session
            .outcomes
            .iter()
            .map(|(sequence, known)| outcome_message(*sequence, known))
            .collect(),
    }
}

fn outcome_message(sequence: u64, known: &RememberedRequest) -> OutcomeMessage {
    let outputs = known.outputs.iter().map(|(position, output)| {
        let mut message = OutputMessage { position: to_u32(*position), ..OutputMessage::default() };
        match output {
            CommandOutput::Done => {}
            CommandOutput::BrokerRegistered { epoch } => message.broker_epoch = Some(epoch.get()),
            CommandOutput::ProducerIdsAllocated { first, count } => {
                message.first_producer_id = Some(first.get());
                message.producer_id_count = *count;
            }
        }
        message
    });
    OutcomeMessage {
        sequence,
        index: known.index.get(),
        command_count: to_u32(known.command_count),
        outputs: outputs.collect(),
        rejection: known.rejection.as_ref().map(|rejection| RejectionMessage {
            command_position: to_u32(rejection.command_position),
            error_code: i32::from(rejection.error_code.code()),
            reason: rejection.reason.clone(),
        }),
    }
}

fn session_from(message: SessionMessage) -> Result<(i32, Session), SnapshotError> {
    let mut outcomes = RedBlackTreeMapSync::new_sync();
    for outcome in message.outcomes {
        let sequence = outcome.sequence;
        outcomes.insert_mut(sequence, Arc::new(outcome_from(outcome)?));
    }
    let SessionMessage { node_id, incarnation, completed_below, .. } = message;
    Ok((node_id, Session { incarnation, completed_below, outcomes }))
}

fn outcome_from(message: OutcomeMessage) -> Result<RememberedRequest, SnapshotError> {
    let command_count = message.command_count as usize;
    if COMMANDS_PER_BATCH_MAX < command_count {
        return Err(inconsistent(format!("a stored request has too many commands ({command_count})")));
    }
    let outputs = message.outputs.into_iter().map(|output| {
        let value = match (output.broker_epoch, output.first_producer_id) {
            (Some(epoch), _) => CommandOutput::BrokerRegistered { epoch: BrokerEpoch(epoch) },
            (None, Some(first)) => CommandOutput::ProducerIdsAllocated {
                first: ProducerId(first),
                count: output.producer_id_count,
            },
            (None, None) => CommandOutput::Done,
        };
        (output.position as usize, value)
    });
    let rejection = message.rejection.map(|rejection| Rejection {
        command_position: rejection.command_position as usize,
        // A code that only a newer build knows must still be an error.
        error_code: i16::try_from(rejection.error_code)
            .ok()
            .and_then(ErrorCode::from_code)
            .unwrap_or(ErrorCode::UnknownServerError),
        reason: rejection.reason,
    });
    Ok(RememberedRequest {
        index: LogIndex(message.index),
        command_count,
        outputs: outputs.collect(),
        rejection,
    })
}

/// Batches hold at most `COMMANDS_PER_BATCH_MAX` commands, so this loses nothing.
fn to_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
