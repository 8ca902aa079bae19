//! Lists, describes and terminates transactions through their coordinators.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::describe_transactions_response::TransactionState;
use chronik_protocol::messages::{
    DescribeTransactionsRequest, FindCoordinatorRequest, InitProducerIdRequest, ListTransactionsRequest,
};
use chronik_types::{ErrorCode, TimestampMs};
use serde::Serialize;

use crate::changes::RETRY_BACKOFF;
use crate::coordinators::ask_coordinators;
use crate::error::{AdminError, reason, to_error};
use crate::layout::Layout;
use crate::time::iso_time;

/// The topic whose leaders coordinate the transactions.
const TRANSACTIONS_TOPIC: &str = "__transaction_state";
/// The `FindCoordinator` key type of transactional ids.
const TRANSACTION_KEY: i8 = 1;
/// The maximum number of transactional ids per `DescribeTransactions` request.
const IDS_PER_REQUEST_MAX: usize = 1_000;

/// The state of a transactional id.
#[derive(Clone, Debug, Serialize)]
pub struct Transaction {
    /// The transactional id.
    pub transactional_id: String,
    /// Kafka's name for the state, such as `Ongoing`.
    pub state: String,
    /// The coordinator's node id.
    pub coordinator: i32,
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
    /// The transaction timeout.
    pub timeout_ms: i32,
    /// The start of the open transaction, if there is one.
    pub start_time: Option<String>,
    /// The same time as a timestamp.
    #[serde(skip)]
    pub start: Option<TimestampMs>,
    /// The partitions of the open transaction that have no marker yet.
    pub topics: Vec<TransactionPartitions>,
}

/// A transaction's partitions in one topic.
#[derive(Clone, Debug, Serialize)]
pub struct TransactionPartitions {
    /// The topic.
    pub topic: String,
    /// The partition indexes.
    pub partitions: Vec<i32>,
}

impl Transaction {
    fn read(state: TransactionState, coordinator: i32) -> Self {
        let is_open = state.transaction_state == "Ongoing" || state.transaction_state.starts_with("Prepare");
        let start =
            Some(TimestampMs(state.transaction_start_time_ms)).filter(|start| is_open && start.0 >= 0);
        let topics = state.topics.into_iter().map(|mut topic| {
            topic.partitions.sort_unstable();
            TransactionPartitions { topic: topic.topic, partitions: topic.partitions }
        });
        let mut topics: Vec<_> = topics.collect();
        topics.sort_by(|left, right| left.topic.cmp(&right.topic));
        Self {
            transactional_id: state.transactional_id,
            state: state.transaction_state,
            coordinator,
            producer_id: state.producer_id,
            producer_epoch: state.producer_epoch,
            timeout_ms: state.transaction_timeout_ms,
            start_time: start.and_then(iso_time),
            start,
            topics,
        }
    }
}

/// Returns the transactional ids that the user may describe, sorted. If `producer_ids` is not empty, only theirs are
/// returned. Fails if a possible coordinator does not respond, because the list would be incomplete.
pub fn list_transactions(
    client: &Client,
    producer_ids: &[i64],
    deadline: Deadline,
) -> Result<Vec<Transaction>, AdminError> {
    let request =
        ListTransactionsRequest { producer_id_filters: producer_ids.to_vec(), ..Default::default() };
    let mut transactions = BTreeMap::new();
    for (node, response) in ask_coordinators(client, TRANSACTIONS_TOPIC, &request, deadline) {
        let operation = || format!("cannot list the transactions of node {node}");
        let mut listed = response?;
        while should_retry(operation, listed.error_code, deadline)? {
            listed = client.node(node, &request, deadline)?;
        }
        for batch in listed.transaction_states.chunks(IDS_PER_REQUEST_MAX) {
            let transactional_ids = batch.iter().map(|it| it.transactional_id.clone()).collect();
            let response = client.node(node, &DescribeTransactionsRequest { transactional_ids }, deadline)?;
            for state in response.transaction_states {
                let transaction = match to_error(state.error_code) {
                    None => Transaction::read(state, node),
                    // The id expired after it was listed.
                    Some(ErrorCode::TransactionalIdNotFound) => continue,
                    Some(_) => describe_transaction(client, &state.transactional_id, deadline)?,
                };
                transactions.insert(transaction.transactional_id.clone(), transaction);
            }
        }
    }
    Ok(transactions.into_values().collect())
}

/// Describes one transactional id.
pub fn describe_transaction(
    client: &Client,
    id: &str,
    deadline: Deadline,
) -> Result<Transaction, AdminError> {
    let request = DescribeTransactionsRequest { transactional_ids: vec![id.to_owned()] };
    loop {
        let node = coordinator(client, id, deadline)?;
        let state = client.node(node, &request, deadline)?.transaction_states.pop();
        let Some(state) =
            state.filter(|it| to_error(it.error_code) != Some(ErrorCode::TransactionalIdNotFound))
        else {
            return Err(AdminError::Invalid(format!(
                "transactional id {id} does not exist; run 'chronik transaction list' to see all ids"
            )));
        };
        if !should_retry(|| format!("cannot describe transaction {id}"), state.error_code, deadline)? {
            return Ok(Transaction::read(state, node));
        }
    }
}

/// Aborts the open transaction of a transactional id in all its partitions, and fences its producer.
pub fn terminate_transaction(
    client: &Client,
    transaction: &Transaction,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let id = &transaction.transactional_id;
    let request = InitProducerIdRequest {
        transactional_id: Some(id.clone()),
        transaction_timeout_ms: transaction.timeout_ms,
        ..Default::default()
    };
    loop {
        let response = client.node(coordinator(client, id, deadline)?, &request, deadline)?;
        if !should_retry(|| format!("cannot terminate transaction {id}"), response.error_code, deadline)? {
            return Ok(());
        }
    }
}

/// Fails if the user may not terminate a transaction, and changes nothing.
pub fn validate_termination(
    client: &Client,
    transaction: &Transaction,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let id = &transaction.transactional_id;
    // The API cannot validate, but a coordinator rejects this timeout after the authorization, and before any change.
    let request = InitProducerIdRequest {
        transactional_id: Some(id.clone()),
        transaction_timeout_ms: -1,
        ..Default::default()
    };
    let code = client.node(coordinator(client, id, deadline)?, &request, deadline)?.error_code;
    if to_error(code) == Some(ErrorCode::TransactionalIdAuthorizationFailed) {
        return Err(AdminError::rejected(format!("cannot terminate transaction {id}"), code, None));
    }
    Ok(())
}

fn coordinator(client: &Client, id: &str, deadline: Deadline) -> Result<i32, AdminError> {
    let request =
        FindCoordinatorRequest { key: id.to_owned(), key_type: TRANSACTION_KEY, ..Default::default() };
    loop {
        let response = client.any(&request, deadline)?;
        let operation = || format!("cannot find the coordinator of transaction {id}");
        if !should_retry(operation, response.error_code, deadline)? {
            if !client.nodes().iter().any(|node| node.id == response.node_id) {
                Layout::fetch(client, [""; 0], deadline)?;
            }
            return Ok(response.node_id);
        }
    }
}

/// Returns false on success, and true after a backoff if the error is temporary and time remains.
fn should_retry(operation: impl Fn() -> String, code: i16, deadline: Deadline) -> Result<bool, AdminError> {
    match to_error(code) {
        None => Ok(false),
        Some(error) if error.is_retriable() || error == ErrorCode::ConcurrentTransactions => {
            if deadline.pause(RETRY_BACKOFF) {
                Ok(true)
            } else {
                Err(AdminError::Unavailable { operation: operation(), reason: reason(code, None) })
            }
        }
        Some(_) => Err(AdminError::rejected(operation(), code, None)),
    }
}
