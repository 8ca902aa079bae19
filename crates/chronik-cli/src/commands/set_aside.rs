//! `set-aside`: lists, prints and discards the records that replicas have set aside, and applies their commit markers.

use chronik_admin::{
    ActiveProducer, Isolation, Layout, SetAside, SetAsideFile, SetAsideReader, commit_transaction, counted,
    find_split_commits,
};
use clap::{Args, Subcommand};
use clap_complete::engine::ArgValueCompleter;

use super::listing::finish;
use crate::completion::{nodes, topics};
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, bytes, note, warn};
use crate::session::Session;

/// Recover or discard the records that replicas have set aside after a data loss.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the set-aside offsets of each replica.
    #[command(
        alias = "ls",
        after_help = "Records are pending while their replica may still get them back from its leader. Fails if a node cannot \
        be asked.\n\nExamples:\n  chronik set-aside list\n  chronik set-aside list orders --format json"
    )]
    List {
        /// List only this topic.
        #[arg(value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
        topic: Option<String>,
        /// Ask only this node.
        #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(nodes))]
        node: Option<i32>,
    },
    /// Print set-aside records as the JSON that 'produce --format json' reads.
    #[command(
        after_help = "A record that several nodes have is printed once. Some records may never have been acknowledged, so \
        their producers may have written them again.\n\nExamples:\n  chronik set-aside print orders > orders.json\n  chronik \
        set-aside print orders -p 3 | chronik produce orders --format json"
    )]
    Print {
        #[command(flatten)]
        selection: Selection,
        #[arg(
            long,
            value_name = "LEVEL",
            help = "With read_uncommitted, also print undecided and aborted transactions [default: read_committed]"
        )]
        isolation_level: Option<Isolation>,
    },
    /// Commit the hanging transactions whose commit markers are set aside.
    #[command(
        after_help = "This makes the records readable that the leader has kept of those transactions. 'print' has the others.\n\n\
        Examples:\n  chronik set-aside commit orders --dry-run\n  chronik set-aside commit orders --yes"
    )]
    Commit {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Delete set-aside records permanently.
    #[command(
        alias = "delete",
        after_help = "Examples:\n  chronik set-aside discard orders --dry-run\n  chronik set-aside discard orders --yes"
    )]
    Discard {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Select the records of this topic.
    #[arg(value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    topic: String,
    /// Select only these partitions.
    #[arg(short, long, alias = "partition", value_name = "N,…", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Select only this node, even if others are offline.
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(nodes))]
    node: Option<i32>,
    /// Also select pending records, which the leader may still have.
    #[arg(long)]
    pending: bool,
}

impl Selection {
    /// Fails unless all nodes have responded, or the selected one has files.
    fn files(&self, session: &mut Session, verb: &str) -> Result<Vec<SetAsideFile>, CliError> {
        let SetAside { mut files, mut missing, .. } = session
            .execute(|client, deadline| SetAside::list(client, Some(&self.topic), self.node, deadline))?;
        if !missing.is_empty() {
            if self.node.is_none() || files.is_empty() {
                missing.extend(files.first().map(|_| "select a node with --node".to_owned()));
                return Err(CliError::no_data(
                    &format!("cannot {verb} the set-aside records of {}", self.topic),
                    &missing,
                ));
            }
            note(&format!("there may be further records: {}", missing.join("; ")));
        }
        files.retain(|file| self.partitions.is_empty() || self.partitions.contains(&file.partition));
        // They may be kept a moment later, and would then be discarded without having been printed.
        if !self.pending && files.iter().any(|file| file.is_pending) {
            return Err(CliError::no_data(
                &format!("cannot {verb} the set-aside records of {}", self.topic),
                &["some are still pending; wait until their replica has caught up, or add --pending"
                    .to_owned()],
            ));
        }
        if files.is_empty() {
            note(&format!("no set-aside records of {} match", self.topic));
        }
        Ok(files)
    }
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List { topic, node } => list(session, topic.as_deref(), node),
        Command::Print { selection, isolation_level } => {
            print(session, &selection, isolation_level.unwrap_or_default())
        }
        Command::Commit { selection, confirmation } => commit(session, &selection, confirmation),
        Command::Discard { selection, confirmation } => discard(session, &selection, confirmation),
    }
}

fn list(session: &mut Session, topic: Option<&str>, node: Option<i32>) -> Result<Exit, CliError> {
    let found = session.execute(|client, deadline| SetAside::list(client, topic, node, deadline))?;
    if session.is_json() {
        session.output.json(&found)?;
    } else if !found.files.is_empty() {
        session.output.table(&table(&found.files))?;
    } else if found.missing.is_empty() {
        session.output.line(&node.map_or("No records are set aside.".to_owned(), |it| {
            format!("No records are set aside on node {it}.")
        }))?;
    }
    warn(found.stray_directories.iter().map(|it| {
        format!("node {} has the stray directory {} ({})", it.node, it.path, bytes(it.size_bytes))
    }));
    finish(session, "cannot list all set-aside records", &found.missing, false)
}

fn print(session: &mut Session, selection: &Selection, isolation: Isolation) -> Result<Exit, CliError> {
    let (files, timeout, mut problems) = (selection.files(session, "print")?, session.timeout(), Vec::new());
    for files in files.chunk_by(|one, other| one.partition == other.partition) {
        let mut reader =
            session.execute(|client, _| SetAsideReader::new(client, files, isolation, timeout))?;
        while let Some(records) = session.execute(|client, deadline| reader.read(client, deadline))? {
            records.iter().try_for_each(|record| session.output.json(record))?;
        }
        let name = format!("{}-{}", selection.topic, files.first().map_or(0, |file| file.partition));
        for (count, kind) in [(reader.aborted_count, "aborted"), (reader.undecided_count, "undecided")] {
            if 0 < count {
                session.output.remark(&format!(
                    "{name}: left out {} of {kind} transactions; --isolation-level read_uncommitted prints all",
                    counted(count, "record"),
                ))?;
            }
        }
        if 0 < reader.corrupt_bytes {
            problems.push(format!("{} of {name} are corrupt, and were skipped", bytes(reader.corrupt_bytes)));
        }
    }
    warn_about_split_commits(session, selection, &files);
    finish(session, "cannot print all set-aside records", &problems, false)
}

fn split_commits(
    session: &mut Session,
    files: &[SetAsideFile],
) -> Result<(Layout, Vec<ActiveProducer>), CliError> {
    let (layout, timeout) = (session.execute(Layout::fetch_all)?, session.timeout());
    let found = session.execute(|client, _| find_split_commits(client, &layout, files, timeout))?;
    Ok((layout, found))
}

/// The search needs a leader and further ACLs, so its failure must not prevent the command.
fn warn_about_split_commits(session: &mut Session, selection: &Selection, files: &[SetAsideFile]) {
    let count = split_commits(session, files).map_or(0, |(_, found)| found.len());
    warn((0 < count).then(|| {
        format!(
            "the leader has the first records of {} without the marker, and will abort them; first run \
             'chronik set-aside commit {}'",
            counted(count, "committed transaction"),
            selection.topic,
        )
    }));
}

fn commit(
    session: &mut Session,
    selection: &Selection,
    confirmation: Confirmation,
) -> Result<Exit, CliError> {
    let files = selection.files(session, "commit the transactions in")?;
    let (layout, changes) = split_commits(session, &files)?;
    if changes.is_empty() {
        note(&format!("no hanging transaction of {} has a set-aside commit marker", selection.topic));
        return Confirmation::nothing_to_do(session);
    }
    let mut table = Table::new(&["TOPIC", ">PARTITION", ">PRODUCER ID", ">FIRST OFFSET"]);
    for open in &changes {
        let first = open.transaction_start_offset.unwrap_or_default();
        table.row([
            open.topic.clone(),
            open.partition.to_string(),
            open.producer_id.to_string(),
            first.to_string(),
        ]);
    }
    let plan = Plan { table, changes, deletes: Vec::new() };
    confirmation.confirm_and_apply(session, &plan, |session| {
        // A producer may have continued while the prompt was open.
        let (_, current) = split_commits(session, &files)?;
        let key = |it: &ActiveProducer| (it.partition, it.producer_id, it.transaction_start_offset);
        let mut confirmed =
            current.iter().filter(|it| plan.changes.iter().any(|planned| key(planned) == key(it)));
        confirmed.try_for_each(|open| {
            session.execute(|client, deadline| commit_transaction(client, &layout, open, deadline))
        })
    })
}

fn discard(
    session: &mut Session,
    selection: &Selection,
    confirmation: Confirmation,
) -> Result<Exit, CliError> {
    let files = selection.files(session, "discard")?;
    let Some(first) = files.first() else { return Confirmation::nothing_to_do(session) };
    session.execute(|client, deadline| first.discard(client, true, deadline))?;
    warn_about_split_commits(session, selection, &files);
    let plan = Plan { table: table(&files), changes: files, deletes: vec![selection.topic.clone()] };
    confirmation.confirm_and_apply(session, &plan, |session| {
        plan.changes
            .iter()
            .try_for_each(|file| session.execute(|client, deadline| file.discard(client, false, deadline)))
    })
}

/// Warns, for each topic, about the sorted files that a change would destroy or strand.
pub(super) fn warn_about<'a>(files: impl Iterator<Item = &'a SetAsideFile>, consequence: &str) {
    let files: Vec<_> = files.collect();
    warn(files.chunk_by(|one, other| one.topic == other.topic).filter_map(|files| {
        Some(format!(
            "set-aside records {consequence}: {}; save them first with 'chronik set-aside print {}'",
            SetAsideFile::summarize(files),
            files.first()?.topic,
        ))
    }));
}

fn table(files: &[SetAsideFile]) -> Table {
    let mut table =
        Table::new(&["TOPIC", ">PARTITION", ">NODE", ">FIRST OFFSET", ">LAST OFFSET", ">SIZE", "STATE"]);
    for file in files {
        table.row([
            file.topic.clone(),
            file.partition.to_string(),
            file.node.to_string(),
            file.start_offset.to_string(),
            file.end_offset.saturating_sub(1).to_string(),
            bytes(file.size_bytes),
            if file.is_pending { "pending" } else { "kept" }.to_owned(),
        ]);
    }
    table
}
