//! Control records, which a broker writes to a log to end a transaction.
//!
//! The key holds a version and a type. The value of a transaction marker holds a version and the coordinator epoch
//! (KIP-98). Readers parse a newer version as the latest one they know, and ignore unknown types.

use super::{BatchError, Record};

const KEY_VERSION: i16 = 0;
const END_TXN_VERSION: i16 = 0;

/// The type of a control record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControlType {
    /// The transaction was aborted; `read_committed` consumers skip its records.
    Abort,
    /// The transaction was committed; its records are visible.
    Commit,
    /// A type that only Kafka's metadata quorum writes, or an unknown newer type.
    Other(i16),
}

impl ControlType {
    /// The type's code on the wire.
    pub const fn code(self) -> i16 {
        match self {
            Self::Abort => 0,
            Self::Commit => 1,
            Self::Other(code) => code,
        }
    }

    /// Parses the type from a control record's key.
    pub fn from_key(key: &[u8]) -> Result<Self, BatchError> {
        let Some((&version, rest)) = key.split_first_chunk::<2>() else {
            return Err(BatchError::Inconsistent("the key of a control record is too short"));
        };
        let Some(&code) = rest.first_chunk::<2>() else {
            return Err(BatchError::Inconsistent("the key of a control record is too short"));
        };
        if i16::from_be_bytes(version) < 0 {
            return Err(BatchError::Inconsistent("the key of a control record has a negative version"));
        }
        Ok(match i16::from_be_bytes(code) {
            0 => Self::Abort,
            1 => Self::Commit,
            other => Self::Other(other),
        })
    }

    /// Encodes the key of a control record of this type.
    pub fn to_key(self) -> [u8; 4] {
        let ([v0, v1], [c0, c1]) = (KEY_VERSION.to_be_bytes(), self.code().to_be_bytes());
        [v0, v1, c0, c1]
    }
}

/// The record that ends a transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndTxnMarker {
    /// [`ControlType::Commit`] or [`ControlType::Abort`].
    pub control_type: ControlType,
    /// Epoch of the transaction coordinator that wrote the marker. It fences coordinators with older epochs.
    pub coordinator_epoch: i32,
}

impl EndTxnMarker {
    /// Parses the marker from a record of a control batch. Returns `None` for other control record types.
    pub fn from_record(record: &Record<'_>) -> Result<Option<Self>, BatchError> {
        let control_type = ControlType::from_key(record.key.unwrap_or_default())?;
        if matches!(control_type, ControlType::Other(_)) {
            return Ok(None);
        }
        let value = record.value.unwrap_or_default();
        let Some((&version, rest)) = value.split_first_chunk::<2>() else {
            return Err(BatchError::Inconsistent("the value of a transaction marker is too short"));
        };
        let Some(&coordinator_epoch) = rest.first_chunk::<4>() else {
            return Err(BatchError::Inconsistent("the value of a transaction marker is too short"));
        };
        if i16::from_be_bytes(version) < 0 {
            return Err(BatchError::Inconsistent("the value of a transaction marker has a negative version"));
        }
        Ok(Some(Self { control_type, coordinator_epoch: i32::from_be_bytes(coordinator_epoch) }))
    }

    /// Encodes the marker's record value. [`ControlType::to_key`] encodes the key.
    pub fn to_value(self) -> [u8; 6] {
        let ([v0, v1], [e0, e1, e2, e3]) =
            (END_TXN_VERSION.to_be_bytes(), self.coordinator_epoch.to_be_bytes());
        [v0, v1, e0, e1, e2, e3]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip() {
        for code in [-1, 0, 1, 2, 6, i16::MAX] {
            let control_type = ControlType::from_key(&ControlType::Other(code).to_key()).unwrap();
            assert_eq!(control_type.code(), code);
            assert_eq!(matches!(control_type, ControlType::Other(_)), !(0..=1).contains(&code));
        }
        assert!(ControlType::from_key(&[0, 0, 0]).is_err());
        assert!(ControlType::from_key(&[]).is_err());
        assert!(ControlType::from_key(&[0xff, 0xff, 0, 0]).is_err());
        // A later version may append fields, but must not remove any.
        assert_eq!(ControlType::from_key(&[0, 1, 0, 1, 9]), Ok(ControlType::Commit));
    }
}
