//! The part of the `limits` check that covers the limits on clients and their state. It reads `/metrics`.

use chronik_client::{Client, Deadline};

use super::host::{LIMITS, USED_PERCENT_MAX};
use super::scrape::labelled;
use super::{Finding, Subject};
use crate::groups::GroupList;
use crate::transactions::list_transactions;

/// The limits whose usage is the highest value since the node started. They are never errors, because it may have
/// fallen since.
const PEAKS: [&str; 2] = ["max.request.memory.bytes", "max.producers.per.partition"];

pub(super) fn check(scrapes: &[(i32, &str)]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, text) in scrapes {
        let number = |name, limit| {
            labelled(text, name).find(|(label, _)| *label == limit)?.1.trim().parse::<f64>().ok()
        };
        for (limit, _) in labelled(text, "chronik_limit_max") {
            let usage = number("chronik_limit_used", limit).zip(number("chronik_limit_max", limit));
            let Some((used, max)) = usage.filter(|(used, max)| used * 100.0 > max * USED_PERCENT_MAX) else {
                continue;
            };
            // A limit in bytes refuses before its usage reaches the maximum.
            let has_refused = number("chronik_limit_refusals_total", limit).is_some_and(|count| 0.0 < count);
            let is_reached = max <= used || (has_refused && max * 0.99 < used);
            let finding = if PEAKS.contains(&limit) {
                let sentence =
                    format!("node {node} has used up to {used} of {max} for {limit} since it started");
                Finding::warning(LIMITS, sentence)
            } else if !is_reached {
                Finding::warning(LIMITS, format!("node {node} uses {used} of {max} for {limit}"))
            } else {
                let sentence =
                    format!("node {node} has reached its limit of {max} for {limit}, and refuses more");
                Finding::error(LIMITS, sentence)
            };
            findings.push(finding.advise(advice(limit)).about(Subject::Node(*node)));
        }
    }
    findings
}

/// Adds the prefix that most ids share to the findings on groups and transactional ids. It identifies an application that
/// uses a new id for each task, and so exhausts a limit for all others.
pub(crate) fn name_sources(
    findings: &mut [Finding],
    client: &Client,
    groups: &GroupList,
    deadline: Deadline,
) {
    for finding in findings.iter_mut().filter(|finding| finding.check == LIMITS) {
        let source = if finding.sentence.contains("max.group") {
            majority_prefix("groups", &groups.groups.iter().map(|group| &*group.id).collect::<Vec<_>>())
        } else if finding.sentence.contains("max.transactional.ids") {
            let listed = list_transactions(client, &[], deadline).unwrap_or_default();
            majority_prefix(
                "transactional ids",
                &listed.iter().map(|it| &*it.transactional_id).collect::<Vec<_>>(),
            )
        } else {
            None
        };
        finding.sentence.extend(source);
    }
}

/// Describes the longest prefix that more than half of the sorted `ids` share, without its trailing digits.
fn majority_prefix(noun: &str, ids: &[&str]) -> Option<String> {
    let prefixes = ids.iter().zip(ids.iter().skip(ids.len() / 2)).filter_map(|(first, last)| {
        let shared = first.chars().zip(last.chars()).take_while(|(left, right)| left == right);
        first.get(..shared.map(|(character, _)| character.len_utf8()).sum())
    });
    let prefix = prefixes.max_by_key(|prefix| prefix.len())?.trim_end_matches(|it: char| it.is_ascii_digit());
    let count = ids.iter().filter(|id| id.starts_with(prefix)).count();
    (!prefix.is_empty())
        .then(|| format!("; {count} of the cluster's {} {noun} start with '{prefix}'", ids.len()))
}

fn advice(limit: &str) -> String {
    let raise = format!("raise the limit: chronik config set {limit}=VALUE");
    match limit {
        "configured-groups" => {
            "remove the configs of unused groups: chronik config unset NAME --group GROUP".to_owned()
        }
        "share-session-partitions" => "stop unused share consumers, or add nodes".to_owned(),
        "group.share.max.share.sessions" => {
            format!("stop unused share consumers, or restart with a higher {limit}")
        }
        "max.connections" => format!("close unused clients, or raise {limit} and the open file limit"),
        "max.groups" => format!("delete unused groups (share groups never expire), or {raise}"),
        _ => format!("free capacity as docs/limits.md describes, or {raise}"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    fn findings(limit: &str, used: u64) -> Vec<Finding> {
        let text = format!(
            "chronik_limit_max{{setting=\"other\"}} 9223372036854775807\nchronik_limit_max{{setting=\"{limit}\"}} 1000\n\
             chronik_limit_used{{setting=\"other\"}} 5000\nchronik_limit_used{{setting=\"{limit}\"}} {used}\n"
        );
        check(&[(2, &text)])
    }

    #[test]
    fn limit_is_a_warning_above_80_percent_and_an_error_once_reached() {
        assert_eq!(findings("max.groups", 800), []);
        let [near] = &findings("max.groups", 801)[..] else { panic!("one finding") };
        assert_eq!((near.level, &*near.sentence), (Level::Warning, "node 2 uses 801 of 1000 for max.groups"));
        assert!(near.advice.as_ref().unwrap().ends_with("chronik config set max.groups=VALUE"));
        assert_eq!(findings("max.groups", 1000)[0].level, Level::Error);
    }

    #[test]
    fn limit_that_refuses_just_below_its_maximum_is_an_error() {
        let text = "chronik_limit_max{setting=\"a\"} 1000\nchronik_limit_used{setting=\"a\"} 995\n";
        assert_eq!(check(&[(1, text)])[0].level, Level::Warning);
        let text = format!("{text}chronik_limit_refusals_total{{setting=\"a\"}} 3\n");
        assert_eq!(check(&[(1, &text)])[0].level, Level::Error);
    }

    #[test]
    fn prefix_is_named_only_if_most_ids_share_it() {
        let leaked = ["billing", "job-é10", "job-é11", "job-é12", "payments"];
        let expected = "; 3 of the cluster's 5 groups start with 'job-é'";
        assert_eq!(majority_prefix("groups", &leaked).as_deref(), Some(expected));
        for ids in [&leaked[..0], &["billing", "job-1", "job-2", "payments"]] {
            assert_eq!(majority_prefix("groups", ids), None);
        }
    }

    #[test]
    fn past_peak_is_not_an_error() {
        for limit in PEAKS {
            assert_eq!(findings(limit, 1200)[0].level, Level::Warning);
        }
    }
}
