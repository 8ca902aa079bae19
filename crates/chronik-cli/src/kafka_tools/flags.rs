//! Parses the flags of Kafka's scripts.

use std::ffi::OsString;
use std::str::FromStr;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::Call;
use super::error::{ToolError, fail};

/// The id of the arguments that are not flags.
const WORDS: &str = "words";

/// A parsed command line.
#[derive(Debug)]
pub(super) struct Flags(ArgMatches);

impl Flags {
    /// Parses the arguments, or prints the help or the version.
    ///
    /// Each specification lists flags, separated by spaces. `name` is a switch, `name=` takes a value, `name=?` may
    /// take one, and `name=+` takes several. `name|other|o` adds a long and a short alias. Every flag may be repeated.
    pub(super) fn parse(call: &mut Call, specifications: &[&'static str]) -> Result<Self, ToolError> {
        let flags = specifications.iter().flat_map(|specification| specification.split_whitespace());
        let command = Command::new(call.name)
            .version(concat!("(Chronik ", env!("CARGO_PKG_VERSION"), ")"))
            .about("Chronik's stand-in for Kafka's script. These flags mean the same as in Kafka.")
            .args(flags.map(argument))
            .arg(Arg::new(WORDS).action(ArgAction::Append).hide(true));
        let arguments = call.arguments.iter().map(|word| with_two_dashes(&command, word));
        let arguments: Vec<OsString> = arguments.collect();
        let error = match command.no_binary_name(true).try_get_matches_from(arguments) {
            Ok(matches) => return Ok(Self(matches)),
            Err(error) => error,
        };
        if !error.use_stderr() {
            call.out.raw(error.to_string().as_bytes())?;
            return Err(ToolError::Done);
        }
        match error.get(ContextKind::InvalidArg) {
            Some(flag) if error.kind() == ErrorKind::UnknownArgument => {
                Err(ToolError::Unsupported(format!("the flag {flag}")))
            }
            _ => fail(error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: ")),
        }
    }

    /// Returns whether a flag was given.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.try_contains_id(name).unwrap_or(false)
    }

    /// Returns the values of a flag, in order.
    pub(super) fn all(&self, name: &str) -> Vec<&str> {
        self.0.try_get_many::<String>(name).ok().flatten().into_iter().flatten().map(String::as_str).collect()
    }

    /// Returns the positions of a flag's values on the command line.
    pub(super) fn positions(&self, name: &str) -> Vec<usize> {
        self.0.indices_of(name).into_iter().flatten().collect()
    }

    /// Returns the arguments that are not flags.
    pub(super) fn words(&self) -> Vec<&str> {
        self.all(WORDS)
    }

    /// Returns the value of a flag that may be given at most once.
    pub(super) fn one(&self, name: &str) -> Result<Option<&str>, ToolError> {
        match self.all(name).as_slice() {
            [] => Ok(None),
            [value] => Ok(Some(value)),
            _ => fail(format!("Found multiple arguments for option {name}, but you asked for only one")),
        }
    }

    /// Returns the value of a flag that must be given once.
    pub(super) fn required(&self, name: &str) -> Result<&str, ToolError> {
        self.one(name)?.map_or_else(|| fail(format!("Missing required argument \"[{name}]\"")), Ok)
    }

    /// Returns the value of a flag as a number.
    pub(super) fn number<N: FromStr>(&self, name: &str) -> Result<Option<N>, ToolError> {
        let parse = |text: &str| {
            text.parse().or_else(|_| fail(format!("Cannot parse argument '{text}' of option {name}")))
        };
        self.one(name)?.map(parse).transpose()
    }

    /// Returns the value of a flag that must be given once, as a number.
    pub(super) fn required_number<N: FromStr>(&self, name: &str) -> Result<N, ToolError> {
        self.number(name)?.map_or_else(|| fail(format!("Missing required argument \"[{name}]\"")), Ok)
    }

    /// Returns the items of a flag's comma-separated values.
    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        let items = self.all(name).into_iter().flat_map(|list| list.split(','));
        items.map(str::trim).filter(|item| !item.is_empty()).collect()
    }

    /// Returns the `KEY=VALUE` pairs of a flag.
    pub(super) fn pairs(&self, name: &str) -> Result<Vec<(String, String)>, ToolError> {
        let pair = |text: &str| match text.split_once('=') {
            Some((key, value)) => Ok((key.trim().to_owned(), value.to_owned())),
            // The text may be part of a password.
            None => fail(format!("each value of --{name} must have the form KEY=VALUE")),
        };
        self.all(name).into_iter().map(pair).collect()
    }

    /// Returns the one flag of `names` that was given.
    pub(super) fn action(&self, names: &[&'static str]) -> Result<&'static str, ToolError> {
        match names.iter().filter(|name| self.has(name)).collect::<Vec<_>>().as_slice() {
            [name] => Ok(name),
            _ => fail(format!("Command must include exactly one action: --{}", names.join(", --"))),
        }
    }

    /// Rejects flags that have no effect together with `action`.
    pub(super) fn reject_with(&self, action: &str, names: &[&str]) -> Result<(), ToolError> {
        match names.iter().find(|name| self.has(name)) {
            Some(name) => fail(format!("Option \"[{name}]\" can't be used with option \"[{action}]\"")),
            None => Ok(()),
        }
    }
}

fn argument(specification: &'static str) -> Arg {
    let (names, value) = specification.split_once('=').map_or((specification, None), |(a, b)| (a, Some(b)));
    let mut names = names.split('|');
    let name = names.next().unwrap_or_default();
    let mut argument = Arg::new(name).long(name).action(ArgAction::Append).value_name("VALUE");
    for alias in names {
        argument = match alias.parse::<char>() {
            Ok(short) => argument.short(short),
            Err(_) => argument.visible_alias(alias),
        };
    }
    match value {
        None => argument.num_args(0).value_name(None).default_missing_value(""),
        Some("?") => argument.num_args(0..=1).default_missing_value(""),
        Some("+") => argument.num_args(1..),
        Some(_) => argument.allow_hyphen_values(true),
    }
}

/// Kafka's parser also accepts a long flag with one dash, such as `-list`.
fn with_two_dashes(command: &Command, word: &OsString) -> OsString {
    let Some(rest) = word.to_str().and_then(|word| word.strip_prefix('-')) else { return word.clone() };
    let name = rest.split('=').next();
    let is_long = command.get_arguments().any(|argument| argument.get_long() == name);
    if is_long { format!("--{rest}").into() } else { word.clone() }
}
