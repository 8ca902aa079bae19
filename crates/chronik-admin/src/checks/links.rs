//! The `links` check: every mirror should be copied, and nothing should write to the source of a promoted topic.

use chronik_client::{Client, Deadline};
use chronik_link::offsets::is_offset_failure;

use super::{Finding, Subject};
use crate::error::AdminError;
use crate::links::{Link, Mirror, list_links};
use crate::probe::Operations;
use crate::text::{abbreviated_list, counted, shell_quote};

pub(crate) const CHECK: &str = "links";

/// Returns `None` if no link is known, unless the user has named the check.
pub(crate) fn check(
    client: &Client,
    operations: Operations,
    is_named: bool,
    deadline: Deadline,
) -> Option<Vec<Finding>> {
    // A denied request would be written to the audit log.
    if !is_named && !operations.may_describe() {
        return None;
    }
    match list_links(client, deadline) {
        Ok(links) if !links.is_empty() => Some(links.iter().flat_map(check_link).collect()),
        // The cluster has no links, or does not support them.
        Ok(_) | Err(AdminError::Invalid(_)) => is_named.then(Vec::new),
        Err(error) => is_named.then(|| vec![Finding::warning(CHECK, error.to_string())]),
    }
}

fn check_link(link: &Link) -> Vec<Finding> {
    let name = &link.name;
    let advice = format!("chronik link status {}", shell_quote(name));
    // Describes the topics with a reason that `is_meant` selects.
    let describe = |is_meant: fn(&Mirror) -> bool| {
        let topics: Vec<&Mirror> =
            link.topics.iter().filter(|it| it.reason.is_some() && is_meant(it)).collect();
        let first = topics.first()?;
        let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
        let text = format!("{}: {}", abbreviated_list(&names), first.reason.as_ref()?);
        Some((text, Subject::Topic(first.name.clone())))
    };
    let stopped = describe(Mirror::is_stopped).map(|(text, topic)| {
        Finding::error(CHECK, format!("link {name} has stopped copying {text}")).about(topic)
    });
    let failing = describe(|topic| !topic.is_stopped() && !topic.is_promoted())
        .map(|(text, topic)| Finding::warning(CHECK, format!("link {name} cannot copy {text}")).about(topic));
    let late = describe(Mirror::is_promoted).map(|(text, topic)| {
        Finding::warning(
            CHECK,
            format!("the source of link {name} has changed since the promotion of {text}"),
        )
        .about(topic)
    });
    let (failures, others): (Vec<_>, Vec<_>) = link.warnings.iter().partition(|it| is_offset_failure(it));
    let offsets = failures
        .first()
        .map(|first| Finding::warning(CHECK, format!("link {name} has outdated group offsets: {first}")));
    let warnings = others.first().map(|first| {
        Finding::note(CHECK, format!("link {name} has {}: {first}", counted(others.len(), "warning")))
    });
    [stopped, failing, late, offsets, warnings]
        .into_iter()
        .flatten()
        .map(|finding| finding.advise(&advice))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::Level;

    #[test]
    fn topics_with_a_reason_are_reported_by_state() {
        let topics = [
            ("clicks", "mirroring", None),
            ("orders", "mirroring", Some("access is denied")),
            ("refunds", "promoting", Some("access is denied")),
            ("stock", "stopped", Some("it was deleted")),
            ("users", "promoted", Some("3 late records")),
        ];
        let topics = topics.map(|(name, state, reason)| Mirror {
            name: name.to_owned(),
            state: state.to_owned(),
            reason: reason.map(str::to_owned),
            ..Mirror::default()
        });
        let link = Link { name: "old".to_owned(), topics: topics.into(), ..Link::default() };
        let findings = check_link(&link);
        assert_eq!(
            findings.iter().map(|it| (it.level, it.sentence.as_str())).collect::<Vec<_>>(),
            [
                (Level::Error, "link old has stopped copying stock: it was deleted"),
                (Level::Warning, "link old cannot copy orders, refunds: access is denied"),
                (
                    Level::Warning,
                    "the source of link old has changed since the promotion of users: 3 late records"
                ),
            ]
        );
    }
}
