//! Gives the new log of a single node the newest metadata format. Any other log keeps its format until a proposal
//! raises it (ADR 63).

use chronik_metadata::{CommandBatch, SetFormatVersion};
use chronik_types::{MonotonicMs, Term};

use super::RaftNode;

/// The retry interval for a proposal that had no effect.
const RAISE_RETRY_MS: u64 = 5_000;

/// The term and time of this node's last proposal to raise the format.
#[derive(Default)]
pub(super) struct Formats(Option<(Term, MonotonicMs)>);

impl RaftNode {
    /// Raises the format if this node is alone and no broker has registered.
    pub(super) fn pump_formats(&mut self, now: MonotonicMs) {
        let (own, term) = (self.config.format_version_max, self.term());
        if own <= self.image.format_version() || !self.is_leader() || self.image.applied_term() < term {
            return;
        }
        let is_new = self.is_only_voter()
            && self.conf_state.learners.is_empty()
            && self.image.registrations().next().is_none();
        if !is_new
            || self.formats.0.is_some_and(|(then, at)| then == term && now.since_ms(at) < RAISE_RETRY_MS)
        {
            return;
        }
        self.formats.0 = Some((term, now));
        self.propose(
            now,
            CommandBatch::new(vec![SetFormatVersion::new(own).into()]),
            Some(term),
            Box::new(|outcome| {
                if let Err(error) = outcome {
                    tracing::debug!("Raising the metadata format failed and will be retried: {error}");
                }
            }),
        );
    }
}
