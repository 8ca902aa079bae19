//! The interface to the operating system: the data directory, resource limits, signals, the allocator and CPU load.

pub(crate) mod allocator;
pub(crate) mod directories;
pub(crate) mod foreign_data;
pub(crate) mod idle_cores;
pub(crate) mod kafka_volume;
pub(crate) mod log_dirs;
#[cfg(target_os = "macos")]
mod macos;
pub(crate) mod metadata_dir;
mod mounts;
pub(crate) mod open_files;
pub(crate) mod permissions;
pub(crate) mod platform;
pub(crate) mod runtime_disk;
pub mod signals;
pub(crate) mod supervisor;
pub mod system;
mod terminal;
pub(crate) mod volumes;
