//! Tests of the file format.

use chronik_admin::{Declared, LineError};

fn parse(text: &str) -> Result<Declared, Vec<LineError>> {
    super::file::parse(text, &|_| Ok("secret".into()))
}

#[test]
fn scalars_keep_their_text_in_all_documents() {
    let declared = parse(
        "---\ntopics: [{name: no}, {name: 1e3}]\n---\n---\ntopics:\n- name: 010\n- name: 'null'\nacls:\n",
    )
    .unwrap();
    let names: Vec<_> = declared.topics.iter().map(|(name, it)| (name.as_str(), it.line)).collect();
    assert_eq!(names, [("010", 6), ("1e3", 2), ("no", 2), ("null", 7)]);
}

#[test]
fn configs_accept_units_lists_nesting_and_merge_keys() {
    let text = "x-base: &base {retention.ms: 1d, flush.ms: ~}\ntopics:\n- name: a\n  replication_factor: 2\n  config:\n    \
        retention.ms: 2s\n    <<: *base\n    cleanup.policy: [compact, delete]\n    segment: {bytes: 1MiB}\n";
    let topic = parse(text).unwrap().topics.remove("a").unwrap().value;
    let values: Vec<_> = topic.configs.values().map(|it| it.value.as_deref()).collect();
    assert_eq!(values, [Some("compact,delete"), None, Some("2000"), Some("1048576")]);
    assert_eq!(topic.replicas.unwrap().value, 2);
}

#[test]
fn errors_name_the_line_and_no_password() {
    for (text, line, part) in [
        ("# nothing\n", 1, "empty"),
        ("hunter2", 1, "key: value"),
        ("topics: []\ntopics: []", 2, "duplicate key"),
        ("topics: []\ngroups: []", 2, "unknown key 'groups'"),
        ("topics: []\n\0users: 1", 2, "NUL"),
        ("topics:\n  name: a", 1, "a list"),
        ("topics:\n- name: a\n   partitions: 1", 3, "invalid YAML"),
        ("topics:\n- name: a\n  partitions: 1e3", 3, "integer"),
        ("topics:\n- name: a\n  partitions:\n\n- name: b", 3, "missing"),
        ("topics:\n- name: a\n  partition: 1", 3, "unknown key"),
        ("topics:\n- name: a\n  replicas: 1\n  replicationFactor: 2", 4, "duplicate key"),
        ("topics:\n- name: a\n---\ntopics:\n- name: a", 5, "line 2"),
        ("topics:\n- name: a\n  config:\n    retention.ms:", 4, "no value"),
        ("topics:\n- name: a\n  config:\n    retention: 1d\n    retention.ms: 2d", 5, "line 4"),
        ("topics:\n- name: !env a", 2, "tags"),
        ("topics: &a [*a]", 1, "itself"),
        ("users:\n- name: a\n  password: hunter2", 3, "passwordFile"),
        ("users:\n- {name: a, password:hunter2}", 2, "unknown key"),
        ("users:\n- {name: a, hunter2}", 2, "unknown key"),
        ("users:\n- name: a", 2, "either"),
        ("users:\n- {name: a, passwordEnv: A, mechanisms: []}", 2, "empty"),
        ("acls:\n- principal: a\n  topic: t", 2, "operations"),
        ("acls:\n- principal: a\n  topic: *\n", 3, "quote"),
        ("acls:\n- principal: a\n  operations: write\n  group: g", 4, "does not apply"),
        ("acls:\n- principal: a\n  operations: all\n  cluster: no", 4, "false or true"),
        ("acls:\n- principal: a\n  operations: all\n  host: ::ffff:10.0.0.0/104", 4, "IPv4"),
        ("quotas:\n- user: a\n  produce: 10Mb", 3, "may mean bits"),
        ("quotas:\n- user:\n  produce: 1MB", 2, "missing"),
        ("quotas:\n- {ip: '::1', connections: 1}\n- {ip: '0::1', connections: 2}", 3, "line 2"),
    ] {
        let errors = parse(text).expect_err(text);
        let [error] = errors.as_slice() else { panic!("{text}: {errors:?}") };
        assert!(error.line == line && error.message.contains(part), "{text}: {error:?}");
        assert!(!error.message.contains("hunter2"), "{error:?}");
    }
}

#[test]
fn nesting_and_aliases_are_bounded() {
    parse(&"- ".repeat(10_000)).unwrap_err();
    let wide = format!("x-a: &a {}\nx-b: [{}]", "a".repeat(100_000), "*a, ".repeat(1_000));
    let deep: Vec<_> = (1..99).map(|level| format!("x-{level}: &a{level} [*a{}]", level - 1)).collect();
    for text in [wide, format!("x-0: &a0 a\n{}", deep.join("\n"))] {
        assert!(parse(&text).unwrap_err()[0].message.contains("aliases"));
    }
}
