//! The settings of groups, the console's login, the audit log and another Iceberg catalog must agree on all nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use super::configs::CHECK;
use crate::access::GROUPS_CLAIM;
use crate::configs::{BrokerSettings, Config, Source};
use crate::text::abbreviated_list;

const CLIENT_SECRET: &str = "console.oidc.client.secret";
const ISSUER_URL: &str = "console.oidc.issuer.url";
const SUPER_USERS: &str = "super.users";
const USER_CLAIM: &str = "sasl.oauthbearer.sub.claim.name";
/// Further settings that decide who is admitted, and under which address.
const OTHERS: [&str; 4] = [
    "console.password.login",
    "http.trusted.proxies",
    "sasl.oauthbearer.allow.unverified.user",
    "sasl.oauthbearer.required.claims",
];

/// Part of the `configs` check.
pub(super) fn check(settings: &BrokerSettings) -> Vec<Finding> {
    differences(settings, compared)
}

/// Part of the `tables` check.
pub(super) fn check_catalog(settings: &BrokerSettings) -> Vec<Finding> {
    differences(settings, |config| {
        let name = Some(config.name.as_str())
            .filter(|name| name.starts_with("iceberg.catalog.") && *name != "iceberg.catalog.ca")?;
        let secret = (config.source == Source::Static).then(|| "set".to_owned());
        Some((
            name,
            config.value.as_ref().map(|value| format!("'{}'", value.trim_end_matches('/'))).or(secret)?,
        ))
    })
}

/// Returns one finding for each setting that differs.
fn differences(
    BrokerSettings(nodes): &BrokerSettings,
    compared: fn(&Config) -> Option<(&str, String)>,
) -> Vec<Finding> {
    let all = nodes.values().flatten();
    // A node of an earlier release lists none of these, which matters only once another node has set one.
    let given =
        all.filter(|it| it.source != Source::Default).filter_map(compared).collect::<BTreeMap<_, _>>();
    let uses_provider = given.keys().any(|name| name.ends_with(GROUPS_CLAIM) || *name == ISSUER_URL);
    let names = given.into_keys().filter(|name| uses_provider || ![SUPER_USERS, USER_CLAIM].contains(name));
    let findings = names.filter_map(|name| {
        let mut by_value: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for (node, configs) in nodes {
            let found = configs.iter().filter_map(compared).find(|(other, _)| *other == name);
            by_value
                .entry(found.map_or_else(|| "unset".to_owned(), |(_, value)| value))
                .or_default()
                .push(*node);
        }
        let described = |(value, ids): (&String, &Vec<i32>)| {
            format!("{value} on node{} {}", if ids.len() == 1 { "" } else { "s" }, abbreviated_list(ids))
        };
        let values: Vec<String> = by_value.iter().map(described).collect();
        (1 < values.len()).then(|| {
            Finding::warning(CHECK, format!("{name} differs among the nodes: {}", values.join("; ")))
                .advise("give every node the same setting, and restart those that change")
        })
    });
    findings.collect()
}

/// The name and the value by which a setting is compared; `None` if it is unset or may differ.
fn compared(config: &Config) -> Option<(&str, String)> {
    let (name, value) = (config.name.as_str(), config.value.as_deref());
    match name {
        "audit.log" => value.map(|_| (name, "set".to_owned())),
        CLIENT_SECRET => (config.source == Source::Static).then(|| (name, "set".to_owned())),
        "console.oidc.client.secret.file" => value.map(|_| (CLIENT_SECRET, "set".to_owned())),
        SUPER_USERS => {
            let users: BTreeSet<&str> =
                value?.split(';').map(str::trim).filter(|it| !it.is_empty()).collect();
            Some((name, format!("'{}'", Vec::from_iter(users).join(";"))))
        }
        ISSUER_URL => Some((name, format!("'{}'", value?.trim_end_matches('/')))),
        _ if name.ends_with(GROUPS_CLAIM)
            || name.starts_with("console.oidc.")
            || name == USER_CLAIM
            || OTHERS.contains(&name) =>
        {
            Some((name, format!("'{}'", value?)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sentences(nodes: [&[(&str, Option<&str>)]; 2]) -> Vec<String> {
        let config = |(name, value): &(&str, Option<&str>)| Config {
            name: (*name).to_owned(),
            value: value.map(str::to_owned),
            source: Source::Static,
            is_read_only: true,
            documentation: None,
        };
        let settings =
            BrokerSettings((1..).zip(nodes.map(|configs| configs.iter().map(config).collect())).collect());
        check(&settings).into_iter().chain(check_catalog(&settings)).map(|finding| finding.sentence).collect()
    }

    #[test]
    fn missing_catalog_credential_is_reported() {
        let url = ("iceberg.catalog.url", Some("http://a"));
        assert_eq!(
            sentences([&[url, ("iceberg.catalog.credential", None), ("iceberg.threads", Some("2"))], &[url]]),
            ["iceberg.catalog.credential differs among the nodes: set on node 1; unset on node 2"]
        );
    }

    #[test]
    fn different_claims_and_a_missing_audit_log_are_reported() {
        assert_eq!(
            sentences([
                &[(GROUPS_CLAIM, Some("a")), ("audit.log", Some("stdout"))],
                &[(GROUPS_CLAIM, Some("b"))]
            ]),
            [
                "audit.log differs among the nodes: set on node 1; unset on node 2",
                "sasl.oauthbearer.groups.claim.name differs among the nodes: 'a' on node 1; 'b' on node 2"
            ]
        );
    }

    #[test]
    fn paths_and_the_source_of_the_secret_may_differ() {
        let one = [("audit.log", Some("/a")), (CLIENT_SECRET, None), ("node.id", Some("1"))];
        let other = [("audit.log", Some("/b")), ("console.oidc.client.secret.file", Some("/c"))];
        assert_eq!(sentences([&one, &other]), [""; 0]);
    }

    #[test]
    fn user_claim_and_super_users_are_compared_only_with_groups_or_single_sign_on() {
        for (name, users, count) in
            [(GROUPS_CLAIM, "User:a", 2), (ISSUER_URL, "User:b; User:a;", 1), ("x", "User:a", 0)]
        {
            let one = [(name, Some("x")), (USER_CLAIM, Some("sub")), (SUPER_USERS, Some("User:a;User:b"))];
            let other = [(name, Some("x")), (USER_CLAIM, Some("email")), (SUPER_USERS, Some(users))];
            assert_eq!(sentences([&one, &other]).len(), count, "{name}");
        }
    }
}
