//! The regular expressions that consumers subscribe with.
//!
//! Kafka uses RE2/J, and the `regex` crate reads some of the same text differently. So this module parses the syntax of
//! RE2/J 1.8 and writes an equivalent expression in a small subset of the crate's syntax. Every literal and class
//! becomes a set of the characters that topic names may contain, which keeps Unicode tables out of the program.

use std::collections::BTreeSet;

use regex::bytes::{Regex, RegexBuilder};

/// The longest expression. It bounds the memory that parsing needs.
const PATTERN_BYTES_MAX: usize = 512 * 1024;

/// The size limit of a compiled program, which bounds the time to match one name. Each byte of the expression raises it
/// by enough for a literal, so only counted repetitions reach it.
const PROGRAM_BASE_BYTES: usize = 256 * 1024;
const PROGRAM_BYTES_PER_BYTE: usize = 64;

/// The deepest nesting of groups, alternations, sequences and repetitions. The compiler is recursive.
const NESTING_MAX: u32 = 250;

/// RE2/J's limit for the numbers in `{n,m}`.
const REPEAT_COUNT_MAX: u32 = 1000;

/// How much of the client's text an error repeats.
const QUOTED_CHARS_MAX: usize = 100;

/// A compiled `SubscribedTopicRegex`.
#[derive(Clone, Debug)]
pub(crate) struct TopicPattern(Regex);

impl TopicPattern {
    /// Compiles an expression in RE2/J's syntax. The error is the message for the client.
    pub(crate) fn compile(regex: &str) -> Result<Self, String> {
        build(regex).map(Self).map_err(|reason| {
            format!("SubscribedTopicRegex {} is not a valid regular expression: {reason}.", quote(regex))
        })
    }

    /// Returns whether the expression matches the whole of `topic`, which must be a legal topic name.
    pub(crate) fn matches(&self, topic: &str) -> bool {
        self.0.is_match(topic.as_bytes())
    }
}

fn build(regex: &str) -> Result<Regex, String> {
    if regex.len() > PATTERN_BYTES_MAX {
        return Err(format!(
            "it is longer than {PATTERN_BYTES_MAX} bytes. Shorten it, or subscribe by topic name"
        ));
    }
    let translated = Translator::new(regex).translate()?;
    let bytes_max = PROGRAM_BASE_BYTES + PROGRAM_BYTES_PER_BYTE * regex.len();
    let result =
        RegexBuilder::new(&translated).unicode(false).size_limit(bytes_max).nest_limit(NESTING_MAX).build();
    result.map_err(|error| {
        if matches!(error, regex::Error::CompiledTooBig(_)) {
            format!(
                "it compiles to more than {bytes_max} bytes. Use smaller repeat counts or fewer alternatives"
            )
        } else {
            // The translation has no other syntax errors.
            format!("it is nested more than {NESTING_MAX} levels deep. Use fewer nested groups")
        }
    })
}

fn quote(text: &str) -> String {
    match text.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => format!("`{}...`", &text[..end]),
        None => format!("`{text}`"),
    }
}

/// A set of ASCII characters, one bit each. Only the bits in `LEGAL` are meaningful.
type CharSet = u128;

const DIGIT: CharSet = span('0', '9');
const UPPER: CharSet = span('A', 'Z');
const LOWER: CharSet = span('a', 'z');
const LETTER: CharSet = UPPER | LOWER;
const HYPHEN: CharSet = span('-', '-');
const PERIOD: CharSet = span('.', '.');
const UNDERSCORE: CharSet = span('_', '_');
const PUNCTUATION: CharSet = HYPHEN | PERIOD | UNDERSCORE;
const WORD: CharSet = LETTER | DIGIT | UNDERSCORE;
/// The characters of topic names.
const LEGAL: CharSet = LETTER | DIGIT | PUNCTUATION;

/// The other Unicode categories and scripts that RE2/J knows. None has a character of a topic name.
const EMPTY_UNICODE_CLASSES: &str = "\
    C Cc Cf Co Cs Lm Lo Lt M Mc Me Mn Nl No Pe Pf Pi Ps S Sc Sk Sm So Z Zl Zp Zs Arabic Armenian Avestan \
    Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid Canadian_Aboriginal Carian Cham \
    Cherokee Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari Egyptian_Hieroglyphs Ethiopic Georgian \
    Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul Hanunoo Hebrew Hiragana Imperial_Aramaic \
    Inherited Inscriptional_Pahlavi Inscriptional_Parthian Javanese Kaithi Kannada Katakana Kayah_Li \
    Kharoshthi Khmer Lao Lepcha Limbu Linear_B Lisu Lycian Lydian Malayalam Mandaic Meetei_Mayek Mongolian \
    Myanmar New_Tai_Lue Nko Ogham Ol_Chiki Old_Italic Old_Persian Old_South_Arabian Old_Turkic Oriya \
    Osmanya Phags_Pa Phoenician Rejang Runic Samaritan Saurashtra Shavian Sinhala Sundanese Syloti_Nagri \
    Syriac Tagalog Tagbanwa Tai_Le Tai_Tham Tai_Viet Tamil Telugu Thaana Thai Tibetan Tifinagh Ugaritic \
    Unknown Vai Yi";

const fn span(low: char, high: char) -> CharSet {
    code_span(low as u32, high as u32)
}

/// The ASCII characters in an inclusive range of code points.
const fn code_span(low: u32, high: u32) -> CharSet {
    CharSet::MAX.unbounded_shl(low) & !CharSet::MAX.unbounded_shl(high + 1)
}

fn posix_class(name: &str) -> Option<CharSet> {
    Some(match name {
        "alnum" => LETTER | DIGIT,
        "alpha" => LETTER,
        "ascii" | "graph" | "print" => LEGAL,
        "blank" | "cntrl" | "space" => 0,
        "digit" => DIGIT,
        "lower" => LOWER,
        "punct" => PUNCTUATION,
        "upper" => UPPER,
        "word" => WORD,
        "xdigit" => DIGIT | span('A', 'F') | span('a', 'f'),
        _ => return None,
    })
}

fn unicode_class(name: &str) -> Option<CharSet> {
    Some(match name {
        "Any" => LEGAL,
        "Common" => DIGIT | PUNCTUATION,
        "L" | "Latin" => LETTER,
        "Lu" => UPPER,
        "N" | "Nd" => DIGIT,
        "P" => PUNCTUATION,
        "Pc" => UNDERSCORE,
        "Pd" => HYPHEN,
        "Po" => PERIOD,
        _ => return EMPTY_UNICODE_CLASSES.split(' ').any(|known| known == name).then_some(0),
    })
}

/// Splits off a decimal number without leading zeros. A number that overflows becomes `u32::MAX`.
fn split_count(text: &str) -> Option<(u32, &str)> {
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    (digits == "0" || digits.starts_with(|first| first != '0'))
        .then(|| (digits.parse().unwrap_or(u32::MAX), rest))
}

/// Splits off `n}`, `n,}` or `n,m}`.
fn split_counts(text: &str) -> Option<(u32, Option<u32>, &str)> {
    let (min, rest) = split_count(text)?;
    if let Some(rest) = rest.strip_prefix(",}") {
        return Some((min, None, rest));
    }
    let (max, rest) = rest.strip_prefix(',').map_or(Some((min, rest)), split_count)?;
    Some((min, Some(max), rest.strip_prefix('}')?))
}

/// Translates in one pass, without recursion. An error gives the cause and the remedy.
struct Translator<'a> {
    rest: &'a str,
    output: String,
    /// The flag `i`. The flags `m`, `s` and `U` cannot change whether a topic name matches.
    ignore_case: bool,
    /// For each open group, the value of `ignore_case` to restore at its end.
    groups: Vec<bool>,
    group_names: BTreeSet<&'a str>,
    /// Whether the output ends with something that can be repeated.
    has_operand: bool,
    /// The length of the text after the last `:]`. It saves a search to the end at every `[:`.
    after_last_posix_end: usize,
}

impl<'a> Translator<'a> {
    fn new(regex: &'a str) -> Self {
        Self {
            rest: regex,
            output: String::from(r"\A(?:"),
            ignore_case: false,
            groups: Vec::new(),
            group_names: BTreeSet::new(),
            has_operand: false,
            after_last_posix_end: regex.rsplit_once(":]").map_or(regex.len(), |(_, after)| after.len()),
        }
    }

    fn translate(mut self) -> Result<String, String> {
        let mut after_repetition = false;
        loop {
            let start = self.rest;
            let Some(next) = self.next() else { break };
            match next {
                '(' => self.open_group(start)?,
                ')' => {
                    self.ignore_case =
                        self.groups.pop().ok_or(r"a `)` has no opening `(`. Remove it, or write `\)`")?;
                    self.push_operand(")");
                }
                '|' => {
                    self.output.push('|');
                    self.has_operand = false;
                }
                '^' => self.push_operand(r"\A"),
                '$' => self.push_operand(r"\z"),
                '.' => self.push_set(LEGAL),
                '[' => self.bracket_class()?,
                '*' => self.repeat(start, 0, None, after_repetition)?,
                '+' => self.repeat(start, 1, None, after_repetition)?,
                '?' => self.repeat(start, 0, Some(1), after_repetition)?,
                '{' => match split_counts(self.rest) {
                    Some((min, max, rest)) => {
                        self.rest = rest;
                        self.repeat(start, min, max, after_repetition)?;
                    }
                    None => self.push_literal(next.into()),
                },
                '\\' => self.escape(start)?,
                _ => self.push_literal(next.into()),
            }
            // RE2/J also rejects a repetition after a literal `{`.
            after_repetition = matches!(next, '*' | '+' | '?' | '{');
        }
        if !self.groups.is_empty() {
            return Err(r"a `(` has no closing `)`. Add one, or write `\(`".to_owned());
        }
        Ok(self.output + r")\z")
    }

    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).inspect(|rest| self.rest = rest).is_some()
    }

    /// Consumes the text up to and including `end`, and returns the part before `end`.
    fn take_until(&mut self, end: &str) -> Option<&'a str> {
        let (text, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(text)
    }

    /// Quotes the text consumed since `rest` was `start`.
    fn quote_since(&self, start: &str) -> String {
        quote(start.strip_suffix(self.rest).unwrap_or(start))
    }

    fn push_operand(&mut self, text: &str) {
        self.output.push_str(text);
        self.has_operand = true;
    }

    fn push_literal(&mut self, code: u32) {
        self.push_set(self.range(code, code));
    }

    fn push_set(&mut self, set: CharSet) {
        let set = set & LEGAL;
        match set {
            0 => return self.push_operand("[a&&b]"),
            LEGAL => return self.push_operand("."),
            _ => {}
        }
        let is_class = !set.is_power_of_two();
        if is_class {
            self.output.push('[');
        }
        let mut remaining = set;
        while remaining != 0 {
            let low = remaining.trailing_zeros();
            let high = low + (remaining >> low).trailing_ones() - 1;
            self.push_char(low);
            if high > low {
                self.output.push('-');
                self.push_char(high);
            }
            remaining &= !code_span(low, high);
        }
        self.push_operand(if is_class { "]" } else { "" });
    }

    fn push_char(&mut self, code: u32) {
        if code_span(code, code) & (HYPHEN | PERIOD) != 0 {
            self.output.push('\\');
        }
        self.output.extend(char::from_u32(code));
    }

    /// Adds the other case of each letter if case is ignored.
    fn fold(&self, set: CharSet) -> CharSet {
        const SHIFT: u8 = b'a' - b'A';
        if self.ignore_case { set | ((set & UPPER) << SHIFT) | ((set & LOWER) >> SHIFT) } else { set }
    }

    fn range(&self, low: u32, high: u32) -> CharSet {
        let mut set = code_span(low, high);
        if self.ignore_case {
            // The long s and the Kelvin sign are the only other characters that fold to ASCII.
            for (code, letter) in [(0x17f, 's'), (0x212a, 'k')] {
                if (low..=high).contains(&code) {
                    set |= span(letter, letter);
                }
            }
        }
        self.fold(set)
    }

    fn repeat(
        &mut self,
        start: &str,
        min: u32,
        max: Option<u32>,
        after_repetition: bool,
    ) -> Result<(), String> {
        let error = if !(min..=REPEAT_COUNT_MAX).contains(&max.unwrap_or(min)) {
            format!("has an invalid repeat count. Use counts up to {REPEAT_COUNT_MAX}, the smaller one first")
        } else if after_repetition {
            "follows another repetition. Remove it, or put the first one in parentheses".to_owned()
        } else if !self.has_operand {
            "has nothing to repeat. Put an expression before it, as in `.*`".to_owned()
        } else {
            // Greediness cannot change whether the whole name matches.
            self.skip("?");
            let max = max.map_or_default(|max| max.to_string());
            self.push_operand(&format!("{{{min},{max}}}"));
            return Ok(());
        };
        Err(format!("{} {error}", self.quote_since(start)))
    }

    /// Continues after `(`.
    fn open_group(&mut self, start: &str) -> Result<(), String> {
        let outer_ignore_case = self.ignore_case;
        if self.rest.starts_with("?<=") || self.rest.starts_with("?<!") {
            return Err("RE2 has no lookbehind. Match the text itself".to_owned());
        } else if self.skip("?P<") || self.skip("?<") {
            let is_valid = |name: &&str| {
                !name.is_empty() && name.bytes().all(|byte| byte == b'_' || byte.is_ascii_alphanumeric())
            };
            if !self.take_until(">").filter(is_valid).is_some_and(|name| self.group_names.insert(name)) {
                return Err(format!(
                    "{} has an invalid or duplicate group name. Use a unique name of letters, digits and `_`, followed by `>`",
                    self.quote_since(start)
                ));
            }
        } else if self.skip("?") && self.flags(start)? == ')' {
            return Ok(());
        }
        self.groups.push(outer_ignore_case);
        self.output.push_str("(?:");
        self.has_operand = false;
        Ok(())
    }

    /// Continues after `(?`. Returns the `:` or `)` that ends the flags.
    fn flags(&mut self, start: &str) -> Result<char, String> {
        let (mut enable, mut needs_flag) = (true, false);
        loop {
            match self.next() {
                Some('i') => (self.ignore_case, needs_flag) = (enable, false),
                Some('m' | 's' | 'U') => needs_flag = false,
                Some('-') if enable => (enable, needs_flag) = (false, true),
                Some(end @ (':' | ')')) if !needs_flag => return Ok(end),
                _ => {
                    return Err(format!(
                        "{} is not RE2 syntax. Use only the flags i, m, s and U, and no lookahead or atomic groups",
                        self.quote_since(start)
                    ));
                }
            }
        }
    }

    /// Continues after a backslash outside brackets.
    fn escape(&mut self, start: &str) -> Result<(), String> {
        if let Some(assertion @ (r"\A" | r"\z" | r"\b" | r"\B")) = start.get(..2) {
            self.next();
            self.push_operand(assertion);
        } else if self.skip("Q") {
            let text = self.take_until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
            for literal in text.chars() {
                self.push_literal(literal.into());
            }
        } else if let Some(set) = self.class_escape(start)? {
            self.push_set(set);
        } else {
            let code = self.char_escape(start)?;
            self.push_literal(code);
        }
        Ok(())
    }

    /// Continues after a backslash. Consumes nothing unless a class such as `\d` or `\pL` follows.
    fn class_escape(&mut self, start: &str) -> Result<Option<CharSet>, String> {
        let Some(letter) = self.rest.chars().next().filter(|&letter| "dDsSwWpP".contains(letter)) else {
            return Ok(None);
        };
        self.next();
        let mut negated = letter.is_ascii_uppercase();
        let set = match letter.to_ascii_lowercase() {
            'd' => DIGIT,
            's' => 0,
            'w' => WORD,
            _ => {
                let before = self.rest;
                let name = if self.next() == Some('{') {
                    self.take_until("}")
                } else {
                    before.strip_suffix(self.rest)
                };
                let name = name.unwrap_or_default();
                negated ^= name.starts_with('^');
                let name = name.strip_prefix('^').unwrap_or(name);
                // Under the flag `i`, RE2/J adds only `K` and `S` to this class.
                if name == "Ll" {
                    let set = if self.ignore_case { LOWER | span('K', 'K') | span('S', 'S') } else { LOWER };
                    return Ok(Some(if negated { !set } else { set }));
                }
                unicode_class(name).ok_or_else(|| {
                    format!(
                        r"{} is not a Unicode class. Use a category or a script, such as `\p{{Lu}}`",
                        self.quote_since(start)
                    )
                })?
            }
        };
        Ok(Some(if negated { !self.fold(set) } else { self.fold(set) }))
    }

    /// Continues after a backslash, and returns a code point.
    fn char_escape(&mut self, start: &str) -> Result<u32, String> {
        let code = match self.next() {
            Some('a') => Some(0x07),
            Some('t') => Some(0x09),
            Some('n') => Some(0x0a),
            Some('v') => Some(0x0b),
            Some('f') => Some(0x0c),
            Some('r') => Some(0x0d),
            Some('x') if self.skip("{") => {
                self.digits(16, usize::MAX).filter(|_| self.skip("}")).map(|(code, _)| code)
            }
            Some('x') => self.digits(16, 2).filter(|&(_, count)| count == 2).map(|(code, _)| code),
            Some(first @ '0'..='7') => match self.digits(8, 2) {
                Some((code, count)) => first.to_digit(8).map(|first| (first << (3 * count)) + code),
                // Any other single digit is a backreference.
                None => (first == '0').then_some(0),
            },
            other => other.filter(|literal| !literal.is_ascii_alphanumeric()).map(u32::from),
        };
        code.filter(|&code| code <= char::MAX.into()).ok_or_else(|| {
            format!(
                r"{} is not an escape sequence of RE2. Remove the backslash, or write `\\`",
                self.quote_since(start)
            )
        })
    }

    /// Consumes up to `count_max` digits. Returns their value and number, unless there are none or they overflow.
    fn digits(&mut self, radix: u32, count_max: usize) -> Option<(u32, usize)> {
        let count = self.rest.chars().take(count_max).take_while(|digit| digit.is_digit(radix)).count();
        let (digits, rest) = self.rest.split_at(count);
        self.rest = rest;
        Some((u32::from_str_radix(digits, radix).ok()?, count))
    }

    /// Continues after `[`. RE2 has no nested classes or set operators, and a leading `]` is a literal.
    fn bracket_class(&mut self) -> Result<(), String> {
        let negated = self.skip("^");
        let mut set = self.bracket_item()?;
        while !self.skip("]") {
            set |= self.bracket_item()?;
        }
        self.push_set(if negated { !set } else { set });
        Ok(())
    }

    fn bracket_item(&mut self) -> Result<CharSet, String> {
        let start = self.rest;
        if start.starts_with("[:")
            && start.len() > self.after_last_posix_end
            && let Some(text) = self.take_until(":]")
        {
            let name = text.strip_prefix("[:").unwrap_or_default();
            let set = posix_class(name.strip_prefix('^').unwrap_or(name)).ok_or_else(|| {
                format!("{} is not a POSIX class. Use one such as `[:alnum:]`", self.quote_since(start))
            })?;
            return Ok(if name.starts_with('^') { !self.fold(set) } else { self.fold(set) });
        }
        if self.skip(r"\") {
            if let Some(set) = self.class_escape(start)? {
                return Ok(set);
            }
            self.rest = start;
        }
        let low = self.bracket_char()?;
        let high = if !self.rest.starts_with("-]") && self.skip("-") { self.bracket_char()? } else { low };
        if high < low {
            return Err(format!(
                r"the range {} is reversed. Swap its ends, or write `\-`",
                self.quote_since(start)
            ));
        }
        Ok(self.range(low, high))
    }

    fn bracket_char(&mut self) -> Result<u32, String> {
        let start = self.rest;
        match self.next() {
            Some('\\') => self.char_escape(start),
            Some(literal) => Ok(literal.into()),
            None => Err(r"a `[` has no closing `]`. Add one, or write `\[`".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// An expression, names that it matches, and names that it does not. Checked against RE2/J 1.8.
    const VALID: &[(&str, &str, &str)] = &[
        ("^topic", "topic", "topic-1 a-topic Topic"),
        ("a|b.*", "a b b-1", "ab cb"),
        (r"^a\.\d+$", "a.1 a.12", "a-1 a."),
        (r"\w+\W\S", "a_1.x a-b", "a_b"),
        (r"a\b.\Bb|a\b-", "a-", "a-b aab"),
        ("(?i)a(?-i:b)[^c]", "Abd abD", "aBd abC"),
        ("(a(?i)b|c)d", "aBd Cd", "Abd cD"),
        (r"(?i)\x{212a}[\x{17f}]\P{Lu}", "ks1 KS-", "ksa"),
        (r"(?i)\p{Lu}\p{Ll}", "aa Aa aK", "aA"),
        ("(?msU)a+?", "a aa", "b"),
        (r"\Qa.b\E+\Q.", "a.b. a.bb.", "a-b. a.bx"),
        (r"\pL\p{Lu}\PL\p{^N}", "aB1-", "ab1- aBa- aB11"),
        (r"\p{Greek}|é|\P{Han}a", "aa", "a"),
        ("[[:upper:][:digit:]][[:^alpha:]]", "A1 1-", "a1 AA"),
        ("[:alpha:]", "p", "b"),
        ("[a&&b][a~~b]", "aa bb", "ca"),
        ("[+--b]", "- b", "a"),
        (r"[]a][a-][\d-z]", "aa1 a-- aaz", "aay"),
        ("[a[b]]?", "a b", "c"),
        ("a{2}b{1,}c{0,1000}", "aab aabbcc", "ab aa"),
        ("a{,2}|a{01}|{|b", "b", "a aa"),
        (r"\x61\x{62}\143\55\_", "abc-_", "abc"),
        (r"\<a\>|\b{start}b|c", "c", "a b"),
        ("a+(?i)?b", "b aaB", "Ab"),
        ("(?P<n>a)(?<m>b)()^*", "ab", "a"),
    ];

    /// The cause in the error, and expressions that RE2/J 1.8 also rejects.
    const INVALID: &[(&str, &str)] = &[
        ("no opening `(`", "a)(b a)|(b"),
        ("no closing `)`", r"(a (\Qa)"),
        ("no closing `]`", "[a [] [^] [a-"),
        ("nothing to repeat", r"* (+a) a|? {2} (?i)* \Q\E*"),
        ("another repetition", "a** a*+ a*?? a{2}{3} a{*"),
        ("repeat count", "a{1001} a{1001,} a{1,1001} a{2,1} a{99999999999}"),
        ("not RE2 syntax", "(?=a) (?!a) (?>a) (?x)a (?u)a (?i-) (?--i) (?P=n) (?i"),
        ("lookbehind", "(?<=a) (?<!a)"),
        ("group name", "(?P<>a) (?P<a.b>a) (?<n>a)(?<n>b) (?P<n"),
        ("escape sequence", r"a\ \1 \8 \Z \C \E \u0061 \x6 \x{} \x{110000} \x{ffffffff} [\b] [a-\d]"),
        ("Unicode class", r"\p \pl \p{L \p{} \p{Letter} \p{latin} \p{Alpha}"),
        ("POSIX class", "[[:foo:]] [[:]]"),
        ("reversed", "[b-a] [a--b]"),
    ];

    fn error(regex: &str) -> String {
        TopicPattern::compile(regex).expect_err(regex)
    }

    /// Detects this bug: a regex selects a topic although it matches only a part of the name.
    #[test]
    fn valid_expressions_match_the_same_names_as_in_re2j() {
        for (regex, matching, others) in VALID {
            let pattern = TopicPattern::compile(regex).expect(regex);
            for (names, expected) in [(matching, true), (others, false)] {
                for name in names.split(' ') {
                    assert_eq!(pattern.matches(name), expected, "{regex} on {name}");
                }
            }
        }
    }

    #[test]
    fn expressions_that_re2j_rejects_are_rejected_with_their_cause() {
        for (cause, expressions) in INVALID {
            for regex in expressions.split(' ') {
                assert!(error(regex).contains(cause), "{}", error(regex));
            }
        }
    }

    #[test]
    fn an_error_gives_the_expression_the_cause_and_the_remedy() {
        assert_eq!(
            error("*-events"),
            "SubscribedTopicRegex `*-events` is not a valid regular expression: `*` has nothing to repeat. \
             Put an expression before it, as in `.*`."
        );
    }

    #[test]
    fn an_error_truncates_long_text() {
        let message = error(&format!(r"\p{{{}}}", "é".repeat(10_000)));
        assert!(message.contains("é...`") && message.len() < 1000, "{message}");
    }

    #[test]
    fn a_list_of_a_thousand_names_of_the_maximum_length_compiles() {
        let names: Vec<String> = (0..1000).map(|n| format!("{n:03}{}", ".topic".repeat(41))).collect();
        let pattern = TopicPattern::compile(&names.join("|")).expect("within the limits");
        assert!(pattern.matches(&names[999]) && !pattern.matches("999"));
    }

    #[test]
    fn expressions_beyond_a_limit_are_rejected() {
        assert!(error("((.*){1000}){50}").contains("compiles to more than"));
        assert!(error("((a{1000}){1000}){1000}").contains("compiles to more than"));
        assert!(error(&"(?i)".repeat(PATTERN_BYTES_MAX / 4 + 1)).contains("longer than"));
        let nested = |depth| format!("{}a{}", "(".repeat(depth), ")*".repeat(depth));
        assert!(TopicPattern::compile(&nested(120)).is_ok());
        assert!(error(&nested(10_000)).contains("nested more than"));
    }

    proptest! {
        #[test]
        fn any_text_is_rejected_or_translated_to_valid_syntax(regex in r"[-ab01é.,:^$*+?|(){}\[\]\\<>PpQExid]{0,12}") {
            if let Ok(translated) = Translator::new(&regex).translate() {
                prop_assert!(TopicPattern::compile(&regex).is_ok(), "{translated}");
            }
        }
    }
}
