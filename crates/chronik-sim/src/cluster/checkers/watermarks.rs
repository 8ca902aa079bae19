//! C7: within a leader epoch, the high watermark, the last stable offset and the log start offset never decrease.

use chronik_types::LeaderEpoch;

use super::{Checkers, PartitionKey, Rule};

impl Checkers {
    /// Checks that the last stable offset in fetch responses never decreases within a leader epoch.
    pub(in crate::cluster) fn stable_offset(
        &mut self,
        partition: i32,
        epoch: LeaderEpoch,
        offset: i64,
    ) -> Result<(), String> {
        let known = self.stable_offsets.insert((partition, epoch), offset).unwrap_or(offset);
        if offset < known {
            return Err(format!(
                "in leader epoch {epoch} the last stable offset decreased from {known} to {offset}"
            ));
        }
        Ok(())
    }

    /// Checks the offsets in a leader's fetch response. Each consumer is checked separately, because responses to
    /// different consumers may be reordered.
    pub(in crate::cluster) fn watermark(
        &mut self,
        reader: u64,
        key: PartitionKey,
        epoch: LeaderEpoch,
        high_watermark: i64,
        log_start_offset: i64,
    ) {
        let known = self.watermarks.entry((reader, key, epoch)).or_insert((high_watermark, log_start_offset));
        let (known_watermark, known_start) = *known;
        *known = (known_watermark.max(high_watermark), known_start.max(log_start_offset));
        if high_watermark < known_watermark {
            let text = format!(
                "{key} in leader epoch {epoch}: the high watermark decreased from {known_watermark} to {high_watermark}"
            );
            self.report(Rule::Watermarks, text);
        }
        if log_start_offset < known_start {
            let text = format!(
                "{key} in leader epoch {epoch}: the log start offset decreased from {known_start} to {log_start_offset}"
            );
            self.report(Rule::Watermarks, text);
        }
    }
}
