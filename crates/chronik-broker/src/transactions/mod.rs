//! The transaction coordinator, and its communication with partition leaders.
//!
//! [`TransactionCoordinator`] implements the protocol, and the `coordination` module runs it. This module routes
//! requests to the right shard, and connects coordinators with partitions:
//!
//! - `verification` asks the coordinator whether a batch may open its transaction in a partition.
//! - `markers` sends a coordinator's commit and abort markers, and `receiver` writes them on each partition leader.
//! - `hanging` aborts open transactions that no coordinator knows, using `active_producers` to query the coordinators.

mod active_producers;
pub(crate) mod hanging;
mod markers;
pub(crate) mod receiver;
mod reply;
mod verification;

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_coordinator::{
    Effects, ExternalAction, RequestContext as CoordinatorContext, TransactionConfig, TransactionCoordinator,
    TransactionFilter, TransactionResponse, TransactionStateName,
};
use chronik_metadata::Delta;
use chronik_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse};
use chronik_regex::WholePattern;
use chronik_types::{ErrorCode, Now, ProducerId};

use crate::connection::ConnectionId;
use crate::context::RequestContext;
use crate::coordination::{ActionRunner, ResponseCallback, Shard, Shards, coordinator_context};
use crate::partitions::Partitions;
use crate::peer::requests::Peers;
use crate::producer_ids::ProducerIds;

use markers::MarkerSender;
use receiver::MarkerReceiver;
use verification::Verifier;
pub(crate) use verification::{Coordinators, VerificationCallback, VerificationRequest};

/// One partition of `__transaction_state` that this broker leads.
pub(crate) type TransactionShard = Shard<TransactionCoordinator>;

/// This broker's transaction coordinators, and its client for those on other brokers.
pub struct Transactions {
    partitions: Arc<Partitions>,
    /// The shards of `__transaction_state`.
    shards: Shards<TransactionCoordinator>,
    markers: Arc<MarkerSender>,
    verifier: Arc<Verifier>,
    peers: Arc<Peers>,
}

/// Runs the external actions of transaction coordinators.
struct Runner {
    producer_ids: Arc<ProducerIds>,
    partitions: Arc<Partitions>,
    markers: Arc<MarkerSender>,
}

impl ActionRunner<TransactionCoordinator> for Runner {
    fn run(&self, now: Now, shard: &Arc<TransactionShard>, action: ExternalAction) {
        match action {
            ExternalAction::ProducerId { ticket } => {
                let shard = Arc::clone(shard);
                self.producer_ids.allocate(Box::new(move |allocated| {
                    shard.notify(|coordinator, now| coordinator.producer_id(now, ticket, allocated));
                }));
            }
            ExternalAction::Markers(markers) => self.markers.write(now, shard, markers),
            ExternalAction::CloseConnection(connection) => {
                self.partitions.cluster.end_connection(ConnectionId(connection));
            }
        }
    }
}

impl Transactions {
    /// Creates the component, with no shards yet.
    pub(crate) fn new(
        partitions: &Arc<Partitions>,
        producer_ids: &Arc<ProducerIds>,
        receiver: &Arc<MarkerReceiver>,
        peers: Arc<Peers>,
    ) -> Arc<Self> {
        let broker = &partitions.cluster.config;
        let config = TransactionConfig {
            settings: Arc::clone(&broker.settings),
            id_limit: Arc::clone(&broker.transactional_id_limit),
        };
        let markers = MarkerSender::new(&partitions.cluster, Arc::clone(receiver), Arc::clone(&peers));
        let runner = Runner {
            producer_ids: Arc::clone(producer_ids),
            partitions: Arc::clone(partitions),
            markers: Arc::clone(&markers),
        };
        Arc::new(Self {
            partitions: Arc::clone(partitions),
            shards: Shards::new(Arc::downgrade(partitions), config, Arc::new(runner)),
            markers,
            verifier: Verifier::new(partitions, Arc::clone(&peers)),
            peers,
        })
    }

    /// Applies a metadata change.
    pub(crate) fn apply(&self, delta: &Delta) {
        self.shards.apply(&self.partitions, delta);
        if !delta.partitions_changed.is_empty() || !delta.topics_deleted.is_empty() {
            self.markers.follow_image();
        }
    }

    /// Unloads the transactions that may have a new coordinator now that the quorum lease has expired.
    pub(crate) fn on_lease_lost(&self, now: Now) {
        self.shards.on_lease_lost(now, &self.partitions);
    }

    /// Starts loading all shards that this broker leads, so that transactions time out and interrupted commits and
    /// aborts resume without waiting for a request.
    pub fn load(&self, now: Now) {
        let shard_count = self.shards.all_led(&self.partitions, now).len();
        tracing::debug!(shard_count, "coordinating transactions");
    }

    /// Returns the shard of a transactional id. If this broker is not the coordinator, returns a placeholder that fails
    /// every request with `NOT_COORDINATOR`.
    pub(crate) fn shard_of(&self, now: Now, transactional_id: &str) -> Arc<TransactionShard> {
        self.shards.coordinating(&self.partitions, now, transactional_id)
    }

    /// Passes a request to its transactional id's shard. The response is sent at once or later, and dropped if the
    /// client disconnects first.
    pub(crate) fn run(
        &self,
        context: RequestContext,
        transactional_id: &str,
        run: impl FnOnce(&mut TransactionCoordinator, Now, &CoordinatorContext) -> Effects<TransactionResponse>,
    ) {
        let shard = self.shard_of(context.now, transactional_id);
        let caller = coordinator_context(&self.partitions.cluster, &context);
        let connection = Arc::clone(&context.connection);
        let respond: ResponseCallback<TransactionResponse> =
            Box::new(move |response| reply::send(context, response));
        shard.submit(caller.request_id, Some(&connection), respond, |coordinator, now| {
            run(coordinator, now, &caller)
        });
    }

    /// Lists this broker's transactional ids that match the request's filters.
    pub(crate) fn list(&self, now: Now, request: &ListTransactionsRequest) -> ListTransactionsResponse {
        let refuse = |error: ErrorCode| ListTransactionsResponse {
            error_code: error.code(),
            ..ListTransactionsResponse::default()
        };
        if Shards::<TransactionCoordinator>::may_be_deposed(&self.partitions) {
            // An empty list would look like a cluster without transactions.
            return refuse(ErrorCode::CoordinatorNotAvailable);
        }
        let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
        let pattern = match pattern.map(WholePattern::new).transpose() {
            Ok(pattern) => pattern,
            Err(error) => {
                tracing::debug!("invalid transactional id pattern: {error}");
                return refuse(ErrorCode::InvalidRegularExpression);
            }
        };
        let mut response = ListTransactionsResponse::default();
        let mut states = BTreeSet::new();
        for name in &request.state_filters {
            match TransactionStateName::parse(name) {
                Some(state) => _ = states.insert(state),
                None => response.unknown_state_filters.push(name.clone()),
            }
        }
        let filter = TransactionFilter {
            // A filter with only unknown states matches nothing.
            states: (!request.state_filters.is_empty()).then_some(states),
            producer_ids: request.producer_id_filters.iter().copied().map(ProducerId).collect(),
            duration_ms: request.duration_filter,
            matches: &|id| pattern.as_ref().is_none_or(|pattern| pattern.is_match(id)),
        };
        for shard in self.shards.all_led(&self.partitions, now) {
            match shard.read(now, |coordinator| coordinator.list_transactions(now, &filter)) {
                Ok(transactions) => response.transaction_states.extend(transactions),
                // Like Kafka, return an error instead of a partial list.
                Err(error) => return refuse(error),
            }
        }
        response
    }
}

impl Coordinators for Transactions {
    fn verify(&self, now: Now, request: VerificationRequest, done: VerificationCallback) {
        self.verifier.verify(now, &self.shards, request, done);
    }
}
