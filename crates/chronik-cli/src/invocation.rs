//! Decides whether the binary runs as a node or as the CLI, from its name and first argument.

use std::ffi::OsString;
use std::path::Path;

use clap::Args as _;

use crate::arguments::{Command, Common};
use crate::kafka_flags::takes_value;
use crate::kafka_tools::is_kafka_tool;

/// The program name that selects the CLI.
const TOOL: &str = "chronik";
/// Subcommands that the node's own argument parser handles.
const NODE_SUBCOMMANDS: [&str; 7] =
    ["check", "health", "quorum", "forget-kafka", "client-properties", "config-docs", "data-dir"];
/// The subcommand that runs a node under either program name.
const SERVER: &str = "server";

/// The mode in which the binary was invoked, with the arguments for that mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Run a node, or one of the node's own subcommands such as `health`.
    Node(Vec<OsString>),
    /// Run the CLI.
    Tool(Vec<OsString>),
}

impl Invocation {
    /// Selects the mode. `chronik-server` runs a node if it has no arguments or starts with a flag, and runs the CLI if
    /// it starts with a subcommand or an option of the CLI. The name of one of Kafka's scripts always runs the CLI.
    pub fn from_arguments(arguments: impl IntoIterator<Item = OsString>) -> Self {
        let mut arguments: Vec<OsString> = arguments.into_iter().collect();
        if arguments.first().is_some_and(is_kafka_tool) {
            return Self::Tool(arguments);
        }
        let name = arguments.first().and_then(|path| Path::new(path).file_stem());
        let is_tool = name.is_some_and(|name| name == TOOL);
        let word = arguments.get(1).and_then(|word| word.to_str());
        match word {
            Some(SERVER) => {
                arguments.remove(1);
                Self::Node(arguments)
            }
            Some(word) if NODE_SUBCOMMANDS.contains(&word) => Self::Node(arguments),
            Some(word) if is_common_option(word) => Self::Tool(arguments),
            // A properties file, as for `kafka-server-start.sh`. No command has a dot or a slash.
            Some(word) if !is_tool && word.contains(['.', '/']) => Self::Node(arguments),
            // A shell's completion request starts with `--`.
            Some(word) if !word.starts_with('-') || word == "--" => Self::Tool(arguments),
            Some(_) | None if is_tool => Self::Tool(arguments),
            Some(_) | None => Self::Node(arguments),
        }
    }
}

/// Whether `word` is a command of the CLI, and not one of the node.
pub fn is_tool_command(word: &str) -> bool {
    word != SERVER && !NODE_SUBCOMMANDS.contains(&word) && <Command as clap::Subcommand>::has_subcommand(word)
}

/// Whether `word` is an option that all commands of the CLI accept. A node has none of them.
fn is_common_option(word: &str) -> bool {
    let flag = word.split_once('=').map_or(word, |(flag, _)| flag);
    takes_value(&Common::augment_args(clap::Command::new(TOOL)), flag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_name_and_first_argument_select_the_mode() {
        let check = |line: &str, expected: &str| {
            let called = Invocation::from_arguments(line.split(' ').map(OsString::from));
            let (role, arguments) = match called {
                Invocation::Node(arguments) => ("node", arguments),
                Invocation::Tool(arguments) => ("tool", arguments),
            };
            let rest: Vec<_> = arguments.iter().skip(1).filter_map(|argument| argument.to_str()).collect();
            assert_eq!([&[role], &rest[..]].concat().join(" "), expected, "{line}");
        };
        check("chronik-server", "node");
        check("./chronik-server --kafka-port 1", "node --kafka-port 1");
        check("chronik-server --help", "node --help");
        check("chronik-server health", "node health");
        check("chronik-server quorum", "node quorum");
        check("chronik-server server --kafka-port 1", "node --kafka-port 1");
        check("chronik-server topic list", "tool topic list");
        check("chronik-server -b kafka status", "tool -b kafka status");
        check("chronik-server --profile=prod status", "tool --profile=prod status");
        check("chronik-server --bootstrap=10.0.0.1 status", "tool --bootstrap=10.0.0.1 status");
        check("chronik-server --schema-registry-port 1", "node --schema-registry-port 1");
        check("/usr/bin/chronik", "tool");
        check("chronik --help", "tool --help");
        check("chronik -b kafka status", "tool -b kafka status");
        check("chronik health", "node health");
        check("chronik server", "node");
        check("/opt/kafka/bin/kafka-topics.sh --list", "tool --list");
        check("kafka-storage server", "tool server");
        check("kafka-server --kafka-port 1", "node --kafka-port 1");
    }
}
