//! Decides which snapshots, schemas and earlier versions a new version retains.

use std::collections::BTreeSet;

use super::Publication;
use crate::columns::Field;
use crate::format::{FormerVersion, Metadata, Pin, Snapshot, metadata_name};

/// The number of snapshots that readers see. A week has 2,016 default intervals, each with up to three commits.
pub(crate) const SNAPSHOTS_MAX: usize = 6_144;
/// The number of fields in the former schemas of those snapshots.
const FORMER_FIELDS_MAX: usize = 128_000;
/// Above this number, hidden snapshots are thinned out. Their files stay until the oldest snapshot is a later one.
const HIDDEN_MAX: usize = 64;
/// The number of earlier metadata files that are retained, besides pinned ones. Another catalog deletes those beyond 100.
const LOG_MAX: usize = 90;
/// Fewer are retained if they have more than this many snapshots together.
const LOG_SNAPSHOTS_MAX: usize = 10 * SNAPSHOTS_MAX;
const PINS_MAX: usize = 32;
const PIN_RETENTION_MS: u64 = 7 * 86_400_000;

/// The rules of one step.
#[derive(Clone, Copy, Default)]
pub(super) struct Expiry {
    pub(super) retention_ms: u64,
    pub(super) publication: Publication,
    /// Whether the snapshots beyond the limits become hidden. Otherwise, they expire.
    pub(super) hides: bool,
    /// The last version that this writer has not committed itself. Another node may have published any up to it.
    pub(super) inherited: u64,
    /// The writer's version when this step began. If the step is cancelled, the node may publish any from then on.
    pub(super) began_with: u64,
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
            let is_recent = self.began_with.min(metadata.state.version.saturating_sub(1)) <= pin.version;
            (pin.is_sent || pin.version <= self.inherited || is_recent)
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
        let excess_count = if self.hides { 0 } else { excess_count(metadata) };
        let successors = metadata.snapshots.iter().enumerate().skip(1);
        successors
            .take_while(|(index, it)| {
                it.sequence_number <= pinned
                    && (*index <= excess_count || is_older(it.timestamp_ms, self.retention_ms, now_ms))
            })
            .count()
    }

    pub(super) fn apply(self, metadata: &mut Metadata, now_ms: i64) {
        let expired_count = self.expired_count(metadata, now_ms);
        metadata.state.pins = self.pins(metadata, now_ms);
        metadata.snapshots.drain(..expired_count);
        metadata.hidden_count = metadata.hidden_count.saturating_sub(expired_count);
        if self.hides {
            let first_listed = excess_count(metadata).max(Snapshot::connected_from(&metadata.snapshots));
            metadata.hidden_count = metadata.hidden_count.max(first_listed);
            thin_out_hidden(metadata);
        }
        let Metadata { snapshots, hidden_count, former_schemas, log, .. } = metadata;
        let used: BTreeSet<_> = snapshots[*hidden_count..].iter().map(|it| it.schema_id).collect();
        former_schemas.retain(|id, _| used.contains(id));

        // A version is superseded no later than its current snapshot, so it is also deleted first.
        let expired =
            log.iter().skip(1).take_while(|it| is_older(it.timestamp_ms, self.retention_ms, now_ms));
        let count_max = LOG_MAX.min(LOG_SNAPSHOTS_MAX / snapshots.len().clamp(1, SNAPSHOTS_MAX));
        log.drain(..expired.count().max(log.len().saturating_sub(count_max)));
    }
}

/// The number of the oldest snapshots that exceed the limits.
fn excess_count(metadata: &Metadata) -> usize {
    let mut field_count = 0;
    let too_old = metadata.former_schemas.iter().rev().find(|(_, fields)| {
        field_count += fields.iter().map(Field::count).sum::<usize>();
        FORMER_FIELDS_MAX < field_count
    });
    let former = metadata.snapshots.split_last().map_or(&[][..], |it| it.1);
    let with_old_schemas = too_old.map_or(0, |(id, _)| former.partition_point(|it| it.schema_id <= *id));
    with_old_schemas.max(metadata.snapshots.len().saturating_sub(SNAPSHOTS_MAX))
}

/// Keeps the oldest snapshot, the pinned ones, and others at even distances.
fn thin_out_hidden(metadata: &mut Metadata) {
    let Metadata { snapshots, hidden_count, state, .. } = metadata;
    while HIDDEN_MAX < *hidden_count {
        let is_pinned = |index: &usize| {
            let versions = snapshots[*index].sequence_number..snapshots[index + 1].sequence_number;
            state.pins.iter().any(|pin| versions.contains(&pin.version))
        };
        let gap_ms =
            |index: &usize| snapshots[index + 1].timestamp_ms.abs_diff(snapshots[index - 1].timestamp_ms);
        let Some(index) = (1..*hidden_count).filter(|it| !is_pinned(it)).min_by_key(gap_ms) else { return };
        snapshots.remove(index);
        *hidden_count -= 1;
    }
}
