//! Compares every message version with the bytes and JSON that Apache Kafka 4.4.0 produces.
//!
//! `tests/golden/generate` generates the golden file. The file's header describes the kinds of lines.

mod support;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::Value;
use support::{Decoded, Golden, MessageType, golden, message_types};

/// Checks one golden line, and describes the mismatch if there is one.
fn check(message_type: &MessageType, line: &Golden) -> Result<(), String> {
    let version = line.version;
    let decode = || {
        let bytes = line.bytes.as_ref().ok_or("a line without bytes")?;
        (message_type.decode)(&mut chronik_protocol::wire::Reader::new(bytes), version)
            .map_err(|error| format!("decode: {error}"))
    };
    let json = || serde_json::from_str::<Value>(line.json).map_err(|error| format!("golden JSON: {error}"));
    let same_bytes = |what: &str, message: &dyn Decoded| match (message.encode(version), &line.bytes) {
        (Ok(ours), Some(golden)) if ours == *golden => Ok(()),
        (Err(_), None) => Ok(()),
        (ours, golden) => Err(format!("{what}: Chronik writes {ours:02x?}, Kafka writes {golden:02x?}")),
    };
    let same_json = |message: &dyn Decoded, version: i16| {
        let ours = message.to_json(version).map_err(|error| format!("to_json: {error}"))?;
        let golden = json()?;
        if ours == golden { Ok(()) } else { Err(format!("Chronik: {ours}, Kafka: {golden}")) }
    };
    match line.kind {
        "default" => same_bytes("default", &*(message_type.default)()),
        "low" | "high" | "random" => {
            let decoded = decode()?;
            same_json(&*decoded, version)?;
            same_bytes("decoded", &*decoded)?;
            let built =
                (message_type.from_json)(&json()?, version).map_err(|error| format!("from_json: {error}"))?;
            same_bytes("from JSON", &*built)?;
            let (decoded, built) = (decoded.debug(), built.debug());
            if decoded == built { Ok(()) } else { Err(format!("bytes give {decoded}, JSON gives {built}")) }
        }
        "unknown-tag" => same_json(&*decode()?, version),
        "as-last" => same_json(&*decode()?, message_type.max_version),
        "of-last" => {
            let built = (message_type.from_json)(&json()?, message_type.max_version)
                .map_err(|error| format!("from_json: {error}"))?;
            same_bytes("from the last version", &*built)
        }
        other => Err(format!("unknown kind {other}")),
    }
}

#[test]
fn every_message_matches_kafka() {
    let message_types: BTreeMap<_, _> =
        message_types().into_iter().map(|message_type| (message_type.name, message_type)).collect();
    let mut failures = Vec::new();
    let mut line_count = 0_usize;
    for line in golden() {
        line_count += 1;
        let outcome = match message_types.get(line.message) {
            Some(message_type) => check(message_type, &line),
            None => Err("no such message is generated".to_owned()),
        };
        if let Err(what) = outcome {
            failures.push(format!("{} v{} {}: {what}", line.message, line.version, line.kind));
        }
    }
    assert!(line_count > 3_000, "the golden file has only {line_count} lines");
    let count = failures.len();
    failures.truncate(10);
    assert!(failures.is_empty(), "{count} of {line_count} lines differ; the first:\n{}", failures.join("\n"));
}

#[test]
fn every_message_and_version_is_in_the_golden_file() {
    // Kafka does not have Chronik's own APIs.
    let own_apis = (32_000..i16::MAX).map_while(chronik_protocol::api::ApiKey::from_key);
    let is_own = |name: &str| own_apis.clone().any(|own| name.starts_with(own.name()));
    let generated: BTreeSet<_> = message_types()
        .iter()
        .filter(|message_type| !is_own(message_type.name))
        .flat_map(|message_type| {
            (message_type.min_version..=message_type.max_version).map(|version| (message_type.name, version))
        })
        .collect();
    for kind in ["default", "low", "high", "random"] {
        let covered: BTreeSet<_> =
            golden().filter(|line| line.kind == kind).map(|line| (line.message, line.version)).collect();
        let missing: Vec<_> = generated.difference(&covered).collect();
        let extra: Vec<_> = covered.difference(&generated).collect();
        assert!(missing.is_empty() && extra.is_empty(), "{kind}: missing {missing:?}, extra {extra:?}");
    }
}

#[test]
fn struct_with_a_suffix_keeps_kafkas_name_and_adds_versions() {
    let all = message_types();
    let suffixed: Vec<_> = all.iter().filter(|one| one.name != one.kafka_name).collect();
    assert!(!suffixed.is_empty());
    for newer in suffixed {
        assert_eq!(newer.name, format!("{}V{}", newer.kafka_name, newer.max_version));
        let released = all.iter().find(|one| one.name == newer.kafka_name).expect("a released struct");
        assert_eq!(released.min_version, newer.min_version, "{}", newer.name);
        assert!(released.max_version < newer.max_version, "{}", newer.name);
    }
}

#[test]
fn byte_fields_are_slices_of_the_frame() {
    let frame = Bytes::from_static(b"\x00\x00\x00\x03abc");
    let mut reader = chronik_protocol::wire::Reader::new(&frame);
    let bytes = reader.bytes(false).expect("three bytes");
    assert_eq!(bytes.as_ptr(), frame[4..].as_ptr(), "the bytes were copied");
}
