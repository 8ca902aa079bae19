//! Tests of the registry through its public interface, with a log in memory.

mod authorization;
mod compaction;
mod compatibility;
mod contexts;
mod deletion;
mod formats;
mod guids;
mod ids;
mod imports;
mod parameters;
mod references;
mod replay;
mod routes;
mod scale;
mod settings;

use std::cell::Cell;
use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::{
    Action, Counts, Environment, Losses, Operation, Outcome, Permissions, Record, Request, Response,
    SchemaCache, State, Writer,
};

/// The ACLs of a caller. Every action implies reading.
#[derive(Default)]
struct Acls {
    /// `None` allows every subject.
    subjects: Option<Vec<(Action, &'static str)>>,
    is_cluster_denied: bool,
    denials: Cell<usize>,
}

impl Acls {
    fn only(subjects: &[(Action, &'static str)]) -> Self {
        Self { subjects: Some(subjects.to_vec()), is_cluster_denied: true, denials: Cell::new(0) }
    }

    fn allows(&self, action: Action, subject: &str) -> bool {
        let allows = |&(granted, name): &(Action, &str)| {
            name == subject && (granted == action || action == Action::Read)
        };
        self.subjects.as_ref().is_none_or(|subjects| subjects.iter().any(allows))
    }
}

impl Permissions for Acls {
    fn authorize(&self, action: Action, subject: &str) -> bool {
        let is_allowed = self.allows(action, subject);
        self.denials.set(self.denials.get() + usize::from(!is_allowed));
        is_allowed
    }

    fn is_visible(&self, subject: &str) -> bool {
        self.allows(Action::Read, subject)
    }

    fn authorize_cluster(&self) -> bool {
        !self.is_cluster_denied
    }
}

/// A node, and the topic that it follows.
struct Registry {
    log: Vec<(i64, Record)>,
    next_offset: i64,
    state: State,
    cache: SchemaCache,
    writer: Writer,
    acls: Acls,
    stored_bytes_max: u64,
    has_release_4_node: bool,
}

impl Registry {
    fn new() -> Self {
        Self {
            log: Vec::new(),
            next_offset: 0,
            state: State::default(),
            cache: SchemaCache::new(1 << 20),
            writer: Writer::Local(Losses::default()),
            acls: Acls::default(),
            stored_bytes_max: u64::MAX,
            has_release_4_node: false,
        }
    }

    /// Appends a record, and returns whether it was not skipped.
    fn append(&mut self, record: Record) -> bool {
        let result = self.state.apply(self.next_offset, &record.key, record.value.as_deref());
        self.log.push((self.next_offset, record));
        self.next_offset += 1;
        result.is_ok()
    }

    /// Appends a record as another registry would.
    fn foreign(&mut self, key: &str, value: Option<&str>) -> bool {
        self.append(Record { key: key.to_owned().into(), value: value.map(|value| value.to_owned().into()) })
    }

    fn foreign_schema(&mut self, subject: &str, version: i32, id: i32, mut value: Value) -> bool {
        (value["subject"], value["version"], value["id"]) = (subject.into(), version.into(), id.into());
        self.foreign(&schema_key(subject, version), Some(&value.to_string()))
    }

    /// A node that loads the topic after compaction up to an offset.
    fn compacted_up_to(&self, end_offset: i64, keeps_tombstones: bool) -> Self {
        let cleaned = self.log.iter().filter(|(offset, _)| *offset < end_offset);
        let latest: BTreeMap<_, _> = cleaned.map(|(offset, record)| (&record.key, *offset)).collect();
        let mut node = Self { writer: self.writer.clone(), ..Self::new() };
        for (offset, record) in &self.log {
            if end_offset <= *offset
                || (latest[&record.key] == *offset && (keeps_tombstones || record.value.is_some()))
            {
                node.next_offset = *offset;
                node.append(record.clone());
            }
        }
        node.next_offset = self.next_offset;
        node
    }

    fn compacted(&self) -> Self {
        self.compacted_up_to(i64::MAX, false)
    }

    fn with_environment<T>(&self, run: impl FnOnce(&Environment<'_>) -> T) -> T {
        let check_size =
            |size| if size <= self.stored_bytes_max { Ok(()) } else { Err("The registry is full.".into()) };
        run(&Environment {
            state: &self.state,
            cache: &self.cache,
            permissions: &self.acls,
            writer: &self.writer,
            check_size: &check_size,
            has_release_4_node: self.has_release_4_node,
            cluster_id: "cluster",
            now_ms: 1_000,
        })
    }

    /// Executes a request such as `GET /subjects`, without appending its records.
    fn outcome(&self, line: &str, body: &str) -> Outcome {
        match operation(line, body) {
            Ok(operation) => self.with_environment(|environment| operation.execute(environment)),
            Err(response) => Outcome::Respond(response),
        }
    }

    fn at_once(&self, target: &str) -> Option<Value> {
        let operation = operation(&format!("GET {target}"), "").unwrap();
        self.with_environment(|environment| operation.respond_at_once(environment)).map(|found| parse(&found))
    }

    /// The body of the response. That of an error has its code.
    fn send(&mut self, line: &str, body: &Value) -> Value {
        match self.outcome(line, &body.to_string()) {
            Outcome::Respond(response) => parse(&response),
            Outcome::NeedsWriter => json!("needs the writer"),
            Outcome::Write { records, response, summary } => {
                assert!(!summary.is_empty() && !summary.contains('\n'));
                for record in records {
                    assert!(self.append(record), "the writer's record is skipped");
                }
                parse(&response)
            }
        }
    }

    fn get(&self, target: &str) -> Value {
        let Outcome::Respond(response) = self.outcome(&format!("GET {target}"), "") else {
            panic!("{target} writes")
        };
        parse(&response)
    }

    fn delete(&mut self, target: &str) -> Value {
        self.send(&format!("DELETE {target}"), &Value::Null)
    }

    /// Deletes softly, and then permanently.
    fn purge(&mut self, target: &str) {
        self.delete(target);
        assert_eq!(code(&self.delete(&format!("{target}?permanent=true"))), 200);
    }

    fn post(&mut self, subject: &str, body: &Value) -> Value {
        self.send(&format!("POST /subjects/{subject}/versions"), body)
    }

    /// Registers a schema, and returns its id.
    #[track_caller]
    fn register(&mut self, subject: &str, body: &Value) -> i64 {
        let response = self.post(subject, body);
        response["id"].as_i64().unwrap_or_else(|| panic!("{response}"))
    }

    fn lookup(&mut self, subject: &str, body: &Value) -> Value {
        self.send(&format!("POST /subjects/{subject}"), body)
    }

    #[track_caller]
    fn configure(&mut self, name: &str, config: &Value) {
        assert_eq!(self.send(&format!("PUT /config/{name}"), config), *config);
    }

    fn set_mode(&mut self, name: &str, mode: &str) -> u64 {
        code(&self.send(&format!("PUT /mode/{name}"), &json!({ "mode": mode })))
    }
}

fn operation(line: &str, body: &str) -> Result<Operation, Response> {
    let (method, target) = line.split_once(' ').unwrap();
    Operation::parse(&Request { method: method.into(), target: target.into(), body: body.to_owned().into() })
}

fn parse(response: &Response) -> Value {
    let body = serde_json::from_slice(&response.body)
        .unwrap_or_else(|_| json!(String::from_utf8_lossy(&response.body)));
    let status = u64::from(response.status);
    assert!(
        matches!((code(&body), status), (200, 204))
            || code(&body).to_string().starts_with(&status.to_string())
    );
    body
}

/// The error code, or 200.
fn code(body: &Value) -> u64 {
    body["error_code"].as_u64().unwrap_or(200)
}

#[track_caller]
fn assert_error(body: &Value, expected: u64, text: &str) {
    assert!(code(body) == expected && body["message"].as_str().unwrap().contains(text), "{body}");
}

/// The counts of a registry that has nothing but ids that were deleted permanently from the default context.
fn only_deleted_ids(count: u64) -> Counts {
    Counts { stored_bytes: 129 * count, ..Counts::default() }
}

fn schema_key(subject: &str, version: i32) -> String {
    format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":{version},"magic":1}}"#)
}

fn avro(text: &str) -> Value {
    json!({ "schema": text })
}

fn record(name: &str, fields: &str) -> Value {
    avro(&format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#))
}

/// One of many different schemas that are compatible with each other.
fn numbered(number: usize) -> Value {
    record("R", &format!(r#"{{"name":"f{number}","type":"int","default":0}}"#))
}

/// A body with more members.
fn with(mut body: Value, members: &Value) -> Value {
    body.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    body
}

/// A record with a field for each reference. A reference's subject is also the name of its type.
fn referring(name: &str, targets: &[(&str, i32)]) -> Value {
    let type_of = |subject: &str| subject.rsplit(':').next().unwrap().to_owned();
    let field = |(at, (subject, _)): (usize, &(&str, i32))| {
        json!({ "name": format!("f{at}"), "type": type_of(subject) }).to_string()
    };
    let fields: Vec<_> = targets.iter().enumerate().map(field).collect();
    let reference = |(subject, version): &(&str, i32)| json!({ "name": type_of(subject), "subject": subject, "version": version });
    with(
        record(name, &fields.join(",")),
        &json!({ "references": targets.iter().map(reference).collect::<Vec<_>>() }),
    )
}
