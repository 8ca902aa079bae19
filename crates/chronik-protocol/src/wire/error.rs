//! Decoding and encoding errors.

/// An error in decoding a message. Positions are byte offsets from the start of the frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The frame ends inside a value.
    #[error("the value at byte {position} needs {needed_bytes} bytes, but only {remaining_bytes} remain")]
    Truncated {
        /// The start of the value.
        position: usize,
        /// The size of the value.
        needed_bytes: usize,
        /// The number of bytes left in the frame.
        remaining_bytes: usize,
    },
    /// A length is below −1, or too large for its type.
    #[error("invalid length {length} at byte {position}")]
    Length {
        /// The end of the length field.
        position: usize,
        /// The length.
        length: i64,
    },
    /// An array declares more elements than the rest of the frame can hold.
    #[error(
        "the array at byte {position} declares {count} elements, but the frame can hold only {count_max}"
    )]
    Count {
        /// The start of the elements.
        position: usize,
        /// The declared count.
        count: usize,
        /// The largest count that fits.
        count_max: usize,
    },
    /// A field is null, but is not nullable in this version.
    #[error("the value at byte {position} is null, which this version does not allow")]
    Null {
        /// The end of the length field.
        position: usize,
    },
    /// A variable-length integer that is too long or overflows.
    #[error("the varint at byte {position} overflows its type")]
    Varint {
        /// The start of the varint.
        position: usize,
    },
    /// A string that is not UTF-8.
    #[error("the string at byte {position} is not UTF-8")]
    Utf8 {
        /// The start of the string.
        position: usize,
    },
    /// The decoded message would exceed its memory budget.
    #[error("the message at byte {position} exceeds its memory budget of {budget_bytes} bytes")]
    Budget {
        /// The start of the value that exceeds the budget.
        position: usize,
        /// The total budget.
        budget_bytes: usize,
    },
    /// A known tagged field is shorter than its declared size.
    #[error("tagged field {tag} is {remaining_bytes} bytes shorter than its declared size")]
    TagSize {
        /// The tag.
        tag: u32,
        /// Bytes left over.
        remaining_bytes: usize,
    },
    /// The frame has trailing bytes after the message.
    #[error("{remaining_bytes} trailing bytes after the message")]
    Trailing {
        /// The number of trailing bytes.
        remaining_bytes: usize,
    },
    /// The message has no such version.
    #[error("{message} has no version {version}")]
    Version {
        /// The message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
}

/// An error in encoding a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The version lacks the field, and dropping its value would change the meaning.
    #[error("{field} has a non-default value that version {version} does not support")]
    Unsupported {
        /// Structure and field.
        field: &'static str,
        /// The version.
        version: i16,
    },
    /// The field is null, but is not nullable in this version.
    #[error("{field} is null, which this version does not allow")]
    Null {
        /// Structure and field.
        field: &'static str,
    },
    /// A length exceeds the protocol's maximum.
    #[error("{field} has {length} bytes or elements, but the protocol's maximum is {length_max}")]
    TooLong {
        /// Structure and field.
        field: &'static str,
        /// Its length.
        length: usize,
        /// The maximum length.
        length_max: usize,
    },
    /// The message has no such version.
    #[error("{message} has no version {version}")]
    Version {
        /// The message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
}

impl EncodeError {
    pub(crate) const fn unsupported(field: &'static str, version: i16) -> Self {
        Self::Unsupported { field, version }
    }
}
