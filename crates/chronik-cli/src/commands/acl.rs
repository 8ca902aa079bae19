//! `acl`: lists, creates and deletes ACLs.

use std::collections::BTreeSet;

use chronik_admin::{
    AclBinding, counted, create_acls, delete_acls, ineffective_acls, list_acls, review_new_acls, shell_quote,
    validate_acl_change,
};
use clap::{Args, Subcommand};

use super::acl_options::{AclOptions, PatternChoice};
use super::immediate::{Immediate, acl_outcome};
use super::{listing, user};
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, note, warn};
use crate::session::Session;

/// List, create and delete ACLs.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(visible_alias = "ls", alias = "describe", long_flag = "list")]
    List(ListArguments),
    #[command(visible_alias = "add", alias = "grant", long_flag = "add")]
    Create(CreateArguments),
    #[command(visible_alias = "remove", aliases = ["rm", "revoke"], long_flag = "remove")]
    Delete(DeleteArguments),
    #[command(subcommand, hide = true)]
    User(user::Command),
}

/// List all ACLs, or those that match the options.
#[derive(Debug, Args)]
#[command(
    after_help = "A name selects the ACLs with exactly that name. With --resource-pattern-type match, it selects \
    every ACL that applies to the resource, including prefixed and wildcard ones.\n\nExamples:\n  chronik acl list\n  \
    chronik acl list --principal alice\n  chronik acl list --topic orders --resource-pattern-type match"
)]
pub(crate) struct ListArguments {
    #[command(flatten)]
    options: AclOptions,
    /// Select only the ACLs that can match no request.
    #[arg(long)]
    ineffective: bool,
}

/// Create an ACL for each combination of principal, host, operation and resource.
#[derive(Debug, Args)]
#[command(
    after_help = "The defaults are host '*', operation ALL and literal names. The name '*' matches every \
    resource of its type.\n\nExamples:\n  chronik acl create --allow-principal alice --producer --topic orders\n  \
    chronik acl create --allow-principal bob --consumer --topic ord --group readers --prefixed\n  \
    chronik acl create --deny-principal '*' --deny-host 10.1.0.0/16 --operation write --topic '*' --dry-run"
)]
pub(crate) struct CreateArguments {
    #[command(flatten)]
    options: AclOptions,
    #[command(flatten)]
    immediate: Immediate,
}

/// Delete the ACLs that match the options.
#[derive(Debug, Args)]
#[command(
    mut_arg("yes", |yes| yes.aliases(["force", "no-confirm"])),
    after_help = "With a resource and --allow-principal or --deny-principal, the defaults are those of 'acl create' \
    and kafka-acls.sh, so the same options delete the same ACLs. Otherwise, an omitted host or operation matches every \
    value.\n\nExamples:\n  chronik acl delete --allow-principal alice --producer --topic orders --yes\n  \
    chronik acl delete --principal bob --dry-run"
)]
pub(crate) struct DeleteArguments {
    #[command(flatten)]
    options: AclOptions,
    /// Select only the ACLs that can match no request.
    #[arg(long)]
    ineffective: bool,
    /// Delete every ACL in the cluster.
    #[arg(long, conflicts_with = "AclOptions")]
    all: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    if let Command::List(ListArguments { options, .. })
    | Command::Create(CreateArguments { options, .. })
    | Command::Delete(DeleteArguments { options, .. }) = &command
    {
        options.subject_notices().try_for_each(|notice| session.output.remark(&notice))?;
    }
    match command {
        Command::List(arguments) => list(session, &arguments),
        Command::Create(arguments) => create(session, &arguments),
        Command::Delete(arguments) => delete(session, &arguments),
        Command::User(command) => user::run(session, command),
    }
}

/// Returns all ACLs or the ineffective ones, and mentions the users whose names the options took for typed principals.
fn candidates(
    session: &mut Session,
    options: &AclOptions,
    ineffective: bool,
) -> Result<Vec<AclBinding>, CliError> {
    let (acls, warnings) = if ineffective {
        session.execute(ineffective_acls)?
    } else {
        (session.execute(list_acls)?, Vec::new())
    };
    warn(warnings);
    for user in options.principals().map(|principal| format!("User:{principal}")) {
        if acls.iter().any(|acl| *acl.0.entry.principal == user) {
            note(&format!("to select the ACLs of the user with that name, write {}", shell_quote(&user)));
        }
    }
    Ok(acls)
}

fn list(session: &mut Session, arguments: &ListArguments) -> Result<Exit, CliError> {
    let selection = arguments.options.selection(PatternChoice::Any, false).map_err(CliError::Usage)?;
    let mut acls = candidates(session, &arguments.options, arguments.ineffective)?;
    let if_empty = if acls.is_empty() && !arguments.ineffective {
        "no ACLs found; add one with 'chronik acl create'"
    } else {
        "no ACLs match"
    };
    acls.retain(|acl| selection.matches(&acl.0));
    listing::print(session, "acls", &acls, &table(&acls), if_empty)
}

fn create(session: &mut Session, arguments: &CreateArguments) -> Result<Exit, CliError> {
    let mut acls = arguments.options.new_acls().map_err(CliError::Usage)?;
    let existing: BTreeSet<AclBinding> = session.execute(list_acls)?.into_iter().collect();
    let review = session.execute(|client, deadline| review_new_acls(client, &acls, deadline))?;
    warn(review.warnings);
    let requested = acls.len();
    acls.retain(|acl| !existing.contains(acl));
    if acls.len() < requested {
        session.output.remark(&format!("skipping {}", counted(requested - acls.len(), "existing ACL")))?;
    }
    if acls.is_empty() {
        return Confirmation::nothing_to_do(session);
    }
    let outcome = acl_outcome(review.has_doubtful_deny);
    arguments.immediate.apply_with_outcome(session, &acls, &table(&acls), outcome, |session| {
        session.execute(|client, deadline| create_acls(client, &acls, deadline))
    })?;
    finish_dry_run(session, arguments.immediate.dry_run, |client, deadline| {
        validate_acl_change(client, "create", &acls, deadline)
    })
}

fn delete(session: &mut Session, arguments: &DeleteArguments) -> Result<Exit, CliError> {
    let options = &arguments.options;
    if !arguments.all && !arguments.ineffective && !options.has_subject() {
        return Err(CliError::Usage(
            "name a principal, host or resource whose ACLs to delete, or use --all".to_owned(),
        ));
    }
    let selection = options.selection(PatternChoice::Literal, true).map_err(CliError::Usage)?;
    let wider = options.selection(PatternChoice::Any, false).map_err(CliError::Usage)?;
    let (acls, kept): (Vec<_>, Vec<_>) = candidates(session, options, arguments.ineffective)?
        .into_iter()
        .partition(|acl| selection.matches(&acl.0));
    if acls.is_empty() {
        session.output.remark("no ACLs match")?;
    }
    let similar = kept.iter().filter(|acl| wider.matches(&acl.0)).count();
    if similar > 0 {
        session.output.remark(&format!(
            "keeping {} with another operation, host or pattern type; to include them, use --principal and \
             --resource-pattern-type any",
            counted(similar, "ACL")
        ))?;
    }
    if acls.is_empty() {
        return Confirmation::nothing_to_do(session);
    }
    let plan = Plan { table: table(&acls), deletes: vec![counted(acls.len(), "ACL")], changes: acls };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| delete_acls(client, &plan.changes, deadline))
    })?;
    finish_dry_run(session, arguments.confirmation.dry_run, |client, deadline| {
        validate_acl_change(client, "delete", &plan.changes, deadline)
    })
}

fn table(acls: &[AclBinding]) -> Table {
    let mut table =
        Table::new(&["PRINCIPAL", "HOST", "PERMISSION", "OPERATION", "RESOURCE", "NAME", "PATTERN"]);
    for AclBinding(acl) in acls {
        let cells = [
            &acl.entry.principal,
            &acl.entry.host,
            acl.entry.permission.name(),
            acl.entry.operation.name(),
            acl.pattern.resource_type.name(),
            &acl.pattern.name,
            acl.pattern.pattern_type.name(),
        ];
        table.row(cells.map(ToOwned::to_owned));
    }
    table
}
