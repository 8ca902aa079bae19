//! Escapes the characters with which a client's text could forge a log line, control a terminal or reorder its text.

use std::fmt::Write as _;

/// Whether a character is a C0 or C1 control, a line separator or a bidirectional formatting character.
fn is_unsafe(char: char) -> bool {
    char.is_control()
        || matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Text for one line. A line break becomes a space, and another unsafe character an escape such as `\u{1b}`.
pub(crate) fn for_text_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            '\n' | '\r' => line.push(' '),
            char if is_unsafe(char) => line.extend(char.escape_unicode()),
            char => line.push(char),
        }
    }
    line
}

/// Compact JSON with the same meaning, in which the unsafe characters that JSON allows in strings are escaped too.
pub(super) fn for_json_line(json: &str) -> String {
    let mut line = String::with_capacity(json.len() + 1);
    for char in json.chars() {
        if is_unsafe(char) {
            write!(line, "\\u{:04x}", u32::from(char)).expect("writing to a String cannot fail");
        } else {
            line.push(char);
        }
    }
    line
}
