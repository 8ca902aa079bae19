//! Reads the settings of a Kafka `server.properties`.

use std::path::Path;

use chronik_client::parse_properties;

use super::load::{ConfigError, Origin};
use super::sources::Setting;

/// Parses a properties file. If a name repeats, its last value counts.
pub(super) fn read_properties(path: &Path, text: &str) -> Result<Vec<Setting>, ConfigError> {
    let properties = parse_properties(text).map_err(|(line, message)| ConfigError::Syntax {
        path: path.to_owned(),
        line: Some(line),
        message,
    })?;
    Ok(properties
        .iter()
        .map(|(name, text)| Setting::new(name, Origin::File(path.to_owned()), text))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Java rejects the first three. It accepts a lone surrogate, which no path or name can contain.
    #[test]
    fn invalid_unicode_escapes_are_reported_with_their_line() {
        for escape in ["\\users", "\\u00e", "\\u+041", "\\ud83d."] {
            let text = format!("a=1\nb=\\\n2\nlog.dirs={escape}\n");
            let error = read_properties(Path::new("x"), &text).map(drop).expect_err(escape);
            assert!(error.to_string().starts_with("x, line 4: "), "{error}");
        }
    }
}
