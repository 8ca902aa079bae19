//! The format of a resource file. No error repeats a value from a user's entry, since it may be a misplaced password.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::str::FromStr;

use chronik_admin::{
    AclBinding, CLUSTER_RESOURCE, Declared, DeclaredTopic, DeclaredUser, DeclaredValues, LineError, Located,
    QuotaEntity, QuotaEntityType, check_new_acl, check_new_quota, is_same_name, parse_acl_host,
    parse_acl_operation, parse_mechanism, parse_principal, parse_quota, quota_key,
};
use chronik_security::{
    Acl, Entry, ITERATIONS_MAX, ITERATIONS_MIN, Pattern, PatternType, Permission, ResourceType,
    ScramMechanism, Secret,
};

use super::yaml::{self, Node, Value};
use crate::error::CliError;
use crate::settings;

/// The maximum number of ACLs that a file's lists may expand to.
const ACLS_MAX: usize = 1_000_000;
/// The maximum length of a string in Kafka's protocol.
const NAME_BYTES_MAX: usize = 32_767;
/// Kafka's name for the default entity of a quota.
const DEFAULT_ENTITY: &str = "<default>";
/// Other accepted names of keys.
const ALIASES: [(&str, &str); 7] = [
    ("replicationFactor", "replicas"),
    ("configs", "config"),
    ("mechanism", "mechanisms"),
    ("operation", "operations"),
    ("topics", "topic"),
    ("groups", "group"),
    ("hosts", "host"),
];

/// The source of a password.
#[derive(Clone, Copy)]
pub(super) enum PasswordLocation<'a> {
    File(&'a str),
    Variable(&'a str),
}

type Passwords<'a> = &'a dyn Fn(PasswordLocation<'_>) -> Result<Secret, String>;
type EntryParser<'a> = &'a dyn Fn(&Node, &mut Declared) -> Result<(), LineError>;

/// Parses all documents of a file. On failure, returns the first error of each entry.
pub(super) fn parse(text: &str, passwords: Passwords<'_>) -> Result<Declared, Vec<LineError>> {
    let mut documents = yaml::read(text).map_err(|error| vec![error])?;
    documents.retain(|document| !document.is_absent());
    if documents.is_empty() {
        return Err(vec![LineError::new(1, "the file is empty; declare topics, users, acls or quotas")]);
    }
    let user = |node: &Node, declared: &mut Declared| user(node, declared, passwords);
    let parsers: [EntryParser<'_>; 4] = [&topic, &user, &acl, &quota];
    let (mut declared, mut errors) = (Declared::default(), Vec::new());
    for mut document in documents {
        if let Value::Map(entries) = &mut document.value {
            // These hold anchors, as in a Compose file.
            entries.retain(|key, _| !key.starts_with("x-"));
        }
        let sections =
            fields(&document, ["topics", "users", "acls", "quotas"]).map_err(|error| vec![error])?;
        for (section, parser) in sections.into_iter().zip(parsers) {
            let Some(section) = section.filter(|it| !it.is_absent()) else { continue };
            if let Value::List(entries) = &section.value {
                errors.extend(entries.iter().filter_map(|entry| parser(entry, &mut declared).err()));
            } else {
                errors.push(section.error("expected a list; start each entry with '- '"));
            }
        }
    }
    if errors.is_empty() { Ok(declared) } else { Err(errors) }
}

/// Returns the values of a mapping's keys, and rejects all other keys.
fn fields<'a, const N: usize>(node: &'a Node, keys: [&str; N]) -> Result<[Option<&'a Node>; N], LineError> {
    let mut found: [Option<&Node>; N] = [None; N];
    for (key, value) in node.entries()? {
        let alias = ALIASES.iter().find(|it| is_same_name(it.0, key)).map(|it| it.1);
        let mut slots = keys.into_iter().zip(&mut found);
        let Some((known, slot)) = slots.find(|it| is_same_name(it.0, key) || alias == Some(it.0)) else {
            // Without a space after the colon, the key includes its value.
            let word = key.split([':', '=', ' ']).next().unwrap_or_default();
            let shown = if keys.contains(&"passwordFile") { String::new() } else { format!(" '{word}'") };
            return Err(value.error(format!("unknown key{shown}; expected {}", keys.join(", "))));
        };
        if let Some(other) = slot.replace(value) {
            return Err(value.error(format!("duplicate key '{known}'; line {} also has it", other.line)));
        }
    }
    Ok(found)
}

fn required<'a>(entry: &Node, key: &str, value: Option<&'a Node>) -> Result<&'a Node, LineError> {
    value.ok_or_else(|| entry.error(format!("the entry needs the key '{key}'")))
}

fn insert<K: Ord + Display, T>(
    map: &mut BTreeMap<K, Located<T>>,
    key: K,
    node: &Node,
    value: T,
) -> Result<(), LineError> {
    if let Some(other) = map.get(&key) {
        return Err(node.error(format!("{key} is also declared in line {}; remove one of them", other.line)));
    }
    map.insert(key, Located { line: node.line, value });
    Ok(())
}

fn parse_name(text: &str) -> Result<String, String> {
    if text.len() > NAME_BYTES_MAX || text.trim() != text || text.contains(char::is_control) {
        return Err(format!(
            "a name must not have surrounding spaces, control characters or more than {NAME_BYTES_MAX} bytes"
        ));
    }
    Ok(text.to_owned())
}

fn integer<T: FromStr + PartialOrd + Display + Copy>(
    node: Option<&Node>,
    min: T,
    max: T,
) -> Result<Option<Located<T>>, LineError> {
    let Some(node) = node else { return Ok(None) };
    let value = node.text()?.parse::<T>().ok().filter(|value| (min..=max).contains(value));
    let value =
        value.ok_or_else(|| node.error(format!("expected an integer from {min} to {max}, in digits")))?;
    Ok(Some(Located { line: node.line, value }))
}

/// Parses one of two words. The first is the default.
fn choice<T: Copy>(node: Option<&Node>, words: [(&str, T); 2]) -> Result<T, LineError> {
    let [(first, default), (second, _)] = words;
    let Some(node) = node else { return Ok(default) };
    let text = node.text()?;
    let found = words.into_iter().find(|it| it.0.eq_ignore_ascii_case(text));
    found.map(|it| it.1).ok_or_else(|| node.error(format!("expected {first} or {second}")))
}

fn topic(entry: &Node, declared: &mut Declared) -> Result<(), LineError> {
    let [name, partitions, replicas, config] = fields(entry, ["name", "partitions", "replicas", "config"])?;
    let name = required(entry, "name", name)?;
    let mut configs = BTreeMap::new();
    if let Some(config) = config.filter(|it| !it.is_absent()) {
        add_configs("", config, &mut configs)?;
    }
    let topic = DeclaredTopic {
        partitions: integer(partitions, 1, i32::MAX)?,
        replicas: integer(replicas, 1, i16::MAX)?,
        configs,
    };
    insert(&mut declared.topics, name.parse(parse_name)?, name, topic)
}

/// Adds the configs of a mapping. Nested keys, which Helm's `--set` creates, are joined with dots.
fn add_configs(prefix: &str, mapping: &Node, configs: &mut DeclaredValues<String>) -> Result<(), LineError> {
    for (key, node) in mapping.entries()? {
        let key = format!("{prefix}{key}");
        match &node.value {
            Value::Map(_) => add_configs(&format!("{key}."), node, configs)?,
            Value::Null => insert(configs, settings::full_name(&key).to_owned(), node, None)?,
            Value::Missing => {
                return Err(node.error(format!("{key} has no value; write null for the cluster default")));
            }
            Value::Text(_) | Value::List(_) => {
                let text = node.items().iter().map(Node::text).collect::<Result<Vec<_>, _>>()?.join(",");
                let (key, value) = settings::parse(&format!("{key}={text}")).map_err(|error| LineError {
                    is_rejection: matches!(error, CliError::Rejected(_)),
                    ..node.error(error.to_string())
                })?;
                insert(configs, key, node, Some(value.unwrap_or_default()))?;
            }
        }
    }
    Ok(())
}

fn user(entry: &Node, declared: &mut Declared, passwords: Passwords<'_>) -> Result<(), LineError> {
    if let Some(inline) = entry.entries()?.get("password") {
        return Err(inline.error("the file must not contain passwords; use passwordFile or passwordEnv"));
    }
    let [name, file, variable, mechanisms, iterations] =
        fields(entry, ["name", "passwordFile", "passwordEnv", "mechanisms", "iterations"])?;
    let name = required(entry, "name", name)?;
    if name.text()?.starts_with("User:") {
        return Err(name.error("this is a principal; remove 'User:' from the name"));
    }
    let password = match (file, variable) {
        (Some(file), None) => file.parse(|path| passwords(PasswordLocation::File(path)))?,
        (None, Some(variable)) => variable.parse(|name| passwords(PasswordLocation::Variable(name)))?,
        _ => return Err(entry.error("a user needs either passwordFile or passwordEnv")),
    };
    let user = DeclaredUser {
        password,
        mechanisms: mechanisms
            .map_or_else(|| Ok(ScramMechanism::ALL.to_vec()), |it| it.parse_each(parse_mechanism))?,
        iterations: integer(iterations, ITERATIONS_MIN, ITERATIONS_MAX)?.map(|it| it.value),
    };
    insert(&mut declared.users, name.parse(parse_name)?, name, user)
}

/// Adds an ACL for each combination of the entry's resources, operations and hosts. Entries may overlap.
fn acl(entry: &Node, declared: &mut Declared) -> Result<(), LineError> {
    let [principal, operations, topics, groups, ids, cluster, pattern_type, permission, hosts] = fields(
        entry,
        [
            "principal",
            "operations",
            "topic",
            "group",
            "transactionalId",
            "cluster",
            "patternType",
            "permission",
            "host",
        ],
    )?;
    let principal =
        required(entry, "principal", principal)?.parse(|text| parse_name(&parse_principal(text)?))?;
    let operations = required(entry, "operations", operations)?.parse_each(parse_acl_operation)?;
    let pattern_type =
        choice(pattern_type, [("literal", PatternType::Literal), ("prefixed", PatternType::Prefixed)])?;
    let permission = choice(permission, [("allow", Permission::Allow), ("deny", Permission::Deny)])?;
    let hosts = hosts.map_or_else(|| Ok(vec!["*".to_owned()]), |it| it.parse_each(parse_acl_host))?;
    let mut patterns = Vec::new();
    for (resource_type, node) in
        [(ResourceType::Topic, topics), (ResourceType::Group, groups), (ResourceType::TransactionalId, ids)]
    {
        let Some(node) = node else { continue };
        for name in node.parse_each(parse_name)? {
            patterns.push((node, Pattern { resource_type, pattern_type, name: name.as_str().into() }));
        }
    }
    if choice(cluster, [("false", false), ("true", true)])? {
        let (resource_type, pattern_type) = (ResourceType::Cluster, PatternType::Literal);
        patterns.push((entry, Pattern { resource_type, pattern_type, name: CLUSTER_RESOURCE.into() }));
    }
    if patterns.is_empty() {
        return Err(entry.error("an ACL needs topic, group, transactionalId or 'cluster: true'"));
    }
    if patterns.len().saturating_mul(operations.len()).saturating_mul(hosts.len())
        > ACLS_MAX - declared.acls.len()
    {
        return Err(
            entry.error(format!("the file declares more than {ACLS_MAX} ACLs; use prefixed patterns"))
        );
    }
    for (node, pattern) in patterns {
        for &operation in &operations {
            for host in &hosts {
                let (principal, host) = (principal.as_str().into(), host.as_str().into());
                let acl =
                    Acl { pattern: pattern.clone(), entry: Entry { principal, host, operation, permission } };
                check_new_acl(&acl).map_err(|message| node.error(message))?;
                declared.acls.entry(AclBinding(acl)).or_insert(entry.line);
            }
        }
    }
    Ok(())
}

fn quota(entry: &Node, declared: &mut Declared) -> Result<(), LineError> {
    let (mut entity, mut values) = (QuotaEntity::default(), BTreeMap::new());
    for (key, node) in entry.entries()? {
        if let Ok(kind) = QuotaEntityType::parse(key) {
            if entity.0.insert(kind, node.parse(|text| entity_name(kind, text))?).is_some() {
                return Err(node.error(format!("duplicate key '{key}'")));
            }
        } else {
            let key =
                quota_key(key).map_err(|message| node.error(format!("{message}, user, clientId or ip")))?;
            let is_removed = matches!(node.value, Value::Null);
            let value = if is_removed { None } else { Some(node.parse(|text| parse_quota(key, text))?) };
            insert(&mut values, key.to_owned(), node, value)?;
        }
    }
    if entity.0.is_empty() || values.is_empty() {
        return Err(entry.error("a quota needs user, clientId or ip, and a limit such as 'produce: 10MB'"));
    }
    let default_remedy = format!("write {DEFAULT_ENTITY}");
    for (key, value) in &values {
        check_new_quota(&entity, key, &default_remedy)
            .map_err(|message| LineError::new(value.line, message))?;
    }
    insert(&mut declared.quotas, entity, entry, values)
}

fn entity_name(kind: QuotaEntityType, text: &str) -> Result<Option<String>, String> {
    if text == DEFAULT_ENTITY {
        return Ok(None);
    }
    // `check_new_quota` explains the wildcard.
    if kind == QuotaEntityType::Ip && text != "*" {
        let address: IpAddr = text.parse().map_err(|_| format!("'{text}' is not an IP address"))?;
        return Ok(Some(address.to_canonical().to_string()));
    }
    parse_name(text).map(Some)
}
