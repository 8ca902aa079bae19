//! `ListTransactions` (66), versions 0–2: this shard's transactional ids and their states (KIP-664, KIP-994).

use std::collections::BTreeSet;

use chronik_protocol::messages::list_transactions_response::TransactionState;
use chronik_types::{ErrorCode, Now, ProducerId};

use crate::transactions::coordinator::TransactionCoordinator;
use crate::transactions::transaction::{Status, Transaction};

/// A transaction state in a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionStateName(Option<Status>);

impl TransactionStateName {
    /// The state with this name; `None` if Kafka has no such state.
    pub fn parse(name: &str) -> Option<Self> {
        // These two states exist only in the memory of Kafka's coordinator, so they are valid but match nothing.
        if matches!(name, "Dead" | "PrepareEpochFence") {
            return Some(Self(None));
        }
        (0..=5)
            .filter_map(Status::from_number)
            .find(|status| status.name() == name)
            .map(|status| Self(Some(status)))
    }
}

/// Selects the transactions to list.
pub struct TransactionFilter<'a> {
    /// The states to include; `None` for all.
    pub states: Option<BTreeSet<TransactionStateName>>,
    /// The producers to include; empty for all.
    pub producer_ids: BTreeSet<ProducerId>,
    /// Includes only transactions that started more than this many milliseconds ago; negative for all.
    pub duration_ms: i64,
    /// Whether to include a transactional id.
    pub matches: &'a dyn Fn(&str) -> bool,
}

impl TransactionFilter<'_> {
    fn includes(&self, now: Now, id: &str, transaction: &Transaction) -> bool {
        let age_ms = now.wall.get().saturating_sub(transaction.started.get());
        let name = TransactionStateName(Some(transaction.status));
        self.states.as_ref().is_none_or(|states| states.contains(&name))
            && (self.producer_ids.is_empty() || self.producer_ids.contains(&transaction.producer.id))
            && (self.duration_ms < 0 || self.duration_ms < age_ms)
            && (self.matches)(id)
    }
}

impl TransactionCoordinator {
    /// The transactions that match `filter`, sorted by id.
    pub fn list_transactions(
        &self,
        now: Now,
        filter: &TransactionFilter<'_>,
    ) -> Result<Vec<TransactionState>, ErrorCode> {
        self.check_serving()?;
        let transactions =
            self.entries.iter().filter_map(|(id, entry)| Some((id, entry.transaction.as_ref()?)));
        Ok(transactions
            .filter(|(id, transaction)| filter.includes(now, id, transaction))
            .map(|(id, transaction)| TransactionState {
                transactional_id: id.to_string(),
                producer_id: transaction.producer.id.get(),
                transaction_state: transaction.status.name().to_owned(),
            })
            .collect())
    }
}
