//! `kafka-configs`: describes and alters the configs of topics, brokers and groups.

use std::collections::BTreeMap;

use chronik_admin::{Resource, alter_configs};
use chronik_protocol::messages::DescribeConfigsRequest;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;

use super::connect::{self, Cluster, read_properties};
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::print::join;
use super::{Call, user_configs};

const FLAGS: &str = "alter describe all entity-type= entity-name= entity-default add-config= add-config-file= \
                     delete-config= topic= broker= broker-defaults group= user= user-defaults client= client-defaults \
                     ip= ip-defaults zookeeper=";
/// Each entity type, the flag that names such an entity, and the flag for its defaults.
const TYPES: [(&str, &str, &str); 6] = [
    ("topics", "topic", ""),
    ("brokers", "broker", "broker-defaults"),
    ("groups", "group", ""),
    ("users", "user", "user-defaults"),
    ("clients", "client", "client-defaults"),
    ("ips", "ip", "ip-defaults"),
];
/// The names of the sources of a config, by their code.
const SOURCES: [&str; 9] = [
    "UNKNOWN",
    "DYNAMIC_TOPIC_CONFIG",
    "DYNAMIC_BROKER_CONFIG",
    "DYNAMIC_DEFAULT_BROKER_CONFIG",
    "STATIC_BROKER_CONFIG",
    "DEFAULT_CONFIG",
    "DYNAMIC_BROKER_LOGGER_CONFIG",
    "DYNAMIC_CLIENT_METRICS_CONFIG",
    "DYNAMIC_GROUP_CONFIG",
];

/// The new value of each config, or `None` to delete it.
pub(super) type Changes = BTreeMap<String, Option<String>>;

/// An entity from the command line.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entity<'a> {
    /// The type in the singular, such as `topic`.
    pub(super) kind: &'static str,
    pub(super) name: Name<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name<'a> {
    /// All entities of the type.
    Any,
    Default,
    Exact(&'a str),
}

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[connect::FLAGS, FLAGS])?;
    let is_alter = flags.action(&["describe", "alter"])? == "alter";
    let (entities, changes) = (entities(&flags)?, changes(&flags)?);
    let Some(&first) = entities.first() else { return fail("At least one entity type must be specified") };
    let is_client = |entity: &Entity<'_>| ["user", "client", "ip"].contains(&entity.kind);
    if entities.len() > 1 && !entities.iter().all(is_client) {
        return fail("Only 'users' and 'clients' entity types may be specified together");
    }
    if !is_alter {
        flags.reject_with("describe", &["add-config", "add-config-file", "delete-config"])?;
    } else if changes.is_empty() {
        return fail(
            "At least one of --add-config, --add-config-file, or --delete-config must be specified with --alter",
        );
    } else if entities.iter().any(|entity| entity.name == Name::Any) {
        return fail("An entity name or default must be specified with --alter");
    }
    let cluster = Cluster::connect(call, &flags)?;
    match (is_alter, is_client(&first)) {
        (false, true) => return user_configs::describe(call, &cluster, &entities),
        (false, false) => return describe(call, &cluster, first, flags.has("all")),
        (true, true) => user_configs::alter(&cluster, &entities, &changes)?,
        (true, false) => {
            let changes: Vec<_> = changes.into_iter().collect();
            alter_configs(&cluster.client, &resource(first)?, &changes, false, cluster.deadline())?;
        }
    }
    call.out.line(&match first.name {
        Name::Exact(name) => format!("Completed updating config for {} {name}.", first.kind),
        Name::Any | Name::Default => {
            format!("Completed updating default config for {}s in the cluster.", first.kind)
        }
    });
    Ok(())
}

/// Pairs the types with the names and `--entity-default` flags, in the order of the command line.
fn entities(flags: &Flags) -> Result<Vec<Entity<'_>>, ToolError> {
    let exact =
        flags.positions("entity-name").into_iter().zip(flags.all("entity-name").into_iter().map(Name::Exact));
    let defaults = flags.positions("entity-default").into_iter().map(|position| (position, Name::Default));
    let mut names = exact.chain(defaults).collect::<BTreeMap<_, _>>().into_values();
    let mut entities = Vec::new();
    for plural in flags.all("entity-type") {
        let Some((_, kind, _)) = TYPES.into_iter().find(|(known, ..)| *known == plural) else {
            return Err(ToolError::Unsupported(format!("the entity type {plural}")));
        };
        entities.push(Entity { kind, name: names.next().unwrap_or(Name::Any) });
    }
    if names.next().is_some() {
        return fail("An entity type must be specified for every entity name");
    }
    for (_, kind, defaults) in TYPES {
        entities.extend(flags.one(kind)?.map(|name| Entity { kind, name: Name::Exact(name) }));
        entities.extend(flags.has(defaults).then_some(Entity { kind, name: Name::Default }));
    }
    if (1..)
        .zip(&entities)
        .any(|(next, entity)| entities.iter().skip(next).any(|other| other.kind == entity.kind))
    {
        return fail("Each entity type may be specified only once");
    }
    if entities.iter().any(|entity| entity.name == Name::Exact("")) {
        return fail("An entity name cannot be empty; use --entity-default for the defaults");
    }
    Ok(entities)
}

fn changes(flags: &Flags) -> Result<Changes, ToolError> {
    let mut added = flags.one("add-config-file")?.map(read_properties).transpose()?.unwrap_or_default();
    // Brackets group a value that contains commas: `k1=v1,k2=[v1,v2]`.
    let mut is_grouped = false;
    let is_separator = |char| {
        is_grouped = (is_grouped || char == '[') && char != ']';
        char == ',' && !is_grouped
    };
    for pair in
        flags.one("add-config")?.unwrap_or_default().split(is_separator).filter(|pair| !pair.is_empty())
    {
        let Some((name, value)) = pair.split_once('=') else {
            return fail(
                "Invalid entity config: all configs to be added must be in the format \"key=val\" or \"key=[val1,val2]\"",
            );
        };
        let value = value.trim();
        let value = value.strip_prefix('[').and_then(|value| value.strip_suffix(']')).unwrap_or(value);
        added.insert(name.trim().to_owned(), value.trim().to_owned());
    }
    let deleted = flags.all("delete-config").into_iter().flat_map(|names| names.split(','));
    let deleted = deleted.map(|name| (name.trim().to_owned(), None));
    Ok(deleted.chain(added.into_iter().map(|(name, value)| (name, Some(value)))).collect())
}

fn resource(entity: Entity<'_>) -> Result<Resource, ToolError> {
    match (entity.kind, entity.name) {
        ("topic", Name::Exact(name)) => Ok(Resource::Topic(name.to_owned())),
        ("group", Name::Exact(name)) => Ok(Resource::Group(name.to_owned())),
        ("broker", Name::Exact(id)) => id
            .parse()
            .map(Resource::Node)
            .or_else(|_| fail(format!("the broker id '{id}' is not an integer"))),
        ("broker", Name::Default) => Ok(Resource::AllNodes),
        (kind, _) => fail(format!("a {kind} must be named with --entity-name")),
    }
}

fn describe(call: &mut Call, cluster: &Cluster, entity: Entity<'_>, is_all: bool) -> Result<(), ToolError> {
    let kind = entity.kind;
    let topics =
        || Ok::<Vec<_>, ToolError>(cluster.metadata()?.topics.into_iter().filter_map(|it| it.name).collect());
    let resources = match (kind, entity.name) {
        ("topic", Name::Any) => topics()?.into_iter().map(Resource::Topic).collect(),
        ("topic", Name::Exact(name)) if !topics()?.iter().any(|topic| topic == name) => {
            call.out.line(&format!("The topic '{name}' doesn't exist and doesn't have dynamic config."));
            Vec::new()
        }
        ("broker", Name::Any) => cluster
            .client
            .nodes()
            .iter()
            .map(|node| Resource::Node(node.id))
            .chain([Resource::AllNodes])
            .collect(),
        _ => vec![resource(entity)?],
    };
    for resource in resources {
        // The resource's type, its name, and the source of its own dynamic configs.
        let (resource_type, name, own_source) = match &resource {
            Resource::Topic(name) => (2, name.clone(), 1),
            Resource::Node(id) => (4, id.to_string(), 2),
            Resource::AllNodes => (4, String::new(), 3),
            Resource::Group(name) => (32, name.clone(), 8),
        };
        call.out.line(&if resource == Resource::AllNodes {
            "Default configs for brokers in the cluster are:".to_owned()
        } else {
            format!("{} configs for {kind} {name} are:", if is_all { "All" } else { "Dynamic" })
        });
        let resources =
            vec![DescribeConfigsResource { resource_type, resource_name: name, configuration_keys: None }];
        let request =
            DescribeConfigsRequest { resources, include_synonyms: true, include_documentation: false };
        let response = if let Resource::Node(id) = resource {
            cluster.client.node(id, &request, cluster.deadline())?
        } else {
            cluster.client.any(&request, cluster.deadline())?
        };
        for mut result in response.results {
            check(result.error_code, result.error_message.as_deref())?;
            result.configs.sort_by(|left, right| left.name.cmp(&right.name));
            for config in result.configs.iter().filter(|config| is_all || config.config_source == own_source)
            {
                let synonyms = config.synonyms.iter().map(|it| {
                    let source = usize::try_from(it.source).ok().and_then(|code| SOURCES.get(code));
                    format!(
                        "{}:{}={}",
                        source.unwrap_or(&"UNKNOWN"),
                        it.name,
                        it.value.as_deref().unwrap_or("null")
                    )
                });
                let (value, synonyms) = (config.value.as_deref().unwrap_or("null"), join(synonyms, ", "));
                call.out.line(&format!(
                    "  {}={value} sensitive={} synonyms={{{synonyms}}}",
                    config.name, config.is_sensitive
                ));
            }
        }
    }
    Ok(())
}
