//! Delays the next delivery of records that were not accepted (ADR 60).

use chronik_types::MonotonicMs;

use super::{Settings, SharePartition, State};

/// The delay between deliveries. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backoff {
    /// `share.retry.backoff.ms`: the delay after the first delivery. It doubles with each further one.
    pub initial_ms: u64,
    /// `share.retry.backoff.max.ms`.
    pub max_ms: u64,
}

impl Backoff {
    /// The current state of records whose last delivery has ended at `since`.
    pub(super) fn state(self, now: MonotonicMs, since: MonotonicMs, delivery_count: i16) -> State {
        let Ok(doublings) = u32::try_from(i32::from(delivery_count) - 1) else { return State::Available };
        let delay_ms = self.initial_ms.saturating_mul(2_u64.saturating_pow(doublings)).min(self.max_ms);
        let until = since.plus_ms(delay_ms);
        if 0 < delay_ms && now < until { State::Delayed { since, until } } else { State::Available }
    }
}

impl SharePartition {
    /// Makes the records available whose delay has passed, by the current settings. Returns whether there were any.
    pub fn end_delays(&mut self, now: MonotonicMs, settings: &Settings) -> bool {
        let mut has_ended = false;
        for span in self.spans.values_mut() {
            if let State::Delayed { since, .. } = span.state {
                span.state = settings.backoff.state(now, since, span.delivery_count);
                has_ended |= span.state == State::Available;
            }
        }
        has_ended
    }

    /// Delays the released records of a loaded state. Their times are not stored, so the delays count from the start of
    /// the leader epoch: no record comes early, and loading the state again in that epoch adds no delay.
    pub fn resume_delays(&mut self, now: MonotonicMs, leads_since: MonotonicMs, settings: &Settings) {
        for span in self.spans.values_mut().filter(|span| span.state == State::Available) {
            span.state = settings.backoff.state(now, leads_since, span.delivery_count);
        }
    }
}
