//! Queries all transaction coordinators for the producers that have an active transaction.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_coordinator::{Coordinator as _, TransactionCoordinator};
use chronik_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse};
use chronik_types::{ErrorCode, NodeId, Now, ProducerId};
use parking_lot::Mutex;

use crate::peer::PeerChannel;

use super::Transactions;
use super::hanging::{ActiveProducers, ActiveProducersCallback};

/// The `ListTransactions` version used between brokers.
const VERSION: i16 = 0;
/// The states in which a transaction may still be open in a partition.
const ACTIVE_STATES: [&str; 3] = ["Ongoing", "PrepareCommit", "PrepareAbort"];

/// The responses so far. `known` becomes `None` if any query fails.
struct Gathered {
    missing: BTreeSet<NodeId>,
    known: Option<BTreeSet<ProducerId>>,
    done: Option<ActiveProducersCallback>,
}

impl ActiveProducers for Transactions {
    fn timeout_ms_max(&self) -> u64 {
        u64::try_from(self.shards.config().transaction_max_timeout_ms).unwrap_or(0)
    }

    fn query(&self, now: Now, producers: BTreeSet<ProducerId>, done: ActiveProducersCallback) {
        let cluster = &self.partitions.cluster;
        let image = cluster.metadata.image();
        let topic = image.topic(TransactionCoordinator::TOPIC);
        let leaders: Option<BTreeSet<NodeId>> = topic
            .into_iter()
            .flat_map(|topic| topic.partitions())
            .map(|(_, partition)| cluster.known_leader(partition))
            .collect();
        let Some(leaders) = leaders else {
            done(now, None);
            return;
        };
        if leaders.is_empty() {
            // The transaction state topic does not exist, so there was never a coordinator.
            done(now, Some(BTreeSet::new()));
            return;
        }
        let request = ListTransactionsRequest {
            state_filters: ACTIVE_STATES.map(str::to_owned).to_vec(),
            producer_id_filters: producers.into_iter().map(ProducerId::get).collect(),
            ..Default::default()
        };
        let gathered = Arc::new(Mutex::new(Gathered {
            missing: leaders.clone(),
            known: Some(BTreeSet::new()),
            done: Some(done),
        }));
        for leader in leaders {
            if leader == cluster.node_id() {
                add_response(&gathered, now, leader, Some(self.list(now, &request)));
                continue;
            }
            let gathered = Arc::clone(&gathered);
            self.peers.send(leader, PeerChannel::SlowMarkers, &request, VERSION, move |now, response| {
                add_response(&gathered, now, leader, response);
            });
        }
    }
}

/// Adds one broker's response. The last one completes the query.
fn add_response(
    gathered: &Mutex<Gathered>,
    now: Now,
    from: NodeId,
    response: Option<ListTransactionsResponse>,
) {
    let response = response.filter(|response| response.error_code == ErrorCode::None.code());
    let (done, known) = {
        let mut gathered = gathered.lock();
        gathered.missing.remove(&from);
        match (&mut gathered.known, response) {
            (Some(known), Some(response)) => {
                known.extend(response.transaction_states.iter().map(|state| ProducerId(state.producer_id)));
            }
            (known, _) => *known = None,
        }
        if !gathered.missing.is_empty() {
            return;
        }
        (gathered.done.take(), gathered.known.take())
    };
    if let Some(done) = done {
        done(now, known);
    }
}
