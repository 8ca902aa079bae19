//! The text of `--version`.

use std::sync::OnceLock;

/// Whether this is a release build. Only Cargo's unoptimized profile has debug assertions.
pub const IS_OPTIMIZED: bool = !cfg!(debug_assertions);
/// What a node of any other build says at its start.
pub const UNOPTIMIZED_NOTICE: &str =
    "This build is unoptimized; build with --release for real use and measurements";
/// Ends the version of such a build, except in JSON.
pub(crate) const UNOPTIMIZED_SUFFIX: &str = " unoptimized";

static COMMIT: OnceLock<Option<String>> = OnceLock::new();
static VERSION: OnceLock<String> = OnceLock::new();

/// Records the commit that the binary was built from. The binary supplies it, so that a commit recompiles no library.
pub fn set_commit(commit: Option<&str>) {
    COMMIT.get_or_init(|| commit.map(str::to_owned));
    let suffix = if IS_OPTIMIZED { "" } else { UNOPTIMIZED_SUFFIX };
    VERSION.get_or_init(|| {
        format!("{} ({}){suffix}", env!("CARGO_PKG_VERSION"), commit.unwrap_or("unknown commit"))
    });
}

/// The commit that the binary was built from, if it is known.
pub fn commit() -> Option<&'static str> {
    COMMIT.get()?.as_deref()
}

/// The version, followed by the commit in parentheses and any "unoptimized" once [`set_commit`] has been called.
pub fn version() -> &'static str {
    VERSION.get().map_or(env!("CARGO_PKG_VERSION"), String::as_str)
}
