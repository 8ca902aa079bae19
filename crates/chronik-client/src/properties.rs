//! Parses Java properties files, the format of Kafka's configuration.

use std::collections::BTreeMap;

/// Parses a properties file. If a key repeats, the last value wins. An error holds the line number and a message.
pub fn parse_properties(text: &str) -> Result<BTreeMap<String, String>, (usize, String)> {
    let mut properties = BTreeMap::new();
    let text = text.replace("\r\n", "\n");
    let mut lines = text.split(['\n', '\r']).zip(1..);
    while let Some((line, number)) = lines.next() {
        let start = line.trim_start_matches(is_space);
        if start.is_empty() || start.starts_with(['#', '!']) {
            continue;
        }
        let mut logical = start.to_owned();
        while is_continued(&logical) {
            logical.pop();
            let Some((next, _)) = lines.next() else { break };
            logical.push_str(next.trim_start_matches(is_space));
        }
        let (name, value) = split(&logical);
        let plain = |text| unescape(text).map_err(|message| (number, message));
        properties.insert(plain(name)?, plain(value)?);
    }
    Ok(properties)
}

fn is_space(char: char) -> bool {
    matches!(char, ' ' | '\t' | '\u{c}')
}

/// Returns whether a line ends in an unescaped backslash.
fn is_continued(line: &str) -> bool {
    line.chars().rev().take_while(|char| *char == '\\').count() % 2 == 1
}

/// Splits a line into key and value at the first unescaped whitespace, `=` or `:`.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = line.char_indices().find(|(_, char)| {
        let ends = !is_escaped && (is_space(*char) || matches!(char, '=' | ':'));
        is_escaped = !is_escaped && *char == '\\';
        ends
    });
    let (name, rest) = line.split_at(end.map_or(line.len(), |(at, _)| at));
    let rest = rest.trim_start_matches(is_space);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (name, rest.trim_start_matches(is_space))
}

/// Resolves escapes. As in Java, `\u` escapes are UTF-16 code units, so `\ud83d\ude00` is the single character U+1F600.
fn unescape(text: &str) -> Result<String, String> {
    let mut units = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        let plain = match char {
            '\\' => match chars.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\u{c}',
                Some('u') => {
                    let digits: String = chars.by_ref().take(4).collect();
                    let is_valid = digits.len() == 4 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
                    let unit = u16::from_str_radix(&digits, 16).ok().filter(|_| is_valid);
                    units.push(unit.ok_or_else(|| {
                        format!("invalid escape \\u{digits}; use \\u with four hexadecimal digits, or \\\\u for a \
                         literal backslash and u")
                    })?);
                    continue;
                }
                Some(other) => other,
                None => break,
            },
            char => char,
        };
        units.extend_from_slice(plain.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).map_err(|_| "a \\u escape is an unpaired UTF-16 surrogate".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_matches_java() {
        let text = "# a comment\n! another\n\n  a = 1\nb:2\nc 3\nd\n e\\=f = g\\\n   h\\\n\ti\nj = k\\\\\n\
                    l=\\u0041\\tB\\ud83d\\ude00\nm = x = y: z\r\nn=o\r\na=last\np=\\\r\n  q\ns=\\\n\nt=u\nr=\\";
        let found = parse_properties(text).expect("valid");
        let expected = [
            ("a", "last"),
            ("b", "2"),
            ("c", "3"),
            ("d", ""),
            ("e=f", "ghi"),
            ("j", "k\\"),
            ("l", "A\tB😀"),
            ("m", "x = y: z"),
            ("n", "o"),
            ("p", "q"),
            ("r", ""),
            ("s", ""),
            ("t", "u"),
        ];
        let expected: BTreeMap<String, String> =
            expected.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        assert_eq!(found, expected);
    }
}
