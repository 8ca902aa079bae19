//! Transactions, where partitions and those who coordinate transactions meet.
//!
//! The rules of transactional ids are those of [`TransactionCoordinator`], and `coordination` runs it; here the requests and their
//! answers find the way to it and back, and it finds the way to partitions:
//!
//! - A partition asks before a batch opens a transaction in it (`admission`), by way of `verifier` where another broker coordinates.
//! - A coordinator tells partitions how a transaction ends (`markers`); each broker takes that in by its `receiver`.
//! - What stays open without a coordinator that knows of it is aborted in the end (`orphans`).

mod active_producers;
pub(crate) mod admission;
pub(crate) mod hanging;
mod markers;
pub(crate) mod peers;
pub(crate) mod receiver;
mod reply;
mod verification;

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_coordinator::{
    Effects, Errand, RequestContext as CoordinatorContext, TransactionConfig, TransactionCoordinator,
    TransactionFilter, TransactionResponse, TransactionStateName,
};
use chronik_metadata::Delta;
use chronik_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse};
use chronik_types::{ErrorCode, Now, ProducerId};

use crate::connection::ConnectionId;
use crate::context::RequestContext;
use crate::coordination::{ActionRunner, ResponseCallback, Shard, Shards, coordinator_context};
use crate::partitions::Partitions;
use crate::producer_ids::ProducerIds;

use admission::{Coordinators, VerificationCallback, VerificationRequest};
use markers::MarkerSender;
use peers::Peers;
use receiver::MarkerReceiver;
use verification::Verifier;

/// One partition of `__transaction_state` that this broker leads.
pub(crate) type TransactionShard = Shard<TransactionCoordinator>;

/// The transactions that this broker coordinates, and its way to those that others do.
pub struct Transactions {
    partitions: Arc<Partitions>,
    /// Those of `__transaction_state`.
    shards: Shards<TransactionCoordinator>,
    markers: Arc<MarkerSender>,
    verifier: Arc<Verifier>,
    peers: Arc<Peers>,
}

/// Does what coordinators of transactions ask for beside their log.
struct Runner {
    producer_ids: Arc<ProducerIds>,
    partitions: Arc<Partitions>,
    markers: Arc<MarkerSender>,
}

impl ActionRunner<TransactionCoordinator> for Runner {
    fn run(&self, now: Now, shard: &Arc<TransactionShard>, action: Errand) {
        match action {
            Errand::ProducerId { ticket } => {
                let (shard, cluster) = (Arc::clone(shard), Arc::clone(&self.partitions.cluster));
                self.producer_ids.allocate(Box::new(move |allocated| {
                    let now = cluster.clock.now();
                    shard.notify(now, |coordinator| coordinator.producer_id(now, ticket, allocated));
                }));
            }
            Errand::Markers(markers) => self.markers.write(now, shard, markers),
            Errand::EndConnection(connection) => {
                self.partitions.cluster.end_connection(ConnectionId(connection));
            }
        }
    }
}

impl Transactions {
    /// No transactions, with the settings that the broker has started with.
    pub(crate) fn new(
        partitions: &Arc<Partitions>,
        producer_ids: &Arc<ProducerIds>,
        receiver: &Arc<MarkerReceiver>,
        peers: Arc<Peers>,
        config: TransactionConfig,
    ) -> Arc<Self> {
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

    /// Follows a change of the image.
    pub(crate) fn apply(&self, delta: &Delta) {
        self.shards.apply(&self.partitions, delta);
        if !delta.partitions_changed.is_empty() || !delta.topics_deleted.is_empty() {
            self.markers.follow_image();
        }
    }

    /// Sends away the producers whose transactions another broker may coordinate by now, since this one has no contact with the
    /// cluster.
    pub(crate) fn on_lease_lost(&self, now: Now) {
        self.shards.on_lease_lost(now, &self.partitions.cluster.metadata.image());
    }

    /// Begins to load every shard that this broker leads, so that transactions time out, and those that were ending go on with it,
    /// without a request.
    pub fn load(&self, now: Now) {
        let shard_count = self.shards.all_led(&self.partitions, now).len();
        tracing::debug!(shard_count, "coordinating transactions");
    }

    /// The shard of a transactional id. Where this broker does not coordinate the id it is one that refuses everything with
    /// `NOT_COORDINATOR`.
    pub(crate) fn shard_of(&self, now: Now, transactional_id: &str) -> Arc<TransactionShard> {
        self.shards.coordinating(&self.partitions, now, transactional_id)
    }

    /// Hands a request to its id's shard. The answer comes at once or later, in the form of the request's version; it is dropped if
    /// the client goes first.
    pub(crate) fn run(
        &self,
        context: RequestContext,
        transactional_id: &str,
        run: impl FnOnce(&mut TransactionCoordinator, Now, &CoordinatorContext) -> Effects<TransactionResponse>,
    ) {
        let shard = self.shard_of(context.now, transactional_id);
        let caller = coordinator_context(&self.partitions.cluster, &context);
        let (now, connection) = (context.now, Arc::clone(&context.connection));
        let respond: ResponseCallback<TransactionResponse> =
            Box::new(move |response| reply::send(context, response));
        shard.submit(now, caller.request_id, Some(&connection), respond, |coordinator| {
            // The request may have waited for the shard while that waited for its disk.
            run(coordinator, self.partitions.cluster.clock.now(), &caller)
        });
    }

    /// The ids that this broker coordinates and a request asks for.
    pub(crate) fn list(&self, now: Now, request: &ListTransactionsRequest) -> ListTransactionsResponse {
        let refuse = |error: ErrorCode| ListTransactionsResponse {
            error_code: error.code(),
            ..ListTransactionsResponse::default()
        };
        if Shards::<TransactionCoordinator>::may_be_deposed(&self.partitions) {
            // Nothing would pass for a cluster without transactions.
            return refuse(ErrorCode::CoordinatorNotAvailable);
        }
        let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
        // The whole id has to match, as on Kafka.
        let pattern = match pattern.map(|pattern| regex::Regex::new(&format!("^(?:{pattern})$"))).transpose()
        {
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
            // Who asks for states that there are not is given none.
            states: (!request.state_filters.is_empty()).then_some(states),
            producer_ids: request.producer_id_filters.iter().copied().map(ProducerId).collect(),
            duration_ms: request.duration_filter,
            matches: &|id| pattern.as_ref().is_none_or(|pattern| pattern.is_match(id)),
        };
        for shard in self.shards.all_led(&self.partitions, now) {
            match shard.read(now, |coordinator| coordinator.list_transactions(now, &filter)) {
                Ok(transactions) => response.transaction_states.extend(transactions),
                // A list that lacks a shard's ids says so, and gives no others, as Kafka's.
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
