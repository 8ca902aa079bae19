//! The `--property` options of the console producer's reader and the console consumer's formatter.

use super::connect::{Properties, read_properties};
use super::error::ToolError;
use super::flags::Flags;

/// Options such as `parse.key=true`.
#[derive(Debug)]
pub(super) struct RecordOptions(Properties);

impl RecordOptions {
    /// Reads the options from the flag that names a file, and then from the flag that takes one pair.
    pub(super) fn new(flags: &Flags, file_flag: &str, pair_flag: &str) -> Result<Self, ToolError> {
        let mut options = flags.one(file_flag)?.map(read_properties).transpose()?.unwrap_or_default();
        options.extend(flags.pairs(pair_flag)?);
        Ok(Self(options))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn text(&self, name: &str, default: &str) -> String {
        self.get(name).unwrap_or(default).to_owned()
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    }
}
