//! Canonical and normalized text.

use super::*;

const ORDER: &str = r#"
    /* licence */ syntax = 'proto3'; import public "google/protobuf/empty.proto"; package shop . v1;
    option java_package = "com.shop"; option go_package = "it's" "\a";
    import "google/protobuf/timestamp.proto";
    enum State { option allow_alias = true; NEW = 0; PAID = 0x2; OPEN = 1; DUE = 1 [deprecated = true]; reserved 7; }
    service Shop { rpc Get(Order) returns (stream Order.Line) {} option deprecated = true;
        rpc Put(stream Order) returns (google.protobuf.Empty) { option deprecated = true; } }
    message Order { // comment
        message Line {}
        oneof payer { string user = 9; int64 account = 8; }
        repeated Line lines = 4 [json_name = "items", deprecated = true];
        map<string,Line> by_name = 3; reserved "old"; reserved 20 to max, 5;
        optional google.protobuf.Timestamp at = 2 [json_name = "at"];;
        option deprecated = true; State state = 1;
    }"#;

#[test]
fn canonical_text_has_confluents_layout_and_keeps_order_and_names() {
    let expected = r#"syntax = "proto3";
package shop.v1;

import "google/protobuf/timestamp.proto";
import public "google/protobuf/empty.proto";

option java_package = "com.shop";
option go_package = "it\'s\a";

message Order {
  reserved "old";
  reserved 20 to max, 5;

  option deprecated = true;

  repeated Line lines = 4 [
    deprecated = true,
    json_name = "items"
  ];
  map<string, Line> by_name = 3;
  optional google.protobuf.Timestamp at = 2 [json_name = "at"];
  State state = 1;

  oneof payer {
    string user = 9;
    int64 account = 8;
  }

  message Line {}
}
enum State {
  reserved 7;
  option allow_alias = true;
  NEW = 0;
  PAID = 2;
  OPEN = 1;
  DUE = 1 [deprecated = true];
}

service Shop {
  option deprecated = true;

  rpc Get (Order) returns (stream Order.Line);
  rpc Put (stream Order) returns (google.protobuf.Empty) {
    option deprecated = true;
  };
}
"#;
    assert_eq!(parse(ORDER).canonical(), expected);
}

#[test]
fn normalized_text_is_sorted_and_qualified() {
    let expected = r#"syntax = "proto3";
package shop.v1;

import "google/protobuf/timestamp.proto";
import public "google/protobuf/empty.proto";

option go_package = "it\'s\a";
option java_package = "com.shop";

message Order {
  reserved 5;
  reserved 20 to max;
  reserved "old";

  option deprecated = true;

  .shop.v1.State state = 1;
  optional .google.protobuf.Timestamp at = 2;
  map<string, .shop.v1.Order.Line> by_name = 3;
  repeated .shop.v1.Order.Line lines = 4 [
    deprecated = true,
    json_name = "items"
  ];

  oneof payer {
    int64 account = 8;
    string user = 9;
  }

  message Line {}
}
enum State {
  reserved 7;
  option allow_alias = true;
  NEW = 0;
  DUE = 1 [deprecated = true];
  OPEN = 1;
  PAID = 2;
}

service Shop {
  option deprecated = true;

  rpc Get (.shop.v1.Order) returns (stream .shop.v1.Order.Line);
  rpc Put (stream .shop.v1.Order) returns (.google.protobuf.Empty) {
    option deprecated = true;
  };
}
"#;
    assert_eq!(parse(ORDER).normalized(), expected);
}

#[test]
fn proto2_keeps_groups_extensions_and_defaults_and_is_normalized_without_its_syntax() {
    let schema = parse(
        "syntax = 'proto2'; message A { enum E { Y = 2; X = 1; } extend A { optional E e = 100 [default = X]; }
        extensions 100 to 199; repeated group G = 2 { required int32 i = 3; }
        optional double d = 1 [default = 1.0, deprecated = true]; }",
    );
    let canonical = r#"syntax = "proto2";

message A {
  optional double d = 1 [
    deprecated = true,
    default = 1.0
  ];

  repeated group G = 2 {
    required int32 i = 3;
  }

  extensions 100 to 199;

  extend A {
    optional E e = 100 [default = X];
  }

  enum E {
    Y = 2;
    X = 1;
  }
}
"#;
    assert_eq!(schema.canonical(), canonical);
    let normalized = canonical
        .replace("syntax = \"proto2\";\n", "")
        .replace("deprecated = true,\n    default = 1.0", "default = 1,\n    deprecated = true")
        .replace("extend A {\n    optional E", "extend .A {\n    optional .A.E")
        .replace("Y = 2;\n    X = 1;", "X = 1;\n    Y = 2;");
    assert_eq!(schema.normalized(), normalized);
}

#[test]
fn normalization_keeps_the_order_of_messages_and_the_leading_zero_of_an_enum() {
    let normalized = parse(&proto2("message B {} message A {} enum E { Z = 0; N = -1; }")).normalized();
    assert!(normalized.ends_with("message B {}\nmessage A {}\nenum E {\n  Z = 0;\n  N = -1;\n}\n"));
}

/// Confluent's registry gives this text the GUID `3cef166b-fff8-aaba-5922-00dfc5647286`.
#[test]
fn an_empty_line_in_a_nested_message_has_that_messages_indentation() {
    let schema = parse("syntax = 'proto3'; message A { message B { int32 x = 1; enum E { Z = 0; } } }");
    let inner = "  message B {\n    int32 x = 1;\n  \n    enum E {\n      Z = 0;\n    }\n  }\n";
    assert_eq!(schema.canonical(), format!("syntax = \"proto3\";\n\nmessage A {{\n{inner}}}\n"));
}

#[test]
fn a_file_with_only_its_syntax_keeps_it() {
    assert_eq!(parse("syntax = 'proto2';").normalized(), "syntax = \"proto2\";\n");
}

#[test]
fn a_byte_order_mark_and_crlf_change_nothing() {
    assert_eq!(
        parse(&format!("\u{feff}{}", ORDER.replace('\n', "\r\n"))).canonical(),
        parse(ORDER).canonical()
    );
}

#[test]
fn all_spellings_of_a_declared_option_normalize_to_one() {
    let with =
        |options| parse(&proto3(&format!("import 'common.proto'; message M {{ int32 f = 1 [{options}]; }}")));
    let expected = "[(common.rule) = {\n    in: [\n      \"a\",\n      \"b\"\n    ],\n    level: HIGH,\n    \
        next: {\n      in: \"c\",\n      min: 16\n    }\n  }];";
    for options in [
        "(common.rule) = { next { min: 16, in: ['c'] } in: ['a', 'b'] level: HIGH }",
        "(.common.rule) = { in: 'a'; level: 1; in: '\\x62'; next: < in: 'c' min: 0x10 > }",
        "(common.rule).next.min = 020, (common.rule).in = 'a', (common.rule).level = HIGH, \
         (common.rule).next.in = 'c', (common.rule).in = 'b'",
    ] {
        let normalized = with(options).normalized();
        assert!(normalized.contains(expected), "{normalized}");
    }
}

#[test]
fn undeclared_options_and_repeated_enum_value_names_are_accepted() {
    let schema = parse(&proto3(
        "option (z.y).x = -1.5; option (a) = { c: [1] b: X }; option other = true;
        enum A { UNKNOWN = 0; } enum B { UNKNOWN = 0; }",
    ));
    assert!(
        schema
            .canonical()
            .contains("option (z.y).x = -1.5;\noption (a) = {\n  c: [\n    1\n  ],\n  b: X\n};")
    );
    let expected = "option (a) = {\n  b: X,\n  c: 1\n};\noption other = true;\noption (z.y).x = -1.5;";
    assert!(schema.normalized().contains(expected), "{}", schema.normalized());
    assert_eq!(parse(&schema.serialized().unwrap()).normalized(), schema.normalized());
}

#[test]
fn confluents_options_need_no_import_and_survive_a_descriptor() {
    let schema = parse(&proto3("message M { string s = 1 [(confluent.field_meta).tags = 'PII']; }"));
    let printed = parse(&schema.serialized().unwrap()).canonical();
    assert!(
        printed.contains("[(confluent.field_meta) = {\n    tags: [\n      \"PII\"\n    ]\n  }];"),
        "{printed}"
    );
}

#[test]
fn a_name_means_the_nearest_type_that_is_imported() {
    let imports = [
        Import { name: "hidden.proto", text: "package a.b; message T {}" },
        Import { name: "shown.proto", text: "package a; import 'hidden.proto'; message T {} message U {}" },
    ];
    let text =
        "package a.b; import 'shown.proto'; message M { message U {} optional T t = 1; optional U u = 2; }";
    let normalized = try_parse(text, &imports, Strictness::New).unwrap().normalized();
    assert!(normalized.contains(".a.T t") && normalized.contains(".a.b.M.U u"), "{normalized}");
}
