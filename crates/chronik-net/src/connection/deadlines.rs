//! Closes stalled connections: idle ones, and those that authenticate, send or read too slowly.
//!
//! A slow client is closed early only while others need what it holds.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

use super::{Task, is_login_contended};
use crate::close_reason::CloseReason;
use crate::limits::{FRAME_PARTS, LARGE_UNAUTHENTICATED_BYTES_MAX, Limits};

/// The times of a connection's last activity, for detecting stalls.
pub(super) struct Deadlines {
    pub(super) sleep: Pin<Box<Sleep>>,
    pub(super) active_at: Instant,
    pub(super) sent_at: Instant,
    /// How many of the current frame's [`FRAME_PARTS`] have arrived, and since when. Reset while the socket is not being
    /// read.
    pub(super) frame_progress: Option<(usize, Instant)>,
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
        let deadline = self.transfer_deadline(now, muted_ms)?;
        let Some(unauthenticated) = &self.unauthenticated else { return Ok(deadline) };
        if now < unauthenticated.until {
            return Ok(deadline.min(unauthenticated.until));
        }
        let holds_scarce_memory = unauthenticated.large_frame.is_some()
            && self.shared.large_logins.available_permits() < LARGE_UNAUTHENTICATED_BYTES_MAX / 2;
        let stall_ms = self.shared.limits.stall_ms_max;
        if holds_scarce_memory || is_login_contended(&self.shared, &self.permit, &self.registration) {
            return Err(CloseReason::Unauthenticated(stall_ms));
        }
        Ok(deadline.min(now + Duration::from_millis(stall_ms)))
    }

    /// The same for reading, sending and idleness.
    fn transfer_deadline(&mut self, now: Instant, muted_ms: u64) -> Result<Instant, CloseReason> {
        let (limits, budgets) = (&self.shared.limits, &self.shared.budgets);
        let receiver = &self.receiver;
        let blocks_requests = || {
            (receiver.frame.is_some() || receiver.held.is_some() || receiver.waiting.is_some())
                && budgets.requests_of(self.peer).waiting_count() > 0
        };
        if !self.sender.is_empty() {
            let is_contended = || {
                budgets.responses.is_spent()
                    || blocks_requests()
                    || self.shared.service.lacks_response_memory()
            };
            let deadline = check_stall(limits, self.deadlines.sent_at, now, is_contended)
                .map_err(CloseReason::SlowReader)?;
            self.deadlines.frame_progress = None;
            // The socket is read again when a mute ends, however much is unsent by then.
            return Ok(if muted_ms == 0 {
                deadline
            } else {
                deadline.min(now + Duration::from_millis(muted_ms))
            });
        }
        if muted_ms != 0 {
            // A muted client is neither idle nor slow.
            self.deadlines.active_at = now;
            self.deadlines.frame_progress = None;
            return Ok(now + Duration::from_millis(muted_ms));
        }
        let arriving = receiver.waiting.is_none()
            && self.may_start_request()
            && (receiver.frame.is_some() || !receiver.stash.is_empty());
        if arriving {
            let frame = receiver.frame.as_ref();
            let parts =
                frame.map_or(0, |frame| frame.bytes.len() / frame.length.div_ceil(FRAME_PARTS).max(1));
            let since = self.deadlines.frame_progress.filter(|it| it.0 == parts).map_or(now, |it| it.1);
            self.deadlines.frame_progress = Some((parts, since));
            return check_stall(limits, since, now, blocks_requests).map_err(CloseReason::SlowSender);
        }
        self.deadlines.frame_progress = None;
        if receiver.waiting.is_some() || receiver.held.is_some() || self.outbox.open_count() > 0 {
            // A client that waits for the broker is not idle, however long it takes.
            self.deadlines.active_at = now;
        }
        let deadline = self.deadlines.active_at + Duration::from_millis(limits.idle_ms_max);
        if deadline <= now { Err(CloseReason::Idle(limits.idle_ms_max)) } else { Ok(deadline) }
    }
}

/// Returns when to check a transfer again that last made progress at `since`, or the limit that it has exceeded, in
/// milliseconds.
fn check_stall(
    limits: &Limits,
    since: Instant,
    now: Instant,
    is_contended: impl FnOnce() -> bool,
) -> Result<Instant, u64> {
    let stall = Duration::from_millis(limits.stall_ms_max);
    if now < since + stall {
        return Ok(since + stall);
    }
    let allowed_ms = if is_contended() { limits.stall_ms_max } else { limits.uncontended_stall_ms_max() };
    let deadline = since + Duration::from_millis(allowed_ms);
    if deadline <= now { Err(allowed_ms) } else { Ok(deadline.min(now + stall)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_transfer_ends_early_only_while_it_is_contended() {
        let since = Instant::now();
        let at = |seconds| since + Duration::from_secs(seconds);
        for (seconds, is_contended, expected) in [
            (9, true, Ok(at(10))),
            (10, true, Err(10_000)),
            (10, false, Ok(at(20))),
            (300, true, Err(10_000)),
            (595, false, Ok(at(600))),
            (600, false, Err(600_000)),
        ] {
            assert_eq!(
                check_stall(&Limits::default(), since, at(seconds), || is_contended),
                expected,
                "{seconds}"
            );
        }
    }
}
