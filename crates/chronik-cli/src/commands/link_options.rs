//! The options of `link create` and `link alter`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use chronik_admin::{AdminError, LinkOptions};
use chronik_client::{
    DEFAULT_PORT, VariableLookup, is_provider_setting, link_settings, parse_addresses, parse_properties,
    resolve_placeholders, unused_security_settings,
};
use chronik_regex::WholePattern;
use clap::{Args, ValueEnum};

use super::name_patterns;
use crate::confirm::Confirmation;
use crate::error::CliError;
use crate::output::note;
use crate::settings;
use crate::text_file;

/// What a link copies, from where, and how fast.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Copy from the cluster with these bootstrap servers. Every Chronik node must reach all its brokers.
    #[arg(long, value_name = "HOST:PORT,…")]
    source: Option<String>,
    /// Read the source's TLS and SASL settings from a Kafka client properties file. The link stores them, and the
    /// contents of the files that they name.
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// Mirror the topics whose whole names match. A new link mirrors all but the internal topics.
    #[arg(long, value_parser = regex, value_name = "REGEX")]
    topics: Option<String>,
    /// Leave out the topics whose whole names match. An empty value excludes none.
    #[arg(long, value_parser = regex, value_name = "REGEX")]
    exclude_topics: Option<String>,
    /// Set a config on all mirrors instead of the source's, such as local.retention.ms=1h. An empty value removes it.
    /// Can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    topic_config: Vec<String>,
    /// Copy the offsets and configs of the groups whose whole ids match. A new link copies those of all groups.
    #[arg(long, value_parser = regex, value_name = "REGEX")]
    groups: Option<String>,
    /// Also copy these, once.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "acls,quotas", hide_possible_values = true)]
    with: Vec<Extra>,
    /// Copy at most this many bytes per second, such as 50MB, on all nodes together. 0 removes the limit.
    #[arg(long, value_parser = rate, value_name = "SIZE")]
    rate: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Extra {
    Acls,
    Quotas,
}

impl Options {
    pub(super) const fn is_empty(&self) -> bool {
        matches!(self, Self { source: None, source_config: None, topics: None, groups: None, rate: None, .. })
            && self.with.is_empty()
            && self.exclude_topics.is_none()
            && self.topic_config.is_empty()
    }

    /// Parses the addresses and reads the files.
    pub(super) fn load(self, confirmation: Confirmation) -> Result<LinkOptions, CliError> {
        let topic_configs = self.topic_config.iter().map(|text| settings::parse(text));
        let topic_configs = topic_configs.collect::<Result<_, _>>().map_err(|error| {
            let CliError::Rejected(cause) = error else { return error };
            CliError::Rejected(AdminError::Invalid(format!("--topic-config: {cause}")))
        })?;
        let sources = self.source.map(|text| parse_addresses(&text, DEFAULT_PORT)).transpose();
        let settings = self.source_config.map(|file| read_settings(&file, &|name| std::env::var(name).ok()));
        Ok(LinkOptions {
            sources: sources.map_err(|error| CliError::Usage(format!("--source: {error}")))?,
            settings: settings.transpose()?,
            topics_regex: self.topics,
            excluded_topics_regex: self.exclude_topics,
            topic_configs,
            is_preview: !confirmation.dry_run,
            groups_regex: self.groups,
            bytes_per_second: self.rate,
            copies_acls: self.with.contains(&Extra::Acls),
            copies_quotas: self.with.contains(&Extra::Quotas),
        })
    }
}

fn read_settings(file: &Path, variable: VariableLookup<'_>) -> Result<BTreeMap<String, Vec<u8>>, CliError> {
    let name = file.display().to_string();
    let text = text_file::read(file).map_err(|source| CliError::File { path: name.clone(), source })?;
    let (settings, notices) =
        parse_settings(&text, variable).map_err(|message| CliError::Usage(format!("{name}: {message}")))?;
    for notice in notices {
        note(&format!("{name}: {notice}"));
    }
    Ok(settings)
}

/// A link's settings, and the notices about properties without effect.
type Parsed = (BTreeMap<String, Vec<u8>>, Vec<String>);

#[expect(clippy::disallowed_methods, reason = "config providers read the user's files")]
fn parse_settings(text: &str, variable: VariableLookup<'_>) -> Result<Parsed, String> {
    // The parser's message would quote part of a value.
    let mut properties = parse_properties(text)
        .map_err(|(line, _)| format!("line {line} has an invalid \\u escape; write a backslash as \\\\"))?;
    // An application's other properties may have placeholders that cannot be resolved here.
    properties.retain(|name, value| {
        let is_security =
            ["security.", "sasl.", "ssl.", "https."].iter().any(|prefix| name.starts_with(prefix));
        is_security || is_provider_setting(name) || !value.contains("${")
    });
    resolve_placeholders(&mut properties, variable, &mut |path| std::fs::read(path))
        .map_err(|error| error.to_string())?;
    Ok((link_settings(&properties)?, unused_security_settings(&properties)))
}

/// Checks the syntax of a filter. The cluster limits its size.
fn regex(text: &str) -> Result<String, String> {
    WholePattern::check_stored(text).map(|()| text.to_owned()).map_err(|cause| name_patterns::invalid(&cause))
}

fn rate(text: &str) -> Result<u64, String> {
    text.strip_suffix("/s").unwrap_or(text).parse().or_else(|_| chronik_admin::parse_rate(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_sizes_per_second() {
        for (text, expected) in [("50MB", 50_000_000), ("1MiB/s", 1 << 20), ("500B", 500), ("0", 0)] {
            assert_eq!(rate(text), Ok(expected));
        }
        for text in ["", "fast", "-1", "5XB"] {
            rate(text).unwrap_err();
        }
    }

    #[test]
    fn placeholders_are_resolved_only_in_the_settings_that_the_link_uses() {
        let text = "config.providers=env\n\
                    config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
                    security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=link\n\
                    sasl.password=${env:PASSWORD}\nbasic.auth.user.info=${env:UNSET}\ngroup.id=billing\n";
        let (settings, notices) =
            parse_settings(text, &|name| (name == "PASSWORD").then(|| "hunter2".to_owned())).unwrap();
        let names: Vec<_> = settings.keys().collect();
        assert_eq!(names, ["sasl.mechanism", "sasl.password", "sasl.username", "security.protocol"]);
        assert_eq!(settings["sasl.password"], b"hunter2");
        assert!(notices.is_empty(), "{notices:?}");
    }

    #[test]
    fn invalid_escape_is_not_quoted() {
        let error = parse_settings("a=b\nsasl.password=x\\uhunter2", &|_| None).unwrap_err();
        assert!(error.contains("line 2") && !error.contains("hunt"), "{error}");
    }
}
