//! Finds the fields that a source has dropped and added again.
//!
//! Such a field keeps its column, because no schema says whether it is the same: several producers, and schemas that are
//! derived from each document, also omit a field for a while. The table has a warning instead (ADR 115).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// If a field returns this often, the topic's schemas alternate, and a missing field is no change of the source.
const ALTERNATING_RETURNS: u8 = 4;

/// The place of a record in its source's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Moment {
    pub(super) ms: i64,
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// The id of its schema, or 0 if that is embedded.
    pub(super) schema: i32,
}

impl Moment {
    /// Partitions are converted in any order, so only timestamps compare their records.
    const fn precedes(self, other: Self) -> bool {
        if self.partition == other.partition { self.offset < other.offset } else { self.ms < other.ms }
    }

    const fn later(self, other: Self) -> Self {
        if self.precedes(other) { other } else { self }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Presence {
    /// The first record with the field, or its latest return.
    since: Moment,
    last: Moment,
    /// The latest record without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<Moment>,
    returns: u8,
    /// Whether it has returned after a schema that is not known to be an older one.
    was_dropped: bool,
}

impl Presence {
    fn count_return(&mut self) {
        if let Some(missing) = self.missing.take_if(|it| self.since.precedes(*it) && it.precedes(self.last)) {
            self.was_dropped |= missing.schema == 0 || self.since.schema < missing.schema;
            (self.since, self.returns) = (self.last, self.returns.saturating_add(1));
        }
    }
}

/// The fields of a kind of record that one of its schemas has and lacks, each by the id of its first column.
#[derive(Default)]
pub(super) struct Roll {
    pub(super) present: Vec<i32>,
    pub(super) absent: Vec<i32>,
}

/// When records have had and lacked each field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presences(BTreeMap<i32, Presence>);

impl Presences {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes the first or the last of consecutive records with one schema. Its undeclared data may be an absent field.
    pub(super) fn note(&mut self, roll: &Roll, now: Moment, has_extra: bool) {
        // The records that were converted before a field's first one have lacked it.
        let known = roll.present.iter().chain(&roll.absent).filter_map(|id| self.0.get(id));
        let missing = known.map(|it| it.last).reduce(Moment::later);
        for id in &roll.present {
            let first = Presence { since: now, last: now, missing, returns: 0, was_dropped: false };
            let presence = self.0.entry(*id).or_insert(first);
            if presence.returns == 0 && now.precedes(presence.since) {
                presence.since = now;
            }
            presence.last = presence.last.later(now);
            presence.count_return();
        }
        for id in roll.absent.iter().filter(|_| !has_extra) {
            if let Some(presence) = self.0.get_mut(id) {
                presence.missing = Some(presence.missing.map_or(now, |it| it.later(now)));
                presence.count_return();
            }
        }
    }

    /// Whether a newer registered schema has dropped a field, and no record has had it since.
    pub(super) fn is_dropped(&self, id: i32) -> bool {
        let presence = self.0.get(&id).and_then(|it| it.missing.map(|missing| (it.last, missing)));
        presence.is_some_and(|(last, missing)| last.precedes(missing) && last.schema < missing.schema)
    }

    /// The fields that have returned. A database that drops its newest column sends an older schema again, so that counts
    /// too in an upsert table.
    pub(super) fn returned(&self, is_upsert: bool) -> Vec<i32> {
        if self.0.values().any(|it| ALTERNATING_RETURNS <= it.returns) {
            return Vec::new();
        }
        let returned = self.0.iter().filter(|(_, it)| it.was_dropped || is_upsert && 0 < it.returns);
        returned.map(|(id, _)| *id).collect()
    }
}
