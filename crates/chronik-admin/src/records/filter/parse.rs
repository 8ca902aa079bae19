//! Parses the text of a filter.
//!
//! Most words are search text, so a word is an operator only where it can hardly be meant as text. Input that resembles
//! a condition of another query language is an error, because it would silently match nothing.

use std::iter::Peekable;
use std::vec::IntoIter;

use super::{Condition, Decimal, Filter, Operator, Subject};

/// The maximum nesting of parentheses and negations.
const DEPTH_MAX: usize = 32;
/// The quotes that have no escapes. Without the closing one, they are text.
const QUOTES: [(char, char); 3] = [('\'', '\''), ('‘', '’'), ('“', '”')];
const AS_TEXT: &str = "To search for it as text, put it in double quotes.";

pub(super) fn filter(text: &str) -> Result<Filter, String> {
    let text = text.trim();
    if ["and", "or", "&&", "||"].iter().any(|word| word.eq_ignore_ascii_case(text)) {
        return Ok(Filter { conditions: vec![Condition::Anywhere(text.to_owned())], hint: None });
    }
    let (mut tokens, mut hint) = Lexer::read(text, false)?;
    if tokens.iter().any(|token| matches!(token, Token::And | Token::Or)) {
        (tokens, hint) = Lexer::read(text, true)?;
    }
    if tokens.is_empty() {
        return Ok(Filter::default());
    }
    Ok(Filter { conditions: vec![alternatives(&mut tokens.into_iter().peekable(), 0)?], hint })
}

#[derive(Debug, PartialEq)]
enum Token {
    And,
    Or,
    Not,
    Open,
    Close,
    Term(Condition),
}

type Tokens = Peekable<IntoIter<Token>>;

/// Parses conditions up to a closing parenthesis or the end. `and` takes precedence over `or`.
fn alternatives(tokens: &mut Tokens, depth: usize) -> Result<Condition, String> {
    let mut any = Vec::new();
    loop {
        let mut all = vec![operand(tokens, depth)?];
        while tokens.peek().is_some_and(|token| !matches!(token, Token::Or | Token::Close)) {
            tokens.next_if_eq(&Token::And);
            all.push(operand(tokens, depth)?);
        }
        any.push(Condition::All(all));
        if tokens.next_if_eq(&Token::Or).is_none() {
            return Ok(Condition::Any(any));
        }
    }
}

fn operand(tokens: &mut Tokens, depth: usize) -> Result<Condition, String> {
    if depth > DEPTH_MAX {
        return Err(format!("The filter is nested more than {DEPTH_MAX} levels deep."));
    }
    match tokens.next() {
        Some(Token::Term(condition)) => Ok(condition),
        Some(Token::Not) => Ok(Condition::Not(Box::new(operand(tokens, depth + 1)?))),
        Some(Token::Open) => {
            let group = alternatives(tokens, depth + 1)?;
            tokens.next().map(|_| group).ok_or_else(|| "Missing closing parenthesis.".to_owned())
        }
        Some(Token::And | Token::Or | Token::Close) | None => {
            Err(format!("Missing condition next to 'and', 'or' or a parenthesis. {AS_TEXT}"))
        }
    }
}

struct Lexer<'a> {
    rest: &'a str,
    /// Whether the filter has `and` or `or`. Otherwise, parentheses around plain text are part of the text.
    is_logical: bool,
    /// The number of open parentheses.
    depth: usize,
    hint: Option<String>,
}

impl<'a> Lexer<'a> {
    /// Returns the tokens, and the hint of the filter.
    fn read(text: &'a str, is_logical: bool) -> Result<(Vec<Token>, Option<String>), String> {
        let mut lexer = Self { rest: text, is_logical, depth: 0, hint: None };
        let mut tokens = Vec::new();
        while !lexer.rest.is_empty() {
            tokens.push(lexer.token(tokens.is_empty())?);
            lexer.rest = lexer.rest.trim_start();
        }
        let hint = lexer.hint.or_else(|| text_after_comparison(&tokens));
        Ok((tokens, hint))
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else { return false };
        self.rest = rest;
        true
    }

    fn take_until(&mut self, is_end: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.rest.split_at(self.rest.find(is_end).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn token(&mut self, is_first: bool) -> Result<Token, String> {
        let source = self.rest;
        let word = source.split(|char: char| char.is_whitespace() || char == '(').next().unwrap_or_default();
        for (symbol, name, token) in [("&&", "and", Token::And), ("||", "or", Token::Or)] {
            if self.skip(symbol) || (word.eq_ignore_ascii_case(name) && self.skip(word)) {
                return Ok(token);
            }
        }
        if let Some(negated) = after_negation(source) {
            if starts_condition(negated) || (self.is_logical && negated.trim_start().starts_with('(')) {
                self.rest = negated;
                return Ok(Token::Not);
            }
            if self.is_logical && word.eq_ignore_ascii_case("not") {
                return Err(format!(
                    "'{word}' needs a condition or parentheses, as in not (paid) or not key:c-7. {AS_TEXT}"
                ));
            }
        }
        if (self.is_logical || starts_condition(source)) && self.skip("(") {
            self.depth += 1;
            return Ok(Token::Open);
        }
        if self.depth > 0 && self.skip(")") {
            self.depth -= 1;
            return Ok(Token::Close);
        }
        let after = &source[word.len()..];
        if !is_first && !after.is_empty() && operator(word).is_some() {
            return Err(format!(
                "The operator {word} needs a JSON field before it, as in $.state {word} paid. {AS_TEXT}"
            ));
        }
        if matches!(word, "&" | "|") && starts_condition(after) {
            return Err(format!("Join conditions with 'and' or 'or', not with {word}. {AS_TEXT}"));
        }
        self.term().map(Token::Term)
    }

    fn term(&mut self) -> Result<Condition, String> {
        let source = self.rest;
        if self.skip("$") {
            return self.field(source);
        }
        if self.skip("key:") {
            return self.search_text("key:").map(Condition::Key);
        }
        if self.skip("value:") {
            return self.search_text("value:").map(Condition::Value);
        }
        if self.skip("header:") {
            return self.header();
        }
        for (name, subject) in [("key", Subject::Key), ("value", Subject::Value)] {
            let Some(after) = source.strip_prefix(name).filter(|after| starts_equality(after)) else {
                continue;
            };
            self.rest = after;
            let equality = self.equality(subject)?;
            let text = &source[..source.len() - self.rest.len()];
            // Logs and URLs contain text such as key=7.
            let is_text = after.starts_with('=') && !after.starts_with("==") && !after.starts_with("= ");
            return Ok(if is_text {
                Condition::Any(vec![equality, Condition::Anywhere(text.to_owned())])
            } else {
                equality
            });
        }
        self.text().map(Condition::Anywhere)
    }

    /// Parses the text after `key:` or `value:`.
    fn search_text(&mut self, prefix: &str) -> Result<String, String> {
        Some(self.text()?)
            .filter(|text| !text.is_empty())
            .ok_or_else(|| format!("Missing search text after {prefix}."))
    }

    /// Parses search text, and remembers it if it may have been meant as a condition.
    fn text(&mut self) -> Result<String, String> {
        let (text, is_quoted) = self.word()?;
        let is_suspect = text.contains(['=', '<', '>', ':', '*'])
            || text.starts_with(['-', '!'])
            || text.eq_ignore_ascii_case("not");
        if is_suspect && !is_quoted && self.hint.is_none() {
            self.hint = Some(format!(
                "{text} was searched as text. Conditions look like $.state = paid, key = c-7, header:trace or not key:c-7."
            ));
        }
        Ok(text)
    }

    /// Parses `NAME`, `NAME=TEXT` or `NAME == VALUE`.
    fn header(&mut self) -> Result<Condition, String> {
        let source = self.rest;
        let (text, _) = self.word()?;
        if text.is_empty() {
            return Err("Missing search text after header:.".to_owned());
        }
        let name = text.split_once('=').map_or(&*text, |(name, _)| name.trim_end_matches('!'));
        match source.strip_prefix(name) {
            Some(after) => self.rest = after,
            // One pair of quotes may enclose both the name and the text.
            None if name != text => {
                let (name, value) = text.split_once('=').unwrap_or_default();
                return Ok(Condition::Header(name.to_owned(), value.to_owned()));
            }
            None => {}
        }
        let name = name.to_owned();
        if !self.rest.starts_with("==") && self.skip("=") {
            return Ok(Condition::Header(name, self.text()?));
        }
        if starts_equality(self.rest) {
            return self.equality(Subject::Header(name));
        }
        Ok(Condition::Header(name, String::new()))
    }

    /// Parses the `= VALUE` or `!= VALUE` that [`starts_equality`] has found.
    fn equality(&mut self, subject: Subject) -> Result<Condition, String> {
        let is_negated = operator(self.symbol()) == Some(Operator::IsNot);
        let (value, is_quoted) = self.value()?;
        let equals = Condition::Equals(subject, Some(value).filter(|value| is_quoted || value != "null"));
        Ok(if is_negated { Condition::Not(Box::new(equals)) } else { equals })
    }

    /// Parses the rest of a term such as `$.customer.name = "c 1"` or `$.items[0].price > 5`, which `source` begins with.
    fn field(&mut self, source: &str) -> Result<Condition, String> {
        let path = self.path().ok_or_else(|| {
            let path = source.split_whitespace().next().unwrap_or_default();
            format!(
                "Invalid path {path}. A path names one field, as in $.state, $.items[0].sku or $[\"first name\"]. {AS_TEXT}"
            )
        })?;
        let name = &source[..source.len() - self.rest.len()];
        let operator = operator(self.symbol()).ok_or_else(|| {
            format!(
                "{name} needs an operator and a value, as in {name} = paid. The operators are =, !=, <, <=, > and >=."
            )
        })?;
        let (value, is_quoted) = self.value()?;
        let is_order = !matches!(operator, Operator::Is | Operator::IsNot);
        if is_order && !is_quoted && self.hint.is_none() && Decimal::parse(&value).is_none() {
            self.hint =
                Some(format!("{value} is not a number, so it was compared only with fields that are text."));
        }
        Ok(Condition::Field { path, operator, value })
    }

    /// Returns `None` for a path that selects several fields, such as `$..sku` or `$.items[*]`.
    fn path(&mut self) -> Option<Vec<String>> {
        let mut steps = Vec::new();
        loop {
            let is_index = self.skip("[") || self.skip(".[");
            if !is_index && !self.skip(".") {
                let is_end = |char: char| char.is_whitespace() || "=!<>~".contains(char);
                return self.rest.chars().next().is_none_or(is_end).then_some(steps);
            }
            let step;
            if let Some(quote) = self.rest.chars().next().filter(|char| matches!(char, '"' | '\'')) {
                (step, self.rest) = self.rest[1..].split_once(quote)?;
            } else {
                step = self.take_until(|char| char.is_whitespace() || ".[]=!<>".contains(char));
                let is_selector = is_index && (step.starts_with(['?', '-']) || step.contains([':', ',']));
                if step.is_empty() || step == "*" || is_selector {
                    return None;
                }
            }
            steps.push(step.to_owned());
            if is_index && !self.skip("]") {
                return None;
            }
        }
    }

    /// Takes the characters of an operator, and the whitespace around them.
    fn symbol(&mut self) -> &'a str {
        let symbol = leading_symbol(self.rest);
        self.rest = self.rest.trim_start()[symbol.len()..].trim_start();
        symbol
    }

    /// Parses the value of a comparison, and returns whether it is quoted.
    fn value(&mut self) -> Result<(String, bool), String> {
        let source = self.rest;
        let (value, is_quoted) = self.word()?;
        if is_quoted {
            return Ok((value, true));
        }
        if let Some((at, separator)) =
            value.match_indices([',', ';', '&', '|']).find(|(at, _)| starts_condition(&source[at + 1..]))
        {
            return Err(format!(
                "Join conditions with 'and' or 'or', not with {separator} after {}.",
                &value[..at]
            ));
        }
        if QUOTES.iter().any(|(open, _)| value.starts_with(*open)) {
            return Err(format!("Missing closing quote after {value}."));
        }
        if value.is_empty() && self.hint.is_none() {
            self.hint = Some("A comparison has no value, and was made with the empty text.".to_owned());
        }
        if value.ends_with([';', ',']) && self.hint.is_none() {
            self.hint = Some(format!("The last character of {value} was compared as part of the value."));
        }
        Ok((value, false))
    }

    /// Parses a quoted string, or text up to the next whitespace or operator. Returns whether it is quoted.
    fn word(&mut self) -> Result<(String, bool), String> {
        let source = self.rest;
        if let Some(quoted) = source.strip_prefix('"') {
            let (mut word, mut chars) = (String::new(), quoted.chars());
            loop {
                match chars.next() {
                    None => return Err(format!("Missing closing quote after \"{word}.")),
                    Some('"') => break,
                    Some('\\') => word.extend(chars.next()),
                    Some(char) => word.push(char),
                }
            }
            self.rest = chars.as_str();
            return Ok((word, true));
        }
        for (open, close) in QUOTES {
            let Some(quoted) = source.strip_prefix(open) else { continue };
            // An apostrophe within a word closes nothing.
            let mut ends =
                quoted.match_indices(close).map(|(at, it)| (&quoted[..at], &quoted[at + it.len()..]));
            let is_last = |char: char| char.is_whitespace() || ")&|".contains(char);
            if let Some((word, rest)) = ends.find(|(_, rest)| rest.chars().next().is_none_or(is_last)) {
                self.rest = rest;
                return Ok((word.replace("\\'", "'"), true));
            }
        }
        let mut open_count = 0_usize;
        let end = source.char_indices().find(|(at, char)| match char {
            '(' => {
                open_count += 1;
                false
            }
            ')' if open_count > 0 => {
                open_count -= 1;
                false
            }
            ')' => self.depth > 0,
            '&' | '|' => source[at + 1..].strip_prefix(*char).is_some_and(starts_condition),
            _ => char.is_whitespace(),
        });
        let (word, rest) = source.split_at(end.map_or(source.len(), |(at, _)| at));
        self.rest = rest;
        Ok((word.to_owned(), false))
    }
}

/// Returns a hint about search text that may belong to the value before it, or be an unknown operator.
fn text_after_comparison(tokens: &[Token]) -> Option<String> {
    tokens.windows(2).find_map(|pair| {
        let [Token::Term(before), Token::Term(Condition::Anywhere(text))] = pair else { return None };
        let advice = "Put a value with spaces in quotes, and join conditions with 'and' or 'or'.";
        matches!(before, Condition::Field { .. } | Condition::Equals(..))
            .then(|| format!("{text} was searched as text. {advice}"))
    })
}

fn leading_symbol(text: &str) -> &str {
    text.trim_start().split(|char: char| !"=!<>~".contains(char)).next().unwrap_or_default()
}

fn operator(symbol: &str) -> Option<Operator> {
    Some(match symbol {
        "=" | "==" | "===" => Operator::Is,
        "!=" | "!==" | "<>" => Operator::IsNot,
        "<" => Operator::Less,
        "<=" => Operator::AtMost,
        ">" => Operator::More,
        ">=" => Operator::AtLeast,
        _ => return None,
    })
}

fn starts_equality(text: &str) -> bool {
    matches!(operator(leading_symbol(text)), Some(Operator::Is | Operator::IsNot))
}

/// Returns the text after a leading `not` or `!`.
fn after_negation(text: &str) -> Option<&str> {
    let is_not = |(word, rest): &(&str, &str)| {
        word.eq_ignore_ascii_case("not") && rest.starts_with(|char: char| char.is_whitespace() || char == '(')
    };
    text.strip_prefix('!').or_else(|| text.split_at_checked("not".len()).filter(is_not).map(|(_, rest)| rest))
}

/// Whether a term other than plain text follows, after any parentheses and negations.
fn starts_condition(text: &str) -> bool {
    let mut text = text.trim_start();
    for _ in 0..=DEPTH_MAX {
        let Some(inner) = text.strip_prefix('(').or_else(|| after_negation(text)) else { break };
        text = inner.trim_start();
    }
    ["$.", "$[", "key:", "value:", "header:"].iter().any(|prefix| text.starts_with(prefix))
        || ["key", "value"].iter().any(|name| text.strip_prefix(name).is_some_and(starts_equality))
}
