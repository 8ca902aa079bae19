//! The options of the `acl` commands, which are those of `kafka-acls.sh`, and the ACLs that they create or select.
#![expect(clippy::doc_markdown, reason = "these doc comments are help text, printed verbatim")]

use std::collections::BTreeSet;

use chronik_admin::schemas::acl_topic;
use chronik_admin::{
    AclBinding, CLUSTER_RESOURCE, check_new_acl, parse_acl_host, parse_acl_operation, parse_principal,
    same_acl_host,
};
use chronik_security::{
    Acl, AclFilter, Entry, Operation, Pattern, PatternFilter, PatternType, Permission, ResourceType,
};
use clap::{Args, ValueEnum};
use clap_complete::engine::{ArgValueCandidates, ArgValueCompleter, CompletionCandidate};

use crate::completion::{groups, topics, users};

/// The options that describe ACLs. Each can be repeated.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a command-line flag")]
pub(crate) struct AclOptions {
    /// Name a principal that is allowed, such as alice, Group:payments or '*'. A user name with a colon needs 'User:'.
    #[arg(long, value_name = "PRINCIPAL", value_parser = parse_principal, add = ArgValueCompleter::new(users))]
    allow_principal: Vec<String>,
    /// Name a principal that is denied.
    #[arg(long, value_name = "PRINCIPAL", value_parser = parse_principal, add = ArgValueCompleter::new(users))]
    deny_principal: Vec<String>,
    /// Name the IP addresses or CIDR ranges that are allowed.
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    allow_host: Vec<String>,
    /// Name the IP addresses or CIDR ranges that are denied.
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    deny_host: Vec<String>,
    /// Select a principal's existing ACLs, both allowing and denying.
    #[arg(long, value_name = "PRINCIPAL", value_parser = parse_principal, add = ArgValueCompleter::new(users))]
    principal: Vec<String>,
    /// Name the operations, such as read, write, create, delete, alter, describe, describe-configs or all.
    #[arg(long, alias = "operations", value_name = "OPERATION,…", value_delimiter = ',', add = ArgValueCandidates::new(operation_names))]
    operation: Vec<String>,
    /// Use a producer's operations: WRITE, DESCRIBE and CREATE on topics, WRITE and DESCRIBE on transactional ids.
    #[arg(long, requires = "topic", conflicts_with = "operation")]
    producer: bool,
    /// Use a consumer's operations: READ and DESCRIBE on topics, READ on groups.
    #[arg(long, requires_all = ["topic", "group"], conflicts_with = "operation")]
    consumer: bool,
    /// Add IDEMPOTENT_WRITE on the cluster to --producer, for brokers older than Kafka 2.8.
    #[arg(long, requires = "producer")]
    idempotent: bool,
    /// Name the topics.
    #[arg(long, value_name = "TOPIC,…", value_delimiter = ',', add = ArgValueCompleter::new(topics))]
    topic: Vec<String>,
    /// Name a subject of the schema registry; T-key and T-value use the ACLs of topic T.
    #[arg(long, value_name = "SUBJECT", value_parser = Subject::parse)]
    subject: Vec<Subject>,
    /// Name a consumer group.
    #[arg(long, value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    group: Vec<String>,
    /// Name the cluster as a resource.
    #[arg(long)]
    cluster: bool,
    /// Accept the cluster's resource name after --cluster, which kafka-acls.sh ignores.
    #[arg(hide = true, requires = "cluster", value_parser = [CLUSTER_RESOURCE])]
    cluster_name: Option<String>,
    /// Name a transactional id.
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// Name a delegation token.
    #[arg(long, value_name = "ID")]
    delegation_token: Vec<String>,
    /// Name a user as the resource of delegation token operations.
    #[arg(long, value_name = "PRINCIPAL")]
    user_principal: Vec<String>,
    /// Set the pattern type of the names; 'any' and 'match' only select existing ACLs.
    #[arg(
        long,
        alias = "pattern-type",
        value_enum,
        ignore_case = true,
        value_name = "literal|prefixed|any|match",
        hide_possible_values = true
    )]
    resource_pattern_type: Option<PatternChoice>,
    /// Treat the names as prefixes; short for --resource-pattern-type prefixed.
    #[arg(long, alias = "prefix", conflicts_with = "resource_pattern_type")]
    prefixed: bool,
}

/// The values of `--resource-pattern-type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PatternChoice {
    Literal,
    Prefixed,
    Any,
    Match,
}

/// A subject of the schema registry, whose ACLs are those of a topic resource.
#[derive(Clone, Debug)]
struct Subject {
    name: String,
    literal: String,
    /// A prefix never selects topics, whose records it would expose.
    prefix: String,
}

impl Subject {
    fn parse(name: &str) -> Result<Self, String> {
        if name.is_empty() {
            return Err("the subject is empty".to_owned());
        }
        if name == "*" {
            return Err("use --topic '*' for all subjects and all topics".to_owned());
        }
        Ok(Self { name: name.to_owned(), literal: acl_topic(name), prefix: format!("@{name}") })
    }
}

/// A resource with its operations. No operations means that none were named.
struct Resource<'a> {
    kind: ResourceType,
    name: &'a str,
    operations: Vec<Operation>,
}

/// Selects existing ACLs.
pub(crate) struct AclSelection {
    /// Alternatives for the resource and the operation.
    filters: Vec<AclFilter>,
    /// Alternatives for the permission, the principals and the hosts. An empty list matches everything.
    subjects: Vec<(Option<Permission>, Vec<String>, Vec<String>)>,
}

impl AclSelection {
    pub(crate) fn matches(&self, acl: &Acl) -> bool {
        let entry = &acl.entry;
        // Another tool may have stored a principal in a spelling that the options change, such as `k8s:app`.
        let parsed = parse_principal(&entry.principal).unwrap_or_default();
        let is_subject = self.subjects.iter().any(|(permission, principals, hosts)| {
            permission.is_none_or(|permission| permission == entry.permission)
                && (principals.is_empty()
                    || principals
                        .iter()
                        .any(|principal| **principal == *entry.principal || *principal == parsed))
                && (hosts.is_empty() || hosts.iter().any(|host| same_acl_host(host.trim(), &entry.host)))
        });
        (is_subject || self.subjects.is_empty()) && self.filters.iter().any(|filter| filter.matches(acl))
    }
}

impl AclOptions {
    /// Explains which topic resources stand for the named subjects.
    pub(crate) fn subject_notices(&self) -> impl Iterator<Item = String> {
        self.subject.iter().map(|subject| match (self.resource_of(subject), &subject.name) {
            (prefix, name) if self.pattern() == Some(PatternChoice::Prefixed) => format!(
                "the subject prefix '{name}' is the topic prefix '{prefix}'; outside contexts, it does not cover T-key \
                 and T-value, which use the ACLs of topic T"
            ),
            (resource, name) if resource.starts_with('@') => format!("subject {name} is the topic resource {resource}"),
            (topic, name) => {
                format!("subject {name} uses the ACLs of topic {topic}, which also apply to the topic and its records")
            }
        })
    }

    fn resource_of<'a>(&self, subject: &'a Subject) -> &'a str {
        if self.pattern() == Some(PatternChoice::Prefixed) { &subject.prefix } else { &subject.literal }
    }

    /// Returns the ACLs to create.
    pub(crate) fn new_acls(&self) -> Result<Vec<AclBinding>, String> {
        if !self.principal.is_empty() || self.allow_principal.is_empty() && self.deny_principal.is_empty() {
            return Err("a new ACL needs --allow-principal or --deny-principal, not --principal".to_owned());
        }
        let pattern_type = match self.pattern().unwrap_or(PatternChoice::Literal) {
            PatternChoice::Literal => PatternType::Literal,
            PatternChoice::Prefixed => PatternType::Prefixed,
            PatternChoice::Any | PatternChoice::Match => {
                return Err("the pattern type of a new ACL must be literal or prefixed".to_owned());
            }
        };
        let mut subjects = Vec::new();
        for (permission, principals, hosts) in self.subjects() {
            if principals.is_empty() {
                let word = permission.name().to_lowercase();
                return Err(format!("--{word}-host requires --{word}-principal; use '*' for all principals"));
            }
            for host in or_default(hosts.to_vec(), "*".to_owned()) {
                let host = parse_acl_host(&host)?;
                subjects.extend(principals.iter().map(|principal| (permission, principal, host.clone())));
            }
        }
        let resources = self.resources(&self.operations(false)?)?;
        if resources.is_empty() {
            return Err("name a resource with --topic, --group, --cluster or --transactional-id".to_owned());
        }
        let mut acls = BTreeSet::new();
        for Resource { kind, name, operations } in resources {
            let pattern_type =
                if kind == ResourceType::Cluster { PatternType::Literal } else { pattern_type };
            let pattern = Pattern { resource_type: kind, pattern_type, name: name.into() };
            for operation in or_default(operations, Operation::All) {
                for (permission, principal, host) in &subjects {
                    let (principal, host) = (principal.as_str().into(), host.as_str().into());
                    let entry = Entry { principal, host, operation, permission: *permission };
                    let acl = Acl { pattern: pattern.clone(), entry };
                    check_new_acl(&acl)?;
                    acls.insert(AclBinding(acl));
                }
            }
        }
        Ok(acls.into_iter().collect())
    }

    /// Returns the selection of existing ACLs. `pattern` is the default pattern type of named resources. With
    /// `mirrors_create`, options that would be valid for `acl create` get its default host and operation.
    pub(crate) fn selection(
        &self,
        pattern: PatternChoice,
        mirrors_create: bool,
    ) -> Result<AclSelection, String> {
        let operations = self.operations(true)?;
        let resources = self.resources(&operations)?;
        let has_permission = !self.allow_principal.is_empty() || !self.deny_principal.is_empty();
        if has_permission && !self.principal.is_empty() {
            return Err("use either --principal, or --allow-principal and --deny-principal".to_owned());
        }
        let is_exact = mirrors_create && has_permission && !resources.is_empty();
        let unnamed = (is_exact && self.operation.is_empty()).then_some(Operation::All);
        let filters = |resource: Option<&Resource<'_>>, pattern: PatternChoice| {
            let operations = resource.map_or(&operations, |resource| &resource.operations);
            let is_cluster = resource.is_some_and(|resource| resource.kind == ResourceType::Cluster);
            let patterns = match pattern {
                PatternChoice::Prefixed if !is_cluster => PatternFilter::Only(PatternType::Prefixed),
                PatternChoice::Literal | PatternChoice::Prefixed => PatternFilter::Only(PatternType::Literal),
                PatternChoice::Any => PatternFilter::Any,
                PatternChoice::Match => PatternFilter::Match,
            };
            let filter = |operation| AclFilter {
                resource_type: resource.map(|resource| resource.kind),
                patterns,
                name: resource.map(|resource| resource.name.to_owned()),
                principal: None,
                host: None,
                operation,
                permission: None,
            };
            let operations = or_default(operations.iter().copied().map(Some).collect(), unnamed);
            operations.into_iter().map(filter).collect::<Vec<_>>()
        };
        let filters = if resources.is_empty() {
            filters(None, self.pattern().unwrap_or(PatternChoice::Any))
        } else {
            resources.iter().flat_map(|it| filters(Some(it), self.pattern().unwrap_or(pattern))).collect()
        };
        let mut subjects = Vec::new();
        for (permission, principals, hosts) in self.subjects() {
            if principals.is_empty() && has_permission {
                let word = permission.name().to_lowercase();
                return Err(format!("--{word}-host requires --{word}-principal here"));
            }
            let hosts = if is_exact { or_default(hosts.to_vec(), "*".to_owned()) } else { hosts.to_vec() };
            subjects.push((Some(permission), [principals, &self.principal].concat(), hosts));
        }
        if subjects.is_empty() && !self.principal.is_empty() {
            subjects.push((None, self.principal.clone(), Vec::new()));
        }
        Ok(AclSelection { filters, subjects })
    }

    /// Iterates over the named principals.
    pub(crate) fn principals(&self) -> impl Iterator<Item = &String> {
        self.principal.iter().chain(&self.allow_principal).chain(&self.deny_principal)
    }

    /// Returns whether a principal, a host or a resource is named.
    pub(crate) fn has_subject(&self) -> bool {
        self.subjects().next().is_some() || !self.principal.is_empty() || self.names().next().is_some()
    }

    /// Iterates over the permissions for which a principal or a host is named.
    fn subjects(&self) -> impl Iterator<Item = (Permission, &[String], &[String])> {
        let allow = (Permission::Allow, &*self.allow_principal, &*self.allow_host);
        let deny = (Permission::Deny, &*self.deny_principal, &*self.deny_host);
        [allow, deny].into_iter().filter(|(_, principals, hosts)| !principals.is_empty() || !hosts.is_empty())
    }

    fn pattern(&self) -> Option<PatternChoice> {
        self.resource_pattern_type.or(self.prefixed.then_some(PatternChoice::Prefixed))
    }

    /// Parses `--operation`. In a filter, `any` yields an empty list.
    fn operations(&self, is_filter: bool) -> Result<Vec<Operation>, String> {
        if is_filter && self.operation.iter().any(|text| text.eq_ignore_ascii_case("any")) {
            return Ok(Vec::new());
        }
        self.operation.iter().map(|text| parse_acl_operation(text)).collect()
    }

    fn names(&self) -> impl Iterator<Item = (ResourceType, &str)> {
        let lists = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::DelegationToken, &self.delegation_token),
            (ResourceType::User, &self.user_principal),
        ];
        let names = lists.into_iter().flat_map(|(kind, names)| {
            // As in `kafka-acls.sh`, transactional ids keep their surrounding spaces.
            names.iter().map(move |name| {
                (kind, if kind == ResourceType::TransactionalId { name } else { name.trim() })
            })
        });
        let names = names.chain(self.subject.iter().map(|it| (ResourceType::Topic, self.resource_of(it))));
        names.chain((self.cluster || self.idempotent).then_some((ResourceType::Cluster, CLUSTER_RESOURCE)))
    }

    /// Returns the named resources, with `operations` or those of `--producer` and `--consumer`.
    fn resources(&self, operations: &[Operation]) -> Result<Vec<Resource<'_>>, String> {
        use Operation::{Create, Describe, IdempotentWrite, Read, Write};
        let roles: [(bool, ResourceType, &[Operation]); 5] = [
            (self.producer, ResourceType::Topic, &[Write, Describe, Create]),
            (self.producer, ResourceType::TransactionalId, &[Write, Describe]),
            (self.idempotent, ResourceType::Cluster, &[IdempotentWrite]),
            (self.consumer, ResourceType::Topic, &[Read, Describe]),
            (self.consumer, ResourceType::Group, &[Read]),
        ];
        let resource = |(kind, name)| {
            if !self.producer && !self.consumer {
                return Ok(Resource { kind, name, operations: operations.to_vec() });
            }
            let roles = roles.iter().filter(|role| role.0 && role.1 == kind);
            let operations: Vec<Operation> = roles.flat_map(|role| role.2).copied().collect();
            if operations.is_empty() {
                let role = if self.producer { "--producer" } else { "--consumer" };
                return Err(format!(
                    "{role} has no operations for resource type {}; name that resource in a separate command",
                    kind.name()
                ));
            }
            Ok(Resource { kind, name, operations })
        };
        self.names().map(resource).collect()
    }
}

fn or_default<T>(values: Vec<T>, default: T) -> Vec<T> {
    if values.is_empty() { vec![default] } else { values }
}

fn operation_names() -> Vec<CompletionCandidate> {
    let names = Operation::ALL.iter().map(|operation| operation.name().to_lowercase().replace('_', "-"));
    names.map(CompletionCandidate::new).collect()
}
