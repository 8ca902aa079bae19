//! The rules of compatibility, and their messages.

use serde_json::{Value, json};

use super::{DRAFT_4, DRAFT_2019, DRAFT_2020, compare, parse, parse_with, validate};
use crate::{Comparison, Difference, Policy, Strictness};

/// Expands the abbreviations that `changes.txt` describes.
fn expand(short: &str) -> Value {
    let types = [("S", "string"), ("I", "integer"), ("N", "number"), ("Z", "null")];
    let drafts = [("V4", DRAFT_4), ("V2019", DRAFT_2019), ("V2020", DRAFT_2020)];
    let keywords = [("OBJ", "'type':'object'"), ("SHUT", "'additionalProperties':false")];
    let words: Vec<_> = (types.map(|(short, name)| (short, format!("{{'type':'{name}'}}"))).into_iter())
        .chain(drafts.map(|(short, url)| (short, format!("'$schema':'{url}'"))))
        .chain(keywords.map(|(short, keyword)| (short, keyword.to_owned())))
        .collect();
    let is_separator = |found: char| !found.is_ascii_alphanumeric();
    let pieces = short.split_inclusive(is_separator).map(|piece| {
        let word = words.iter().find(|(short, _)| *short == piece.trim_end_matches(is_separator));
        word.map_or_else(|| piece.to_owned(), |(short, long)| piece.replace(short, long))
    });
    serde_json::from_str(&pieces.collect::<String>().replace('\'', "\"")).expect(short)
}

fn strict(reader: &str, writer: &str) -> Comparison {
    compare(&parse(&expand(reader)), &parse(&expand(writer)), Policy::Strict)
}

fn positions(differences: &[Difference]) -> Vec<(&str, &str)> {
    differences.iter().map(|difference| (difference.kind, difference.path.as_str())).collect()
}

#[test]
fn each_keyword_has_its_verdict_in_both_directions_and_policies() {
    let mut wrong = Vec::new();
    for line in include_str!("changes.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let cells: Vec<_> = line.split(" | ").collect();
        let (old, new) = (parse(&expand(cells[0])), parse(&expand(cells[1])));
        let found = [Policy::Strict, Policy::Lenient].map(|policy| {
            [compare(&new, &old, policy), compare(&old, &new, policy)].map(|comparison| {
                // Either schema may be the old one, which cannot be changed.
                assert!(
                    comparison.incompatibilities.iter().all(|it| !it.remedy.contains("er's")),
                    "{comparison:?}"
                );
                comparison.incompatibilities.first().map_or("ok", |first| first.kind)
            })
        });
        if found != [&cells[2..4], &cells[cells.len() - 2..]] {
            wrong.push(format!("{line}\n  found {found:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn incompatibility_gives_path_field_reason_and_remedy() {
    let order = |limit| {
        format!("{{'properties':{{'lines':{{'items':{{'properties':{{'a/b':{{'maxLength':{limit}}}}}}}}}}}}}")
    };
    let expected = Difference {
        kind: "MAX_LENGTH_DECREASED",
        path: "#/properties/lines/items/properties/a~1b/maxLength".to_owned(),
        reason:
            "the property 'lines[].a/b' has maxLength 3 in the reader's schema, but 5 in the writer's schema"
                .to_owned(),
        remedy: "keep maxLength as it was; BACKWARD only allows raising it, and FORWARD lowering it"
            .to_owned(),
    };
    assert_eq!(strict(&order(3), &order(5)).incompatibilities, [expected]);
    assert_eq!(positions(&strict("S", "I").incompatibilities), [("TYPE_CHANGED", "#/")]);
}

#[test]
fn change_inside_an_alternative_names_the_field() {
    let nullable =
        |age| format!("{{'properties':{{'user':{{'oneOf':[Z,{{OBJ,'properties':{{'age':{age}}}}}]}}}}}}");
    let found = strict(&nullable("I"), &nullable("N")).incompatibilities;
    let expected = [
        ("COMBINED_TYPE_SUBSCHEMAS_CHANGED", "#/properties/user"),
        ("TYPE_NARROWED", "#/properties/user/oneOf/1/properties/age"),
    ];
    assert_eq!(positions(&found), expected);
    assert!(found[1].reason.starts_with("the property 'user.age' allows number"), "{found:?}");
}

#[test]
fn change_in_an_imported_schema_is_found() {
    let order = json!({"properties": {"customer": {"$ref": "customer.json"}}});
    let version = |id| {
        let customer = json!({"properties": {"id": {"type": id}, "parent": {"$ref": "#"}}});
        parse_with(&order, &[("customer.json", customer)], Strictness::New).unwrap()
    };
    assert!(compare(&version("number"), &version("integer"), Policy::Strict).is_compatible());
    let found = compare(&version("integer"), &version("number"), Policy::Strict).incompatibilities;
    assert_eq!(positions(&found), [("TYPE_NARROWED", "#/properties/customer/properties/id")]);
}

#[test]
fn assumption_about_a_recursive_alternative_is_withdrawn_when_it_fails() {
    // `b` is compatible only if `a` is, and `a` is not. The second alternative must not inherit the guess.
    let schema = |leaf| {
        format!(
            "{{'anyOf':[{{'$ref':'#/$defs/a'}},{{'$ref':'#/$defs/b'}}],'$defs':{{\
             'a':{{OBJ,'properties':{{'b':{{'$ref':'#/$defs/b'}},'z':{leaf}}}}},\
             'b':{{'type':'array','items':{{'$ref':'#/$defs/a'}}}}}}}}"
        )
    };
    let writer = schema("N").replacen("{'$ref':'#/$defs/a'}", "false", 1);
    assert!(strict(&schema("N"), &writer).is_compatible());
    assert!(!strict(&schema("I"), &writer).is_compatible());
}

/// The keywords of the drafts' core, applicator, unevaluated, validation and format vocabularies that restrict values.
/// Each row has the first and the last draft, a schema, a stricter one, and a value that only the former allows.
const KEYWORDS: &[(usize, usize, &str, &str, &str)] = &[
    (0, 4, "'type':'number'", "'type':'integer'", "0.5"),
    (0, 4, "'enum':[1,2]", "'enum':[1]", "2"),
    (1, 4, "'const':1", "'const':2", "1"),
    (0, 4, "'multipleOf':2", "'multipleOf':4", "2"),
    (0, 4, "'maximum':2", "'maximum':1", "2"),
    (0, 4, "'minimum':1", "'minimum':2", "1"),
    (0, 0, "'maximum':2", "'maximum':2,'exclusiveMaximum':true", "2"),
    (0, 0, "'minimum':2", "'minimum':2,'exclusiveMinimum':true", "2"),
    (1, 4, "'exclusiveMaximum':2", "'exclusiveMaximum':1", "1"),
    (1, 4, "'exclusiveMinimum':1", "'exclusiveMinimum':2", "2"),
    (0, 4, "'maxLength':2", "'maxLength':1", "'ab'"),
    (0, 4, "'minLength':1", "'minLength':2", "'a'"),
    (0, 4, "'pattern':'a'", "'pattern':'ab'", "'a'"),
    (0, 2, "'title':'a'", "'format':'email'", "'a'"),
    (0, 4, "'maxItems':2", "'maxItems':1", "[1,2]"),
    (0, 4, "'minItems':1", "'minItems':2", "[1]"),
    (0, 4, "'uniqueItems':false", "'uniqueItems':true", "[1,1]"),
    (0, 4, "'items':N", "'items':I", "[0.5]"),
    (0, 3, "'items':[S],'additionalItems':N", "'items':[S],'additionalItems':I", "['a',0.5]"),
    (4, 4, "'prefixItems':[N]", "'prefixItems':[I]", "[0.5]"),
    (1, 4, "'contains':N", "'contains':I", "[0.5]"),
    (3, 4, "'contains':N,'minContains':1", "'contains':N,'minContains':2", "[1]"),
    (3, 4, "'contains':N,'maxContains':2", "'contains':N,'maxContains':1", "[1,2]"),
    (3, 4, "'unevaluatedItems':N", "'unevaluatedItems':I", "[0.5]"),
    (0, 4, "'maxProperties':1", "'maxProperties':0", "{'a':1}"),
    (0, 4, "'minProperties':1", "'minProperties':2", "{'a':1}"),
    (0, 4, "'required':['a']", "'required':['a','b']", "{'a':1}"),
    (0, 4, "'properties':{'a':N}", "'properties':{'a':I}", "{'a':0.5}"),
    (0, 4, "'patternProperties':{'a':N}", "'patternProperties':{'a':I}", "{'a':0.5}"),
    (0, 4, "'additionalProperties':N", "'additionalProperties':I", "{'a':0.5}"),
    (1, 4, "'propertyNames':{'maxLength':2}", "'propertyNames':{'maxLength':1}", "{'ab':1}"),
    (3, 4, "'unevaluatedProperties':N", "'unevaluatedProperties':I", "{'a':0.5}"),
    (0, 2, "'dependencies':{'a':['b']}", "'dependencies':{'a':['b','c']}", "{'a':1,'b':1}"),
    (3, 4, "'dependentRequired':{'a':['b']}", "'dependentRequired':{'a':['b','c']}", "{'a':1,'b':1}"),
    (3, 4, "'dependentSchemas':{'a':{}}", "'dependentSchemas':{'a':{'required':['b']}}", "{'a':1}"),
    (0, 4, "'allOf':[N,{'minimum':1}]", "'allOf':[N,{'minimum':2}]", "1"),
    (0, 4, "'anyOf':[S,N]", "'anyOf':[S,I]", "0.5"),
    (0, 4, "'oneOf':[S,N]", "'oneOf':[S,I]", "0.5"),
    (0, 4, "'not':I", "'not':N", "0.5"),
    (2, 4, "'if':I,'then':false", "'if':N,'then':false", "0.5"),
    (2, 4, "'if':N,'then':N", "'if':N,'then':I", "0.5"),
    (2, 4, "'if':S,'else':N", "'if':S,'else':I", "0.5"),
    (0, 4, "'$ref':'#/$defs/number'", "'$ref':'#/$defs/integer'", "0.5"),
    (4, 4, "'$dynamicRef':'#/$defs/number'", "'$dynamicRef':'#/$defs/integer'", "0.5"),
];

#[test]
fn no_keyword_of_any_draft_can_be_tightened_wherever_it_stands() {
    let old_draft = |number| format!("http://json-schema.org/draft-0{number}/schema#");
    let drafts = [old_draft(4), old_draft(6), old_draft(7), DRAFT_2019.to_owned(), DRAFT_2020.to_owned()];
    // The rules report differences in the first two places, and only decide in the last.
    let places = [("@", "@"), ("'properties':{'p':{@}}", "{'p':@}"), ("'anyOf':[Z,{@}]", "@")];
    for &(first, last, old, new, value) in KEYWORDS {
        for (draft, (place, holder)) in
            drafts[first..=last].iter().flat_map(|it| places.map(|place| (it, place)))
        {
            let [wide, narrow] = [old, new].map(|keywords| {
                let keywords = place.replace('@', keywords);
                parse(&expand(&format!(
                    "{{'$schema':'{draft}','$defs':{{'number':N,'integer':I}},{keywords}}}"
                )))
            });
            let (value, case) = (expand(&holder.replace('@', value)), format!("{new} in {place} of {draft}"));
            assert!(validate(&wide, &value).is_ok() && validate(&narrow, &value).is_err(), "{case}");
            for policy in [Policy::Strict, Policy::Lenient] {
                assert!(!compare(&narrow, &wide, policy).is_compatible(), "{case}");
                assert_eq!(compare(&narrow, &narrow, policy), Comparison::default(), "{case}");
            }
        }
    }
}

#[test]
fn long_names_and_control_characters_do_not_reach_messages() {
    let name = format!("\u{1b}[2J{}", "x".repeat(10_000));
    let reader = parse(&json!({"properties": {name: {"type": "string"}}}));
    let found = &compare(&reader, &parse(&json!({})), Policy::Strict).incompatibilities[0];
    for text in [&found.path, &found.reason] {
        assert!(text.len() < 500 && !text.contains('\u{1b}'), "{text}");
    }
}
