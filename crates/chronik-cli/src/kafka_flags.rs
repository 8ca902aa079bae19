//! Accepts the flags of Kafka's tools that are positional arguments here, and explains those that have no equivalent.
//!
//! Flags that only have another name are aliases in the command definitions.

use std::ffi::OsString;

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};

/// The commands that take a positional argument for a flag.
const POSITIONAL: [(&str, &[&str]); 16] = [
    ("consume", &["--topic"]),
    ("produce", &["--topic"]),
    ("topic consume", &["--topic"]),
    ("topic produce", &["--topic"]),
    ("topic list", &["--topic"]),
    ("topic describe", &["--topic"]),
    ("topic create", &["--topic", "--config"]),
    ("topic alter", &["--topic", "--config", "--add-config", "--delete-config"]),
    ("topic delete", &["--topic"]),
    ("topic trim", &["--topic"]),
    ("topic undelete", &["--topic"]),
    ("group describe", &["--group"]),
    ("group reset", &["--group"]),
    ("group delete", &["--group"]),
    ("config set", &["--add-config", "--delete-config"]),
    ("config unset", &["--delete-config"]),
];

/// What to use instead of an unsupported flag.
const TIPS: [(&str, &str); 12] = [
    ("--zookeeper", "connect to a broker with --bootstrap-server"),
    ("--bootstrap-controller", "connect to a broker with --bootstrap-server"),
    ("--include", "name each topic; patterns are not supported"),
    ("--whitelist", "name each topic; patterns are not supported"),
    ("--formatter", "use -f, --key-format, --value-format or --format json"),
    ("--request-required-acks", "records are always written with acks=all"),
    ("--sync", "the command always waits until its records are acknowledged"),
    ("--all-groups", "use --regex '.*' to describe or delete all groups; reset them one at a time"),
    ("--members", "'chronik group describe GROUP --members' lists the members"),
    ("--under-replicated-partitions", "'chronik status' reports under-replicated partitions"),
    ("--unavailable-partitions", "'chronik status' reports offline partitions"),
    (
        "--entity-type",
        "use --topic NAME, --node ID or --group NAME; for users and clients, use 'chronik quota'",
    ),
];

/// Returns the flags that stand for positional arguments of a command such as `topic create`.
pub(crate) fn positional_flags(path: &str) -> &'static [&'static str] {
    POSITIONAL.iter().find(|(command, _)| *command == path).map_or(&[], |(_, flags)| flags)
}

/// Moves the values of such flags to the front of the command's arguments. `root` must be built.
pub(crate) fn rewrite(root: &Command, arguments: &[OsString]) -> Result<Vec<OsString>, String> {
    let (mut command, mut path) = (root, Vec::new());
    let mut words = arguments.iter();
    let mut rewritten: Vec<OsString> = words.next().cloned().into_iter().collect();
    let mut next_positional = rewritten.len();
    while let Some(word) = words.next() {
        let text = word.to_str().unwrap_or_default();
        let (flag, attached) = text.split_once('=').map_or((text, None), |(flag, value)| (flag, Some(value)));
        if positional_flags(&path.join(" ")).contains(&flag) {
            let value = attached.or_else(|| words.next()?.to_str()).filter(|value| !value.starts_with('-'));
            for word in positionals(&path, flag, value.ok_or_else(|| format!("{flag} requires a value"))?)? {
                rewritten.insert(next_positional, word.into());
                next_positional += 1;
            }
            continue;
        }
        rewritten.push(word.clone());
        if text == "--" {
            rewritten.extend(words.by_ref().cloned());
        } else if takes_value(command, text) {
            rewritten.extend(words.next().cloned());
        } else if let Some(subcommand) = command.find_subcommand(text) {
            command = subcommand;
            path.push(subcommand.get_name());
            next_positional = rewritten.len();
        }
    }
    Ok(if path.first() == Some(&"config") { with_entity_flags(rewritten) } else { rewritten })
}

pub(crate) fn takes_value(command: &Command, word: &str) -> bool {
    command.get_arguments().filter(|option| option.get_action().takes_values()).any(|option| {
        let mut longs = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
        longs.any(|long| word.strip_prefix("--") == Some(long))
            || option.get_short().is_some_and(|short| word == format!("-{short}"))
    })
}

fn positionals(path: &[&str], flag: &str, value: &str) -> Result<Vec<String>, String> {
    let words = match flag {
        "--delete-config" => {
            let end = if path.last() == Some(&"unset") { "" } else { "=" };
            return Ok(value.split(',').map(|name| format!("{}{end}", name.trim())).collect());
        }
        "--add-config" => split_settings(value),
        "--config" => vec![value.to_owned()],
        "--topic" if value.contains('=') => return Err(format!("invalid topic name '{value}'")),
        _ => return Ok(vec![value.to_owned()]),
    };
    // A word without `=` would be a topic name, and one without a value would unset the setting.
    if words.iter().all(|word| word.split_once('=').is_some_and(|(_, value)| !value.trim().is_empty())) {
        Ok(words)
    } else {
        Err(format!("{flag} requires NAME=VALUE with a value that is not empty; write a list as NAME=[a,b]"))
    }
}

/// Splits `a=1,b=[x,y]` into `a=1` and `b=x,y`.
fn split_settings(text: &str) -> Vec<String> {
    let mut is_in_list = false;
    let is_separator = |char| {
        is_in_list = char == '[' || is_in_list && char != ']';
        char == ',' && !is_in_list
    };
    text.split(is_separator).map(|setting| setting.replace(['[', ']'], "")).collect()
}

/// Replaces `--entity-type topics --entity-name orders` with `--topic orders`, and likewise for brokers and groups.
fn with_entity_flags(words: Vec<OsString>) -> Vec<OsString> {
    let mut rest = words.clone();
    let mut take = |flag: &str| {
        let prefix = format!("{flag}=");
        let index =
            rest.iter().position(|word| word == flag || word.to_string_lossy().starts_with(&prefix))?;
        let attached = rest.remove(index).to_str()?.strip_prefix(&prefix).map(str::to_owned);
        attached.or_else(|| (index < rest.len()).then(|| rest.remove(index).to_string_lossy().into_owned()))
    };
    let (kind, name) = (take("--entity-type"), take("--entity-name"));
    match (kind.as_deref(), name) {
        (Some(kind @ ("topics" | "brokers" | "groups")), Some(name)) => {
            rest.push(format!("--{}={name}", kind.trim_end_matches('s')).into());
        }
        (Some("brokers"), None) if rest.iter().any(|word| word == "--entity-default") => {
            rest.retain(|word| word != "--entity-default");
            rest.push("--broker-defaults".into());
        }
        _ => return words,
    }
    rest
}

/// Replaces clap's suggestion for an unsupported flag of Kafka's tools.
pub(crate) fn with_tip(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg)
        && let Some((_, tip)) = TIPS.iter().find(|(known, _)| known == flag)
    {
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(*tip)]));
    }
    error
}

#[cfg(test)]
mod tests {
    use crate::arguments::Arguments;

    fn parse(line: &str) -> Result<String, String> {
        let words: Vec<_> = format!("chronik {line}").split(' ').map(Into::into).collect();
        Arguments::parse_command_line(&words).map(|it| format!("{it:?}")).map_err(|error| error.to_string())
    }

    #[test]
    fn kafka_spellings_parse_like_the_native_ones() {
        for (kafka, native) in [
            (
                "--bootstrap-server a topics create --topic t --partitions 2 --replication-factor 3 --config=a=1,2",
                "-b a topic create t a=1,2 -p 2 -r 3",
            ),
            ("topic alter --topic t --delete-config a,b --execute", "topic alter t a= b= --yes"),
            ("topic describe --topic t -o json", "topic describe t --format json"),
            ("consume --max-messages 3 --topic t --consumer.config f", "consume t -n 3 --command-config f"),
            ("consume --topic=t --partition 1 --offset earliest", "consume t -p 1 --from start"),
            ("produce hello --topic t --compression-codec zstd", "produce t hello -z zstd"),
            ("group reset-offsets --group g --topic t --to -1", "group reset g --topic t --to=-1"),
            (
                "config alter --entity-name t --entity-type topics --add-config a=[x,y],b=1 --delete-config c",
                "config set a=x,y b=1 c= --topic t",
            ),
            ("config describe --entity-type=brokers --entity-name=1", "config get --node 1"),
            ("config get --entity-type brokers --entity-default", "config get --broker-defaults"),
        ] {
            assert_eq!(parse(kafka), Ok(parse(native).unwrap()), "{kafka}");
        }
        assert!(parse("produce t -- --topic").unwrap().contains("value: Some(\"--topic\")"));
    }

    #[test]
    fn unsupported_or_incomplete_flags_are_explained() {
        for (line, expected) in [
            ("topic create --topic t --config retention.ms", "requires NAME=VALUE"),
            ("config set --topic t --add-config cleanup.policy=compact,delete", "NAME=[a,b]"),
            ("topic delete --topic --yes", "--topic requires a value"),
            ("topic list --zookeeper z", "connect to a broker"),
            ("config get --entity-type users --entity-name a", "chronik quota"),
            ("group reset g --to-datetime 1797888600000", "@1797888600000"),
            ("group reset g --to-earliest --shift-by 1", "cannot be used with"),
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
