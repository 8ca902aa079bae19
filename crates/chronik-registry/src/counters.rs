//! The next id of each context.
//!
//! A schema's record proves that its id is taken. The value of the NOOP record keeps that proof after the record is
//! removed, and after records may have been lost.

use std::collections::BTreeMap;

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use crate::names::Name;
use crate::record::{Key, to_json};
use crate::{IDS_SKIPPED_PER_LOSS, Losses, Record};

/// The size of the contexts in the NOOP record, in bytes.
const CONTEXT_BYTES_MAX: usize = 128 << 10;
/// The next id of a context that has none left.
const EXHAUSTED: i64 = i32::MAX as i64 + 1;

/// The value of the NOOP record.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CountersValue {
    /// The next id of each context.
    pub next_ids: BTreeMap<String, i64>,
    /// No context assigns a lower id.
    pub first_id: i64,
    /// The log's id, followed by `@` and the copy position unless that is 0.
    log_id: String,
    losses: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Counters {
    next_ids: RedBlackTreeMapSync<Name, i64>,
    /// No context assigns a lower id.
    first_id: i64,
    /// The losses for which ids have been skipped.
    losses: Losses,
}

impl Counters {
    fn next(&self, context: &str) -> i64 {
        self.next_ids.get(context).copied().unwrap_or(1).max(self.first_id)
    }

    /// The id of a context's next schema, unless it has none left.
    pub(crate) fn next_id(&self, context: &str) -> Option<i32> {
        self.next(context).try_into().ok()
    }

    /// The highest id that a context may have assigned.
    pub(crate) fn max_id(&self, context: &str) -> i64 {
        self.next(context) - 1
    }

    /// Marks an id as taken.
    pub(crate) fn take(&mut self, context: &str, id: i32) {
        self.raise(context, i64::from(id) + 1);
    }

    fn raise(&mut self, context: &str, next_id: i64) {
        if self.next(context) < next_id {
            self.next_ids.insert_mut(context.into(), next_id.min(EXHAUSTED));
        }
    }

    /// Replays a NOOP record, which never lowers a counter.
    pub(crate) fn merge(&mut self, value: CountersValue) {
        self.first_id = self.first_id.max(value.first_id.min(EXHAUSTED));
        for (context, next_id) in &value.next_ids {
            self.raise(context, *next_id);
        }
        let mut log_id = value.log_id;
        let suffix = log_id.split_off(log_id.find('@').unwrap_or(log_id.len()));
        let copy_position = suffix.trim_start_matches('@').parse().unwrap_or(0);
        self.losses = Losses { log_id, count: value.losses, copy_position };
    }

    /// The counters after skipping the ids that lost records may have had, unless that has been done.
    pub(crate) fn after(&self, losses: &Losses) -> Option<Self> {
        let known = if self.losses.log_id == losses.log_id { self.losses.count } else { 0 };
        let times = losses.count.saturating_sub(known).max((known != losses.count).into());
        let for_losses = i64::try_from(times).unwrap_or(i64::MAX).saturating_mul(IDS_SKIPPED_PER_LOSS);
        // A promoted mirror has its source's position, which may be the later one.
        let advance = losses.copy_position.saturating_sub(self.losses.copy_position);
        let is_copy = IDS_SKIPPED_PER_LOSS <= losses.copy_position.min(advance.saturating_abs());
        let for_copies = if is_copy { advance.max(IDS_SKIPPED_PER_LOSS) } else { 0 };
        let skipped = for_losses.saturating_add(for_copies);
        if skipped == 0 {
            return None;
        }
        let skip = |id: i64| id.saturating_add(skipped).min(EXHAUSTED);
        Some(Self {
            next_ids: self
                .next_ids
                .keys()
                .map(|context| (context.clone(), skip(self.next(context))))
                .collect(),
            first_id: skip(self.first_id.max(1)),
            losses: losses.clone(),
        })
    }

    /// The NOOP record. If the contexts do not fit, those with the lowest ids share `first_id`.
    pub(crate) fn record(&self) -> Record {
        let mut contexts: Vec<_> =
            self.next_ids.iter().filter(|(_, next_id)| self.first_id < **next_id).collect();
        contexts.sort_by_key(|(_, next_id)| -**next_id);
        let (mut next_ids, mut first_id, mut size_bytes) = (BTreeMap::new(), self.first_id.max(1), 0);
        for (context, next_id) in contexts {
            size_bytes += context.len() + r#""":2147483648,"#.len();
            if CONTEXT_BYTES_MAX < size_bytes {
                first_id = *next_id;
                break;
            }
            next_ids.insert(context.to_string(), *next_id);
        }
        let value = CountersValue {
            next_ids,
            first_id,
            log_id: match self.losses.copy_position {
                0 => self.losses.log_id.clone(),
                position => format!("{}@{position}", self.losses.log_id),
            },
            losses: self.losses.count,
        };
        Record { key: Key::Noop.encode().into(), value: Some(to_json(&value)) }
    }
}
