//! Measures, from `/proc/stat`, how idle the cores available to this process are. The throttle for initial replica
//! syncs uses it.

use chronik_broker::IdleGauge;
use chronik_types::MonotonicMs;
use parking_lot::Mutex;

/// How often `/proc/stat` is read at most, in milliseconds. The kernel counts in ticks of 10 ms.
const READ_EVERY_MS: u64 = 100;
/// An older reading is discarded, in milliseconds.
const READING_AGE_MS_MAX: u64 = 10_000;
/// Each reading has a weight of 1/4 in the average: a busy tenth of a second does not dominate it, but a busy second
/// does.
const AVERAGED_COUNT: u64 = 4;

/// The CPU ticks of a set of cores since boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Ticks {
    idle: u64,
    all: u64,
}

/// The moving average of the ticks between two readings.
#[derive(Debug, Default)]
struct Average {
    last: Option<(MonotonicMs, Ticks)>,
    recent: Ticks,
}

impl Average {
    fn idle_percent(&mut self, now: MonotonicMs, read: impl FnOnce() -> Ticks) -> Option<u64> {
        if self.last.is_none_or(|(at, _)| READ_EVERY_MS <= now.since_ms(at)) {
            let ticks = read();
            let last = self.last.replace((now, ticks));
            let add = |recent: u64, last: u64, count: u64| {
                (recent - recent / AVERAGED_COUNT)
                    .saturating_add(count.saturating_sub(last).saturating_mul(100))
            };
            self.recent = match last.filter(|(at, _)| now.since_ms(*at) <= READING_AGE_MS_MAX) {
                Some((_, last)) => Ticks {
                    idle: add(self.recent.idle, last.idle, ticks.idle),
                    all: add(self.recent.all, last.all, ticks.all),
                },
                None => Ticks::default(),
            };
        }
        self.recent.idle.saturating_mul(100).checked_div(self.recent.all)
    }
}

/// Returns a gauge that reads on demand. It yields `None` if `/proc/stat` is missing or all zeros.
pub(crate) fn gauge() -> IdleGauge {
    let average = Mutex::new(Average::default());
    Box::new(move |now| average.lock().idle_percent(now, read_ticks))
}

#[cfg(target_os = "linux")]
#[expect(clippy::disallowed_methods, reason = "the kernel reports this in a file")]
fn read_ticks() -> Ticks {
    use rustix::thread::{CpuSet, sched_getaffinity};

    let allowed = sched_getaffinity(None).ok();
    let is_allowed = |core| allowed.is_none_or(|set| core < CpuSet::MAX_CPU && set.is_set(core));
    parse_ticks(&std::fs::read_to_string("/proc/stat").unwrap_or_default(), is_allowed)
}

#[cfg(not(target_os = "linux"))]
fn read_ticks() -> Ticks {
    parse_ticks("", |_| true)
}

/// Adds up the lines `cpu0 user nice system idle iowait irq softirq steal guest guest_nice` of the allowed cores. A
/// core that waits for the disk is free for other work; one that the host has taken is not. The ticks of guests are in
/// `user` and `nice` already.
fn parse_ticks(stat: &str, is_allowed: impl Fn(usize) -> bool) -> Ticks {
    let mut ticks = Ticks::default();
    for line in stat.lines().map_while(|line| line.strip_prefix("cpu")) {
        let Some((core, counts)) = line.split_once(' ') else { continue };
        if !core.parse().is_ok_and(&is_allowed) {
            continue;
        }
        for (column, count) in counts.split_ascii_whitespace().take(8).enumerate() {
            let count = count.parse().unwrap_or(0);
            ticks.all = ticks.all.saturating_add(count);
            if matches!(column, 3 | 4) {
                ticks.idle = ticks.idle.saturating_add(count);
            }
        }
    }
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowed_cores_count_and_stolen_time_is_not_idle() {
        let stat = "cpu  9 9 9 9 9 9 9 9 9 9\ncpu0 1 2 4 8 16 32 64 128 256 512\ncpu1 0 0 0 1000 0 0 0 0 0 0\nintr 5 5 5 5 5\n";
        assert_eq!(parse_ticks(stat, |core| core == 0), Ticks { idle: 24, all: 255 });
        assert_eq!(parse_ticks(stat, |_| true), Ticks { idle: 1_024, all: 1_255 });
        assert_eq!(parse_ticks("cpu\ncpu0 x\n", |_| true), Ticks::default());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn this_system_counts_ticks() {
        let ticks = read_ticks();
        assert!(0 < ticks.all && ticks.idle <= ticks.all, "{ticks:?}");
    }

    #[test]
    fn the_average_follows_a_busy_second_and_discards_old_readings() {
        let mut average = Average::default();
        let mut at = |ms, idle, all| average.idle_percent(MonotonicMs(ms), || Ticks { idle, all });
        assert_eq!(at(0, 500, 500), None, "one reading has no difference");
        assert_eq!(at(100, 510, 520), Some(50));
        assert_eq!(at(199, 510, 999), Some(50), "it is not read again so soon");
        let busy: Vec<_> = (1..=10).filter_map(|step| at(100 + 100 * step, 510, 520 + 20 * step)).collect();
        assert_eq!((busy.first(), busy.last()), (Some(&21), Some(&0)));
        assert_eq!(at(60_000, 9_000, 9_999), None);
        assert_eq!(at(60_100, 9_020, 10_019), Some(100));
    }

    /// Some sandboxes write zeros there.
    #[test]
    fn a_system_that_counts_no_ticks_is_not_reported_as_busy() {
        let mut average = Average::default();
        assert_eq!([0, 100, 200].map(|ms| average.idle_percent(MonotonicMs(ms), Ticks::default)), [None; 3]);
    }
}
