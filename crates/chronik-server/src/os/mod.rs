//! The interface to the operating system: resource limits, signals, the allocator and CPU load.

pub(crate) mod allocator;
pub(crate) mod idle_cores;
#[cfg(target_os = "macos")]
mod macos;
pub(crate) mod open_files;
pub(crate) mod platform;
pub(crate) mod runtime_disk;
pub mod signals;
pub(crate) mod supervisor;
pub mod system;
mod terminal;
