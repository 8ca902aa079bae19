//! `user`: lists, creates and deletes SCRAM users, and changes their passwords.

use chronik_admin::{
    AdminError, ScramUser, UserCredential, counted, delete_credential, list_acls, list_users,
    parse_mechanism, set_password, shell_quote, survivor_warnings, validate_user_change,
};
use chronik_security::{ITERATIONS_MAX, ITERATIONS_MIN, ScramMechanism};
use clap::{Args, Subcommand};
use clap_complete::engine::ArgValueCompleter;

use super::immediate::Immediate;
use super::password::PasswordSource;
use super::{listing, user_sessions};
use crate::completion::users;
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, warn};
use crate::session::Session;

/// Manage SCRAM users, and list or end any user's sessions.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(visible_alias = "ls", alias = "describe")]
    List(ListArguments),
    #[command(visible_alias = "add")]
    Create(CreateArguments),
    #[command(visible_alias = "update", aliases = ["passwd", "alter", "set-password", "change-password"])]
    Password(PasswordArguments),
    #[command(visible_alias = "remove", alias = "rm")]
    Delete(DeleteArguments),
    Sessions(user_sessions::SessionsArguments),
    Revoke(user_sessions::RevokeArguments),
}

/// List SCRAM users with their mechanisms.
#[derive(Debug, Args)]
#[command(
    after_help = "Users that a node's configuration defines, such as admin, are not listed.\n\nExamples:\n  \
    chronik user list\n  chronik user list --format json"
)]
pub(crate) struct ListArguments {
    /// Show only these users.
    #[arg(value_name = "USER", add = ArgValueCompleter::new(users))]
    users: Vec<String>,
}

/// Create a SCRAM user.
#[derive(Debug, Args)]
#[command(
    after_help = "On a terminal, the command prompts for the password. The user gets both mechanisms unless you \
    name one. Grant permissions with 'chronik acl create'.\n\nExamples:\n  chronik user create alice\n  \
    chronik user create billing --password-file billing.password --mechanism SCRAM-SHA-512"
)]
pub(crate) struct CreateArguments {
    #[command(flatten)]
    credentials: Credentials,
    /// Succeed without a change if the user exists.
    #[arg(long)]
    if_not_exists: bool,
}

/// Change a SCRAM user's password.
#[derive(Debug, Args)]
#[command(
    after_help = "On a terminal, the command prompts for the password. It changes all of the user's mechanisms \
    unless you name one. Open connections and delegation tokens remain; end them with \
    'chronik user revoke --keep-password'.\n\nExamples:\n  chronik user password alice\n  \
    chronik user password billing --password-env NEW_PASSWORD"
)]
pub(crate) struct PasswordArguments {
    #[command(flatten)]
    credentials: Credentials,
}

#[derive(Debug, Args)]
struct Credentials {
    /// Name the user.
    #[arg(value_name = "USER", add = ArgValueCompleter::new(users))]
    user: String,
    /// Catch a misplaced password, which a usage error would print.
    #[arg(hide = true)]
    misplaced: Vec<String>,
    #[command(flatten)]
    source: PasswordSource,
    /// Set the password only for SCRAM-SHA-256 or SCRAM-SHA-512.
    #[arg(long, value_name = "MECHANISM", value_delimiter = ',', value_parser = parse_mechanism)]
    mechanism: Vec<ScramMechanism>,
    /// Set the PBKDF2 iteration count, from 4096 to 16384. [default: unchanged, or 4096]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(i64::from(ITERATIONS_MIN)..=i64::from(ITERATIONS_MAX)))]
    iterations: Option<u32>,
    #[command(flatten)]
    immediate: Immediate,
}

/// Delete SCRAM users.
#[derive(Debug, Args)]
#[command(
    after_help = "A user's ACLs and quotas remain, and apply to any new user of that name. Open connections and \
    delegation tokens remain too; 'chronik user revoke' also ends those.\n\nExamples:\n  \
    chronik user delete alice --dry-run\n  chronik user delete alice --mechanism SCRAM-SHA-256 --yes"
)]
pub(crate) struct DeleteArguments {
    /// Delete these users.
    #[arg(required = true, value_name = "USER", add = ArgValueCompleter::new(users))]
    users: Vec<String>,
    /// Delete only the credential for SCRAM-SHA-256 or SCRAM-SHA-512.
    #[arg(long, value_name = "MECHANISM", value_parser = parse_mechanism)]
    mechanism: Option<ScramMechanism>,
    /// Skip users that do not exist.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List(arguments) => {
            let found = select(session.execute(list_users)?, &arguments.users, false)?;
            let if_empty = "no SCRAM users found; add one with 'chronik user create'";
            listing::print(session, "users", &found, &table(&found), if_empty)
        }
        Command::Create(arguments) => create(session, &arguments),
        Command::Password(arguments) => change_password(session, &arguments.credentials),
        Command::Delete(arguments) => delete(session, &arguments),
        Command::Sessions(arguments) => user_sessions::list(session, &arguments),
        Command::Revoke(arguments) => user_sessions::revoke(session, &arguments),
    }
}

fn create(session: &mut Session, arguments: &CreateArguments) -> Result<Exit, CliError> {
    let credentials = &arguments.credentials;
    let name = credentials.name()?;
    if let Some(bare) = name.strip_prefix("User:") {
        return Err(CliError::Usage(format!("'{name}' is a principal; the user name is '{bare}'")));
    }
    if session.execute(list_users)?.iter().any(|user| user.user == name) {
        let message = format!(
            "user {name} already exists; to change the password, run: chronik user password {}",
            shell_quote(name)
        );
        if !arguments.if_not_exists {
            return Err(CliError::Rejected(AdminError::Invalid(message)));
        }
        session.output.remark(&message)?;
        return Confirmation::nothing_to_do(session);
    }
    let defaults =
        ScramMechanism::ALL.map(|mechanism| UserCredential { mechanism, iterations: ITERATIONS_MIN });
    credentials.set(session, &defaults)
}

fn change_password(session: &mut Session, credentials: &Credentials) -> Result<Exit, CliError> {
    let name = credentials.name()?;
    let found = select(session.execute(list_users)?, &[name.to_owned()], false)?;
    let existing: Vec<UserCredential> = found.into_iter().flat_map(|user| user.credentials).collect();
    let named = &credentials.mechanism;
    for kept in existing.iter().filter(|it| !named.is_empty() && !named.contains(&it.mechanism)) {
        session.output.remark(&format!("the old password stays valid for {}", kept.mechanism.name()))?;
    }
    warn_of_survivors(session, &[name], false)?;
    credentials.set(session, &existing)
}

fn warn_of_survivors(session: &mut Session, users: &[&str], is_deleted: bool) -> Result<(), CliError> {
    warn(session.execute(|client, deadline| Ok(survivor_warnings(client, users, is_deleted, deadline)))?);
    Ok(())
}

impl Credentials {
    fn name(&self) -> Result<&str, CliError> {
        if !self.misplaced.is_empty() {
            return Err(CliError::Usage(
                "expected one user name; provide the password at the prompt, on standard input or with --password-file"
                    .to_owned(),
            ));
        }
        if self.user.is_empty() {
            return Err(CliError::Usage("the user name is empty".to_owned()));
        }
        Ok(&self.user)
    }

    /// Sets the password. `defaults` supplies the mechanisms and iteration counts that the options do not.
    fn set(&self, session: &mut Session, defaults: &[UserCredential]) -> Result<Exit, CliError> {
        let credentials = ScramMechanism::ALL.into_iter().filter_map(|mechanism| {
            let default = defaults.iter().find(|it| it.mechanism == mechanism).map(|it| it.iterations);
            let is_set =
                self.mechanism.contains(&mechanism) || self.mechanism.is_empty() && default.is_some();
            let iterations = self.iterations.or(default).unwrap_or(ITERATIONS_MIN);
            is_set.then_some(UserCredential { mechanism, iterations })
        });
        let credentials: Vec<UserCredential> = credentials.collect();
        let changes = [ScramUser { user: self.user.clone(), credentials: credentials.clone() }];
        self.immediate.apply(session, &changes, &table(&changes), |session| {
            let password = self.source.read(&self.user)?;
            credentials.iter().try_for_each(|credential| {
                session.execute(|client, deadline| {
                    set_password(client, &self.user, *credential, &password, deadline)
                })
            })
        })?;
        if self.immediate.dry_run && self.source.is_named() && !self.source.prompts() {
            self.source.read(&self.user)?;
        }
        finish_dry_run(session, self.immediate.dry_run, |client, deadline| {
            validate_user_change(client, &self.user, deadline)
        })
    }
}

fn delete(session: &mut Session, arguments: &DeleteArguments) -> Result<Exit, CliError> {
    let mut found = select(session.execute(list_users)?, &arguments.users, arguments.if_exists)?;
    if let Some(mechanism) = arguments.mechanism {
        for user in &mut found {
            user.credentials.retain(|credential| credential.mechanism == mechanism);
            if user.credentials.is_empty() && !arguments.if_exists {
                let message = format!("user {} has no {} credential", user.user, mechanism.name());
                return Err(CliError::Rejected(AdminError::Invalid(message)));
            }
        }
        found.retain(|user| !user.credentials.is_empty());
    } else {
        // The ACLs are only a reminder, and a cluster without an authorizer has none.
        let acls = session.execute(list_acls).unwrap_or_default();
        for principal in found.iter().map(|user| format!("User:{}", user.user)) {
            let count = acls.iter().filter(|acl| *acl.0.entry.principal == principal).count();
            if count > 0 {
                let (count, quoted) = (counted(count, "ACL"), shell_quote(&principal));
                session.output.remark(&format!(
                    "{principal} keeps {count}; see 'chronik acl delete --principal {quoted}'"
                ))?;
            }
        }
    }
    if found.is_empty() {
        session.output.remark("no users to delete")?;
        return Confirmation::nothing_to_do(session);
    }
    let names: Vec<&str> = found.iter().map(|user| user.user.as_str()).collect();
    warn_of_survivors(session, &names, arguments.mechanism.is_none())?;
    let deletes = found.iter().map(|user| user.user.clone()).collect();
    let plan = Plan { table: table(&found), changes: found, deletes };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        for ScramUser { user, credentials } in &plan.changes {
            for credential in credentials {
                session.execute(|client, deadline| {
                    delete_credential(client, user, credential.mechanism, deadline)
                })?;
            }
        }
        Ok(())
    })?;
    finish_dry_run(session, arguments.confirmation.dry_run, |client, deadline| {
        plan.changes.iter().try_for_each(|it| validate_user_change(client, &it.user, deadline))
    })
}

/// Keeps the named users, or all if `names` is empty. A missing one is an error unless `may_be_missing` is set.
fn select(
    mut all: Vec<ScramUser>,
    names: &[String],
    may_be_missing: bool,
) -> Result<Vec<ScramUser>, CliError> {
    if let Some(name) =
        names.iter().find(|name| !may_be_missing && all.iter().all(|user| user.user != **name))
    {
        return Err(CliError::Rejected(AdminError::Invalid(format!(
            "SCRAM user {name} does not exist; run 'chronik user list' to see all users, except those in a node's \
             configuration"
        ))));
    }
    all.retain(|user| names.is_empty() || names.contains(&user.user));
    Ok(all)
}

fn table(users: &[ScramUser]) -> Table {
    let mut table = Table::new(&["USER", "MECHANISM", ">ITERATIONS"]);
    for user in users {
        for credential in &user.credentials {
            table.row([
                user.user.clone(),
                credential.mechanism.name().to_owned(),
                credential.iterations.to_string(),
            ]);
        }
    }
    table
}
