//! `user sessions` and `user revoke`: lists and ends a user's access on all nodes.

use chronik_admin::{
    AdminError, NodeScope, UserSession, UserSessions, cluster_operations, delete_credential, iso_time,
    list_users, revoke_sessions,
};
use chronik_types::TimestampMs;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use crate::completion::users;
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, note, warn};
use crate::session::Session;

#[derive(Debug, Args)]
struct Subject {
    /// Name the user, however it logs in.
    #[arg(value_name = "USER", add = ArgValueCompleter::new(users))]
    user: String,
    /// Skip the dedicated controllers, if users cannot connect to them.
    #[arg(long)]
    brokers_only: bool,
}

/// List a user's connections, console sessions and delegation tokens.
#[derive(Debug, Args)]
#[command(
    after_help = "The exit code is 1 if the list is incomplete.\n\nExamples:\n  chronik user sessions alice"
)]
pub(crate) struct SessionsArguments {
    #[command(flatten)]
    subject: Subject,
}

/// End a user's access on all nodes.
#[derive(Debug, Args)]
#[command(
    after_help = "The command deletes the user's SCRAM password, closes its connections, and removes its console \
    sessions and the delegation tokens that it owns or has created. It warns of credentials that can log in again, \
    such as an OAuth token. The exit code is 1 if a node was not reached; run it again when that node is back.\n\n\
    Examples:\n  chronik user revoke alice --dry-run\n  chronik user revoke billing --keep-password --if-exists --yes"
)]
pub(crate) struct RevokeArguments {
    #[command(flatten)]
    subject: Subject,
    /// Keep the SCRAM password, for example after changing it.
    #[arg(long)]
    keep_password: bool,
    /// Succeed without a change if there is nothing to end.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl Subject {
    fn name(&self) -> &str {
        self.user.strip_prefix("User:").unwrap_or(&self.user)
    }

    const fn scope(&self) -> NodeScope {
        if self.brokers_only { NodeScope::Brokers } else { NodeScope::All }
    }

    fn fetch(&self, session: &mut Session) -> Result<UserSessions, CliError> {
        session.execute(|client, deadline| UserSessions::fetch(client, self.name(), self.scope(), deadline))
    }
}

pub(crate) fn list(session: &mut Session, arguments: &SessionsArguments) -> Result<Exit, CliError> {
    let found = arguments.subject.fetch(session)?;
    if session.is_json() {
        session.output.json(&found)?;
    } else if !found.sessions.is_empty() {
        session.output.table(&table(&found.sessions))?;
    } else if found.missing.is_empty() {
        session.output.remark(&format!("user {} has no sessions", found.user))?;
    }
    if found.missing.is_empty() {
        return Ok(Exit::Success);
    }
    session.output.flush()?;
    Err(CliError::no_data(&format!("cannot list all sessions of user {}", found.user), &found.missing))
}

pub(crate) fn revoke(session: &mut Session, arguments: &RevokeArguments) -> Result<Exit, CliError> {
    let (user, scope) = (arguments.subject.name(), arguments.subject.scope());
    let found = arguments.subject.fetch(session)?;
    let stored = session.execute(list_users)?.into_iter().filter(|it| it.user == user);
    let mut mechanisms: Vec<_> = stored.flat_map(|it| it.credentials).map(|it| it.mechanism).collect();
    let has_password = !mechanisms.is_empty();
    if arguments.keep_password && has_password {
        mechanisms.clear();
        warn([format!("the current password of {user} stays valid, and so do the catalog's tokens for it")]);
    }
    warn(found.login_warnings());
    let passwords = mechanisms.iter().map(|mechanism| UserSession {
        kind: "password".to_owned(),
        node: None,
        login: mechanism.name().to_owned(),
        source: String::new(),
        is_super_user: false,
        count: 1,
        expires_at_ms: None,
    });
    let changes: Vec<UserSession> = passwords.chain(found.sessions).collect();
    if changes.is_empty() && found.missing.is_empty() {
        let message = format!("found no connection, session or token of user {user}");
        if !arguments.if_exists && !has_password {
            let message = format!("{message}, and no SCRAM password; check the name, or use --if-exists");
            return Err(CliError::Rejected(AdminError::Invalid(message)));
        }
        session.output.remark(&message)?;
        return Confirmation::nothing_to_do(session);
    }
    let plan = Plan { table: table(&changes), changes, deletes: vec![user.to_owned()] };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        // First, so that the clients cannot reconnect.
        let deleted = mechanisms.iter().try_for_each(|mechanism| {
            session.execute(|client, deadline| delete_credential(client, user, *mechanism, deadline))
        });
        // Also if that has failed, because closing connections needs no quorum.
        let revoked = session.execute(|client, deadline| revoke_sessions(client, user, scope, deadline));
        if revoked.is_err() && !mechanisms.is_empty() {
            match &deleted {
                Ok(()) => note(&format!("deleted the SCRAM password of user {user}")),
                Err(error) => {
                    warn([format!("the SCRAM password of user {user} may still be valid: {error}")]);
                }
            }
        }
        revoked.and(deleted)
    })?;
    finish_dry_run(session, arguments.confirmation.dry_run, |client, deadline| {
        let mut causes = found.missing;
        if !cluster_operations(client, deadline).unwrap_or_default().may_alter() {
            causes.push("this requires the ALTER permission on the cluster".to_owned());
        }
        if causes.is_empty() {
            return Ok(());
        }
        let operation = format!("cannot end all access of user {user}");
        Err(AdminError::Rejected { operation, reason: causes.join("; ") })
    })
}

fn table(sessions: &[UserSession]) -> Table {
    let mut table = Table::new(&["KIND", ">NODE", "LOGIN", "SOURCE", ">COUNT", "EXPIRES", "NOTE"]);
    let text = |text: &str| dash(Some(text).filter(|text| !text.is_empty()));
    for it in sessions {
        table.row([
            it.kind.clone(),
            dash(it.node),
            text(&it.login),
            text(&it.source),
            it.count.to_string(),
            dash(it.expires_at_ms.map(TimestampMs).and_then(iso_time)),
            text(if it.is_super_user { "super user" } else { "" }),
        ]);
    }
    table
}
