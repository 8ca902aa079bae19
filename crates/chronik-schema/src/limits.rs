//! The limits on schemas and payloads.

use crate::{Import, SchemaError};

/// The size of a schema's text with its indentation and comments, in bytes.
pub const SCHEMA_BYTES_MAX: usize = 4 << 20;
/// The nesting of JSON text, and of the values in a payload.
pub const DEPTH_MAX: usize = 100;
/// The nesting of Protobuf message definitions.
pub const MESSAGE_DEPTH_MAX: usize = 31;
/// The schemas that one schema refers to, directly or through others.
pub const REFERENCES_MAX: usize = 1_000;
/// The combined size of those schemas, in bytes.
pub const REFERENCE_BYTES_MAX: usize = 16 << 20;
/// The size of a payload as JSON text, in bytes.
pub const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// The memory of a payload as a [`Value`](crate::Value), without the bytes that it borrows.
pub const VALUE_BYTES_MAX: usize = 32 << 20;
/// The times that a value can have, in microseconds: the years 1 to 9999. Many readers fail on others.
pub const TIMESTAMPS_US: std::ops::Range<i64> = -62_135_596_800_000_000..253_402_300_800_000_000;
/// The fields and element types of a [`Shape`](crate::Shape), at all levels.
pub const SHAPE_TYPES_MAX: usize = 3_000;
/// The nesting of a shape. A level takes three in a table's metadata, which must stay readable as JSON.
pub const SHAPE_DEPTH_MAX: usize = 24;
/// The memory of the names in a shape, in bytes.
pub const SHAPE_NAME_BYTES_MAX: usize = 256 << 10;
/// The memory of the default of a [`Member`](crate::Member), in bytes.
pub const DEFAULT_BYTES_MAX: usize = 1 << 10;
/// The size of the fault of a [`Decoded`](crate::Decoded) payload, in bytes.
pub const FAULT_BYTES_MAX: usize = 1 << 10;
/// The scale of a decimal that becomes text, whether positive or negative.
pub const SCALE_MAX: usize = 1_000;
/// The steps of one comparison of a reader's schema with a writer's.
const COMPARISON_STEPS_MAX: u64 = 5_000_000;
/// The steps that any payload may take.
const PAYLOAD_STEPS: u64 = 10_000;
/// The further steps for each byte of a payload.
const STEPS_PER_BYTE: u64 = 32;

/// Checks the size of a schema's text.
pub(crate) fn check_text(text: &str) -> Result<(), SchemaError> {
    if SCHEMA_BYTES_MAX < text.len() {
        return Err(SchemaError(format!(
            "the schema exceeds the limit of {SCHEMA_BYTES_MAX} bytes; move some of its types into references"
        )));
    }
    Ok(())
}

/// Checks the number and size of a schema's references.
pub(crate) fn check_imports(imports: &[Import<'_>]) -> Result<(), SchemaError> {
    let size_bytes: usize = imports.iter().map(|import| import.text.len()).sum();
    if REFERENCES_MAX < imports.len() || REFERENCE_BYTES_MAX < size_bytes {
        return Err(SchemaError(format!(
            "the references exceed the limit of {REFERENCES_MAX} schemas or {REFERENCE_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

/// The work that an operation may still do. A step visits one value or one pair of types.
#[derive(Clone, Debug)]
pub struct Budget {
    left: u64,
    total: u64,
}

/// An operation has used all its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it needs more than the limit of {0} steps")]
pub struct BudgetExceeded(pub u64);

impl Budget {
    /// A budget of this many steps.
    pub const fn new(steps: u64) -> Self {
        Self { left: steps, total: steps }
    }

    /// The budget for one comparison of two schemas.
    pub const fn for_comparison() -> Self {
        Self::new(COMPARISON_STEPS_MAX)
    }

    /// The budget for decoding a payload of this size.
    pub const fn for_payload(size_bytes: usize) -> Self {
        Self::new(PAYLOAD_STEPS.saturating_add(STEPS_PER_BYTE.saturating_mul(size_bytes as u64)))
    }

    /// The steps that may still be taken.
    pub(crate) const fn left(&self) -> u64 {
        self.left
    }

    /// The steps that have been taken.
    pub const fn used(&self) -> u64 {
        self.total - self.left
    }

    /// Adds steps to the budget.
    pub(crate) const fn grant(&mut self, steps: u64) {
        self.left = self.left.saturating_add(steps);
        self.total = self.total.saturating_add(steps);
    }

    /// Takes steps from the budget.
    pub fn spend(&mut self, steps: u64) -> Result<(), BudgetExceeded> {
        self.left = self.left.checked_sub(steps).ok_or(BudgetExceeded(self.total))?;
        Ok(())
    }
}
