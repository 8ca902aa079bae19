//! Metadata and rule sets. The registry stores them with a schema, and clients execute the rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::error::{Error, excerpt};
use crate::lenient::{nullable, texts};

/// The property that holds a schema's version, which makes each version a schema of its own.
const VERSION_PROPERTY: &str = "confluent:version";
/// The length of a rule's name.
const RULE_NAME_CHARS_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Metadata {
    #[serde(deserialize_with = "nullable", skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, BTreeSet<String>>,
    #[serde(deserialize_with = "texts", skip_serializing_if = "BTreeMap::is_empty")]
    properties: BTreeMap<String, String>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "BTreeSet::is_empty")]
    sensitive: BTreeSet<String>,
}

impl Metadata {
    pub(crate) fn is_empty(&self) -> bool {
        self.tags.is_empty() && self.properties.is_empty() && self.sensitive.is_empty()
    }

    pub(crate) fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str)
    }

    /// Adds the entries of `other`, which take precedence.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.tags.extend(other.tags.clone());
        self.properties.extend(other.properties.clone());
        self.sensitive.extend(other.sensitive.clone());
    }

    pub(crate) fn has_version(&self) -> bool {
        self.properties.contains_key(VERSION_PROPERTY)
    }

    pub(crate) fn set_version(&mut self, version: i32) {
        self.properties.insert(VERSION_PROPERTY.to_owned(), version.to_string());
    }

    fn unversioned_properties(&self) -> impl Iterator<Item = (&String, &String)> {
        self.properties.iter().filter(|(name, _)| *name != VERSION_PROPERTY)
    }
}

fn pairs(map: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    map.iter().flat_map(|(name, value)| [name.as_str(), value])
}

fn items(set: &BTreeSet<String>) -> impl Iterator<Item = &str> {
    set.iter().map(String::as_str)
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Kind(String);

impl Default for Kind {
    fn default() -> Self {
        Self("TRANSFORM".to_owned())
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Mode(String);

impl Default for Mode {
    fn default() -> Self {
        Self("WRITEREAD".to_owned())
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    #[serde(deserialize_with = "nullable")]
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    doc: Option<String>,
    /// Clients skip a rule without a kind or mode, so responses spell out the defaults.
    #[serde(deserialize_with = "nullable")]
    kind: Kind,
    #[serde(deserialize_with = "nullable")]
    mode: Mode,
    #[serde(skip_serializing_if = "Option::is_none")]
    r#type: Option<String>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "BTreeSet::is_empty")]
    tags: BTreeSet<String>,
    #[serde(deserialize_with = "texts", skip_serializing_if = "BTreeMap::is_empty")]
    params: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_success: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_failure: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disabled: Option<bool>,
}

impl Rule {
    fn has_valid_name(&self) -> bool {
        self.name.starts_with(|first: char| first.is_alphabetic() || first == '_')
            && self.name.chars().count() <= RULE_NAME_CHARS_MAX
            && self.name.chars().all(|found| found.is_alphanumeric() || matches!(found, '_' | '-'))
    }

    /// The texts that a GUID covers, in order.
    fn parts(&self) -> impl Iterator<Item = &str> {
        let [doc, r#type, expr, on_success, on_failure] =
            [&self.doc, &self.r#type, &self.expr, &self.on_success, &self.on_failure]
                .map(|text| text.as_deref().unwrap_or_default());
        let disabled = if self.disabled == Some(true) { "\x01" } else { "" };
        let start = [self.name.as_str(), doc, &self.kind.0, &self.mode.0, r#type].into_iter();
        start
            .chain(items(&self.tags))
            .chain(pairs(&self.params))
            .chain([expr, on_success, on_failure, disabled])
    }
}

/// An empty member equals an absent one, because clients differ in which they send.
impl PartialEq for Rule {
    fn eq(&self, other: &Self) -> bool {
        self.tags == other.tags && self.parts().eq(other.parts())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RuleSet {
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    migration_rules: Vec<Rule>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    domain_rules: Vec<Rule>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    encoding_rules: Vec<Rule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    enable_at: Option<String>,
}

impl RuleSet {
    fn phases(&self) -> [&[Rule]; 3] {
        [&self.migration_rules, &self.domain_rules, &self.encoding_rules]
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.phases().iter().all(|rules| rules.is_empty()) && self.enable_at.is_none()
    }

    pub(crate) fn has_type(&self, name: &str) -> bool {
        self.phases().into_iter().flatten().any(|rule| rule.r#type.as_deref() == Some(name))
    }

    /// Appends the rules of `other`, which replace those with the same name.
    pub(crate) fn merge(&mut self, other: &Self) {
        let phases = [&mut self.migration_rules, &mut self.domain_rules, &mut self.encoding_rules];
        for (rules, added) in phases.into_iter().zip(other.phases()) {
            let names: BTreeSet<_> = added.iter().map(|rule| &rule.name).collect();
            rules.retain(|rule| !names.contains(&rule.name));
            rules.extend_from_slice(added);
        }
        self.enable_at = other.enable_at.clone().or(self.enable_at.take());
    }

    /// Checks what clients need in order to load the rules.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let (migration, others) = (["UPGRADE", "DOWNGRADE", "UPDOWN"], ["WRITE", "READ", "WRITEREAD"]);
        let mut names = BTreeSet::new();
        for (rules, modes) in self.phases().into_iter().zip([migration, others, others]) {
            for rule in rules {
                let remedy = if !rule.has_valid_name() {
                    format!(
                        "give it a name of at most {RULE_NAME_CHARS_MAX} letters, digits, underscores and hyphens, which \
                         starts with a letter or an underscore"
                    )
                } else if !names.insert(&rule.name) {
                    "give each rule its own name".to_owned()
                } else if rule.r#type.as_deref().is_none_or(str::is_empty) {
                    "give it a type, such as CEL".to_owned()
                } else if !matches!(&*rule.kind.0, "TRANSFORM" | "CONDITION") {
                    "use the kind TRANSFORM or CONDITION".to_owned()
                } else if !modes.contains(&&*rule.mode.0) {
                    format!("use one of the modes {}", modes.join(", "))
                } else {
                    continue;
                };
                return Err(Error::new(
                    42210,
                    format!("Invalid rule '{}' in the rule set: {remedy}.", excerpt(&rule.name)),
                ));
            }
        }
        Ok(())
    }
}

/// Whether a version was given metadata and a rule set. Empty ones leave the schema the same, but change its GUID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Presence {
    pub(crate) metadata: bool,
    pub(crate) rule_set: bool,
}

impl Presence {
    pub(crate) const ALL: [Self; 4] = [
        Self { metadata: false, rule_set: false },
        Self { metadata: true, rule_set: false },
        Self { metadata: false, rule_set: true },
        Self { metadata: true, rule_set: true },
    ];

    /// Adds the annotations that are not empty.
    pub(crate) fn including(self, annotations: &Annotations) -> Self {
        Self {
            metadata: self.metadata || !annotations.metadata.is_empty(),
            rule_set: self.rule_set || !annotations.rule_set.is_empty(),
        }
    }
}

/// The metadata and the rule set of a schema.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Annotations {
    pub(crate) metadata: Metadata,
    pub(crate) rule_set: RuleSet,
}

impl Annotations {
    /// The texts that a GUID covers, in order. The byte 1 precedes the metadata and the rule set if `marked` has them.
    pub(crate) fn parts(&self, marked: Presence) -> impl Iterator<Item = &str> {
        let Metadata { tags, properties, sensitive } = &self.metadata;
        let tags = tags.iter().flat_map(|(path, tags)| [path.as_str()].into_iter().chain(items(tags)));
        let rules = self.rule_set.phases().into_iter().flatten().flat_map(Rule::parts);
        marked
            .metadata
            .then_some("\x01")
            .into_iter()
            .chain(tags)
            .chain(pairs(properties))
            .chain(items(sensitive))
            .chain(marked.rule_set.then_some("\x01"))
            .chain(rules)
            .chain(self.rule_set.enable_at.as_deref())
    }

    /// Removes the version property, unless `requested` has it.
    pub(crate) fn without_version(mut self, requested: &Self) -> Self {
        if !requested.metadata.has_version() {
            self.metadata.properties.remove(VERSION_PROPERTY);
        }
        self
    }

    /// Whether a request with these annotations finds a schema with `stored`. It need not give the version property.
    pub(crate) fn finds(&self, stored: &Self) -> bool {
        let (own, other) = (&self.metadata, &stored.metadata);
        if own.has_version() || !other.has_version() {
            return self == stored;
        }
        own.properties.iter().eq(other.unversioned_properties())
            && (&own.tags, &own.sensitive, &self.rule_set)
                == (&other.tags, &other.sensitive, &stored.rule_set)
    }
}
