//! One file, two names: whether the program was called to run a node or as a tool.

use std::ffi::OsString;
use std::path::Path;

/// The name that always means the tool.
const TOOL: &str = "chronik";
/// Words that are for the node's own command line.
const NODE_WORDS: [&str; 4] = ["health", "quorum", "client-properties", "config-docs"];
/// The word that runs a node under either name.
const SERVER: &str = "server";

/// What the program was called for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Called {
    /// To run a node, or to ask one about its health, with these arguments.
    Node(Vec<OsString>),
    /// As a tool, with these arguments.
    Tool(Vec<OsString>),
}

impl Called {
    /// Looks at the name of the program and at its first argument: `chronik-server` with nothing or flags runs a node, and
    /// with a word it is the tool.
    pub fn from_arguments(arguments: impl IntoIterator<Item = OsString>) -> Self {
        let mut arguments: Vec<OsString> = arguments.into_iter().collect();
        let name = arguments.first().and_then(|path| Path::new(path).file_stem());
        let is_tool = name.is_some_and(|name| name == TOOL);
        let word = arguments.get(1).and_then(|word| word.to_str());
        match word {
            Some(SERVER) => {
                arguments.remove(1);
                Self::Node(arguments)
            }
            Some(word) if NODE_WORDS.contains(&word) => Self::Node(arguments),
            // A shell that asks for completions begins with two dashes.
            Some(word) if !word.starts_with('-') || word == "--" => Self::Tool(arguments),
            Some(_) | None if is_tool => Self::Tool(arguments),
            Some(_) | None => Self::Node(arguments),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_and_the_first_word_decide() {
        let check = |line: &str, wanted: &str| {
            let called = Called::from_arguments(line.split(' ').map(OsString::from));
            let (role, arguments) = match called {
                Called::Node(arguments) => ("node", arguments),
                Called::Tool(arguments) => ("tool", arguments),
            };
            let rest: Vec<_> = arguments.iter().skip(1).filter_map(|argument| argument.to_str()).collect();
            assert_eq!([&[role], &rest[..]].concat().join(" "), wanted, "{line}");
        };
        check("chronik-server", "node");
        check("./chronik-server --kafka-port 1", "node --kafka-port 1");
        check("chronik-server --help", "node --help");
        check("chronik-server health", "node health");
        check("chronik-server quorum", "node quorum");
        check("chronik-server server --kafka-port 1", "node --kafka-port 1");
        check("chronik-server topic list", "tool topic list");
        check("/usr/bin/chronik", "tool");
        check("chronik --help", "tool --help");
        check("chronik -b kafka status", "tool -b kafka status");
        check("chronik health", "node health");
        check("chronik server", "node");
    }
}
