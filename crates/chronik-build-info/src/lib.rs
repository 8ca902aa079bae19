//! Embeds the Git commit in a binary.
//!
//! This is a macro because a build script would recompile the binary's whole package after each commit. The macro
//! recompiles only the target that calls it (ADR 42).

mod repository;

use std::fmt::Write as _;
use std::path::Path;

use proc_macro::TokenStream;

/// Overrides the detected commit, for builds from a copy of the source without its repository.
const VARIABLE: &str = "SOURCE_COMMIT";
/// The number of hexadecimal digits that are shown.
const DIGITS: usize = 10;

/// Expands to the abbreviated commit as an `Option<&'static str>`. It is taken from `SOURCE_COMMIT`, else from the file
/// that `git archive` fills in, else from the repository.
///
/// # Panics
///
/// If the expansion is not valid Rust, which is a bug in this macro.
#[proc_macro]
pub fn commit(_input: TokenStream) -> TokenStream {
    let head = repository::read_head(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    let given = std::env::var(VARIABLE).unwrap_or_default();
    let candidates = [given.as_str(), include_str!("../archived-commit"), &head.commit];
    let commit = candidates.into_iter().find_map(abbreviate);
    // Mentioning the variable and the files makes Cargo compile the caller again if one of them changes.
    let mut code = format!("const _: Option<&str> = option_env!({VARIABLE:?});");
    for path in head.sources.iter().filter_map(|path| path.to_str()) {
        write!(code, "const _: &[u8] = include_bytes!({path:?});").expect("writing to a string succeeds");
    }
    format!("{{ {code} let commit: Option<&'static str> = {commit:?}; commit }}")
        .parse()
        .expect("the expansion is a block")
}

/// The first digits of a commit id, or `None` if the text is not one.
fn abbreviate(text: &str) -> Option<&str> {
    let id = text.trim();
    (id.len() >= 7 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| &id[..id.len().min(DIGITS)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commit_ids_are_accepted() {
        assert_eq!(abbreviate("0123456789abcdef0123456789abcdef01234567\n"), Some("0123456789"));
        assert_eq!(abbreviate("5908a2b"), Some("5908a2b"));
        for text in ["", "$Format:%H$\n", "abc", "ref: refs/heads/main", "éééééééééé"] {
            assert_eq!(abbreviate(text), None, "{text}");
        }
    }
}
