//! Parsing and printing.

use super::*;
use crate::Import;

fn with_imports(text: &str, imports: &[&str]) -> Result<AvroSchema, String> {
    let texts: Vec<_> = imports.iter().map(|text| json(text)).collect();
    let imports: Vec<_> = texts.iter().map(|text| Import { name: "ref", text }).collect();
    AvroSchema::parse(&json(text), &imports, Strictness::New).map_err(|error| error.0)
}

/// Case 19.
#[test]
fn spelling_does_not_change_the_canonical_text_but_documentation_does() {
    assert_eq!(parse("\u{feff}// a\r\n{ 'type': /* ' */ 'string' }\r\n").canonical(), json("'string'"));
    let fixed = |doc| parse(&format!("{{'size':1,'doc':'{doc}','name':'n.F','type':'fixed'}}")).canonical();
    assert_eq!(fixed("//"), json("{'type':'fixed','name':'F','namespace':'n','doc':'//','size':1}"));
    assert_ne!(fixed("a"), fixed("b"));
}

#[test]
fn numbers_and_escapes_are_printed_as_in_java() {
    assert_eq!(
        parse(r"{'type':'int','x':[1.50,1e2,1e7,0.0001,5e-324,-0,12345678901234567890,'\u001f\u00e9\/']}")
            .canonical(),
        json(r"{'type':'int','x':[1.5,100.0,1.0E7,1.0E-4,4.9E-324,0,12345678901234567890,'\u001Fé/']}")
    );
}

#[test]
fn normalization_sorts_properties_and_aliases() {
    let schema = parse(
        "{'type':'record','name':'n.R','doc':'','z':1,'a':{'y':1,'x':2},'aliases':['n.B','m.C','A'],'fields':[
        {'name':'f','type':'double','default':1,'aliases':['y','x'],'q':1,'p':2},{'name':'e','type':['null','n.R']}]}",
    );
    let expected = "{'type':'record','name':'R','namespace':'n','fields':[{'name':'f','type':'double','default':1.0,\
        'aliases':['x','y'],'p':2,'q':1},{'name':'e','type':['null','R']}],'a':{'x':2,'y':1},'z':1,\
        'aliases':['m.C','A','B']}";
    assert_eq!(schema.normalized(), json(expected));
    assert_eq!(parse(expected).canonical(), json(expected));
    assert_eq!(schema.record_name().unwrap(), "n.R");
}

#[test]
fn referenced_types_are_printed_by_name() {
    let shared = "{'type':'enum','name':'n.E','symbols':['X']}";
    let first = record("n.A", &format!("{{'name':'e','type':{shared}}}"));
    let second = record("m.B", &format!("{{'name':'e','type':{shared}}},{{'name':'a','type':'n.A'}}"));
    let schema = with_imports(&format!("[{first},'m.B','n.E']"), &[&first, &second]).unwrap();
    assert_eq!(schema.canonical(), json("['n.A','m.B','n.E']"));
    assert_eq!(decode(&schema, &[2, 0, 0]).unwrap(), json("{'e':'X','a':{'e':'X'}}"));
    assert_eq!(with_imports("'n.A'", &[&first]).unwrap().record_name().unwrap(), "n.A");
    assert_fails(with_imports("'m.B'", &[&second]), "the reference 'ref' is invalid: at /fields/1/type");
    assert_fails(with_imports(&shared.replace('X', "Y"), &[&first]), "'n.E' has two different definitions");
}

#[test]
fn a_definition_after_its_use_moves_to_the_use() {
    let fixed = "{'type':'fixed','name':'F','size':1}";
    let fields = |a, b| record("R", &format!("{{'name':'a','type':{a}}},{{'name':'b','type':{b}}}"));
    assert_eq!(parse(&fields("'F'", fixed)).canonical(), json(&fields(fixed, "'F'")));
}

#[test]
fn errors_name_the_position_and_the_cause() {
    let field = |rest: &str| record("R", &format!("{{'name':'a','type':'int'}},{{'name':'b',{rest}}}"));
    for (text, expected) in [
        ("{'type':\n}".to_owned(), "line 2 column 1"),
        ("'int' /*".to_owned(), "not valid JSON"),
        ("7".to_owned(), "at /: a type must be a string, an object or an array, not the number 7"),
        (
            field("'type':['null','strin']"),
            "at /fields/1/type/1 (field 'b'): the type 'strin' is not defined",
        ),
        (field("'type':'int','default':1.0"), "at /fields/1/default (field 'b'): invalid default"),
        (field("'type':'int','default':null"), "use a union with 'null'"),
        (field("'type':'R','default':{'b':{}}"), "invalid default"),
        (field("'type':{'type':'array'}"), "the attribute 'items' is missing"),
        (field("'type':['int',{'type':'int','x':1}]"), "the union has the type 'int' twice"),
        (field("'type':'array','items':'int'"), "put its attributes into an object of their own"),
        ("{'type':'object'}".to_owned(), "set schemaType to JSON"),
        (field("'type':[[]]"), "cannot contain a union"),
        (field("'type':'int','order':'up'"), "'order' must be"),
        (field("'type':'int','name':'a'"), "two fields with this name"),
        (field(&format!("'type':{}", record("R", ""))), "two different definitions"),
        (record("int", ""), "belongs to a primitive type"),
        (record("a-b.R", ""), "the namespace 'a-b' is invalid"),
        ("{'type':'fixed','name':'F','size':-1}".to_owned(), "at /size: 'size' must be an integer"),
        ("{'type':'enum','name':'E','symbols':['A','A']}".to_owned(), "at /symbols/1"),
    ] {
        assert_fails(try_parse(&text, Strictness::New), expected);
    }
}

/// Case 16.
#[test]
fn a_stored_schema_with_an_invalid_name_and_default_is_printed_decoded_and_evolved() {
    let text = record("1-R", "{'name':'a b','type':'int','default':null}");
    assert_fails(try_parse(&text, Strictness::New), "the name '1-R' is invalid");
    let stored = try_parse(&text, Strictness::Stored).unwrap();
    assert_eq!(stored.canonical(), json(&text));
    assert_eq!(decode(&stored, &[2]).unwrap(), json("{'a b':1}"));
    assert_fails(encode(&stored, "{}"), "field 'a b': it is missing, and its default is invalid");
    let next = parse(&record("R", "{'name':'c','type':'int','default':1}"));
    let old = try_parse(&text.replace("1-R", "a-b.R"), Strictness::Stored).unwrap();
    assert!(compare(&next, &old).is_compatible() && compare(&old, &next).is_compatible());
}

/// Case 27.
#[test]
fn schemas_beyond_the_limits_are_refused() {
    let nested = |depth| "{'type':'array','items':".repeat(depth) + "'int'" + &"}".repeat(depth);
    assert_eq!(parse(&nested(100)).canonical(), json(&nested(100)));
    assert_fails(try_parse(&nested(101), Strictness::Stored), "100 levels");
    assert_fails(try_parse(&" ".repeat(4_194_305), Strictness::Stored), "4194304 bytes");
    assert_fails(try_parse(&record(&"a".repeat(1_025), ""), Strictness::Stored), "1024 bytes");
    assert_fails(with_imports("'int'", &["'int'"; 1_001]), "1000 schemas");
    let links = chain(2_000, "", "{'name':'a','type':'PREVIOUS'}");
    let forward = record("T", &format!("{{'name':'a','type':'R2000'}},{{'name':'b','type':{links}}}"));
    assert_fails(try_parse(&forward, Strictness::Stored), "define types before their use");
}
