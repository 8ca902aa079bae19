//! Repeats failed attempts.

use std::time::Duration;

use chronik_remote::BucketErrorKind;

use crate::Caller;
use crate::backend::Attempt;
use crate::deadline::Deadline;
use crate::failure::{Failure, Transience};

/// The pauses after failures that may not recur.
const QUICK_PAUSES_MS: &[u64] = &[50, 250];
/// The pauses of a throttled node. Google Cloud Storage and R2 allow one write per key and second.
const NODE_PAUSES_MS: &[u64] = &[1_100, 2_000];
/// The pauses of a throttled command, which ends at its first failure.
const COMMAND_PAUSES_MS: &[u64] = &[1_100, 1_100, 2_000, 4_000, 8_000];
/// The most that is added to a pause after throttling, so that the requests do not return together.
const JITTER_MS_MAX: u64 = 250;

/// Repeats an attempt a few times while its failure is transient.
pub(crate) async fn retry<T, F: Attempt<T>>(
    caller: Caller,
    deadline: &Deadline,
    attempt: impl Fn() -> F,
) -> Result<T, Failure> {
    let mut quick = QUICK_PAUSES_MS.iter().copied();
    let mut slow = if caller == Caller::Command { COMMAND_PAUSES_MS } else { NODE_PAUSES_MS }.iter();
    // The failure of an attempt that may have taken effect.
    let mut undecided = None;
    loop {
        let failure = match attempt().await {
            // A write must not report its own object as another writer's.
            Err(failure) if failure.kind == BucketErrorKind::Exists => {
                return Err(undecided.unwrap_or(failure));
            }
            Err(failure) => failure,
            Ok(output) => return Ok(output),
        };
        let pause = match (failure.transience, caller) {
            (Transience::Permanent, _) => return Err(failure),
            (Transience::Throttled, _) | (Transience::Unavailable, Caller::Command) => {
                let jitter_ms = getrandom::u64().unwrap_or_default() % JITTER_MS_MAX;
                let pause = Duration::from_millis(slow.next().ok_or(failure)? + jitter_ms);
                deadline.extend(pause);
                pause
            }
            (Transience::Brief | Transience::Unavailable, _) => {
                let Some(pause_ms) = quick.next() else { return Err(failure) };
                undecided = Some(failure);
                Duration::from_millis(pause_ms)
            }
        };
        tokio::time::sleep(pause).await;
    }
}
