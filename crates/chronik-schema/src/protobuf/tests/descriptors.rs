//! File descriptors in base64, and the message indexes of each serializer.

use super::*;

/// As Confluent's serializer for Java registers `map<string, int32> tags = 1; message A {} message B {}`.
const JAVA_TEXT: &str = "syntax = \"proto3\";
package p;

message M {
  repeated .p.M.TagsEntry tags = 1;

  message TagsEntry {
    option map_entry = true;
\x20\x20
    string key = 1;
    int32 value = 2;
  }
  message A {
    string a = 1;
  }
  message B {
    int32 b = 1;
  }
}
";
const MAP_TEXT: &str =
    "message M { map<string, int32> tags = 1; message A { string a = 1; } message B { int32 b = 1; } }";

/// The descriptor that `protoc` writes for a text.
fn compiled(text: &str) -> String {
    struct Source<'a>(&'a str);
    impl protox::file::FileResolver for Source<'_> {
        fn open_file(&self, name: &str) -> Result<protox::file::File, protox::Error> {
            protox::file::File::from_source(name, self.0)
        }
    }
    let mut resolver = protox::file::ChainFileResolver::new();
    resolver.add(protox::file::GoogleFileResolver::new());
    resolver.add(Source(text.to_owned().leak()));
    let mut compiler = protox::Compiler::with_file_resolver(resolver);
    serialize(&compiler.open_file("shop/order.proto").unwrap().file_descriptor_set().file[0])
}

fn nested_names(schema: &Schema) -> Vec<String> {
    descriptor(schema).message_type[0].nested_type.iter().map(|nested| nested.name().to_owned()).collect()
}

/// Case 20: a lookup with a descriptor finds the text.
#[test]
fn a_text_and_its_descriptor_have_the_same_normalized_text() {
    for text in [
        proto3(MAP_TEXT),
        proto3(
            "import 'google/protobuf/any.proto'; option java_package = 'x'; option go_package = 'y';
            message M { optional int32 user_id = 2; oneof o { google.protobuf.Any a = 1; } M m = 3; reserved 5, 4; }",
        ),
        proto2("message M { optional group G = 1 { optional float f = 1 [default = 1.50]; } message N {} }"),
    ] {
        let (written, registered) = (parse(&text), parse(&compiled(&text)));
        assert_ne!(registered.canonical(), written.canonical());
        assert_eq!(registered.normalized(), written.normalized());
    }
}

/// Case 21: the registry can tell that it must respond with a descriptor.
#[test]
fn a_descriptor_is_recognized_and_printed_as_text() {
    let text = proto3("message M { optional M next_one = 1; map<int32, M> m = 2; }");
    let serialized = compiled(&text);
    assert!(Schema::is_serialized(&serialized) && Schema::is_serialized(&format!("{serialized}\r\n")));
    assert!(!Schema::is_serialized(&text) && !Schema::is_serialized("// abcd") && !Schema::is_serialized(""));
    assert_eq!(
        parse(&serialized).canonical(),
        "syntax = \"proto3\";\npackage p;\n\nmessage M {\n  optional .p.M next_one = 1;\n  map<int32, .p.M> m = 2;\n}\n"
    );
    assert_eq!(parse(&compiled("package p; message M {}")).canonical(), "package p;\n\nmessage M {}\n");
}

/// Case 22.
#[test]
fn a_descriptor_keeps_references_options_maps_and_message_order() {
    let schema = parse(&proto3(
        "import 'google/type/date.proto'; import public 'common.proto'; option java_package = 'x';
        message Z { map<string, common.Money> m = 2; google.type.Date d = 1 [(common.weight) = -1]; } message A {}",
    ));
    let file = descriptor(&schema);
    assert_eq!(file.dependency, ["google/type/date.proto", "common.proto"]);
    assert_eq!((&file.public_dependency[..], file.options.unwrap().java_package()), (&[1][..], "x"));
    let [first, second] = &file.message_type[..] else { panic!("{:?}", file.message_type) };
    assert_eq!((first.name(), second.name()), ("Z", "A"));
    assert_eq!(
        (first.field[0].type_name(), first.field[1].type_name()),
        (".p.Z.MEntry", ".google.type.Date")
    );
    let entry = &first.nested_type[0];
    assert!(entry.options.as_ref().unwrap().map_entry());
    assert_eq!(entry.field[1].type_name(), ".common.Money");
    assert!(parse(&schema.serialized().unwrap()).canonical().contains("d = 1 [(common.weight) = -1];"));
}

/// Case 22: message indexes count map entries, and Java's deserializer counts them in the text.
#[test]
fn a_map_entry_before_a_nested_message_keeps_its_position() {
    for text in [JAVA_TEXT, &compiled(&proto3(MAP_TEXT))] {
        let schema = parse(text);
        assert_eq!(schema.canonical(), JAVA_TEXT);
        assert_eq!(nested_names(&schema), ["TagsEntry", "A", "B"]);
        assert_eq!(record_name(&schema, &[0, 1]).unwrap(), "p.M.A");
        assert_eq!(schema.encode(1, Some("B"), "{}").unwrap(), framed(&[0, 2], &[]));
        assert_eq!(decode(&schema, b"\x0a\x05\x0a\x01k\x10\x07").unwrap(), "{'tags':{'k':7}}");
    }
}

#[test]
fn a_map_and_its_written_entry_are_the_same_type() {
    let map = parse(&proto3(MAP_TEXT));
    assert_eq!(nested_names(&map), ["A", "B", "TagsEntry"]);
    // Java's dynamic messages do not capitalize the entry's name.
    for written in [parse(JAVA_TEXT), parse(&JAVA_TEXT.replace("TagsEntry", "tagsEntry"))] {
        assert_eq!(written.normalized(), map.normalized());
        assert!(compare(&written, &map).is_compatible() && compare(&map, &written).is_compatible());
    }
}

#[test]
fn a_message_that_only_claims_to_be_a_map_entry_is_an_ordinary_one() {
    let schema = parse(&JAVA_TEXT.replace("int32 value", "int32 count"));
    assert!(schema.canonical().contains("option map_entry = true;"));
    assert!(descriptor(&schema).message_type[0].nested_type[0].options.is_none());
    assert_eq!(decode(&schema, b"\x0a\x02\x10\x07").unwrap(), "{'tags':[{'key':'','count':7}]}");
}

#[test]
fn indexes_are_understood_whether_or_not_the_serializer_counts_map_entries() {
    for schema in [parse(JAVA_TEXT), parse(&proto3(MAP_TEXT))] {
        for first in [0, 1] {
            assert_eq!(decode_framed(&schema, &framed(&[0, first], b"\x0a\x01x")).unwrap(), r#"{"a":"x"}"#);
            assert_eq!(decode_framed(&schema, &framed(&[0, first + 1], b"\x08\x01")).unwrap(), r#"{"b":1}"#);
        }
        assert_fails(decode_framed(&schema, &framed(&[0, 3], &[])), "no message with the indexes [0, 3]");
    }
}

#[test]
fn a_file_that_only_exports_another_has_its_messages() {
    let schema = parse("syntax = 'proto3'; import public 'common.proto';");
    assert_eq!(record_name(&schema, &[1]).unwrap(), "common.Rule");
    assert_eq!(decode(&schema, &encode(&schema, "{'cents':5}").unwrap()).unwrap(), "{'cents':5}");
    assert_fails(encode(&parse("import 'common.proto';"), "{}"), "defines no message");
}

#[test]
fn an_invalid_descriptor_is_refused() {
    let valid = descriptor(&parse(&proto3("message M { int32 f = 1; }")));
    let refusal = |change: fn(&mut FileDescriptorProto)| {
        let mut file = valid.clone();
        change(&mut file);
        try_new(&serialize(&file))
    };
    assert_fails(refusal(|file| file.syntax = Some("editions".into())), "editions are not supported");
    assert_fails(refusal(|file| file.message_type[0].name = Some("A {} message B".into())), "is invalid");
    assert_fails(
        refusal(|file| file.message_type[0].field[0].oneof_index = Some(3)),
        "oneof that does not exist",
    );
    assert_fails(refusal(|file| file.message_type[0].field[0].number = Some(-1)), "must be between 1 and");
    assert_fails(try_new(&serialize(&valid)[..20]), "neither Protobuf source nor a file descriptor");
}
