//! `config`: shows and changes the dynamic configuration of nodes, topics and groups.

use chronik_admin::{
    AdminError, Config, Resource, Source, THROTTLE_RATES, alter_configs, config_consequences,
    describe_configs, member_nodes, responding_nodes, review_configs,
};
use clap::{Args, Subcommand};
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use crate::clock::now;
use crate::completion::{groups, nodes, topics};
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, warn};
use crate::session::Session;
use crate::settings::{Change, format_value, full_name, parse};

/// Show and change node, topic and group settings at runtime.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(alias = "describe")]
    Get(Get),
    #[command(alias = "alter")]
    Set(Set),
    Unset(Unset),
}

/// Show settings and their sources.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik config get --topic orders\n  chronik config get log.retention.ms --format json"
)]
pub(crate) struct Get {
    /// Show these settings. [default: all that are set explicitly]
    #[arg(value_name = "SETTING")]
    names: Vec<String>,
    /// Include settings that have their default value.
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    target: ResourceArgs,
}

/// Change settings.
#[derive(Debug, Args)]
#[command(
    after_help = "A cluster-wide value applies to every node that does not override it. A name that is no broker \
     setting is refused; topic configs need --topic. A setting that has no effect, or deletes records, gets a \
     warning.\n\nExamples:\n  \
     chronik config set log.retention.ms=14d --yes\n  chronik config set retention.ms=1d --topic orders --dry-run"
)]
pub(crate) struct Set {
    /// Set these values; units such as 30d and 10GB are accepted.
    #[arg(required = true, value_name = "SETTING=VALUE")]
    settings: Vec<String>,
    #[command(flatten)]
    target: ResourceArgs,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Remove overrides of settings.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik config unset log.retention.ms --yes\n  chronik config unset retention.ms --topic orders --dry-run"
)]
pub(crate) struct Unset {
    /// Unset these settings.
    #[arg(required = true, value_name = "SETTING")]
    names: Vec<String>,
    #[command(flatten)]
    target: ResourceArgs,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// The resource whose settings are shown or changed.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct ResourceArgs {
    /// Use this topic's settings. [default: the cluster-wide settings]
    #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topic: Option<String>,
    /// Use this node's settings.
    #[arg(long, alias = "broker", value_name = "NODE", add = ArgValueCompleter::new(nodes))]
    node: Option<i32>,
    /// Use the settings of this consumer, share or streams group.
    #[arg(long, value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    group: Option<String>,
    /// Use the cluster-wide settings.
    #[arg(long, hide = true)]
    broker_defaults: bool,
}

impl ResourceArgs {
    /// Fails for a node that the cluster does not have, which a request would report as offline.
    fn resource(&self, session: &mut Session) -> Result<Resource, CliError> {
        if let Some(id) = self.node {
            session.execute(|client, deadline| {
                let is_missing = client.nodes().iter().all(|node| node.id != id)
                    && member_nodes(client, deadline).is_ok_and(|all| all.iter().all(|it| it.node != id));
                if is_missing {
                    let text = format!("node {id} does not exist; run 'chronik node list' to see all nodes");
                    return Err(AdminError::Invalid(text));
                }
                Ok(())
            })?;
        }
        Ok(match (&self.topic, self.node, &self.group) {
            (Some(topic), _, _) => Resource::Topic(topic.clone()),
            (None, Some(node), _) => Resource::Node(node),
            (None, None, Some(group)) => Resource::Group(group.clone()),
            (None, None, None) => Resource::AllNodes,
        })
    }
}

#[derive(Serialize)]
struct ConfigOutput<'a> {
    of: String,
    configs: &'a [Config],
}

#[derive(Serialize)]
struct ConfigChange {
    of: String,
    setting: String,
    is: Option<String>,
    /// `None` if the setting is being unset.
    becomes: Option<String>,
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::Get(get) => show(session, &get),
        Command::Set(set) => {
            let changes = set.settings.iter().map(|text| parse(text)).collect::<Result<Vec<_>, _>>()?;
            let resource = set.target.resource(session)?;
            change(session, &resource, &changes, set.confirmation)
        }
        Command::Unset(unset) => {
            let resource = unset.target.resource(session)?;
            let changes = unset.names.iter().map(|name| Ok((stored_name(session, &resource, name)?, None)));
            let changes = changes.collect::<Result<Vec<Change>, CliError>>()?;
            change(session, &resource, &changes, unset.confirmation)
        }
    }
}

/// Expands a short name, unless another tool has stored a setting under that name.
fn stored_name(session: &mut Session, resource: &Resource, name: &str) -> Result<String, CliError> {
    if full_name(name) == name {
        return Ok(name.to_owned());
    }
    let resources = std::slice::from_ref(resource);
    let described =
        session.execute(|client, deadline| describe_configs(client, resources, None, deadline))?;
    let is_stored = described.iter().flatten().flatten().any(|config| config.name == name);
    Ok(if is_stored { name } else { full_name(name) }.to_owned())
}

fn show(session: &mut Session, get: &Get) -> Result<Exit, CliError> {
    let mut resource = get.target.resource(session)?;
    if resource == Resource::AllNodes {
        // Describe one node: it reports the cluster-wide values as well as its own static configuration.
        let first = session.execute(|client, deadline| Ok(responding_nodes(client, deadline).next()))?;
        resource = first.map_or(resource, Resource::Node);
    }
    let mut configs = configs(session, &resource, &get.names)?;
    configs.sort_by(|one, other| one.name.cmp(&other.name));
    configs.retain(|config| get.all || !get.names.is_empty() || config.source != Source::Default);
    if session.is_json() {
        session.output.json(&ConfigOutput { of: resource.display_name(), configs: &configs })?;
        return Ok(Exit::Success);
    }
    if let Some(documentation) = configs.first().and_then(|config| config.documentation.as_ref())
        && configs.len() == 1
    {
        session.output.line(documentation)?;
    }
    if configs.is_empty() {
        session.output.line(&format!("No settings are set explicitly for {}.", resource.display_name()))?;
        return Ok(Exit::Success);
    }
    let mut table = Table::new(&["SETTING", "VALUE", "SOURCE"]);
    for config in configs {
        let by = match config.source {
            Source::Topic => "topic",
            Source::Group => "group",
            Source::Node => "node",
            Source::Cluster => "cluster",
            Source::Static => "static config",
            Source::Default => "default",
            Source::Other => "-",
        };
        let value =
            config.value.filter(|value| !value.is_empty()).map(|value| format_value(&config.name, &value));
        table.row([config.name, dash(value), by.to_owned()]);
    }
    session.output.table(&table)?;
    Ok(Exit::Success)
}

fn configs(session: &mut Session, resource: &Resource, names: &[String]) -> Result<Vec<Config>, CliError> {
    let names: Vec<&str> = names.iter().map(|name| full_name(name)).collect();
    let names = Some(names.as_slice()).filter(|names| !names.is_empty());
    let resources = std::slice::from_ref(resource);
    let mut described = session.execute(|client, deadline| {
        let described = describe_configs(client, resources, names, deadline)?.into_iter().next();
        described.unwrap_or_else(|| Ok(Vec::new())).map_err(|reason| AdminError::Rejected {
            operation: format!("cannot describe the settings of {}", resource.display_name()),
            reason,
        })
    })?;
    for name in names.unwrap_or_default() {
        let is_listed = described.iter().any(|config| config.name == *name);
        if !is_listed && matches!(resource, Resource::Node(_)) && THROTTLE_RATES.contains(name) {
            let (name, source) = ((*name).to_owned(), Source::Default);
            described.push(Config { name, value: None, source, is_read_only: false, documentation: None });
        }
    }
    if let Some(missing) =
        names.unwrap_or_default().iter().find(|name| described.iter().all(|config| config.name != **name))
    {
        return Err(CliError::Usage(format!(
            "{} has no setting {missing}; use --all to list its settings",
            resource.display_name()
        )));
    }
    Ok(described)
}

fn change(
    session: &mut Session,
    resource: &Resource,
    changes: &[Change],
    confirmation: Confirmation,
) -> Result<Exit, CliError> {
    let review = session.execute(|client, deadline| review_configs(client, resource, changes, deadline))?;
    warn(review.warnings);
    let altered = [(resource.clone(), changes.to_vec())];
    warn(session.execute(|client, deadline| Ok(config_consequences(client, &altered, now(), deadline)))?);
    let before = review.current;
    let mut plan = Plan {
        changes: Vec::new(),
        table: Table::new(&["RESOURCE", "SETTING", "CURRENT", "NEW"]),
        deletes: Vec::new(),
    };
    for (setting, becomes) in changes {
        let is = before.iter().find(|config| config.name == *setting).and_then(|config| config.value.clone());
        let text = |value: &Option<String>| value.as_ref().map(|value| format_value(setting, value));
        let becomes_text = text(becomes).unwrap_or_else(|| "unset".to_owned());
        plan.table.row([resource.display_name(), setting.clone(), dash(text(&is)), becomes_text]);
        let (setting, becomes) = (setting.clone(), becomes.clone());
        plan.changes.push(ConfigChange { of: resource.display_name(), setting, is, becomes });
    }
    confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| alter_configs(client, resource, changes, false, deadline))
    })
}
