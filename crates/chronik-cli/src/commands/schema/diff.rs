//! `schema diff`: compares two versions of a subject line by line.

use chronik_admin::schemas::{SchemaVersion, Version};
use clap::Args;
use serde_json::json;

use super::read;
use crate::error::{CliError, Exit};
use crate::session::Session;

/// The unchanged lines that are shown around a change.
const CONTEXT_LINES: usize = 3;
/// The pairs of lines that are compared. Beyond that, the differing section is shown as replaced.
const PAIRS_MAX: usize = 4_000_000;

/// Show the differences between two versions of a subject.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik schema diff orders-value 1 latest")]
pub(crate) struct Arguments {
    /// Compare versions of this subject.
    #[arg(value_name = "SUBJECT", value_parser = super::subject)]
    subject: String,
    /// Start at this version. [default: the one before NEW]
    #[arg(value_name = "OLD")]
    old: Option<Version>,
    /// End at this version.
    #[arg(value_name = "NEW", default_value = "latest")]
    new: Version,
}

pub(super) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let subject = &arguments.subject;
    let new = read::version(session, subject, arguments.new)?;
    let old = if let Some(old) = arguments.old {
        old
    } else {
        let operation = format!("cannot list the versions of subject {subject}");
        let all = session.call_registry(&operation, |it, deadline| it.versions(subject, false, deadline))?;
        Version::Number(all.into_iter().filter(|it| *it < new.version).max().unwrap_or(new.version))
    };
    let old = read::version(session, subject, old)?;
    let lines =
        |it: &SchemaVersion| [read::lines(&it.definition), read::attachments(&it.definition)].concat();
    let lines = abbreviate(&compare(&lines(&old), &lines(&new)));
    if session.is_json() {
        session.output.json(&json!({ "old": old, "new": new, "lines": lines }))?;
    } else if arguments.old.is_none() && old.version == new.version {
        session.output.remark(&format!("subject {subject} has no version before {}", new.version))?;
    } else if lines.is_empty() {
        session.output.remark(&format!("versions {} and {} do not differ", old.version, new.version))?;
    } else {
        for (sign, it) in [("---", &old), ("+++", &new)] {
            session.output.line(&format!("{sign} {subject}, version {}, id {}", it.version, it.id))?;
        }
        lines.iter().try_for_each(|line| session.output.data_line(line))?;
    }
    Ok(Exit::Success)
}

/// Marks each line with `-`, `+` or a space, by the longest common subsequence.
fn compare<'a>(old: &'a [String], new: &'a [String]) -> Vec<(char, &'a String)> {
    let start = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let end =
        old[start..].iter().rev().zip(new[start..].iter().rev()).take_while(|(old, new)| old == new).count();
    let (removed, added) = (&old[start..old.len() - end], &new[start..new.len() - end]);
    let mut lines: Vec<_> = old[..start].iter().map(|line| (' ', line)).collect();
    let (mut i, mut j) = (0, 0);
    if removed.len().saturating_mul(added.len()) <= PAIRS_MAX {
        let mut common = vec![vec![0_u32; added.len() + 1]; removed.len() + 1];
        for (i, j) in (0..removed.len()).rev().flat_map(|i| (0..added.len()).rev().map(move |j| (i, j))) {
            common[i][j] = if removed[i] == added[j] {
                common[i + 1][j + 1] + 1
            } else {
                common[i + 1][j].max(common[i][j + 1])
            };
        }
        while let (Some(old), Some(new)) = (removed.get(i), added.get(j)) {
            let sign = if old == new {
                ' '
            } else if common[i + 1][j] >= common[i][j + 1] {
                '-'
            } else {
                '+'
            };
            lines.push((sign, if sign == '+' { new } else { old }));
            (i, j) = (i + usize::from(sign != '+'), j + usize::from(sign != '-'));
        }
    }
    for (sign, rest) in [('-', &removed[i..]), ('+', &added[j..]), (' ', &old[old.len() - end..])] {
        lines.extend(rest.iter().map(|line| (sign, line)));
    }
    lines
}

/// Keeps the changes and the lines around them. `@@` begins each section.
fn abbreviate(lines: &[(char, &String)]) -> Vec<String> {
    let (mut shown, mut was_shown) = (Vec::new(), false);
    for (at, (sign, line)) in lines.iter().enumerate() {
        let around = &lines[at.saturating_sub(CONTEXT_LINES)..lines.len().min(at + CONTEXT_LINES + 1)];
        let is_shown = around.iter().any(|(sign, _)| *sign != ' ');
        shown.extend((is_shown && !was_shown).then(|| "@@".to_owned()));
        shown.extend(is_shown.then(|| format!("{sign}{line}")));
        was_shown = is_shown;
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_and_their_surroundings_are_shown() {
        let diff = |old: &str, new: &str| {
            let [old, new] = [old, new].map(|text| text.chars().map(String::from).collect::<Vec<_>>());
            abbreviate(&compare(&old, &new)).concat()
        };
        assert_eq!(diff("abcdefghijk", "bcdefghiXk"), "@@-a b c d@@ g h i-j+X k");
        assert_eq!([diff("aa", "aa"), diff("a", "aa"), diff("a", "")], ["", "@@ a+a", "@@-a"]);
    }
}
