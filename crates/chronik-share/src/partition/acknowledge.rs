//! Applies a member's acknowledgements.

use std::fmt;

use chronik_types::{ErrorCode, MonotonicMs};

use super::{Settings, SharePartition, State, Version};

/// What a member has decided about a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// The offset has no record.
    Gap,
    /// The record was processed.
    Accept,
    /// The record should be delivered again.
    Release,
    /// The record cannot be processed.
    Reject,
    /// The member needs another lock duration.
    Renew,
}

impl AcknowledgeType {
    /// All types, in the order of their codes.
    pub const ALL: [Self; 5] = [Self::Gap, Self::Accept, Self::Release, Self::Reject, Self::Renew];

    /// The type with this code in a request.
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.get(usize::try_from(code).ok()?).copied()
    }

    /// The label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gap => "gap",
            Self::Accept => "accept",
            Self::Release => "release",
            Self::Reject => "reject",
            Self::Renew => "renew",
        }
    }
}

/// The same decision for consecutive offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The first offset.
    pub first: i64,
    /// The last offset, inclusive.
    pub last: i64,
    /// The decision.
    pub kind: AcknowledgeType,
}

/// Why acknowledgements were refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeError {
    /// The member does not hold the record at this offset.
    NotHeld(i64),
    /// The acknowledgement ends at this offset, after the last record that was ever acquired.
    PastTheEnd(i64),
}

impl AcknowledgeError {
    /// Kafka's error code.
    pub fn error_code(self) -> ErrorCode {
        match self {
            Self::NotHeld(_) => ErrorCode::InvalidRecordState,
            Self::PastTheEnd(_) => ErrorCode::InvalidRequest,
        }
    }
}

impl fmt::Display for AcknowledgeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotHeld(offset) => write!(
                f,
                "Cannot acknowledge offset {offset}: the member does not hold its lock, which may have expired. Renew \
                 the lock, or raise share.record.lock.duration.ms."
            ),
            Self::PastTheEnd(offset) => {
                write!(f, "Cannot acknowledge offset {offset}: it was never acquired.")
            }
        }
    }
}

impl SharePartition {
    /// Applies all acknowledgements, which are sorted and disjoint, or none. Offsets below the start offset are done, and
    /// are ignored. Returns the version that must be stored before they are confirmed.
    pub fn acknowledge(
        &mut self,
        now: MonotonicMs,
        member: &str,
        acknowledgements: &[Acknowledgement],
        settings: &Settings,
    ) -> Result<Version, AcknowledgeError> {
        for acknowledgement in acknowledgements {
            self.check_held(member, acknowledgement)?;
        }
        let is_durable = acknowledgements.iter().any(|it| it.kind != AcknowledgeType::Renew);
        let version = if is_durable { self.raise_version() } else { Version::default() };
        for &Acknowledgement { first, last, kind } in acknowledgements {
            for span in self.spans_of(first, last) {
                let State::Acquired { until, .. } = &mut span.state else { continue };
                match kind {
                    AcknowledgeType::Renew => {
                        *until = now.plus_ms(settings.lock_duration_ms);
                        continue;
                    }
                    AcknowledgeType::Gap => span.state = State::Archived,
                    AcknowledgeType::Accept => span.state = State::Acknowledged,
                    AcknowledgeType::Release => span.release(now, false, settings),
                    AcknowledgeType::Reject => span.release(now, true, settings),
                }
                span.changed_in = version;
            }
        }
        self.advance_start();
        Ok(version)
    }

    fn check_held(
        &self,
        member: &str,
        &Acknowledgement { first, last, kind }: &Acknowledgement,
    ) -> Result<(), AcknowledgeError> {
        let first = first.max(self.start_offset);
        if last < first {
            return Ok(());
        } else if self.end_offset <= first {
            return Err(AcknowledgeError::NotHeld(first));
        } else if self.end_offset <= last {
            return Err(AcknowledgeError::PastTheEnd(last));
        }
        for (start, span) in self.spans.range(..=last).rev().take_while(|(_, span)| first <= span.last) {
            let is_held =
                matches!(&span.state, State::Acquired { member: holder, .. } if **holder == *member);
            // A client may report a gap that the leader has already skipped.
            if !(is_held || kind == AcknowledgeType::Gap && span.state == State::Archived) {
                return Err(AcknowledgeError::NotHeld(first.max(*start)));
            }
        }
        Ok(())
    }
}
