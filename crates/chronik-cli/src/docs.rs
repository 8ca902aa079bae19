//! Generates `docs/commands.md` from the clap command tree.

use std::fmt::Write as _;

use clap::{Arg, Command, CommandFactory as _};

use crate::arguments::Arguments;
use crate::kafka_flags::positional_flags;

const HEAD: &str = include_str!("docs_head.md");

/// Renders the page.
pub(crate) fn markdown() -> String {
    let mut command = Arguments::command();
    command.build();
    let mut page = HEAD.to_owned();
    page.push_str("\n## Common options\n\nEvery command accepts these options.\n\n");
    for argument in command.get_arguments().filter(|argument| argument.is_global_set()) {
        describe(argument, &mut page);
    }
    add(&mut command, "chronik", &mut page);
    page
}

fn add(command: &mut Command, path: &str, page: &mut String) {
    for command in
        command.get_subcommands_mut().filter(|command| !command.is_hide_set() && command.get_name() != "help")
    {
        let path = format!("{path} {}", command.get_name());
        if command.is_subcommand_required_set() {
            add(command, &path, page);
            continue;
        }
        let usage = command.render_usage().to_string();
        let usage = usage.trim().trim_start_matches("Usage: ");
        let about = command.get_long_about().or_else(|| command.get_about()).map(ToString::to_string);
        write(
            page,
            format_args!(
                "\n## `{path}`\n\n{}\n\n```\n{usage}\n```\n\n",
                sentence(&about.unwrap_or_default())
            ),
        );
        let (hidden, shown): (Vec<&Arg>, Vec<&Arg>) = command
            .get_arguments()
            .filter(|it| !it.is_global_set() && it.get_id() != "help")
            .partition(|it| it.is_hide_set());
        for argument in shown {
            describe(argument, page);
        }
        let positional =
            positional_flags(path.trim_start_matches("chronik ")).iter().map(|flag| format!("`{flag}`"));
        let others: Vec<String> =
            positional.chain(hidden.into_iter().flat_map(|it| spellings(it, true))).collect();
        if !others.is_empty() {
            write(page, format_args!("\nAlso accepted, as in Kafka's tools: {}.\n", others.join(", ")));
        }
        let after = command.get_after_help().map_or_default(ToString::to_string);
        let (remarks, examples) = after.split_once("Examples:").unwrap_or((&after, ""));
        if !remarks.trim().is_empty() {
            write(page, format_args!("\n{}\n", remarks.trim()));
        }
        page.push_str("\n```console\n");
        for example in examples.lines().map(str::trim).filter(|line| !line.is_empty()) {
            write(page, format_args!("$ {example}\n"));
        }
        page.push_str("```\n");
        add(command, &path, page);
    }
}

fn describe(argument: &Arg, page: &mut String) {
    let value = argument
        .get_value_names()
        .map(|names| names.join(" "))
        .filter(|_| argument.get_action().takes_values());
    let flags = [
        argument.get_short().map(|short| format!("-{short}")),
        argument.get_long().map(|long| format!("--{long}")),
    ];
    let flags = flags.into_iter().flatten().collect::<Vec<_>>().join(", ");
    let name = [Some(flags).filter(|flags| !flags.is_empty()), value]
        .into_iter()
        .flatten()
        .collect::<Vec<_>>()
        .join(" ");
    let help = argument.get_long_help().or_else(|| argument.get_help()).map_or_default(ToString::to_string);
    let default = argument.get_default_values().first().and_then(|value| value.to_str());
    let default = default.filter(|value| *value != "false").map(|value| format!(" Default: `{value}`."));
    let default = default.unwrap_or_default();
    let aliases = spellings(argument, false).join(", ");
    let aliases = if aliases.is_empty() { aliases } else { format!(" Also {aliases}.") };
    write(page, format_args!("- `{name}`: {}{default}{aliases}\n", sentence(&help)));
}

/// Formats a flag's aliases, preceded by its name if `with_name` is set.
fn spellings(argument: &Arg, with_name: bool) -> Vec<String> {
    let names = argument.get_long().filter(|_| with_name).into_iter();
    names.chain(argument.get_all_aliases().unwrap_or_default()).map(|name| format!("`--{name}`")).collect()
}

/// Restores the final period, which clap removes from help text.
fn sentence(text: &str) -> String {
    let text = text.replace('\n', " ");
    if text.ends_with(['.', '?', ']', '%']) { text } else { format!("{text}.") }
}

fn write(page: &mut String, arguments: std::fmt::Arguments<'_>) {
    page.write_fmt(arguments).expect("writing to a String cannot fail");
}

#[cfg(test)]
mod tests {
    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test reads the committed page")]
    fn committed_page_matches_the_command_tree() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/commands.md");
        let page = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            page == super::markdown(),
            "docs/commands.md is out of date; run: chronik commands-docs > docs/commands.md"
        );
    }
}
