//! Applies the results of a share partition's calls to its coordinator, and of its writes to the dead-letter queue.

use std::sync::Arc;

use chronik_coordinator::StateResult;
use chronik_share::{NO_START_OFFSET, SharePartition, Version};
use chronik_types::{ErrorCode, Now};

use super::{Activity, DEAD_LETTER_RETRY_MS_MAX, IDLE, RETRY_MS, ShareLeader, Task};
use crate::shares::dead_letters::{DeadLetterError, Outcome};
use crate::shares::read;

impl ShareLeader {
    pub(super) fn loaded(self: &Arc<Self>, now: Now, result: StateResult) {
        let Some(shares) = self.shares.upgrade() else { return };
        let settings = shares.settings(&self.id.group);
        let loaded = result.and_then(|stored| {
            let is_new = stored.start_offset == NO_START_OFFSET;
            let records = if is_new {
                SharePartition::starting_at(read::initial_offset(
                    now,
                    &shares.remote,
                    &self.partition,
                    settings.offset_reset,
                )?)
            } else {
                let mut records = SharePartition::load(&stored, &settings.partition);
                records.resume_delays(
                    now.monotonic,
                    self.partition.leads_since().unwrap_or(now.monotonic),
                    &settings.partition,
                );
                records
            };
            Ok((records, stored.state_epoch, is_new))
        });
        match loaded {
            Ok((records, state_epoch, is_new)) => {
                let mut state = self.state.lock();
                (state.records, state.epoch) = (Some(records), state_epoch);
                (state.awaits_start, state.has_news, state.verified_at) = (is_new, true, now.monotonic);
                state.coordinator.end(now, false);
                drop(state);
                self.advance(now);
            }
            Err(error) => self.failed(now, error),
        }
    }

    pub(super) fn verified(self: &Arc<Self>, now: Now, result: StateResult) {
        let stored = match result {
            Ok(stored) => stored,
            Err(error) => return self.failed(now, error),
        };
        let mut state = self.state.lock();
        state.coordinator.end(now, false);
        state.verified_at = now.monotonic;
        state.has_news |= std::mem::take(&mut state.awaits_verification);
        if (stored.state_epoch, stored.leader_epoch) != (state.epoch, self.leader_epoch.get())
            || stored.start_offset == NO_START_OFFSET
        {
            drop(state);
            return self.retire(now, IDLE);
        }
        drop(state);
        self.advance(now);
    }

    pub(super) fn written(self: &Arc<Self>, now: Now, result: Result<Version, ErrorCode>) {
        let version = match result {
            Ok(version) => version,
            Err(error) => return self.failed(now, error),
        };
        let mut state = self.state.lock();
        state.coordinator.end(now, false);
        state.has_news |= std::mem::take(&mut state.awaits_start);
        state.verified_at = now.monotonic;
        if let Some(records) = &mut state.records {
            records.mark_stored(version);
        }
        drop(state);
        self.advance(now);
    }

    /// Handles a failed call to the coordinator. Changes stay applied and are written again, but the acknowledgements
    /// that wait for them fail.
    pub(super) fn failed(self: &Arc<Self>, now: Now, error: ErrorCode) {
        let mut state = self.state.lock();
        let is_first = state.coordinator.end(now, true);
        let is_loaded = state.records.is_some();
        let permanent = if matches!(error, ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch) {
            Some(ErrorCode::NotLeaderOrFollower)
        } else {
            // The group was deleted, or has not been assigned the partition.
            (error == ErrorCode::InvalidRequest).then_some(ErrorCode::UnknownTopicOrPartition)
        };
        let respond = state.fail_unconfirmed(permanent.unwrap_or(ErrorCode::CoordinatorNotAvailable));
        drop(state);
        if let Some(Task::Respond(all, result)) = respond {
            for done in all {
                done(result.clone());
            }
        }
        let (group, topic, partition) = (&*self.id.group, &*self.partition.topic, self.id.index);
        if let Some(client_error) = permanent {
            if is_loaded {
                tracing::info!(group, topic, partition, %error, "dropped a share partition whose state was reset, deleted or taken over");
            }
            return self.retire(now, client_error);
        } else if is_first {
            let action = if is_loaded { "update" } else { "read" };
            tracing::warn!(group, topic, partition, %error, "cannot {action} the state of a share partition; will retry");
        }
        self.advance(now);
    }

    pub(in crate::shares) fn dead_letters_written(self: &Arc<Self>, now: Now, outcome: Outcome) {
        let finished = match outcome {
            Ok(finished) => finished,
            Err(error) => return self.dead_letters_failed(now, &error),
        };
        let mut state = self.state.lock();
        state.dead_letters.end(now, false);
        (state.dead_letter_failure, state.has_news) = (None, true);
        if let Some(records) = &mut state.records {
            for letters in finished {
                records.finish_dead_letters(letters.first, letters.last);
            }
        }
        drop(state);
        self.advance(now);
    }

    fn dead_letters_failed(self: &Arc<Self>, now: Now, error: &DeadLetterError) {
        let Some(shares) = self.shares.upgrade() else { return };
        let mut state = self.state.lock();
        let (previous, since) = state.dead_letter_failure.take().unzip();
        let since = since.unwrap_or(now.monotonic);
        let delay_ms = (now.monotonic.since_ms(since) / 4).clamp(RETRY_MS, DEAD_LETTER_RETRY_MS_MAX);
        state.dead_letters = Activity { is_running: false, retry_at: Some(now.monotonic.plus_ms(delay_ms)) };
        state.dead_letter_failure = Some((error.clone(), since));
        // This keeps the state verified, so that the retries end if the group is reset or deleted.
        state.used_at = now.monotonic;
        drop(state);
        if previous.as_ref() != Some(error) && *error != DeadLetterError::Pending {
            let (group, topic, partition) = (&*self.id.group, &*self.partition.topic, self.id.index);
            let queue = shares.settings(group).dead_letter_topic;
            tracing::warn!(
                group,
                topic,
                partition,
                queue,
                "cannot write to the dead-letter queue, and will retry: {error}"
            );
        }
        self.advance(now);
    }
}
