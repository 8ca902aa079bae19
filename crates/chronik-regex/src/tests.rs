//! The meaning of patterns, and the steps of searches.

use crate::{Regex, TooComplex};

const STEPS: u64 = 10_000_000;

fn search(regex: &Regex, text: &str) -> Result<bool, TooComplex> {
    let mut steps_left = STEPS;
    regex.is_match(text, &mut steps_left)
}

fn schema_pattern(pattern: &str) -> Regex {
    Regex::json_schema(pattern).unwrap_or_else(|| panic!("{pattern} is refused"))
}

#[test]
fn schema_patterns_have_the_syntax_of_ecma_262_or_java() {
    for (pattern, matching, other) in [
        (r"^[\w-\.]+@([\w-]+\.)+[\w-]{2,4}$", "a.b-c@d-e.org", "a+b@d.org"),
        (r"^[\w-.]+$", "a-b.c", "a,b"),
        (r"^[\w-.]+$", "a", "a\n"),
        (r"^(?!x)[\w-.]+$", "a-b", "x-b"),
        (r"^[\s-_]+$", " -_", "A"),
        (r"^\p{XDigit}+$", "09afAF", "g"),
        (r"^\p{Punct}+$", "$+!", "a"),
        (r"^\Qa.b\E+$", "a.bb", "axb"),
        (r"^[a-z&&[^x]]+$", "abc", "axc"),
        (r"^a\hb\Z", "a b", "aab"),
        (r"^\d\w\b", "1a é", "\u{661}a"),
        (r"^(?<q>a|b)\k<q>$", "bb", "ab"),
        (r"^(?:(a)|b)\1$", "b", "ba"),
        (r"(?<=é+)(?<!xé)b", "ééb", "xéb"),
        (r"(?i)^(a)\1$", "aA", "ab"),
        (r"^[^]$", "\n", ""),
        (r"^\d{2}{2}$", "1234", "12"),
    ] {
        let regex = schema_pattern(pattern);
        assert_eq!((search(&regex, matching), search(&regex, other)), (Ok(true), Ok(false)), "{pattern}");
    }
    for invalid in ["(", "[", r"(a)\2", "(?:ab){1000000}"] {
        assert!(Regex::json_schema(invalid).is_none(), "{invalid}");
    }
}

#[test]
fn java_pattern_matches_only_a_whole_text() {
    for (pattern, matching, other) in [
        ("(?!test).*", "app-test", "test-app"),
        (r"\Qa.b\E-\d+", "a.b-12", "axb-12"),
        ("a|b", "b", "ab"),
        ("a*+a|b", "b", "aa"),
    ] {
        let regex = Regex::java_whole(pattern).unwrap();
        assert_eq!((search(&regex, matching), search(&regex, other)), (Ok(true), Ok(false)), "{pattern}");
    }
    assert!(Regex::java_whole("a)|(b").is_none());
}

#[test]
fn ordinary_patterns_take_few_steps_for_each_byte() {
    let text = "Some text 1 ".repeat(1_000);
    for (pattern, expected) in [
        (r"^(?!\s*$).+", true),
        (r"^(?=.*\d)(?=.*[A-Z])(?=.*[a-z]).{8,}$", true),
        (r"^((?!secret).)*$", true),
        (r"^(?!.*(.)\1{2}).*(?<!\.)$", true),
        (r"^[\p{L}\d ]{1,20000}$", true),
        (r"^.*?\z", true),
        (r"[\w ]+!", false),
        (r"^(\w+\s?)*!", false),
        (r"^(\w*\s*)*!", false),
        (r"(?=.*!)", false),
    ] {
        let mut steps_left = 32 * text.len() as u64;
        assert_eq!(schema_pattern(pattern).is_match(&text, &mut steps_left), Ok(expected), "{pattern}");
    }
}

#[test]
fn exponential_search_ends_with_its_steps() {
    let mut steps_left = 100_000;
    assert_eq!(schema_pattern(r"^(a|aa)+\1b").is_match(&"a".repeat(60), &mut steps_left), Err(TooComplex));
    assert_eq!(steps_left, 0);
}

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn pick<'a>(&mut self, options: &[&'a str]) -> &'a str {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        options[usize::from(self.0.to_be_bytes()[0]) % options.len()]
    }

    fn pattern(&mut self, depth: usize) -> String {
        let leaves =
            ["a", "b", "é", "[ab]", ".", "a*", "[ab]+", ".{1,3}", "b*?", "^", "$", "(?<=a)", "(?<!é)"];
        let parents = [
            "XX",
            "XXX",
            "(?:X|X)",
            "(?:X|b)*",
            "(?:X.)+?",
            "(?:Xa?){0,2}",
            "(?=X)",
            "(?!X)",
            "(?=(?:X|b)*a)",
        ];
        let shape = self.pick(if depth == 0 { &leaves[..] } else { &parents[..] });
        shape.chars().map(|it| if it == 'X' { self.pattern(depth - 1) } else { it.to_string() }).collect()
    }
}

#[test]
fn generated_patterns_match_as_in_another_engine() {
    let (mut random, mut counts) = (Random(80), [0, 0]);
    for round in 0..600 {
        let pattern = random.pattern(1 + round % 3) + random.pick(&["", "$", "bé$"]);
        let Ok(oracle) = fancy_regex::RegexBuilder::new(&pattern).backtrack_limit(10_000).build() else {
            continue;
        };
        let regex = schema_pattern(&pattern);
        for length in [0, 1, 2, 3, 5, 8, 13, 21] {
            let text: String = (0..length).map(|_| random.pick(&["a", "a", "b", "é"])).collect();
            let Ok(expected) = oracle.is_match(text.as_str()) else { continue };
            assert_eq!(search(&regex, &text), Ok(expected), "{pattern} in {text}");
            counts[usize::from(expected)] += 1;
        }
    }
    assert!(counts.iter().all(|count| 500 < *count), "{counts:?}");
}
