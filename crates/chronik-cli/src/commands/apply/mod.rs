//! `apply`: creates and updates the topics, users, ACLs and quotas that a YAML file declares.

mod file;
#[cfg(test)]
mod tests;
mod yaml;

use std::io::{self, IsTerminal as _, Read};
use std::path::{Path, PathBuf};

use chronik_admin::{AdminError, ApplyError, ApplyPlan, Declared, LineError, PlannedChange, counted};
use chronik_security::Secret;
use chronik_types::text::decode_document;
use clap::Args;
use serde::Serialize;

use super::immediate::{Immediate, acl_outcome};
use super::password;
use crate::clock::now;
use crate::error::{CliError, Exit};
use crate::output::{Table, note, warn};
use crate::session::Session;
use file::PasswordLocation;

/// The maximum size of the file.
const FILE_BYTES_MAX: usize = 32 << 20;
/// The maximum number of errors that are printed.
const SHOWN_ERRORS_MAX: usize = 20;

/// Create and update topics, users, ACLs and quotas from a YAML file.
#[derive(Debug, Args)]
#[command(
    after_help = "The file has up to four lists: topics (name, partitions, replicas, config), users (name, and \
    passwordFile or passwordEnv), acls (principal, operations, and topic, group, transactionalId or cluster) and quotas \
    (user, clientId or ip, and limits such as produce). See docs/apply.md. An invalid file changes nothing. Resources \
    that the file omits are kept, and no topic is ever deleted.\n\nExamples:\n  \
    echo 'topics: [{name: invoices, partitions: 6, config: {retention.ms: 7d}}]' | chronik apply -f - --dry-run"
)]
pub(crate) struct Arguments {
    /// Read this file, or standard input for '-'.
    #[arg(short, long, alias = "filename", value_name = "FILE")]
    file: PathBuf,
    /// Reduce higher replication factors to this one, as 'chronik dev' does.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replicas_max: Option<i16>,
    #[command(flatten)]
    immediate: Immediate,
}

#[derive(Serialize)]
struct ApplyOutput<'a> {
    changes: &'a [&'a PlannedChange],
    /// Whether there are changes, and all of them are applied.
    is_applied: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    const UNCHANGED: &str = "nothing was changed";
    let path = arguments.file.as_path();
    let (name, text) = if path == Path::new("-") {
        if io::stdin().is_terminal() {
            note("reading YAML from the terminal; end it with Ctrl-D");
        }
        ("standard input".to_owned(), read_text(io::stdin()))
    } else {
        (path.display().to_string(), open(path).and_then(read_text))
    };
    let text = text.map_err(|source| CliError::File { path: name.clone(), source })?;
    let directory = path.parent().unwrap_or(path);
    let mut declared =
        file::parse(&text, &|location| read_password(directory, location)).map_err(|errors| {
            let is_rejection = errors.iter().all(|error| error.is_rejection);
            let text = report(&name, errors, UNCHANGED);
            if is_rejection { CliError::Rejected(AdminError::Invalid(text)) } else { CliError::Usage(text) }
        })?;
    if let Some(count) = arguments.replicas_max {
        cap_replicas(&mut declared, count);
    }

    let cluster = session.cluster_name()?;
    let (client, timeout) = (session.connect()?, session.timeout());
    let mut plan = ApplyPlan::new(&client, &declared, now(), timeout)
        .map_err(|error| failure(session, &name, error, UNCHANGED))?;
    warn(plan.warnings().map(str::to_owned));
    for text in plan.notes() {
        note(text);
    }
    if plan.changes().next().is_some() {
        session.announce(&cluster, &session.target.selector());
    }
    // The output follows the changes, so that a closed pipe neither interrupts them nor hides a failure.
    let result = if arguments.immediate.dry_run { Ok(()) } else { plan.apply(&client, timeout) };
    let changes: Vec<&PlannedChange> = plan.changes().collect();
    let printed = print(session, &changes, acl_outcome(plan.has_doubtful_deny()), result.is_err());
    result.map_err(|error| {
        let applied = changes.iter().filter(|change| change.is_applied).count();
        let outcome = format!(
            "the cluster confirmed only {applied} of {}; run the command again",
            counted(changes.len(), "change")
        );
        failure(session, &name, error, &outcome)
    })?;
    printed?;
    Ok(Exit::Success)
}

fn cap_replicas(declared: &mut Declared, count: i16) {
    let factors = declared.topics.values_mut().filter_map(|topic| topic.value.replicas.as_mut());
    let mut capped = 0_usize;
    for factor in factors.filter(|factor| factor.value > count) {
        factor.value = count;
        capped += 1;
    }
    if capped > 0 {
        let topics = counted(capped, "topic");
        note(&format!("reduced the replicas of {topics} to {count}, the number of nodes"));
    }
}

#[expect(clippy::disallowed_methods, reason = "the user names these files")]
fn open(path: &Path) -> io::Result<std::fs::File> {
    std::fs::File::open(path)
}

fn read_text(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it exceeds {FILE_BYTES_MAX} bytes; split it")));
    }
    decode_document(&bytes).map_err(|error| io::Error::other(format!("{error}; save it as UTF-8")))
}

fn read_password(directory: &Path, location: PasswordLocation<'_>) -> Result<Secret, String> {
    let text = match location {
        PasswordLocation::File(path) => open(&directory.join(path))
            .map_err(|error| {
                format!("cannot open passwordFile: {error}; a relative path starts at this file's directory")
            })
            .and_then(|file| {
                password::decode(file).map_err(|error| format!("cannot read passwordFile: {error}"))
            })?,
        PasswordLocation::Variable(name) => std::env::var(name)
            .map_err(|_| "passwordEnv does not name an exported UTF-8 variable; give the name without '$'")?,
    };
    let line = password::single_line(&text).map_err(|_| "the password must be one line, and not empty")?;
    if line.trim() != line {
        note("a password begins or ends with white space, which is part of it");
    }
    Ok(line.into())
}

/// Prints errors in the order of their lines, and returns the summary.
fn report(name: &str, mut errors: Vec<LineError>, outcome: &str) -> String {
    errors.sort();
    errors.dedup();
    for LineError { line, message, .. } in errors.iter().take(SHOWN_ERRORS_MAX) {
        note(&format!("{name}, line {line}: {message}"));
    }
    format!("cannot apply {name} because of {}; {outcome}", counted(errors.len(), "error"))
}

fn failure(session: &mut Session, name: &str, error: ApplyError, outcome: &str) -> CliError {
    match error {
        ApplyError::Rejected(errors) => {
            CliError::Rejected(AdminError::Invalid(report(name, errors, outcome)))
        }
        ApplyError::Failed(error) => {
            note(&format!("cannot apply {name}; {outcome}"));
            session.failure(error)
        }
    }
}

/// Prints the changes. After a failure, the table has only the applied ones. `outcome` follows a success.
fn print(
    session: &mut Session,
    changes: &[&PlannedChange],
    outcome: &str,
    has_failed: bool,
) -> io::Result<()> {
    let is_applied = !changes.is_empty() && changes.iter().all(|change| change.is_applied);
    if session.is_json() {
        session.output.json(&ApplyOutput { changes, is_applied })?;
    } else if changes.is_empty() {
        session.output.line("No changes.")?;
    } else {
        let mut table = Table::new(&["ACTION", "KIND", "NAME", "DETAIL"]);
        for change in changes.iter().filter(|change| change.is_applied || !has_failed) {
            table.row([
                change.action.to_owned(),
                change.kind.to_owned(),
                change.name.clone(),
                change.detail.clone(),
            ]);
        }
        // A narrow terminal must not hide part of a plan.
        session.output.raw(table.render(None).as_bytes())?;
        if !has_failed {
            session.output.line(if is_applied { outcome } else { "Nothing was changed." })?;
        }
    }
    session.output.flush()
}
