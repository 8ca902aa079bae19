//! Compacts the coordinator's log as the log cleaner may.

use std::collections::BTreeMap;

use chronik_coordinator::Record;

use crate::rng::Rng;

/// Removes the superseded records from a random range of the log.
///
/// The range usually starts at the beginning. Otherwise the result is what a coordinator reads if the cleaner overtakes
/// its load. The latest tombstones may be removed too, but not during a load, which `delete.retention.ms` outlasts.
pub(super) fn compact(log: &[Record], rng: &mut Rng) -> Vec<Record> {
    let end = if rng.chance(50) { log.len() } else { rng.index(log.len() + 1) };
    let start = if rng.chance(70) { 0 } else { rng.index(end + 1) };
    let removes_tombstones = start == 0 && rng.chance(50);
    let mut latest = BTreeMap::new();
    for (at, record) in log[..end].iter().enumerate() {
        latest.insert(&record.key[..], at);
    }
    let is_kept = |(at, record): &(usize, &Record)| {
        let key = &record.key[..];
        let is_expired = removes_tombstones && record.value.is_none();
        !(start..end).contains(at) || latest[key] == *at && !is_expired
    };
    log.iter().enumerate().filter(is_kept).map(|(_, record)| record.clone()).collect()
}
