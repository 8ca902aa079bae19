//! The table of all settings, and the valid values of configs.
//!
//! A setting has one row in `rows.rs`. Its flag, variable, help text, default, validation, dynamic scope, topic config
//! and field in [`Settings`] all come from that row.

mod allowed;
mod groups;
mod keywords;
mod offset_reset;
mod rows;
mod settings;
mod table;
mod value;

pub use allowed::{AllowedValues, ConfigType, address_limits, list_items};
pub use groups::{AssignmentInterval, Assignor, RebalanceProtocols, TagKeys, clamped};
pub use keywords::*;
pub use offset_reset::OffsetReset;
pub use rows::{SETTINGS, Settings};
pub use settings::DEFAULTS;
pub use table::{Scope, SettingDef, env_name, flag_name};
pub use value::{CleanupPolicy, Host, Invalid, Value, ValueType};
