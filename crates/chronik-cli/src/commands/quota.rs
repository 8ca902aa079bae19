//! `quota`: lists, sets and deletes client quotas.

use std::collections::BTreeMap;

use chronik_admin::{
    QuotaEntity, QuotaEntityType, alter_quotas, check_new_quota, format_quota, list_quotas, parse_quota,
    quota_key,
};
use clap::{Args, Subcommand};
use serde::Serialize;

use super::immediate::Immediate;
use super::listing;
use super::quota_entity::EntityOptions;
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash};
use crate::session::Session;

/// List, set and delete client quotas.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(visible_alias = "ls", aliases = ["describe", "get"], long_flag = "describe")]
    List(ListArguments),
    #[command(visible_alias = "alter", aliases = ["create", "add"], long_flag = "alter")]
    Set(SetArguments),
    #[command(visible_alias = "remove", aliases = ["rm", "unset"])]
    Delete(DeleteArguments),
}

/// List all quotas, or those that involve a user, a client id or an IP address.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik quota list\n  chronik quota list --user alice --format json")]
pub(crate) struct ListArguments {
    #[command(flatten)]
    entity: EntityOptions,
}

/// Set quotas for a user, a client id, a pair of both, or an IP address.
#[derive(Debug, Args)]
#[command(after_help = "The quotas are producer_byte_rate (or produce), consumer_byte_rate (consume), \
    request_percentage (request), controller_mutation_rate (mutations) and, for IP addresses, connection_creation_rate \
    (connections). Rates are per second and per broker.\n\nExamples:\n  \
    chronik quota set --user alice produce=10MB consume=20MiB\n  chronik quota set --default-client-id request=50%\n  \
    chronik quota set --ip 10.0.0.7 connections=20 --dry-run")]
pub(crate) struct SetArguments {
    /// Set these quotas; byte rates accept units such as 10MB and 512KiB.
    #[arg(value_name = "QUOTA=VALUE", value_delimiter = ',', required_unless_present_any = ["add", "delete"])]
    quotas: Vec<String>,
    /// Set these quotas, as in rpk and kafka-configs.sh.
    #[arg(long, alias = "add-config", hide = true, value_delimiter = ',')]
    add: Vec<String>,
    /// Delete these quotas, as in rpk and kafka-configs.sh.
    #[arg(long, alias = "delete-config", hide = true, value_delimiter = ',', value_parser = quota_key)]
    delete: Vec<&'static str>,
    #[command(flatten)]
    entity: EntityOptions,
    #[command(flatten)]
    immediate: Immediate,
}

/// Delete the quotas of a user, a client id, a pair of both, or an IP address.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik quota delete --user alice --dry-run\n  \
    chronik quota delete --user alice produce --yes")]
pub(crate) struct DeleteArguments {
    /// Delete only these quotas. [default: all of them]
    #[arg(value_name = "QUOTA", value_delimiter = ',', value_parser = quota_key)]
    quotas: Vec<&'static str>,
    #[command(flatten)]
    entity: EntityOptions,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Serialize)]
struct Change<'a> {
    entity: &'a QuotaEntity,
    quota: String,
    value: Option<f64>,
    becomes: Option<f64>,
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List(arguments) => list(session, &arguments),
        Command::Set(arguments) => set(session, &arguments),
        Command::Delete(arguments) => delete(session, &arguments),
    }
}

fn list(session: &mut Session, arguments: &ListArguments) -> Result<Exit, CliError> {
    let (wanted, types) = arguments.entity.filter().map_err(CliError::Usage)?;
    let mut quotas = session.execute(list_quotas)?;
    let if_empty = if quotas.is_empty() {
        "no quotas found; add one with 'chronik quota set'"
    } else {
        "no quotas match"
    };
    quotas.retain(|quota| {
        wanted.0.iter().all(|(kind, name)| quota.entity.0.get(kind) == Some(name))
            && types.iter().all(|kind| quota.entity.0.contains_key(kind))
    });
    let mut table = Table::new(&["USER", "CLIENT ID", "IP", "QUOTA", ">LIMIT"]);
    for quota in &quotas {
        let names = [QuotaEntityType::User, QuotaEntityType::ClientId, QuotaEntityType::Ip]
            .map(|kind| dash(quota.entity.0.get(&kind).map(|name| name.as_deref().unwrap_or("(default)"))));
        for (key, value) in &quota.values {
            table.row(names.iter().cloned().chain([key.clone(), format_quota(key, *value)]));
        }
    }
    listing::print(session, "quotas", &quotas, &table, if_empty)
}

fn set(session: &mut Session, arguments: &SetArguments) -> Result<Exit, CliError> {
    let entity = arguments.entity.entity().map_err(CliError::Usage)?;
    let wanted = parse_changes(arguments, &entity).map_err(CliError::Usage)?;
    let plan = plan(&entity, &current(session, &entity)?, &wanted);
    let dry_run = arguments.immediate.dry_run;
    session.announce_change()?;
    session.execute(|client, deadline| alter_quotas(client, &entity, &wanted, dry_run, deadline))?;
    arguments.immediate.apply(session, &plan.changes, &plan.table, |_| Ok(()))
}

fn parse_changes(
    arguments: &SetArguments,
    entity: &QuotaEntity,
) -> Result<BTreeMap<String, Option<f64>>, String> {
    let mut changes: BTreeMap<_, _> = arguments.delete.iter().map(|key| ((*key).to_owned(), None)).collect();
    for text in arguments.quotas.iter().chain(&arguments.add) {
        let (name, value) = text
            .split_once('=')
            .ok_or_else(|| format!("invalid quota '{text}'; expected QUOTA=VALUE, such as produce=1.5MB"))?;
        let key = quota_key(name)?;
        check_new_quota(entity, key, "use one of the --default options")?;
        if changes.insert(key.to_owned(), Some(parse_quota(key, value)?)).is_some() {
            return Err(format!("{key} is named more than once"));
        }
    }
    Ok(changes)
}

fn delete(session: &mut Session, arguments: &DeleteArguments) -> Result<Exit, CliError> {
    let entity = arguments.entity.entity().map_err(CliError::Usage)?;
    let values = current(session, &entity)?;
    let keys =
        values.keys().filter(|key| arguments.quotas.is_empty() || arguments.quotas.contains(&key.as_str()));
    let wanted: BTreeMap<_, _> = keys.map(|key| (key.clone(), None)).collect();
    if wanted.is_empty() {
        session
            .output
            .remark(&format!("no matching quotas for {entity}; run 'chronik quota list' to see all"))?;
        return Confirmation::nothing_to_do(session);
    }
    arguments.confirmation.confirm_and_apply(session, &plan(&entity, &values, &wanted), |session| {
        session.execute(|client, deadline| alter_quotas(client, &entity, &wanted, false, deadline))
    })?;
    finish_dry_run(session, arguments.confirmation.dry_run, |client, deadline| {
        alter_quotas(client, &entity, &wanted, true, deadline)
    })
}

fn current(session: &mut Session, entity: &QuotaEntity) -> Result<BTreeMap<String, f64>, CliError> {
    let found = session.execute(list_quotas)?.into_iter().find(|quota| quota.entity == *entity);
    Ok(found.map_or_default(|quota| quota.values))
}

fn plan<'a>(
    entity: &'a QuotaEntity,
    current: &BTreeMap<String, f64>,
    wanted: &BTreeMap<String, Option<f64>>,
) -> Plan<Change<'a>> {
    let mut table = Table::new(&["ENTITY", "QUOTA", ">CURRENT", ">NEW"]);
    let mut changes = Vec::new();
    for (key, becomes) in wanted {
        let value = current.get(key).copied();
        let shown = |value: Option<f64>| dash(value.map(|value| format_quota(key, value)));
        table.row([entity.to_string(), key.clone(), shown(value), shown(*becomes)]);
        changes.push(Change { entity, quota: key.clone(), value, becomes: *becomes });
    }
    Plan { changes, table, deletes: Vec::new() }
}
