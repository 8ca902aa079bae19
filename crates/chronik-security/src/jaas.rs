//! Parses JAAS configurations: the value of `sasl.jaas.config`, and JAAS files.
//!
//! Java reads both with `StreamTokenizer`, whose comments, quotes and escapes apply here too.

use std::collections::BTreeMap;
use std::fmt;

use crate::Secret;

const CONTROL_FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// One login module with its options: `a.PlainLoginModule required username="alice" password='secret';`.
#[derive(Clone, Debug)]
pub struct JaasEntry {
    /// The class of the login module.
    pub module: String,
    /// The options by name, without their quotes.
    pub options: BTreeMap<String, Secret>,
}

/// A JAAS file, with sections such as `KafkaServer { … };`.
#[derive(Clone, Debug, Default)]
pub struct JaasFile {
    sections: BTreeMap<String, Vec<JaasEntry>>,
}

/// A syntax error. It quotes nothing from the input, which contains passwords.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JaasError {
    line: usize,
    expected: &'static str,
}

impl fmt::Display for JaasError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: expected {}", self.line, self.expected)
    }
}

impl JaasEntry {
    /// Parses exactly one entry. Text that Kafka accepts has Kafka's meaning. In addition, the final semicolon is
    /// optional, and values without spaces need no quotes.
    pub fn parse(text: &str) -> Option<Self> {
        [Syntax::Java, Syntax::Lenient].into_iter().find_map(|syntax| {
            let mut parser = Parser::new(text, syntax);
            parser.entry().ok().filter(|_| parser.is_at_end())
        })
    }
}

impl JaasFile {
    /// Parses a file.
    pub fn parse(text: &str) -> Result<Self, JaasError> {
        let (mut parser, mut sections) = (Parser::new(text, Syntax::Java), BTreeMap::new());
        while !parser.is_at_end() {
            let name = parser.word("a section name such as KafkaServer")?;
            if sections.contains_key(&name) {
                return Err(parser.error("a section name that the file has not used yet"));
            }
            parser.expect('{', "'{' after the section name")?;
            let mut entries = Vec::new();
            while !parser.accept('}') {
                entries.push(parser.entry()?);
            }
            parser.expect(';', "';' after '}'")?;
            sections.insert(name, entries);
        }
        Ok(Self { sections })
    }

    /// The entries of a section. An empty section counts as missing, as in Java.
    pub fn section(&self, name: &str) -> Option<&[JaasEntry]> {
        self.sections.get(name).map(Vec::as_slice).filter(|entries| !entries.is_empty())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Java,
    /// An unquoted value ends only at whitespace or a semicolon, and a quoted one only at its quote.
    Lenient,
}

struct Parser<'a> {
    text: &'a str,
    /// The unread text. Between tokens, it starts with neither whitespace nor a comment.
    rest: &'a str,
    syntax: Syntax,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, syntax: Syntax) -> Self {
        let mut parser = Self { text, rest: text, syntax };
        parser.advance_to(text);
        parser
    }

    fn entry(&mut self) -> Result<JaasEntry, JaasError> {
        const FLAG: &str = "required, requisite, sufficient or optional after the login module";
        let module = self.word("the class of a login module, or '}'")?;
        let flag = self.word(FLAG)?;
        if self.syntax == Syntax::Java && !CONTROL_FLAGS.iter().any(|one| one.eq_ignore_ascii_case(&flag)) {
            return Err(self.error(FLAG));
        }
        let mut options = BTreeMap::new();
        while !(self.accept(';') || self.syntax == Syntax::Lenient && self.is_at_end()) {
            let name = self.word("an option, or ';' after the last option")?;
            self.expect('=', "'=' after the option name; put a name with special characters in quotes")?;
            let value = self.token("a value in double quotes", true)?;
            options.insert(name, Secret::from(value.as_str()));
        }
        Ok(JaasEntry { module, options })
    }

    fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    fn error(&self, expected: &'static str) -> JaasError {
        let read = self.text.strip_suffix(self.rest).unwrap_or_default();
        JaasError { line: read.split('\n').count(), expected }
    }

    /// Continues at `rest`, after any whitespace and comments. In Java, a single slash starts a comment too.
    fn advance_to(&mut self, mut rest: &'a str) {
        let is_java = self.syntax == Syntax::Java;
        loop {
            rest = rest.trim_start_matches(|char: char| char <= ' ' || !is_java && char.is_whitespace());
            let after_comment = if let Some(comment) = rest.strip_prefix("/*") {
                comment.split_once("*/")
            } else if rest.starts_with(if is_java { "/" } else { "//" }) {
                rest.split_once(['\n', '\r'])
            } else {
                self.rest = rest;
                return;
            };
            rest = after_comment.map_or("", |(_, after)| after);
        }
    }

    fn accept(&mut self, symbol: char) -> bool {
        self.rest.strip_prefix(symbol).map(|rest| self.advance_to(rest)).is_some()
    }

    fn expect(&mut self, symbol: char, expected: &'static str) -> Result<(), JaasError> {
        if self.accept(symbol) { Ok(()) } else { Err(self.error(expected)) }
    }

    fn word(&mut self, expected: &'static str) -> Result<String, JaasError> {
        self.token(expected, false)
    }

    /// Reads a quoted or bare word.
    fn token(&mut self, expected: &'static str, is_value: bool) -> Result<String, JaasError> {
        let rest = self.rest;
        let mut chars = rest.chars();
        if let Some(quote @ ('"' | '\'')) = chars.next() {
            let mut quoted = String::new();
            loop {
                match chars.next().ok_or_else(|| self.error("a closing quote"))? {
                    '\\' => quoted.extend(escaped(&mut chars)),
                    '\n' | '\r' if self.syntax == Syntax::Java => break,
                    char if char == quote => break,
                    char => quoted.push(char),
                }
            }
            self.advance_to(chars.as_str());
            return Ok(quoted);
        }
        let is_end = |char: char| match self.syntax {
            Syntax::Java => !(char.is_ascii_alphanumeric() || "._-$*".contains(char) || '\u{a0}' <= char),
            Syntax::Lenient => char == ';' || char.is_whitespace() || char == '=' && !is_value,
        };
        let (bare, rest) = rest.split_at(rest.find(is_end).unwrap_or(rest.len()));
        // Java reads these as numbers, which it accepts nowhere.
        let is_number = bare.starts_with(|char: char| char.is_ascii_digit() || matches!(char, '.' | '-'));
        if bare.is_empty() || is_number && self.syntax == Syntax::Java {
            return Err(self.error(expected));
        }
        self.advance_to(rest);
        Ok(bare.to_owned())
    }
}

/// Reads the escape sequence after a backslash: a letter such as `n`, an octal number up to 377, or any other
/// character, which stands for itself.
fn escaped(chars: &mut std::str::Chars<'_>) -> Option<char> {
    let text = chars.as_str();
    let digits_max = if text.starts_with(['0', '1', '2', '3']) { 3 } else { 2 };
    let count = text.bytes().take(digits_max).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
    let (digits, rest) = text.split_at(count);
    if let Ok(code) = u8::from_str_radix(digits, 8) {
        *chars = rest.chars();
        return Some(code.into());
    }
    Some(match chars.next()? {
        'a' => '\u{7}',
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\u{b}',
        char => char,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(entry: &JaasEntry) -> Vec<(&str, &str)> {
        entry.options.iter().map(|(name, value)| (&**name, value.expose())).collect()
    }

    #[test]
    fn options_are_read_with_either_quote_and_without_comments() {
        let text = "a.B required a=\"y; z\"\n b = 'it\"s' /* user_gone=\"x\" */ c=\"\\\"\" d=e= // f=g\n;";
        let entry = JaasEntry::parse(text).unwrap();
        assert_eq!(entry.module, "a.B");
        assert_eq!(options(&entry), [("a", "y; z"), ("b", "it\"s"), ("c", "\""), ("d", "e=")]);
    }

    #[test]
    fn escapes_and_comments_have_javas_meaning() {
        for (text, expected) in [
            (r#"x="a\nb\t\101\477\q\\";"#, vec![("x", "a\nb\tA'7q\\")]),
            ("x=a/b y=c\n z=d;", vec![("x", "a"), ("z", "d")]),
            ("x=a//b\r y=c/* z=d */;", vec![("x", "a"), ("y", "c")]),
            ("x=\"abc\n y=c;", vec![("x", "abc"), ("y", "c")]),
            (r#"x="a" x="b//" "user_a@b"="c";"#, vec![("user_a@b", "c"), ("x", "b//")]),
            ("user_é=é;", vec![("user_é", "é")]),
        ] {
            assert_eq!(
                options(&JaasEntry::parse(&format!("a.B Required {text}")).unwrap()),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn values_that_kafka_rejects_without_quotes_are_read_literally() {
        let entry = JaasEntry::parse("a.B required x=123 user_a@b=c/d+").unwrap();
        assert_eq!(options(&entry), [("user_a@b", "c/d+"), ("x", "123")]);
    }

    #[test]
    fn incomplete_or_multiple_entries_are_rejected() {
        for wrong in [
            "",
            ";",
            "a.B;",
            "a.B x=y;",
            "a.B required x;",
            "a.B required x=\"y;",
            "a.B required; c.D required;",
        ] {
            assert!(JaasEntry::parse(wrong).is_none(), "{wrong}");
        }
    }

    #[test]
    fn a_file_has_sections_with_several_entries() {
        let text = "// users\r\nKafkaServer {\r\n a.B required x=\"}\";\r\n c.D optional;\r\n};\r\n\
                    Empty { };\r\nsasl_ssl.KafkaServer{a.B required;};";
        let file = JaasFile::parse(text).unwrap();
        let [first, second] = file.section("KafkaServer").unwrap() else { panic!("{file:?}") };
        assert_eq!((options(first), second.module.as_str()), (vec![("x", "}")], "c.D"));
        assert!(file.section("sasl_ssl.KafkaServer").is_some() && file.section("Empty").is_none());
    }

    #[test]
    fn errors_in_a_file_name_the_line() {
        for (text, expected) in [
            ("K {\n a.B required\n x=\"hunter2\"\n};", "line 4: expected an option, or ';'"),
            ("K {\n a.B required x=123;\n};", "line 2: expected a value in double quotes"),
            ("K { a.B required; }", "line 1: expected ';' after '}'"),
            ("K { a.B needed; };", "line 1: expected required,"),
            ("K { a.B required;", "line 1: expected the class of a login module"),
            ("# comment\nK { };", "line 1: expected a section name"),
            ("K { };\nK { };", "line 2: expected a section name that"),
        ] {
            let error = JaasFile::parse(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
