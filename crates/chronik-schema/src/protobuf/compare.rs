//! Confluent's compatibility rules. Messages are matched by name, and fields by number.

use std::collections::{BTreeMap, BTreeSet};

use super::ProtobufSchema;
use super::descriptor::{Label, Type};
use super::types::{FieldType, MessageType};
use super::wire::is_numeric;
use crate::comparison::{Comparison, Difference};
use crate::limits::{Budget, BudgetExceeded};

const NEW_NUMBER: &str = "keep the field as it was, and add a field with a new number";

pub(super) fn can_read(
    reader: &ProtobufSchema,
    writer: &ProtobufSchema,
    budget: &mut Budget,
) -> Result<Comparison, BudgetExceeded> {
    let mut comparer = Comparer {
        reader,
        writer,
        comparison: Comparison::default(),
        pending: Vec::new(),
        seen: BTreeSet::new(),
    };
    if reader.file.package != writer.file.package {
        let (new, old) = (&reader.file.package, &writer.file.package);
        comparer.comparison.reject(Difference {
            kind: "PACKAGE_CHANGED",
            path: "#/".to_owned(),
            reason: format!(
                "the package is {new:?} in the reader's schema, but {old:?} in the writer's schema"
            ),
            remedy: "keep the package, or use another subject".to_owned(),
        });
    }
    let readers = reader.types.messages.iter().filter(|message| !message.is_imported);
    let readers: BTreeMap<_, _> = readers.map(|message| (message.local_name(), message)).collect();
    budget.spend((readers.len() + writer.types.messages.len()) as u64)?;
    for old in writer.types.messages.iter().filter(|message| !message.is_imported && !message.is_map_entry) {
        match readers.get(old.local_name()) {
            Some(new) => comparer.enqueue(new, old),
            None if old.is_group => {}
            None => comparer.reject(
                "MESSAGE_REMOVED",
                old,
                None,
                "keep the message, even if it is unused",
                || {
                    format!(
                        "the message `{}` of the writer's schema is missing in the reader's schema",
                        old.name
                    )
                },
            ),
        }
    }
    let mut next = 0;
    while let Some(&(new, old)) = comparer.pending.get(next) {
        budget.spend((1 + new.fields.len() + old.fields.len()) as u64)?;
        comparer.fields(new, old);
        comparer.oneofs(new, old);
        next += 1;
    }
    Ok(comparer.comparison)
}

/// `new` is always the reader's side, and `old` the writer's.
struct Comparer<'a> {
    reader: &'a ProtobufSchema,
    writer: &'a ProtobufSchema,
    comparison: Comparison,
    pending: Vec<(&'a MessageType, &'a MessageType)>,
    seen: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> Comparer<'a> {
    fn enqueue(&mut self, new: &'a MessageType, old: &'a MessageType) {
        if self.seen.insert((&new.name, &old.name)) {
            self.pending.push((new, old));
        }
    }

    fn reject(
        &mut self,
        kind: &'static str,
        message: &MessageType,
        place: Option<&dyn ToString>,
        remedy: &str,
        reason: impl FnOnce() -> String,
    ) {
        if self.comparison.incompatibilities.len() < Comparison::FINDINGS_MAX {
            let path = path(message, place);
            self.comparison.reject(Difference { kind, path, reason: reason(), remedy: remedy.to_owned() });
        }
    }

    fn fields(&mut self, new: &'a MessageType, old: &'a MessageType) {
        for was in own_fields(old) {
            match own_field(new, was.number) {
                Some(field) => self.field(old, field, was),
                None if was.label == Label::Required => {
                    self.reject("REQUIRED_FIELD_REMOVED", old, Some(&was.number), "keep the field", || {
                        let field = describe(old, was);
                        format!(
                            "the required {field} of the writer's schema is missing in the reader's schema"
                        )
                    });
                }
                None => {}
            }
        }
        for field in own_fields(new).filter(|field| field.label == Label::Required) {
            if own_field(old, field.number).is_none() {
                self.reject(
                    "REQUIRED_FIELD_ADDED",
                    old,
                    Some(&field.number),
                    "make the field optional",
                    || {
                        let field = describe(new, field);
                        format!(
                            "the required {field} of the reader's schema is missing in the writer's schema"
                        )
                    },
                );
            }
        }
    }

    fn field(&mut self, message: &MessageType, new: &'a FieldType, old: &'a FieldType) {
        let (readers, writers) = (&self.reader.types, &self.writer.types);
        let change = match (readers.map_of(new), writers.map_of(old)) {
            (Some([key, value]), Some([old_key, old_value])) => {
                self.type_change(key, old_key).or_else(|| self.type_change(value, old_value))
            }
            (None, None) => self.type_change(new, old),
            _ => Some("FIELD_KIND_CHANGED"),
        };
        let differs = |now: &str, was: &str| {
            let field = describe(message, new);
            format!("the {field} is `{now}` in the reader's schema, but `{was}` in the writer's schema")
        };
        let labels = || differs(label(new), label(old));
        if let Some(kind) = change {
            let types = || differs(&readers.describe(new), &writers.describe(old));
            self.reject(kind, message, Some(&new.number), NEW_NUMBER, types);
        } else if new.label != old.label && is_numeric(new.kind) {
            self.reject("FIELD_NUMERIC_LABEL_CHANGED", message, Some(&new.number), NEW_NUMBER, labels);
        } else if new.label != old.label
            && new.label == Label::Required
            && self.comparison.warnings.len() < Comparison::FINDINGS_MAX
        {
            self.comparison.warn(Difference {
                kind: "FIELD_BECAME_REQUIRED",
                path: path(message, Some(&new.number)),
                reason: labels(),
                remedy: "keep the field's label, unless all records have the field".to_owned(),
            });
        }
    }

    fn type_change(&mut self, new: &'a FieldType, old: &'a FieldType) -> Option<&'static str> {
        let is_message = |field: &FieldType| matches!(field.kind, Type::Message | Type::Group);
        if !is_message(new) && !is_message(old) {
            return (scalar_group(new.kind) != scalar_group(old.kind)).then_some("FIELD_SCALAR_KIND_CHANGED");
        }
        if new.kind != old.kind {
            // A stored schema can use an undefined type, which may be an enum.
            let is_undefined = new.target.is_none() || old.target.is_none();
            return (!is_undefined || new.type_name != old.type_name).then_some("FIELD_KIND_CHANGED");
        }
        let messages = self.reader.types.message_of(new).zip(self.writer.types.message_of(old));
        // The package of an imported message may change, and the schema's own is reported only once.
        let is_same_local = messages.is_some_and(|(new, old)| new.local_name() == old.local_name());
        if new.type_name != old.type_name && !is_same_local {
            return Some("FIELD_NAMED_TYPE_CHANGED");
        }
        if let Some((new, old)) = messages {
            self.enqueue(new, old);
        }
        None
    }

    fn oneofs(&mut self, new: &MessageType, old: &MessageType) {
        let indexes: BTreeMap<_, _> = new.oneofs.iter().zip(0..).collect();
        // The reader's oneof that has the name of each of the writer's.
        let successors: Vec<Option<usize>> =
            old.oneofs.iter().map(|name| indexes.get(name).copied()).collect();
        let (mut members, mut survivors) = (vec![Vec::new(); new.oneofs.len()], BTreeSet::new());
        for was in own_fields(old) {
            if let Some(oneof) = own_field(new, was.number).and_then(|field| field.oneof) {
                members[oneof].push(was);
                survivors.extend(was.oneof);
            }
        }
        for was in own_fields(old) {
            let (Some(previous), field) = (was.oneof, own_field(new, was.number)) else { continue };
            // A whole oneof may be removed, but a new name does not hide the removal of a member.
            let is_removed = match successors[previous] {
                Some(successor) => field.and_then(|field| field.oneof) != Some(successor),
                None => field.is_none() && survivors.contains(&previous),
            };
            if is_removed {
                let (name, number) = (&old.oneofs[previous], was.number);
                let remedy = "keep the field in the oneof, and mark it as deprecated";
                self.reject("ONEOF_FIELD_REMOVED", old, Some(&format_args!("{name}/{number}")), remedy, || {
                    let field = describe(old, was);
                    format!("the {field} is in the oneof `{name}` in the writer's schema, but not in the reader's schema")
                });
            }
        }
        for (oneof, (name, members)) in new.oneofs.iter().zip(members).enumerate() {
            // A renamed oneof is recognized by its members.
            let mut origins = members.iter().filter_map(|was| was.oneof);
            let origin =
                origins.clone().find(|origin| successors[*origin] == Some(oneof)).or_else(|| origins.next());
            let moved: Vec<_> =
                members.into_iter().filter(|was| was.oneof.is_none() || was.oneof != origin).collect();
            let remedy = "leave existing fields outside the oneof, and give its members new numbers";
            match moved[..] {
                [first, second, ..] => self.reject("MULTIPLE_FIELDS_MOVED_TO_ONEOF", old, Some(name), remedy, || {
                    let (first, second) = (describe(old, first), describe(old, second));
                    format!(
                        "the {first} and the {second} are in the oneof `{name}` in the reader's schema, but not in \
                         the writer's schema"
                    )
                }),
                [field] if origin.is_some() => {
                    self.reject("FIELD_MOVED_TO_EXISTING_ONEOF", old, Some(name), remedy, || {
                        let field = describe(old, field);
                        format!(
                            "the {field} is in the oneof `{name}` in the reader's schema, but outside it in the \
                             writer's schema"
                        )
                    });
                }
                _ => {}
            }
        }
    }
}

fn path(message: &MessageType, place: Option<&dyn ToString>) -> String {
    let place = place.map_or_default(|place| format!("/{}", place.to_string()));
    format!("#/{}{place}", message.local_name().replace('.', "/"))
}

fn own_fields(message: &MessageType) -> impl Iterator<Item = &FieldType> {
    message.fields.iter().filter(|field| !field.is_extension())
}

fn own_field(message: &MessageType, number: u32) -> Option<&FieldType> {
    message.field(number).filter(|field| !field.is_extension())
}

fn describe(message: &MessageType, field: &FieldType) -> String {
    format!("field `{}` (number {}) of `{}`", field.name, field.number, message.name)
}

fn label(field: &FieldType) -> &'static str {
    match field.label {
        Label::Optional => "optional",
        Label::Required => "required",
        Label::Repeated => "repeated",
    }
}

/// One type for all those that can replace each other.
fn scalar_group(kind: Type) -> Type {
    match kind {
        Type::Int32 | Type::Int64 | Type::Uint32 | Type::Uint64 | Type::Bool | Type::Enum => Type::Int64,
        Type::Sint32 | Type::Sint64 => Type::Sint64,
        Type::String | Type::Bytes => Type::Bytes,
        Type::Fixed32 | Type::Sfixed32 => Type::Fixed32,
        Type::Fixed64 | Type::Sfixed64 => Type::Fixed64,
        Type::Float | Type::Double | Type::Message | Type::Group => kind,
    }
}
