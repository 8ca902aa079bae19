//! `schema`: the subcommands that manage a schema registry.

mod change;
mod diff;
pub(super) mod file;
mod infer;
mod owner;
mod read;
mod settings;
mod transfer;

use clap::Subcommand;

use crate::confirm::Confirmation;
use crate::error::{CliError, Exit};
use crate::session::Session;

/// Manage the subjects and schemas of the schema registry.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(visible_alias = "ls")]
    List(read::List),
    #[command(aliases = ["describe", "show"])]
    Get(read::Get),
    Diff(diff::Arguments),
    /// Register a schema as the next version of a subject.
    #[command(
        visible_alias = "register",
        after_help = "Serializers use the subjects TOPIC-key and TOPIC-value. If the subject already has the schema, \
         nothing changes.\n\nExamples:\n  chronik schema create orders-value order.avsc\n  chronik schema create \
         invoices-value invoice.avsc --reference shop.Order=orders-value:1"
    )]
    Create(change::Candidate),
    Check(change::Check),
    Infer(infer::Arguments),
    #[command(alias = "rm")]
    Delete(change::Delete),
    Config(settings::Config),
    Mode(settings::Mode),
    Export(transfer::Export),
    Import(transfer::Import),
    /// Show who writes to the registry's topic, and any problems.
    #[command(after_help = "Examples:\n  chronik schema status")]
    Status,
    Adopt(owner::Adopt),
    /// Hand the registry's topic to another registry.
    #[command(
        after_help = "The cluster's registry then serves the topic read-only, and Kafka clients may write to \
         it.\n\nExamples:\n  chronik schema release --dry-run"
    )]
    Release(Confirmation),
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List(arguments) => read::list(session, &arguments),
        Command::Get(arguments) => read::get(session, &arguments),
        Command::Diff(arguments) => diff::run(session, &arguments),
        Command::Create(arguments) => change::create(session, &arguments),
        Command::Check(arguments) => change::check(session, &arguments),
        Command::Infer(arguments) => infer::run(session, &arguments),
        Command::Delete(arguments) => change::delete(session, &arguments),
        Command::Config(arguments) => settings::config(session, &arguments),
        Command::Mode(arguments) => settings::mode(session, &arguments),
        Command::Export(arguments) => transfer::export(session, &arguments),
        Command::Import(arguments) => transfer::import(session, &arguments),
        Command::Status => owner::status(session),
        Command::Adopt(arguments) => owner::adopt(session, &arguments),
        Command::Release(confirmation) => owner::release(session, confirmation),
    }
}

fn warn(session: &mut Session, warnings: &[String]) -> Result<(), CliError> {
    Ok(warnings.iter().try_for_each(|warning| session.output.remark(&format!("warning: {warning}")))?)
}

/// Parses a subject. An empty one would address the whole registry.
fn subject(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("the subject is empty".to_owned()) } else { Ok(text.to_owned()) }
}
