//! Translates Kafka's metadata into the commands of a new metadata log.

use std::collections::BTreeSet;

use chronik_controller::configs::{Subscription, TOPIC_CONFIGS, TopicConfigDef, is_accepted_if_set};
use chronik_metadata::{
    AclMessage, AddAcl, AssignPartition, BatchOutcome, Command, CommandBatch, ConfigResource, CreateTopic,
    Endpoint, FORMAT_VERSION_MAX, METADATA_VERSION, MetadataImage, PartitionKey, RaiseLeaderEpoch,
    RaiseProducerId, RegisterBroker, SUPPORTED_FEATURES, SetClientQuota, SetClusterId, SetConfig,
    SetDelegationToken, SetFeatureLevel, SetFormatVersion, SetPartitionLeader, cluster_identity,
};
use chronik_security::{DelegationToken, DelegationTokenKey, Operation, Permission, Principal, hmac_digest};
use chronik_types::{LogIndex, NodeId, PartitionIndex, Term, TimestampMs};

use crate::records::Token;
use crate::state::{BROKER_RESOURCE, State, TOPIC_RESOURCE};
use crate::{Identity, Names, Refusal, Source};

/// The commands in a batch. No string of Kafka's exceeds 32 KiB, so a batch stays far below the size of a proposal.
const COMMANDS_PER_BATCH: usize = 256;
/// Kafka's features that always have the same level in Chronik.
const FIXED_FEATURES: [&str; 2] = ["kraft.version", "eligible.leader.replicas.version"];
/// The newest `metadata.version` of Kafka 3.9.
const KAFKA_3_METADATA_VERSION_MAX: i16 = 21;
/// The config that Kafka 4.0 changed from unlimited to one hour.
const TIMESTAMP_LIMIT: &str = "log.message.timestamp.after.max.ms";
/// The topic configs that Kafka 4 has removed. Their broker configs begin with `log.`.
const REMOVED_CONFIGS: [&str; 3] =
    ["message.downconversion.enable", "message.format.version", "message.timestamp.difference.max.ms"];
/// A principal that no client has, because its type is not `User`.
const NO_CLIENT: &str = "Placeholder:no-client";

/// The commands so far, and the findings about them.
pub(crate) struct Translation<'a> {
    pub(crate) state: &'a State,
    pub(crate) source: &'a Source<'a>,
    pub(crate) refusals: &'a mut Vec<Refusal>,
    pub(crate) warnings: &'a mut Vec<String>,
}

impl Translation<'_> {
    /// Returns the batches, after applying them to an empty image.
    pub(crate) fn batches(mut self, identity: &Identity) -> Vec<CommandBatch> {
        let (state, node) = (self.state, identity.node_id);
        // Partitions need a registered broker. The node replaces this registration before it serves.
        let endpoint = Endpoint {
            listener: "PLAINTEXT".into(),
            host: "localhost".into(),
            port: 9092,
            security_protocol: 0,
        };
        let mut commands: Vec<Command> = vec![
            SetClusterId::new(cluster_identity(&identity.cluster_id, self.source.identity_suffix)).into(),
            RegisterBroker::new(node, 0, vec![endpoint]).into(),
            RaiseProducerId { next_producer_id: state.next_producer_id }.into(),
        ];
        self.features(&mut commands);
        self.topics(node, &mut commands);
        self.configs(node, &mut commands);
        self.acls(&mut commands);
        self.users_and_quotas(&mut commands);
        self.tokens(&mut commands);

        let mut batches = vec![first_batch()];
        let mut rest = commands.into_iter().peekable();
        while rest.peek().is_some() {
            batches.push(CommandBatch::new(rest.by_ref().take(COMMANDS_PER_BATCH).collect()));
        }
        self.refusals.extend(apply(&batches).err().map(Refusal::InvalidMetadata));
        batches
    }

    /// Sets every level, also 0, because Chronik would otherwise use the highest.
    fn features(&mut self, commands: &mut Vec<Command>) {
        let mut unknown = self.state.features.clone();
        unknown.retain(|name, _| !FIXED_FEATURES.contains(&name.as_str()));
        for feature in SUPPORTED_FEATURES.iter().chain([&METADATA_VERSION]) {
            let level = unknown.get(feature.name).copied().unwrap_or(0).max(feature.min_level);
            if level <= feature.max_level {
                unknown.remove(feature.name);
                commands.push(SetFeatureLevel::new(feature.name, level).into());
            }
        }
        let unknown: Names = unknown.iter().map(|(name, level)| format!("{name} {level}")).collect();
        self.refusals.extend(unknown.if_any().map(Refusal::UnknownFeatures));
    }

    /// Creates the topics. Each partition gets the leader epoch of Kafka's next election, so none decreases.
    fn topics(&self, node: NodeId, commands: &mut Vec<Command>) {
        for (&topic_id, topic) in &self.state.topics {
            let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            commands.push(CreateTopic::new(topic.name.as_str(), topic_id, count, 1).into());
            for (&index, partition) in &topic.partitions {
                let index = PartitionIndex(index);
                let leader_epoch = partition.leader_epoch.saturating_add(1);
                commands.extend([
                    AssignPartition::new(topic_id, index, &[node]).into(),
                    SetPartitionLeader::new(topic_id, index, Some(node)).into(),
                    RaiseLeaderEpoch { partition: PartitionKey { topic_id, index }.into(), leader_epoch }
                        .into(),
                ]);
            }
        }
    }

    fn configs(&mut self, node: NodeId, commands: &mut Vec<Command>) {
        let topics: Names = self.state.topics.values().map(|topic| &topic.name).collect();
        let [mut local, mut security, mut inactive] = <[Names; 3]>::default();
        let mut removed = <[Names; REMOVED_CONFIGS.len()]>::default();
        let mut has_timestamp_limit = self.source.has_timestamp_limit;
        for ((kind, name), configs) in &self.state.configs {
            let resource = ConfigResource::from_kafka(*kind, name);
            if matches!(&resource, Some(ConfigResource::Broker(other)) if *other != node)
                || matches!(&resource, Some(ConfigResource::Topic(topic)) if !topics.0.contains(&**topic))
            {
                continue;
            }
            if matches!(&resource, Some(ConfigResource::ClientMetrics(_)))
                && Subscription::parse(configs).is_err()
            {
                inactive.add(name);
            }
            for (key, value) in configs {
                let topic_key =
                    if *kind == BROKER_RESOURCE { key.strip_prefix("log.") } else { Some(key.as_str()) };
                if let Some((_, owners)) =
                    REMOVED_CONFIGS.iter().zip(&mut removed).find(|(it, _)| Some(**it) == topic_key)
                {
                    owners.add(&if *kind == BROKER_RESOURCE {
                        "the broker".to_owned()
                    } else {
                        format!("topic {name}")
                    });
                    continue;
                }
                if *kind == BROKER_RESOURCE {
                    has_timestamp_limit |= key == TIMESTAMP_LIMIT;
                    if is_about_local_files(key) {
                        local.add(key);
                        continue;
                    } else if is_about_access(key) {
                        security.add(key);
                    }
                }
                let (resource_type, resource_name) = (i32::from(*kind), name.clone());
                let (key, value) = (key.clone(), Some(normalized(*kind, key, value)));
                commands.push(SetConfig { resource_type, resource_name, key, value, expected: None }.into());
            }
        }
        self.refusals.extend(security.if_any().map(Refusal::DynamicSecurity));
        self.warnings.extend(local.if_any().map(|names| {
            format!("These dynamic configs are not imported, so the node's settings apply: {names}")
        }));
        for (key, owners) in REMOVED_CONFIGS.iter().zip(removed) {
            let remedy = if key.contains(".timestamp.") {
                "; set message.timestamp.before.max.ms and message.timestamp.after.max.ms instead"
            } else {
                ""
            };
            self.warnings.extend(owners.if_any().map(|owners| {
                format!(
                    "The config {key} of {owners} is not imported, because Kafka 4 has removed it{remedy}"
                )
            }));
        }
        self.warnings.extend(inactive.if_any().map(|names| {
            format!(
                "These client metrics subscriptions have no effect until you correct their configs: {names}"
            )
        }));
        let newest = self.state.brokers.get(&node.get()).and_then(|broker| broker.metadata_version_max);
        if !has_timestamp_limit && newest.is_some_and(|level| level <= KAFKA_3_METADATA_VERSION_MAX) {
            let unlimited = Some(i64::MAX.to_string());
            commands.push(SetConfig::new(&ConfigResource::BrokerDefault, TIMESTAMP_LIMIT, unlimited).into());
            self.warnings.push(format!(
                "Kafka 3 accepts any future timestamp, so the import makes {TIMESTAMP_LIMIT} unlimited, as a dynamic \
                 config. Kafka 3 also serves clients older than 2.1, which Chronik does not"
            ));
        }
    }

    /// Kafka accepts ACLs that match no client, such as one for `User:`. With `allow.everyone.if.no.acl.found`, such an
    /// ACL still closes its resource.
    fn acls(&mut self, commands: &mut Vec<Command>) {
        let state = self.state;
        let (valid, others): (Vec<&AclMessage>, Vec<&AclMessage>) = state
            .acls
            .values()
            .partition(|acl| Principal::parse(&acl.principal).is_some() && !acl.host.is_empty());
        let pattern = |acl: &AclMessage| (acl.resource_type, acl.pattern_type, acl.name.clone());
        let mut closed: BTreeSet<_> = valid.iter().copied().map(pattern).collect();
        commands.extend(valid.into_iter().map(|acl| Command::from(AddAcl { acl: Some(acl.clone()) })));
        let [mut skipped, mut replaced] = <[Names; 2]>::default();
        for acl in others {
            skipped.add(&format!("'{}' from host '{}' on '{}'", acl.principal, acl.host, acl.name));
            if self.source.is_open_without_acls && closed.insert(pattern(acl)) {
                replaced.add(&acl.name);
                let placeholder = AclMessage {
                    principal: NO_CLIENT.to_owned(),
                    host: "*".to_owned(),
                    operation: Operation::All.code().into(),
                    permission: Permission::Deny.code().into(),
                    ..acl.clone()
                };
                commands.push(AddAcl { acl: Some(placeholder) }.into());
            }
        }
        self.warnings.extend(
            skipped
                .if_any()
                .map(|names| format!("These ACLs match no client, and are not imported: {names}")),
        );
        self.warnings.extend(replaced.if_any().map(|names| {
            format!(
                "These resources get an ACL for {NO_CLIENT} instead, so that allow.everyone.if.no.acl.found does not \
                 open them to all clients: {names}"
            )
        }));
    }

    /// Skips what Kafka has accepted, but Chronik cannot store: a quota of 0, for example.
    fn users_and_quotas(&mut self, commands: &mut Vec<Command>) {
        let state = self.state;
        let users = state
            .credentials
            .values()
            .map(|it| (format!("SCRAM user '{}'", it.user), Command::from(it.clone())));
        let quotas = state.quotas.iter().map(|((entity, key), value)| {
            let command =
                SetClientQuota { entity: entity.to_message(), key: key.clone(), value: Some(*value) };
            (format!("quota {key}={value} of {entity}"), Command::from(command))
        });
        let mut skipped = Names::default();
        for (name, command) in users.chain(quotas) {
            if apply(&[first_batch(), CommandBatch::new(vec![command.clone()])]).is_ok() {
                commands.push(command);
            } else {
                skipped.add(&name);
            }
        }
        self.warnings.extend(skipped.if_any().map(|names| {
            format!("These are invalid in Chronik, and are not imported; create them again: {names}")
        }));
    }

    fn tokens(&mut self, commands: &mut Vec<Command>) {
        let mut skipped = Names::default();
        for token in self.state.tokens.values() {
            let Some(key) = self.source.token_key else {
                let warning =
                    "Delegation tokens are not imported, because delegation.token.secret.key is not set";
                return self.warnings.push(warning.to_owned());
            };
            match delegation_token(token, key) {
                Some(converted) => commands.push(SetDelegationToken::new(&converted).into()),
                None => skipped.add(&token.id),
            }
        }
        self.warnings.extend(skipped.if_any().map(|ids| {
            format!("These delegation tokens have an owner or a requester without a name, and are not imported: {ids}")
        }));
    }
}

fn first_batch() -> CommandBatch {
    CommandBatch::new(vec![SetFormatVersion::new(FORMAT_VERSION_MAX).into()])
}

/// Kafka stores a value as it was written, such as ` TRUE`, and Chronik in its canonical form. A value that only an
/// older Kafka allows is kept.
fn normalized(kind: i8, key: &str, value: &str) -> String {
    let definition = match kind {
        TOPIC_RESOURCE => TopicConfigDef::find(key),
        BROKER_RESOURCE => TOPIC_CONFIGS.iter().find(|it| it.broker_synonym == Some(key)),
        _ => None,
    };
    definition.and_then(|it| it.normalize(value).ok()).unwrap_or_else(|| {
        let is_boolean = ["true", "false"].iter().any(|it| value.trim().eq_ignore_ascii_case(it));
        if is_boolean { value.trim().to_ascii_lowercase() } else { value.trim().to_owned() }
    })
}

/// Whether a broker config names key stores or directories. Scripts set the former to make Kafka reload them.
fn is_about_local_files(key: &str) -> bool {
    ["ssl.keystore.", "ssl.truststore.", "ssl.key.password", "cordoned.log.dirs"]
        .iter()
        .any(|it| key.contains(it))
}

/// Whether a broker config decides who can connect. Chronik reads those only from its settings.
fn is_about_access(key: &str) -> bool {
    let prefixes = ["listener", "advertised.listeners", "ssl.", "sasl.", "principal.builder."];
    prefixes.iter().any(|prefix| key.starts_with(prefix))
        && !key.contains(".max.connection")
        && !is_accepted_if_set(key)
}

fn delegation_token(token: &Token, key: &DelegationTokenKey) -> Option<DelegationToken> {
    Some(DelegationToken {
        id: token.id.clone(),
        owner: Principal::parse(&token.owner)?,
        requester: Principal::parse(&token.requester)?,
        // A renewer without a name is no client.
        renewers: token.renewers.iter().filter_map(|text| Principal::parse(text)).collect(),
        issued_at: TimestampMs(token.issued_at_ms),
        expires_at: TimestampMs(token.expires_at_ms),
        renewable_until: TimestampMs(token.renewable_until_ms),
        hmac_digest: hmac_digest(&key.hmac(&token.id)),
    })
}

/// Applies batches to an empty image. An error describes the first command that is rejected.
pub(crate) fn apply(batches: &[CommandBatch]) -> Result<MetadataImage, String> {
    let mut image = MetadataImage::default();
    for (index, batch) in (1..).zip(batches) {
        let result = image.apply(LogIndex(index), Term(1), batch).map_err(|error| error.to_string())?;
        if let BatchOutcome::Refused { error, .. } = result.outcome {
            return Err(error.to_string());
        }
        image = result.image;
    }
    Ok(image)
}
