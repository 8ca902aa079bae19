//! Schemas and payloads that would take too much time, stack or memory.

use serde_json::{Map, Value, json};

use super::{DRAFT_2020, compare, parse, refusal, validate};
use crate::limits::DEPTH_MAX;
use crate::{Budget, BudgetExceeded, Policy};

/// A schema of definitions that each refer to the next, and end with `last`.
fn chain(length: usize, link: impl Fn(Value) -> Value, last: Value) -> Value {
    let reference = |at: usize| json!({"$ref": format!("#/$defs/{at}")});
    let links = (0..length).map(|at| link(reference(at + 1))).chain([last]);
    let definitions: Map<_, _> = links.enumerate().map(|(at, schema)| (at.to_string(), schema)).collect();
    json!({"$schema": DRAFT_2020, "$ref": "#/$defs/0", "$defs": definitions})
}

fn nested(depth: usize, wrap: impl Fn(Value) -> Value, inner: Value) -> Value {
    (0..depth).fold(inner, |value, _| wrap(value))
}

/// Case 27: references that expand to 2^60 subschemas are compared and validated within the budget.
#[test]
fn exponential_references_take_few_steps() {
    for keyword in ["allOf", "anyOf"] {
        let version = |last| parse(&chain(60, |next| json!({keyword: [next, next]}), json!({"type": last})));
        let (integer, number) = (version("integer"), version("number"));
        assert!(compare(&number, &integer, Policy::Strict).is_compatible());
        assert!(!compare(&integer, &number, Policy::Strict).is_compatible());
        assert_eq!(validate(&integer, &json!(1)), Ok(()));
        assert!(!validate(&integer, &json!(1.5)).unwrap_err().contains("too complex"));
    }
}

/// Case 27: work that cannot be shared ends with the budget.
#[test]
fn exponential_validation_exhausts_the_budget() {
    let link = |next| json!({"anyOf": [next, next], "unevaluatedProperties": false});
    let error = validate(&parse(&chain(60, link, json!(true))), &json!({"a": 1})).unwrap_err();
    assert!(error.starts_with("the payload is too complex: it needs more than the limit of"), "{error}");
}

/// Case 27: a comparison of all alternatives with each other ends with the budget. Reordering them does not need it.
#[test]
fn quadratic_comparison_exhausts_the_budget() {
    let union = |values: Vec<usize>| {
        parse(&json!({"oneOf": values.iter().map(|value| json!({"const": value})).collect::<Vec<_>>()}))
    };
    let writer = union((0..500).collect());
    let check = |values| union(values).can_read(&writer, Policy::Strict, &mut Budget::new(100_000));
    assert!(check((0..501).rev().collect()).unwrap().is_compatible());
    assert_eq!(check((500..1000).collect()), Err(BudgetExceeded(100_000)));
}

/// Case 27: long chains of references do not overflow the stack.
#[test]
fn long_chain_of_references_is_compared_and_refuses_payloads() {
    let link = |next| json!({"anyOf": [{"type": "null"}, next]});
    let version = |last| parse(&chain(2_000, link, json!({"type": last})));
    let (integer, number) = (version("integer"), version("number"));
    assert!(compare(&number, &integer, Policy::Strict).is_compatible());
    assert!(validate(&integer, &json!(1)).unwrap_err().contains("600 nested subschemas"));

    let version = |last| parse(&chain(2_000, |next| json!({"items": next}), json!({"type": last})));
    let found = compare(&version("integer"), &version("number"), Policy::Strict).incompatibilities;
    assert!(found[0].path.starts_with("#/.../items") && found[0].path.len() < 1_000);
}

/// Case 27: the deepest walk leaves enough stack to compile a keyword and a deeply nested pattern.
#[test]
fn deepest_walk_fits_the_stack() {
    let pattern = format!("{}a{}", "(b|".repeat(60), ")*".repeat(60));
    let last = json!({"maxLength": 0, "not": {"pattern": pattern}});
    let schema = chain(298, |next| json!({"anyOf": [false, next]}), last);
    let stored = super::parse_with(&schema, &[], crate::Strictness::Stored).unwrap();
    assert_eq!(validate(&stored, &json!("")).unwrap_err(), "the value matches the schema under not");
}

/// Case 27: the most deeply nested pattern that the engine accepts does not overflow the stack.
#[test]
fn deepest_pattern_fits_the_stack() {
    assert_eq!(validate(&parse(&json!({"pattern": format!("a{}", "*".repeat(240))})), &json!("a")), Ok(()));
}

/// Case 27: a schema that refers to itself without consuming the value ends.
#[test]
fn reference_cycle_on_one_value_ends() {
    assert_eq!(validate(&parse(&json!({"$ref": "#"})), &json!(1)), Ok(()));
    assert!(validate(&parse(&json!({"allOf": [{"$ref": "#"}, {"maximum": 0}]})), &json!(1)).is_err());
    let tracking = parse(&json!({"$schema": DRAFT_2020, "$ref": "#", "unevaluatedItems": false}));
    assert!(validate(&tracking, &json!([])).unwrap_err().contains("too complex"));
}

/// Case 27: nesting is accepted up to the limit, in schemas and in payloads.
#[test]
fn nesting_beyond_the_limit_is_refused() {
    let schema = |depth| nested(depth, |inner| json!({"items": inner}), json!(true));
    assert!(compare(&parse(&schema(DEPTH_MAX)), &parse(&schema(DEPTH_MAX)), Policy::Strict).is_compatible());
    assert!(refusal(&schema(DEPTH_MAX + 1)).contains("100 levels"));

    let list = parse(&json!({"oneOf": [{"type": "null"}, {"type": "array", "items": {"$ref": "#"}}]}));
    let payload = |depth| nested(depth, |inner| json!([inner]), json!(null));
    assert_eq!(validate(&list, &payload(DEPTH_MAX)), Ok(()));
    assert!(validate(&list, &payload(DEPTH_MAX + 1)).unwrap_err().contains("100 levels"));
}

/// Case 27: patterns that are too large, or that backtrack exponentially, are refused.
#[test]
fn costly_patterns_are_refused() {
    let schema = parse(&json!({"properties": {"a": {"pattern": "^(a|aa)+\\1(?=b)"}}}));
    let error = validate(&schema, &json!({"a": "a".repeat(60)})).unwrap_err();
    assert!(error.starts_with("field a: the pattern") && error.contains("backtracking"), "{error}");
    assert!(
        refusal(&json!({"pattern": "\\d".repeat(5_000)}))
            .contains("limit on the size of a schema's patterns")
    );
}

#[test]
fn too_many_subschemas_are_refused() {
    assert!(refusal(&json!({"allOf": vec![json!({}); 100_000]})).contains("limit of 100000 subschemas"));
}

#[test]
fn large_payload_of_an_ordinary_schema_fits_the_budget() {
    let item = json!({"oneOf": [{"type": "null"}, {"$ref": "#/$defs/digit"}]});
    let schema = parse(&json!({"items": item, "$defs": {"digit": {"type": "integer", "minimum": 0}}}));
    assert_eq!(validate(&schema, &json!(vec![1; 60_000])), Ok(()));
}

#[test]
fn long_union_of_constants_fits_the_budget() {
    let codes: Vec<_> = (0..1_000).map(|code| json!({"const": code, "title": "a country"})).collect();
    let schema = parse(&json!({"items": {"oneOf": codes}}));
    assert_eq!(validate(&schema, &json!(vec![999; 200])), Ok(()));
    assert_eq!(
        validate(&schema, &json!([1.0, 1_000])).unwrap_err(),
        "field [1]: the value matches no alternative of oneOf"
    );
}

#[test]
fn long_text_fits_the_budget_of_patterns_with_look_around_or_large_repetitions() {
    let patterns =
        [r"^(?!\s*$).+", r"^(?=.*\d).{8,}$", r"^((?!secret).)*$", r"(?<!\s)$", r"^[\p{L}\d ]{1,200000}$"];
    let schema = parse(&json!({"allOf": patterns.map(|pattern| json!({"pattern": pattern}))}));
    assert_eq!(validate(&schema, &json!(" Some text 1".repeat(10_000))), Ok(()));
    assert!(validate(&schema, &json!(" ".repeat(120_000))).unwrap_err().contains("does not match"));
    assert_eq!(validate(&parse(&json!({"pattern": ".{1,255}$"})), &json!("a".repeat(3_000))), Ok(()));
}

#[test]
fn long_union_of_tagged_objects_tries_only_the_alternative_with_the_tag() {
    let event = |at: usize| {
        let properties =
            json!({"a": {"const": 1}, "id": {"type": "integer"}, "type": {"const": format!("e{at}")}});
        json!({"allOf": [{"required": ["id"]}, {"properties": properties}]})
    };
    let schema = parse(&json!({"items": {"oneOf": (0..300).map(event).collect::<Vec<_>>()}}));
    let events = json!(vec![json!({"a": 1, "id": 7, "type": "e299"}); 300]).to_string();
    let mut budget = Budget::for_payload(events.len());
    assert_eq!(schema.validate(events.as_bytes(), &mut budget), Ok(()));
    assert!(budget.used() < 300 * 30, "{budget:?}");
    for (event, expected) in [
        (json!({"id": "7", "type": "e1"}), "field [0].id: expected integer, but found string"),
        (json!({"id": 7, "type": "e300"}), "field [0]: the value matches no alternative of oneOf"),
        (json!({"id": 7}), "field [0]: the value matches several alternatives of oneOf"),
    ] {
        assert_eq!(validate(&schema, &json!([event])).unwrap_err(), expected);
    }
}

#[test]
fn small_payload_may_try_every_subschema_of_a_large_schema() {
    let rule =
        |at: usize| json!({"if": {"properties": {"type": {"const": at}}}, "then": {"required": ["id"]}});
    let schema = parse(&json!({"allOf": (0..3_000).map(rule).collect::<Vec<_>>()}));
    assert_eq!(validate(&schema, &json!({"id": 1, "type": 7})), Ok(()));
}

#[test]
fn object_with_2000_properties_is_evolved_and_validated() {
    let version = |count: usize| {
        let property = json!({"oneOf": [{"type": "null"}, {"type": "string", "maxLength": 9}]});
        let properties: Map<_, _> = (0..count).map(|at| (format!("field{at}"), property.clone())).collect();
        parse(&json!({"properties": properties, "additionalProperties": false}))
    };
    let (old, new) = (version(2_000), version(2_001));
    assert!(compare(&new, &old, Policy::Strict).is_compatible());
    assert_eq!(compare(&old, &new, Policy::Strict).incompatibilities[0].path, "#/properties/field2000");
    assert_eq!(validate(&old, &(0..2_000).map(|at| (format!("field{at}"), "a")).collect()), Ok(()));
}

#[test]
fn text_or_references_beyond_the_limits_are_refused() {
    assert!(refusal(&json!({"title": "a".repeat(4 << 20)})).contains("limit of 4194304 bytes"));
    let error =
        super::parse_with(&json!({}), &vec![("a", json!({})); 1_001], crate::Strictness::New).unwrap_err();
    assert!(error.contains("limit of 1000 schemas"), "{error}");
}
