//! Completes the commands that messages suggest, so that they reach the cluster that the message is about.
//!
//! Messages come from this crate, from `chronik-admin` and from the nodes, and name no cluster. They write a command in
//! single quotes or backticks, or bare after `run `, `: ` or an indentation. A bare one ends with its clause.
//! Users' text can look the same. It is recognized if this process got it as an argument, or if it is within quotes.
//!
//! Do not extend this search. New advice carries its command as a value.

use std::sync::OnceLock;

use chronik_admin::shell_quote;
use chronik_client::is_secret_setting;
use clap::Subcommand as _;

use crate::arguments::Command;
use crate::client_config::CONNECTION_PREFIXES;
use crate::commands::dev::DIRECTORY_VARIABLE;

const PROGRAM: &str = "chronik";
/// The commands that connect to no cluster.
const LOCAL_COMMANDS: [&str; 5] = ["completions", "dev", "log", "profile", "version"];

/// The hints of this process. Messages are printed from everywhere, and a process works on one cluster.
static SELECTED: OnceLock<Hints> = OnceLock::new();

/// What a suggested command needs in order to reach one cluster.
#[derive(Debug, Default)]
pub struct Hints {
    /// Flags with their quoted values.
    options: Vec<(&'static str, String)>,
    /// The cluster's quoted addresses. A command whose `-b` has another address is meant for another cluster.
    addresses: Vec<String>,
    /// The profile that applies without an option, unless the command has `-b`.
    default_profile: Option<String>,
    /// The directory that selects the cluster for the controls of `chronik dev`.
    dev_directory: Option<String>,
    /// The arguments of this process that mention the program. Messages repeat them as names.
    arguments: Vec<String>,
}

impl Hints {
    /// Adds an option. Its value must not be secret.
    pub fn add(&mut self, flag: &'static str, value: &str) {
        self.options.push((flag, shell_quote(value)));
    }

    /// Adds `--command-config`. A pipe cannot be read again, so a placeholder replaces it.
    pub(crate) fn add_config(&mut self, path: &str) {
        let is_pipe = ["/dev/stdin", "/dev/fd/", "/proc/self/fd/"].iter().any(|it| path.starts_with(it));
        self.add("--command-config", if is_pipe { "FILE" } else { path });
    }

    /// Adds `--command-property`, if the property concerns the connection. A placeholder replaces a secret, and
    /// a value that does not fit on a line.
    pub fn add_property(&mut self, name: &str, value: &str) {
        let shown = if is_secret_setting(name) || value.contains("://") && value.contains('@') {
            "SECRET"
        } else if value.contains('\n') {
            "VALUE"
        } else {
            value
        };
        if CONNECTION_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            self.add("--command-property", &format!("{name}={shown}"));
        }
    }

    /// Adds `--schema-registry`. A placeholder replaces a URL with credentials.
    pub(crate) fn add_registry(&mut self, url: &str) {
        self.add("--schema-registry", if url.contains('@') { "URL" } else { url });
    }

    pub(crate) fn add_address(&mut self, address: &str) {
        self.addresses.push(shell_quote(address));
    }

    pub(crate) fn set_default_profile(&mut self, name: &str) {
        self.default_profile = Some(shell_quote(name));
    }

    pub(crate) fn set_dev_directory(&mut self, path: &str) {
        self.dev_directory = Some(shell_quote(path));
    }

    fn add_argument(&mut self, word: &str) {
        let texts = [Some(word), word.split_once('=').map(|(_, value)| value)].into_iter().flatten();
        self.arguments.extend(texts.filter(|text| text.contains("chronik ")).map(str::to_owned));
    }

    /// Applies these hints to all further messages of the process. Only the first call has an effect.
    pub(crate) fn select(mut self) {
        for word in std::env::args_os().skip(1) {
            self.add_argument(&word.to_string_lossy());
        }
        SELECTED.get_or_init(|| self);
    }

    /// Returns `text` with each suggested command completed.
    pub fn complete(&self, text: &str) -> String {
        let (mut completed, mut rest) = (String::with_capacity(text.len()), text);
        while let Some((before, after)) = rest.split_once("chronik ") {
            completed.push_str(before);
            let quote = before.chars().next_back().filter(|char| "'`".contains(*char));
            let is_hint = quote.is_some() || ["run ", ": ", "  "].iter().any(|it| before.ends_with(it));
            let start = text.len() - rest.len() + before.len();
            let is_hint = is_hint && !self.is_in_argument(text, start) && !is_in_quotes(text, start);
            let found = is_hint.then(|| split_command(after, quote)).flatten();
            let Some((words, tail)) =
                found.filter(|it| it.0.first().is_some_and(|name| Command::has_subcommand(name)))
            else {
                completed.push_str("chronik ");
                rest = after;
                continue;
            };
            let command = self.command(&words);
            // Single quotes around a command that has some would be ambiguous.
            let quote = quote.map(|quote| if command.contains('\'') { '`' } else { quote });
            if let Some(quote) = quote {
                completed.pop();
                completed.push(quote);
            }
            completed.push_str(&command);
            completed.extend(quote);
            rest = tail;
        }
        completed + rest
    }

    /// Returns whether the command at `start` is a part of an argument that `text` repeats.
    fn is_in_argument(&self, text: &str, start: usize) -> bool {
        // An argument can also equal the command that the message suggests.
        let is_remedy = ["; run '", "; see '", "run: "].iter().any(|it| text[..start].ends_with(it));
        let mut repeated = self.arguments.iter().flat_map(|argument| text.match_indices(argument.as_str()));
        repeated.any(|(index, argument)| {
            let end = index + argument.len();
            (index..end).contains(&start)
                && !(is_remedy && index == start)
                && !text[end..].starts_with(char::is_alphanumeric)
        })
    }

    /// Returns the complete command with these quoted arguments.
    fn command(&self, words: &[&str]) -> String {
        let mut line = PROGRAM.to_owned();
        if let (["dev", control, ..], Some(directory)) = (words, &self.dev_directory)
            && !control.starts_with('-')
        {
            line = format!("{DIRECTORY_VARIABLE}={directory} {line}");
        }
        // A name that starts with a hyphen would be read as an option.
        let (mut names, mut follows_flag) = (Vec::new(), false);
        for word in words {
            match (word.starts_with("'-"), follows_flag) {
                (true, false) => names.push(*word),
                (true, true) => line.extend(["=", *word]),
                (false, _) => line.extend([" ", *word]),
            }
            follows_flag = word.starts_with('-');
        }
        for (flag, value) in self.missing_options(words) {
            line.extend([" ", flag, if value.starts_with("'-") { "=" } else { " " }, value]);
        }
        if names.is_empty() { line } else { format!("{line} -- {}", names.join(" ")) }
    }

    fn missing_options(&self, words: &[&str]) -> Vec<(&str, &str)> {
        let address = words.iter().skip_while(|word| **word != "-b").nth(1);
        if words.first().is_some_and(|name| LOCAL_COMMANDS.contains(name))
            || words.contains(&"--help")
            || address.is_some_and(|address| !self.addresses.iter().any(|own| own == address))
        {
            return Vec::new();
        }
        let profile = self.default_profile.as_deref().filter(|_| address.is_some());
        let options = self.options.iter().map(|(flag, value)| (*flag, value.as_str()));
        options.chain(profile.map(|name| ("--profile", name))).filter(|it| !words.contains(&it.0)).collect()
    }
}

/// Completes the suggested commands in a message of this process.
pub(super) fn complete(text: &str) -> String {
    SELECTED.get().map_or_else(|| text.to_owned(), |hints| hints.complete(text))
}

/// Returns whether the command at `start` is a part of a quoted text. Single quotes around only the command mark a hint.
fn is_in_quotes(text: &str, start: usize) -> bool {
    let (before, after) = text.split_at(start);
    ['\'', '"'].into_iter().any(|quote| {
        let opens = before.rsplit_once(quote).is_some_and(|(outside, inside)| {
            (outside.is_empty() || outside.ends_with([' ', '(', '[', '=']))
                && (quote == '"' || !inside.is_empty())
        });
        let closes = after.split_once(quote).is_some_and(|(inside, outside)| {
            !inside.ends_with(' ') && !outside.starts_with(char::is_alphanumeric)
        });
        opens && closes
    })
}

/// Splits the text after the program's name into the arguments, which keep the quotes of [`shell_quote`], and the text
/// after the command and its closing `quote`. Returns `None` if a quote is not closed.
fn split_command(text: &str, quote: Option<char>) -> Option<(Vec<&str>, &str)> {
    let (mut words, mut start, mut is_quoted) = (Vec::new(), 0, false);
    for (index, char) in text.char_indices() {
        let (word, rest) = (&text[start..index], &text[index..]);
        let is_end =
            quote.map_or_else(|| ["; ", ", ", ". "].iter().any(|it| rest.starts_with(it)), |it| it == char);
        if is_quoted {
            is_quoted = char != '\'';
        } else if char == '\'' && (word.is_empty() || word.ends_with('\\') || word.ends_with("\\'")) {
            is_quoted = !word.ends_with('\\');
        } else if is_end {
            words.push(word);
            return Some((words, &rest[quote.map_or(0, char::len_utf8)..]));
        } else if char == ' ' {
            words.push(word);
            start = index + 1;
        }
    }
    words.push(&text[start..]);
    (quote.is_none() && !is_quoted).then_some((words, ""))
}

/// Returns a shell command that defines `chronik`, if that is not on the `PATH`, as after `cargo run`.
pub fn program_alias() -> Option<String> {
    let directories = std::env::var_os("PATH").unwrap_or_default();
    if std::env::split_paths(&directories).any(|directory| directory.join(PROGRAM).is_file()) {
        return None;
    }
    let program = shell_quote(std::env::current_exe().ok()?.to_str()?);
    Some(format!("alias {PROGRAM}={}", shell_quote(&program)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_values_of_several_lines_become_placeholders() {
        for (name, value, shown) in [
            ("sasl.password", "a", "SECRET"),
            ("sasl.jaas.config", "a", "SECRET"),
            ("sasl.oauthbearer.config", "a", "SECRET"),
            ("sasl.oauthbearer.assertion.private.key.pem", "a", "SECRET"),
            ("ssl.key.pem", "a", "SECRET"),
            ("basic.auth.user.info", "a:b", "SECRET"),
            ("schema.registry.basic.auth.user.info", "a:b", "SECRET"),
            ("schema.registry.url", "http://a:b@c", "SECRET"),
            ("ssl.ca.pem", "a\nb", "VALUE"),
            ("ssl.truststore.certificates", "a\nb", "VALUE"),
            ("sasl.username", "a", "a"),
        ] {
            let mut hints = Hints::default();
            hints.add_property(name, value);
            assert_eq!(
                hints.complete("  chronik status"),
                format!("  chronik status --command-property {name}={shown}")
            );
        }
    }

    #[test]
    fn names_that_look_like_commands_stay_and_the_hint_beside_them_is_completed() {
        for (argument, message) in [
            ("chronik status", "there is no link 'chronik status'"),
            ("chronik status", "cannot run 'chronik status': it does not exist"),
            ("chronik group list", "there is no link 'chronik group list'"),
            ("--group=run 'chronik status'", "group run 'chronik status' does not exist"),
            ("é: chronik status", "group é: chronik status does not exist"),
            ("`chronik status`", "group `chronik status` does not exist"),
            ("", "user 'a: chronik status' is the node's own"),
            ("", "the value \"run 'chronik status'\" is invalid"),
            ("'a", "group 'a does not exist"),
            ("chronik ", "it failed"),
        ] {
            let mut hints = Hints::default();
            hints.add("-b", "a:1");
            hints.add_argument(argument);
            for (hint, completed) in [
                ("run 'chronik group list'", "run 'chronik group list -b a:1'"),
                ("run: chronik group describe 'a b'", "run: chronik group describe 'a b' -b a:1"),
            ] {
                assert_eq!(hints.complete(&format!("{message}; {hint}")), format!("{message}; {completed}"));
            }
        }
    }

    #[test]
    fn commands_get_the_options_and_other_text_stays() {
        let mut hints = Hints::default();
        hints.add("-b", "a:1");
        hints.add_address("a:1");
        hints.set_default_profile("p");
        hints.set_dev_directory("/d");
        for (text, expected) in [
            (
                "run 'chronik status' or `chronik node list`.",
                "run 'chronik status -b a:1' or `chronik node list -b a:1`.",
            ),
            ("run: chronik topic create é; or wait", "run: chronik topic create é -b a:1; or wait"),
            ("  chronik group describe 'a; b'", "  chronik group describe 'a; b' -b a:1"),
            (
                r"see 'chronik user password 'o'\''n'', then",
                r"see `chronik user password 'o'\''n' -b a:1`, then",
            ),
            ("  chronik group describe '-g' --members", "  chronik group describe --members -b a:1 -- '-g'"),
            ("  chronik config get --group '-g'", "  chronik config get --group='-g' -b a:1"),
            ("run: chronik acl delete -b a:1", "run: chronik acl delete -b a:1 --profile p"),
            ("'chronik dev start 2' starts it", "'CHRONIK_DEV_DIR=/d chronik dev start 2' starts it"),
        ] {
            assert_eq!(hints.complete(text), expected);
        }
        for text in [
            "run: chronik acl delete -b source:1",
            "run 'chronik dev', `chronik dev --demo`, 'chronik profile use' or 'chronik apply --help'",
            "group chronik status does not exist",
            "chronik: chronik is not a topic",
            "run 'chronik status",
            "run 'chronik ",
        ] {
            assert_eq!(hints.complete(text), text);
        }
    }
}
