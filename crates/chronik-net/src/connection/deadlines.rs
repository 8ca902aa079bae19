//! Closes stalled connections: idle ones, and those that send or read too slowly.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

use super::Task;
use crate::close_reason::CloseReason;
use crate::limits::SLOW_SENDER_BYTES_PER_S;

/// The times of a connection's last activity, for detecting stalls.
pub(super) struct Deadlines {
    pub(super) sleep: Pin<Box<Sleep>>,
    pub(super) active_at: Instant,
    pub(super) sent_at: Instant,
    /// When the current frame began to arrive. Reset while the socket is not being read.
    pub(super) frame_since: Option<Instant>,
}

impl Task {
    /// Closes a stalled connection, or arms its timer. Returns true if the task must poll again before it sleeps.
    pub(super) fn poll_deadlines(
        &mut self,
        cx: &mut Context<'_>,
        muted_ms: u64,
    ) -> Result<bool, CloseReason> {
        let deadline = self.next_deadline(muted_ms)?;
        if deadline < self.deadlines.sleep.deadline() {
            self.deadlines.sleep.as_mut().reset(deadline);
        }
        if self.deadlines.sleep.as_mut().poll(cx).is_pending() {
            return Ok(false);
        }
        // The timer fired. Either the deadline has moved since it was armed, or `next_deadline` reports the stall.
        let deadline = self.next_deadline(muted_ms)?.max(Instant::now() + Duration::from_millis(1));
        self.deadlines.sleep.as_mut().reset(deadline);
        Ok(true)
    }

    /// Returns when to check for a stall next, or an error if the connection has stalled.
    fn next_deadline(&mut self, muted_ms: u64) -> Result<Instant, CloseReason> {
        let now = Instant::now();
        let limits = &self.shared.limits;
        let idle = Duration::from_millis(limits.idle_ms_max);
        if let Some(unauthenticated) = &self.unauthenticated {
            // `poll_authentication` has checked that this is in the future.
            return Ok(unauthenticated.until);
        }

        if !self.sender.is_empty() {
            let contended_ms = limits.slow_reader_contended_ms_max;
            let contended = self.shared.budgets.responses.is_spent();
            let allowed_ms = if contended { contended_ms } else { limits.slow_reader_ms_max };
            if self.deadlines.sent_at + Duration::from_millis(allowed_ms) <= now {
                return Err(CloseReason::SlowReader(allowed_ms));
            }
            self.deadlines.frame_since = None;
            // The socket is read again when a mute ends, however much is unsent by then.
            let unmuted_in_ms = if muted_ms == 0 { u64::MAX } else { muted_ms };
            return Ok(now + Duration::from_millis(contended_ms.min(allowed_ms).min(unmuted_in_ms)));
        }
        if muted_ms != 0 {
            // A muted client is neither idle nor slow.
            self.deadlines.active_at = now;
            self.deadlines.frame_since = None;
            return Ok(now + Duration::from_millis(muted_ms));
        }
        let arriving = self.receiver.waiting.is_none()
            && self.may_start_request()
            && (self.receiver.frame.is_some() || !self.receiver.stash.is_empty());
        if arriving {
            let length = self.receiver.frame.as_ref().map_or(0, |frame| frame.length);
            let for_length_ms = (length as u64).saturating_mul(1000) / SLOW_SENDER_BYTES_PER_S;
            let since = *self.deadlines.frame_since.get_or_insert(now);
            let deadline =
                since + Duration::from_millis(limits.slow_sender_ms_max.saturating_add(for_length_ms));
            return if deadline <= now { Err(CloseReason::SlowSender) } else { Ok(deadline) };
        }
        self.deadlines.frame_since = None;
        if self.receiver.waiting.is_some() || self.receiver.held.is_some() || self.outbox.open_count() > 0 {
            // A client that waits for the broker is not idle, however long it takes.
            self.deadlines.active_at = now;
        }
        let deadline = self.deadlines.active_at + idle;
        if deadline <= now { Err(CloseReason::Idle(limits.idle_ms_max)) } else { Ok(deadline) }
    }
}
