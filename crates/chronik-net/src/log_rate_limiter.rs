//! Keeps misbehaving clients from flooding the log.

use chronik_types::MonotonicMs;
use parking_lot::Mutex;

/// The lines logged per second: enough to identify the problem and the client.
const LINES_PER_SECOND_MAX: u32 = 10;

/// Logs a bounded number of lines per second, and then reports how many were suppressed.
#[derive(Debug, Default)]
pub(crate) struct LogRateLimiter {
    second: Mutex<Second>,
}

#[derive(Debug, Default)]
struct Second {
    start: MonotonicMs,
    passed: u32,
    suppressed: u64,
}

impl LogRateLimiter {
    /// Runs `line`, which logs one line, or counts it.
    pub(crate) fn log(&self, now: MonotonicMs, line: impl FnOnce()) {
        let (may_pass, suppressed) = {
            let mut second = self.second.lock();
            let mut suppressed = 0;
            if now.since_ms(second.start) >= 1_000 {
                suppressed = second.suppressed;
                *second = Second { start: now, passed: 0, suppressed: 0 };
            }
            let may_pass = second.passed < LINES_PER_SECOND_MAX;
            if may_pass {
                second.passed += 1;
            } else {
                second.suppressed += 1;
            }
            (may_pass, suppressed)
        };
        if suppressed > 0 {
            tracing::warn!("Suppressed {suppressed} log lines about misbehaving clients");
        }
        if may_pass {
            line();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_lines_pass_each_second() {
        let limiter = LogRateLimiter::default();
        let mut passed = [0_u32; 3];
        for (second, passed) in (0_u64..).zip(&mut passed) {
            for ms in 0..100 {
                limiter.log(MonotonicMs(second * 1_000 + ms), || *passed += 1);
            }
        }
        assert_eq!(passed, [LINES_PER_SECOND_MAX; 3]);
    }
}
