//! Formats numbers, counts and names for messages, and parses such numbers.

use std::str::FromStr;

/// Formats a number with thousands separators.
pub fn with_separators(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Parses an integer, which may have a sign and the separators of [`with_separators`].
pub fn parse_integer<N: FromStr>(text: &str) -> Option<N> {
    let (digits, plain) = (text.trim_start_matches(['+', '-']), text.replace(',', ""));
    // A list such as `1,2` is not a number.
    let is_grouped = || digits.replace(',', "").parse().is_ok_and(|number| with_separators(number) == digits);
    plain.parse().ok().filter(|_| plain == text || is_grouped())
}

/// Formats a count with its noun: `1 record`, `2 records`.
pub fn counted(count: impl TryInto<u64>, noun: &str) -> String {
    let count = count.try_into().unwrap_or(u64::MAX);
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", with_separators(count))
}

/// Formats a duration, rounded to its largest unit: `12 days`.
pub(crate) fn format_duration(ms: i64) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute"), (1_000, "second")];
    let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| ms >= *unit_ms).unwrap_or((1, "millisecond"));
    counted(ms.saturating_add(unit_ms / 2) / unit_ms, unit)
}

/// Formats a measured time, rounded to its largest unit and to at least `1 second`.
pub fn format_span(ms: u64) -> String {
    format_duration(i64::try_from(ms).unwrap_or(i64::MAX).max(1_000))
}

/// Quotes a name for use in a suggested shell command.
pub fn shell_quote(word: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "._-/:=@%+,".contains(char);
    // In a message, a final period or comma would seem to end the command.
    if !word.is_empty() && word.chars().all(is_plain) && !word.starts_with('-') && !word.ends_with(['.', ','])
    {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// Returns the setting, flag or variable that `name` most likely means: one that differs by a typo, or else the
/// shortest that has all its words. Case, separators and the prefix `CHRONIK_` do not count.
pub fn similar_name(name: &str, candidates: impl Iterator<Item = String>) -> Option<String> {
    let given = words_of(name);
    let text = given.join(".");
    let distance_max = (text.len() / 4).clamp(1, 6);
    let ranked = candidates.filter_map(|candidate| {
        let words = words_of(&candidate);
        let distance = strsim::osa_distance(&text, &words.join("."));
        if distance <= distance_max {
            return Some(((0, false, distance), candidate));
        }
        // Of a node's ports, users most often mean the one for Kafka clients.
        let is_secondary = words.first().is_none_or(|word| word != "kafka");
        let has_all = !given.is_empty() && given.iter().all(|word| words.contains(word));
        has_all.then_some(((words.len(), is_secondary, distance), candidate))
    });
    ranked.min().map(|(_, candidate)| candidate)
}

fn words_of(name: &str) -> Vec<String> {
    let words = name.split(['.', '_', '-']).map(str::to_ascii_lowercase);
    words.filter(|word| !word.is_empty() && word != "chronik").collect()
}

/// Names nodes in a sentence: `node 3`, `nodes 2, 3`.
pub fn name_nodes(ids: impl IntoIterator<Item = i32>) -> String {
    let ids: Vec<i32> = ids.into_iter().collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, abbreviated_list(&ids))
}

/// Lists the first three names, followed by the number of remaining ones.
pub(crate) fn abbreviated_list<T: std::fmt::Display>(names: &[T]) -> String {
    const SHOWN_MAX: usize = 3;
    let shown: Vec<String> = names.iter().take(SHOWN_MAX).map(ToString::to_string).collect();
    match names.len().checked_sub(SHOWN_MAX).filter(|more| *more > 0) {
        Some(more) => format!("{} and {more} more", shown.join(", ")),
        None => shown.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped_by_thousands() {
        for (number, wanted) in
            [(0, "0"), (999, "999"), (1000, "1,000"), (66_528, "66,528"), (1_234_567, "1,234,567")]
        {
            assert_eq!((with_separators(number).as_str(), parse_integer(wanted)), (wanted, Some(number)));
        }
        assert_eq!(
            ["-1,234", "+1,234", "1234"].map(parse_integer::<i64>),
            [Some(-1_234), Some(1_234), Some(1_234)]
        );
        assert_eq!(["1,2", "0,100", ",100", "1,000,", "1234,567", ""].map(parse_integer::<i64>), [None; 6]);
        assert_eq!(counted(1_usize, "record"), "1 record");
        assert_eq!(counted(2_000_usize, "record"), "2,000 records");
    }

    #[test]
    fn typos_and_incomplete_names_get_a_suggestion() {
        let known = ["CHRONIK_HTTP_PORT", "CHRONIK_KAFKA_PORT", "CHRONIK_LOG", "CHRONIK_LOG_RETENTION_MS"];
        for (name, expected) in [
            ("CHRONIK_PORT", Some("CHRONIK_KAFKA_PORT")),
            ("CHRONIK_HTTP_PROT", Some("CHRONIK_HTTP_PORT")),
            ("CHRONIK_RETENTION", Some("CHRONIK_LOG_RETENTION_MS")),
            ("CHRONIK_LOGS", Some("CHRONIK_LOG")),
            ("CHRONIK_HOST", None),
            ("", None),
        ] {
            assert_eq!(
                similar_name(name, known.into_iter().map(str::to_owned)).as_deref(),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn names_are_quoted_for_the_shell() {
        for (word, wanted) in [
            ("billing", "billing"),
            ("a b", "'a b'"),
            ("it's", r"'it'\''s'"),
            ("", "''"),
            ("-x", "'-x'"),
            ("a.", "'a.'"),
            ("a,", "'a,'"),
        ] {
            assert_eq!(shell_quote(word), wanted);
        }
    }
}
