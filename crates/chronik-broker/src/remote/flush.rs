//! Uploads everything that this broker leads, ahead of its time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_types::{MonotonicMs, Offset};

use super::Remote;
use super::backlog::{Backlog, Position};
use crate::partition::Partition;

/// Counts a flush until it is dropped.
struct Flushing<'a>(&'a AtomicUsize);

impl Drop for Flushing<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Remote {
    /// Uploads the records that the partitions of this broker have now, and commits their start offsets. Returns a line
    /// for each partition that lacks some at the deadline. Topics without a backup are ignored.
    pub(crate) async fn upload_all(&self, deadline: MonotonicMs) -> Vec<String> {
        self.flush_count.fetch_add(1, Ordering::AcqRel);
        let _flushing = Flushing(&self.flush_count);
        self.schedule.lock().visit_all();
        let image = self.cluster.metadata.image();
        let open = self.led_partitions(&image).into_iter().filter_map(|key| self.partition(&image, key));
        let mut left: Vec<_> = open.map(|partition| (partition.log().log_end_offset(), partition)).collect();
        loop {
            let mut causes = Vec::new();
            let mut may_finish = false;
            left.retain(|(end, partition)| {
                let Some((cause, is_final)) = self.why_incomplete(partition, *end) else { return false };
                causes.push(cause);
                may_finish |= !is_final;
                true
            });
            if !may_finish || deadline <= self.now().monotonic {
                return causes;
            }
            self.cluster.sleep_ms(self.tick_ms()).await;
        }
    }

    /// Why the bucket may lack records of a partition below `end`, and whether waiting cannot help.
    fn why_incomplete(&self, partition: &Arc<Partition>, end: Offset) -> Option<(String, bool)> {
        let (key, not_uploaded) = (partition.key(), self.why_not_uploaded(partition, end));
        let audits = self.audits.lock();
        let (cause, is_final) = match audits.damage(key) {
            _ if audits.is_requested(key) => {
                not_uploaded.unwrap_or(("is still being checked for lost objects", false))
            }
            Some(damage) => return Some((damage.message.clone(), true)),
            None => not_uploaded?,
        };
        Some((format!("{}-{} {cause}", partition.topic, partition.index), is_final))
    }

    /// Why a partition is not uploaded up to `end`, and whether waiting cannot help.
    fn why_not_uploaded(&self, partition: &Arc<Partition>, end: Offset) -> Option<(&'static str, bool)> {
        let (image, head, log) = (self.cluster.metadata.image(), self.head(partition.key()), partition.log());
        let settings = self.settings(&image, &partition.topic);
        if !settings.keeps_objects() || image.topic_by_id(partition.topic_id).is_none() {
            return None;
        }
        let backlog = Backlog::of(self.now(), log, head.end_offset(), &mut Position::default());
        let first = backlog.segments.first().map(|first| first.base_offset.max(backlog.from));
        let has_start = head.is_tiered || log.log_start_offset().get() <= head.start_offset;
        match first.filter(|first| *first < end) {
            None if has_start => None,
            _ if !partition.role().is_leading() => Some(("has changed its leader", true)),
            Some(_) if settings.is_copy_disabled => Some(("has remote.log.copy.disable=true", true)),
            Some(first) if log.first_unstable_offset().is_some_and(|open| open <= first) => {
                Some(("has an open transaction", false))
            }
            Some(first) if partition.high_watermark() <= first => {
                Some(("has records that are not replicated", false))
            }
            Some(_) | None => Some(("is still being uploaded", false)),
        }
    }
}
