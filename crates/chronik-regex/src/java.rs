//! Translates a `java.util.regex` pattern to the syntax of `fancy-regex`.
//!
//! The two look alike but differ in meaning: in Java, `\w` and `(?i)` are ASCII by default, `[[:alpha:]]` is a list
//! of characters, and `\<` is a literal. So each construct is rewritten, and an unknown one is an error.

/// The deepest nesting of groups and classes.
const DEPTH_MAX: usize = 20;
const LINE_BREAKS: &str = r"\n\r\x{85}\x{2028}\x{2029}";
/// A flag that no pattern can set or clear: `$` is the end of the text.
const STRICT_END: char = '$';
const ASCII_WORD: &str = "0-9A-Za-z_";

/// The POSIX classes: their name, their ASCII members, and their members with `(?U)`.
const POSIX_CLASSES: [(&str, &str, &str); 13] = [
    ("Lower", "a-z", r"\p{Lowercase}"),
    ("Upper", "A-Z", r"\p{Uppercase}"),
    ("ASCII", r"\x00-\x7f", r"\x00-\x7f"),
    ("Alpha", "a-zA-Z", r"\p{Alphabetic}"),
    ("Digit", "0-9", r"\p{Nd}"),
    ("Alnum", "a-zA-Z0-9", r"\p{Alphabetic}\p{Nd}"),
    ("Punct", r"\x21-\x2f\x3a-\x40\x5b-\x60\x7b-\x7e", r"\p{P}"),
    ("Graph", r"\x21-\x7e", r"[^\p{White_Space}\p{Cc}\p{Cn}]"),
    ("Print", r"\x20-\x7e", r"[^\p{Zl}\p{Zp}\p{Cc}\p{Cn}]"),
    ("Blank", r"\x20\t", r"\p{Zs}\t"),
    ("Cntrl", r"\x00-\x1f\x7f", r"\p{Cc}"),
    ("XDigit", "0-9a-fA-F", r"\p{Nd}\p{Hex_Digit}"),
    ("Space", r"\x20\t-\r", r"\p{White_Space}"),
];
/// The properties that are named after methods of `java.lang.Character`.
const JAVA_CLASSES: [(&str, &str); 6] = [
    ("javaLowerCase", r"\p{Lowercase}"),
    ("javaUpperCase", r"\p{Uppercase}"),
    ("javaAlphabetic", r"\p{Alphabetic}"),
    ("javaLetter", r"\p{L}"),
    ("javaDigit", r"\p{Nd}"),
    ("javaLetterOrDigit", r"\p{L}\p{Nd}"),
];

/// A translated pattern.
pub struct Translation {
    /// The pattern in the syntax of `fancy-regex`.
    pub pattern: String,
    /// The name of each capturing group, from group 1. The translated groups have no names.
    pub groups: Vec<Option<String>>,
}

/// Translates a pattern. The error says which construct is invalid or unsupported.
pub fn translate(java: &str) -> Result<Translation, String> {
    translate_with(java, String::new())
}

/// Translates a pattern of JSON Schema. As in its other patterns, `$` does not match before a final line break.
pub(crate) fn translate_for_schema(java: &str) -> Result<Translation, String> {
    translate_with(java, STRICT_END.into())
}

fn translate_with(java: &str, flags: String) -> Result<Translation, String> {
    let unquoted = unquote(java);
    let mut parser = Parser { rest: &unquoted, flags, groups: Vec::new() };
    let pattern = parser.sequence(0)?;
    if parser.rest.is_empty() {
        Ok(Translation { pattern, groups: parser.groups })
    } else {
        Err("unmatched ')'".to_owned())
    }
}

/// Replaces each `\Q…\E` with escaped characters.
pub(crate) fn unquote(mut java: &str) -> String {
    let mut text = String::new();
    while let Some((before, after)) = java.split_once('\\') {
        text.push_str(before);
        if let Some(quoted) = after.strip_prefix('Q') {
            let (quoted, after) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            text.extend(quoted.chars().map(hex));
            java = after;
        } else {
            let mut chars = after.chars();
            text.extend(['\\'].into_iter().chain(chars.next()));
            java = chars.as_str();
        }
    }
    text + java
}

fn hex(char: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(char))
}

/// What an escape sequence stands for, inside or outside a class.
enum Item {
    Char(char),
    Class(String),
}

struct Parser<'a> {
    rest: &'a str,
    /// The letters of the active inline flags.
    flags: String,
    groups: Vec<Option<String>>,
}

impl<'a> Parser<'a> {
    fn has(&self, flag: char) -> bool {
        self.flags.contains(flag)
    }

    fn eat(&mut self, start: &str) -> bool {
        self.rest.strip_prefix(start).map(|rest| self.rest = rest).is_some()
    }

    fn next(&mut self) -> Result<char, String> {
        let mut chars = self.rest.chars();
        let char = chars.next().ok_or("it ends inside a group, a class or an escape")?;
        self.rest = chars.as_str();
        Ok(char)
    }

    fn until(&mut self, end: char) -> Result<&'a str, String> {
        let (text, rest) = self.rest.split_once(end).ok_or_else(|| format!("'{end}' is missing"))?;
        self.rest = rest;
        Ok(text)
    }

    /// With `(?x)`, skips white space and comments.
    fn skip_comments(&mut self) {
        while self.has('x') {
            self.rest = self.rest.trim_ascii_start();
            let Some(comment) = self.rest.strip_prefix('#') else { return };
            self.rest = comment.split_once('\n').map_or("", |(_, rest)| rest);
        }
    }

    fn line_breaks(&self) -> &'static str {
        if self.has('d') { r"\n" } else { LINE_BREAKS }
    }

    /// `\Z`: the end, or before a final line break.
    fn end(&self) -> String {
        if self.has('d') { r"(?=\n?\z)".to_owned() } else { format!(r"(?=(?:\r\n|[{LINE_BREAKS}])?\z)") }
    }

    /// Translates up to a closing parenthesis or the end.
    fn sequence(&mut self, depth: usize) -> Result<String, String> {
        let mut text = String::new();
        loop {
            self.skip_comments();
            if self.rest.is_empty() || self.rest.starts_with(')') {
                return Ok(text);
            }
            let breaks = self.line_breaks();
            let atom = match self.next()? {
                '|' => {
                    text.push('|');
                    continue;
                }
                '(' | '[' if depth == DEPTH_MAX => return Err("it is nested too deeply".to_owned()),
                '(' => self.group(depth + 1)?,
                '[' => self.class(depth + 1).map(|class| self.fold_unicode(class))?,
                '.' if self.has('s') => "(?s:.)".to_owned(),
                '.' => format!("[^{breaks}]"),
                '^' if self.has('m') => format!(r"(?:(?<![^{breaks}])(?!\z))"),
                '^' => r"\A".to_owned(),
                '$' if self.has('m') => format!("(?![^{breaks}])"),
                '$' if self.has(STRICT_END) => r"\z".to_owned(),
                '$' => self.end(),
                '\\' => self.escaped_atom()?,
                char @ ('*' | '+' | '?' | '{') => return Err(format!("'{char}' has nothing to repeat")),
                char => self.literal(char),
            };
            text.push_str(&atom);
            text.push_str(&self.quantifier()?);
        }
    }

    fn quantifier(&mut self) -> Result<String, String> {
        self.skip_comments();
        let mut text = if self.eat("{") {
            let bounds = self.until('}')?;
            let (min, max) = bounds.split_once(',').unwrap_or((bounds, ""));
            if !min
                .parse()
                .is_ok_and(|min: u32| max.is_empty() || max.parse().is_ok_and(|max: u32| min <= max))
            {
                return Err(format!("'{{{bounds}}}' is not a repetition"));
            }
            format!("{{{bounds}}}")
        } else {
            let Some(sign) = ["*", "+", "?"].into_iter().find(|sign| self.eat(sign)) else {
                return Ok(String::new());
            };
            sign.to_owned()
        };
        self.skip_comments();
        text.extend(["?", "+"].into_iter().find(|mode| self.eat(mode)));
        Ok(text)
    }

    fn group(&mut self, depth: usize) -> Result<String, String> {
        let outer_flags = self.flags.clone();
        let kind = if let Some(kind) =
            ["?:", "?=", "?!", "?>", "?<=", "?<!"].into_iter().find(|kind| self.eat(kind))
        {
            kind
        } else if self.eat("?<") || self.eat("?P<") {
            let name = Some(self.until('>')?.to_owned());
            if self.groups.contains(&name) {
                return Err("two groups have the same name".to_owned());
            }
            self.groups.push(name);
            ""
        } else if self.eat("?") {
            if !self.inline_flags()? {
                return Ok(String::new());
            }
            "?:"
        } else {
            self.groups.push(None);
            ""
        };
        let inner = self.sequence(depth)?;
        self.next()?;
        self.flags = outer_flags;
        Ok(format!("({kind}{inner})"))
    }

    /// Applies the flags of `(?i)` or `(?i:`, and returns whether a group follows.
    fn inline_flags(&mut self) -> Result<bool, String> {
        let mut is_enabled = true;
        loop {
            match self.next()? {
                end @ (')' | ':') => return Ok(end == ':'),
                '-' => is_enabled = false,
                flag @ ('i' | 'd' | 'm' | 's' | 'u' | 'x' | 'U') => {
                    let implied = if flag == 'U' { 'u' } else { flag };
                    self.flags.retain(|active| active != flag && active != implied);
                    self.flags.extend([flag, implied].into_iter().filter(|_| is_enabled));
                }
                other => return Err(format!("the flag '{other}' is unsupported")),
            }
        }
    }

    fn literal(&self, char: char) -> String {
        self.fold_unicode(if self.has('i') { format!("[{}]", self.range(char, char)) } else { hex(char) })
    }

    fn fold_unicode(&self, atom: String) -> String {
        if self.has('i') && self.has('u') { format!("(?i:{atom})") } else { atom }
    }

    /// The members of a range. With `(?i)`, it includes the other case of its ASCII letters.
    fn range(&self, first: char, last: char) -> String {
        let mut text = format!("{}-{}", hex(first), hex(last));
        for letter in (first..=last.min('z')).filter(|char| self.has('i') && char.is_ascii_alphabetic()) {
            text.extend([letter.to_ascii_lowercase(), letter.to_ascii_uppercase()]);
        }
        text
    }

    fn class(&mut self, depth: usize) -> Result<String, String> {
        let mut text = if self.eat("^") { "[^" } else { "[" }.to_owned();
        let empty = text.len();
        loop {
            self.skip_comments();
            if self.eat("&&") {
                text.push_str("&&");
                continue;
            }
            let first = match self.next()? {
                ']' if text.len() > empty => return Ok(text + "]"),
                '[' if depth == DEPTH_MAX => return Err("it is nested too deeply".to_owned()),
                '[' => Item::Class(self.class(depth + 1)?),
                '\\' => self.escape()?,
                char => Item::Char(char),
            };
            let members = match first {
                Item::Class(class) => class,
                Item::Char(first)
                    if !self.rest.starts_with("-]") && !self.rest.starts_with("-[") && self.eat("-") =>
                {
                    match if self.eat("\\") { self.escape()? } else { Item::Char(self.next()?) } {
                        Item::Char(last) if first <= last => self.range(first, last),
                        Item::Char(_) | Item::Class(_) => {
                            return Err(format!("the range from '{first}' is invalid"));
                        }
                    }
                }
                Item::Char(char) => self.range(char, char),
            };
            text.push_str(&members);
        }
    }

    /// An escape sequence outside a class.
    fn escaped_atom(&mut self) -> Result<String, String> {
        let start = self.rest;
        let word = if self.has('U') { r"\w".to_owned() } else { format!(r"[{ASCII_WORD}\p{{L}}\p{{Nd}}]") };
        let group = match self.next()? {
            'A' => return Ok(r"\A".to_owned()),
            'z' => return Ok(r"\z".to_owned()),
            'Z' => return Ok(self.end()),
            'R' => return Ok(format!(r"(?:\r\n|[{LINE_BREAKS}\x0b\x0c])")),
            'b' => return Ok(format!("(?:(?<={word})(?!{word})|(?<!{word})(?={word}))")),
            'B' => return Ok(format!("(?:(?<={word})(?={word})|(?<!{word})(?!{word}))")),
            'k' if self.eat("<") => {
                let name = self.until('>')?;
                let index = self.groups.iter().position(|known| known.as_deref() == Some(name));
                index.ok_or_else(|| format!("there is no group named '{name}'"))? + 1
            }
            '1'..='9' => {
                self.rest = start;
                group_number(&mut self.rest, self.groups.len()).unwrap_or_default()
            }
            _ => {
                self.rest = start;
                return Ok(match self.escape()? {
                    Item::Char(char) => self.literal(char),
                    Item::Class(class) => class,
                });
            }
        };
        Ok(format!(r"(?{}:\{group})", if self.has('i') { "i" } else { "" }))
    }

    /// An escape sequence that is also valid inside a class.
    fn escape(&mut self) -> Result<Item, String> {
        let letter = self.next()?;
        let by_flag = |ascii: &str, unicode: &str| if self.has('U') { unicode } else { ascii }.to_owned();
        let members = match letter {
            'd' | 'D' => by_flag("0-9", r"\d"),
            's' | 'S' => by_flag(r"\x20\t-\r", r"\s"),
            'w' | 'W' => by_flag(ASCII_WORD, r"\w"),
            'h' | 'H' => r"\p{Zs}\t\x{180e}".to_owned(),
            'v' | 'V' => format!(r"{LINE_BREAKS}\x0b\x0c"),
            'p' | 'P' => self.property()?,
            _ => {
                return self
                    .escaped_char(letter)
                    .map(Item::Char)
                    .ok_or_else(|| format!("'\\{letter}' is unsupported here"));
            }
        };
        Ok(Item::Class(format!("[{}{members}]", if letter.is_ascii_uppercase() { "^" } else { "" })))
    }

    fn escaped_char(&mut self, letter: char) -> Option<char> {
        let code = match letter {
            't' => 9,
            'n' => 10,
            'f' => 12,
            'r' => 13,
            'a' => 7,
            'e' => 27,
            'c' => u32::from(self.next().ok()?) ^ 64,
            'x' if self.eat("{") => u32::from_str_radix(self.until('}').ok()?, 16).ok()?,
            'x' => self.digits(2, 16)?,
            'u' => match self.digits(4, 16)? {
                high @ 0xd800..0xdc00 if self.eat(r"\u") => {
                    0x10000 + ((high - 0xd800) << 10) + self.digits(4, 16)?.checked_sub(0xdc00)?
                }
                unit => unit,
            },
            '0' => {
                let longest = if self.rest.starts_with(['0', '1', '2', '3']) { 3 } else { 2 };
                (1..=longest).rev().find_map(|count| self.digits(count, 8))?
            }
            _ => return Some(letter).filter(|letter| !letter.is_ascii_alphanumeric()),
        };
        char::from_u32(code)
    }

    fn digits(&mut self, count: usize, radix: u32) -> Option<u32> {
        let (digits, rest) = self.rest.split_at_checked(count)?;
        let number = digits.chars().try_fold(0, |sum, digit| Some(sum * radix + digit.to_digit(radix)?))?;
        self.rest = rest;
        Some(number)
    }

    /// The members of `\p{…}`.
    fn property(&mut self) -> Result<String, String> {
        let name = if self.eat("{") { self.until('}')?.to_owned() } else { self.next()?.to_string() };
        let bare = name.strip_prefix("Is").unwrap_or(&name);
        let is_unicode = self.has('U') || bare != name;
        let posix = POSIX_CLASSES.iter().find(|(known, ..)| *known == bare);
        let posix = posix.map(|(_, ascii, unicode)| if is_unicode { *unicode } else { *ascii });
        let known =
            posix.or(JAVA_CLASSES.iter().find(|(known, _)| *known == name).map(|(_, members)| *members));
        let mut members = match known {
            Some(members) => members.to_owned(),
            None if name.starts_with("In") => {
                return Err(format!("the Unicode block '{name}' is unsupported"));
            }
            None => format!(r"\p{{{bare}}}"),
        };
        // With `(?i)`, a class of one case includes the others.
        if self.has('i') {
            let others = match members.as_str() {
                "a-z" | "A-Z" => "a-zA-Z",
                r"\p{Lu}" | r"\p{Ll}" | r"\p{Lt}" => r"\p{LC}",
                r"\p{Lowercase}" | r"\p{Uppercase}" => r"\p{Cased}",
                _ => "",
            };
            members.push_str(others);
        }
        Ok(members)
    }
}

/// Takes the number of a group reference: the first digit, and further digits while such a group exists.
pub fn group_number(text: &mut &str, group_count: usize) -> Option<usize> {
    let mut number = None;
    while let Some(digit) = text.chars().next().and_then(|char| char.to_digit(10)) {
        let longer = number.unwrap_or(0) * 10 + digit as usize;
        if number.is_some() && longer > group_count {
            break;
        }
        (number, *text) = (Some(longer), &text[1..]);
    }
    number
}
