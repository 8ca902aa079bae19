//! The text of `--version`.

use std::sync::OnceLock;

static COMMIT: OnceLock<Option<String>> = OnceLock::new();
static VERSION: OnceLock<String> = OnceLock::new();

/// Records the commit that the binary was built from. The binary supplies it, so that a commit recompiles no library.
pub fn set_commit(commit: Option<&str>) {
    COMMIT.get_or_init(|| commit.map(str::to_owned));
    VERSION.get_or_init(|| format!("{} ({})", env!("CARGO_PKG_VERSION"), commit.unwrap_or("unknown commit")));
}

/// The commit that the binary was built from, if it is known.
pub fn commit() -> Option<&'static str> {
    COMMIT.get()?.as_deref()
}

/// The version, followed by the commit in parentheses once [`set_commit`] has been called.
pub fn version() -> &'static str {
    VERSION.get().map_or(env!("CARGO_PKG_VERSION"), String::as_str)
}
