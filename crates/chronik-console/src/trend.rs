//! Describes whether a group is catching up.

use chronik_admin::{Progress, format_span};
use serde::Serialize;

/// The time over which a trend is measured. It covers two commits of Kafka Streams.
const WINDOW_MS: i64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Direction {
    CaughtUp,
    Falling,
    Rising,
    Steady,
}

/// How a lag has changed recently.
#[derive(Debug, Serialize)]
pub(crate) struct Trend {
    direction: Direction,
    /// The change of the lag.
    records_per_second: f64,
    /// The time over which it was measured.
    over: String,
    /// The time until a falling lag reaches 0 at this rate.
    remaining: Option<String>,
}

/// A time, and a group's lag and progress at that time.
type Point = (i64, f64, Progress);

/// Returns whether only producers and the group's commits have changed the lag, and not retention or compaction.
fn is_continuous(&(_, lag_before, before): &Point, &(_, lag, after): &Point) -> bool {
    let has_consumed = after.committed.is_none() || after.committed != before.committed;
    before.deleted == after.deleted && (has_consumed || lag_before <= lag)
}

impl Trend {
    /// Measures the trend of the latest continuous points, which are given oldest first. It needs two of them.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the result is an estimate"
    )]
    pub(crate) fn of(points: &[Point]) -> Option<Self> {
        let lags = points.chunk_by(is_continuous).next_back()?;
        let &(now, last, _) = lags.last()?;
        let begin = lags.partition_point(|(at, ..)| now - at > WINDOW_MS).min(lags.len().checked_sub(2)?);
        let window = lags.get(begin..)?;
        let &(then, first, _) = window.first()?;
        // The lag of a busy group rises and falls with each commit, so it must leave the range of the older samples.
        let older = || window.iter().take(window.len() / 2).map(|(_, lag, _)| *lag);
        let direction = if last <= 0.0 {
            Direction::CaughtUp
        } else if older().all(|lag| last < lag) {
            Direction::Falling
        } else if older().all(|lag| lag < last) {
            Direction::Rising
        } else {
            Direction::Steady
        };
        let elapsed_ms = now.abs_diff(then).max(1);
        let per_ms = (last - first) / elapsed_ms as f64;
        Some(Self {
            direction,
            records_per_second: per_ms * 1e3,
            over: format_span(elapsed_ms),
            remaining: (direction == Direction::Falling).then(|| format_span((last / -per_ms) as u64)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Measures a lag, a committed offset and a number of deleted offsets that were sampled every 10 s.
    fn measure(samples: impl Iterator<Item = (u16, Option<i64>, i64)>) -> Option<Trend> {
        let points = samples.zip(0..).map(|((lag, committed, deleted), index)| {
            (index * 10_000, f64::from(lag), Progress { committed, deleted })
        });
        Trend::of(&points.collect::<Vec<_>>())
    }

    fn trend(lags: &[u16]) -> Option<Trend> {
        measure(lags.iter().zip(0..).map(|(lag, committed)| (*lag, Some(committed), 0)))
    }

    #[test]
    fn only_consumption_counts_as_progress() {
        let (at_10, at_60) = (Some(10), Some(60));
        for (cause, samples, wanted) in [
            ("commits", [(90, at_10, 0), (90, at_10, 0), (40, at_60, 0)], Some(Direction::Falling)),
            ("acknowledgements", [(90, None, 0), (90, None, 0), (40, None, 0)], Some(Direction::Falling)),
            ("retention", [(90, at_10, 0), (40, at_10, 50), (40, at_10, 50)], Some(Direction::Steady)),
            ("retention in a share group", [(90, None, 0), (90, None, 0), (40, None, 50)], None),
            ("a reset after retention", [(90, at_10, 0), (40, at_10, 50), (40, at_60, 0)], None),
            ("compaction", [(90, at_10, 0), (40, at_10, 0), (40, at_10, 0)], Some(Direction::Steady)),
        ] {
            assert_eq!(measure(samples.into_iter()).map(|it| it.direction), wanted, "{cause}");
        }
    }

    #[test]
    fn direction_ignores_the_rhythm_of_commits_and_old_samples() {
        for (lags, wanted) in [
            (&[10, 500, 20, 480, 15, 400][..], Direction::Steady),
            (&[7, 7], Direction::Steady),
            (&[10, 500, 200, 700], Direction::Rising),
            (&[1, 1, 900, 800, 700, 600, 500, 400, 300], Direction::Falling),
            (&[900, 0], Direction::CaughtUp),
        ] {
            assert_eq!(trend(lags).unwrap().direction, wanted, "{lags:?}");
        }
        assert!(trend(&[5]).is_none());
        assert_eq!(trend(&[1_300, 1_200]).unwrap().remaining.as_deref(), Some("2 minutes"));
    }
}
