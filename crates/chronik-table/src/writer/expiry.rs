//! Decides which snapshots, schemas and earlier versions a new version retains.

use super::Publication;
use crate::format::{FormerVersion, Metadata, Pin, metadata_name};

/// Above this number, older snapshots are thinned out. Their files stay until the oldest snapshot is a later one.
const SNAPSHOTS_MAX: usize = 256;
/// Above this number of former schemas, the snapshots of the older ones are thinned out too.
const SCHEMAS_MAX: usize = 32;
/// The number of earlier metadata files that are retained, besides pinned ones.
const LOG_MAX: usize = 90;
const PINS_MAX: usize = 32;
const PIN_RETENTION_MS: u64 = 7 * 86_400_000;

/// The rules of one step.
#[derive(Clone, Copy, Default)]
pub(super) struct Expiry {
    pub(super) retention_ms: u64,
    pub(super) publication: Publication,
    /// The last version that this writer has not committed itself. Another node may have published any up to it.
    pub(super) inherited: u64,
}

pub(super) fn is_older(time_ms: i64, age_ms: u64, now_ms: i64) -> bool {
    time_ms.saturating_add_unsigned(age_ms) < now_ms
}

impl Expiry {
    /// Copies a version as the basis of the next one.
    pub(super) fn supersede(self, former: &Metadata, now_ms: i64) -> Metadata {
        let (mut next, version) = (former.clone(), former.state.version);
        next.updated_ms = now_ms.max(former.updated_ms.saturating_add(1));
        // The basis of a new table has no time, because it is not stored.
        if former.updated_ms != 0 {
            let metadata_file = format!("{}/{}", former.location, metadata_name(version));
            next.log.push(FormerVersion { timestamp_ms: former.updated_ms, metadata_file });
            let pin = Pin { version, since_ms: now_ms, is_sent: false };
            next.state.pins.extend(self.publication.is_enabled.then_some(pin));
        }
        next
    }

    fn pins(self, metadata: &Metadata, now_ms: i64) -> Vec<Pin> {
        let (Publication { confirmed, pending, .. }, mut pins) =
            (self.publication, metadata.state.pins.clone());
        pins.retain_mut(|pin| {
            pin.is_sent |= [confirmed, pending].contains(&Some(pin.version));
            // If the outcome of this commit stays unknown, the node publishes the version before it.
            let is_last = pin.version == metadata.state.version.saturating_sub(1);
            (pin.is_sent || pin.version <= self.inherited || is_last)
                && confirmed <= Some(pin.version)
                && !is_older(pin.since_ms, PIN_RETENTION_MS, now_ms)
        });
        while pins.len() > PINS_MAX {
            // In a long outage, the catalog still has one of the first.
            pins.remove(PINS_MAX / 2);
        }
        pins
    }

    /// The number of snapshots that a commit would expire.
    pub(super) fn expired_count(self, metadata: &Metadata, now_ms: i64) -> usize {
        let pinned = self.pins(metadata, now_ms).first().map_or(u64::MAX, |it| it.version);
        let successors = metadata.snapshots.iter().skip(1);
        successors
            .take_while(|it| {
                it.sequence_number <= pinned && is_older(it.timestamp_ms, self.retention_ms, now_ms)
            })
            .count()
    }

    pub(super) fn apply(self, metadata: &mut Metadata, now_ms: i64) {
        let expired_count = self.expired_count(metadata, now_ms);
        metadata.state.pins = self.pins(metadata, now_ms);
        let Metadata { snapshots, former_schemas, log, state, .. } = metadata;
        snapshots.drain(..expired_count);

        let current_at = |pin: &Pin| snapshots.iter().rfind(|it| it.sequence_number <= pin.version);
        let needed =
            state.pins.iter().filter_map(current_at).chain(snapshots.first()).chain(snapshots.last());
        let needed: Vec<_> = needed.map(|it| it.sequence_number).collect();
        if let Some(excess) = former_schemas.keys().nth_back(SCHEMAS_MAX) {
            snapshots.retain(|it| it.schema_id > *excess || needed.contains(&it.sequence_number));
        }
        if snapshots.len() > SNAPSHOTS_MAX {
            let gap_ms =
                |index: &usize| snapshots[index + 1].timestamp_ms.abs_diff(snapshots[index - 1].timestamp_ms);
            let older =
                (1..SNAPSHOTS_MAX / 2).filter(|index| !needed.contains(&snapshots[*index].sequence_number));
            if let Some(index) = older.min_by_key(gap_ms) {
                snapshots.remove(index);
            }
        }
        former_schemas.retain(|id, _| snapshots.iter().any(|it| it.schema_id == *id));

        // A version is superseded no later than its current snapshot, so it is also deleted first.
        let expired =
            log.iter().skip(1).take_while(|it| is_older(it.timestamp_ms, self.retention_ms, now_ms));
        log.drain(..expired.count().max(log.len().saturating_sub(LOG_MAX)));
    }
}
