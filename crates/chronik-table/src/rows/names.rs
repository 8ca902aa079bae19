//! Column names that every reader can tell apart.

use std::collections::{BTreeMap, BTreeSet};

use super::EXTRA;
use crate::{Field, Type};

/// Iceberg refuses a column with the name of a partition field, and Spark one with that of a metadata column.
pub(super) const RESERVED: [&str; 14] = [
    EXTRA,
    "kafka_timestamp_day",
    "kafka_timestamp_hour",
    "_change_ordinal",
    "_change_type",
    "_commit_snapshot_id",
    "_deleted",
    "_file",
    "_last_updated_sequence_number",
    "_metadata",
    "_partition",
    "_pos",
    "_row_id",
    "_spec_id",
];

/// The names of a struct's fields without case, and whether each field has parts.
struct Taken(BTreeMap<String, bool>);

/// Gives the fields at these positions their wanted names, in this order. The other fields keep their names.
pub(super) fn assign(fields: &mut [Field], wanted: &[(usize, String)], reserved: &[&str]) {
    if wanted.is_empty() {
        return;
    }
    let renamed: BTreeSet<_> = wanted.iter().map(|it| it.0).collect();
    let kept = fields.iter().enumerate().filter(|(at, _)| !renamed.contains(at));
    let kept = kept.map(|(_, field)| (fold(&field.name), has_parts(field)));
    let mut taken = Taken(kept.chain(reserved.iter().map(|name| (fold(name), false))).collect());
    let mut colliding = Vec::new();
    for (at, name) in wanted {
        fields[*at].name = if name.is_empty() { "_".to_owned() } else { name.replace(char::is_control, "_") };
        if !taken.claim(&fields[*at]) {
            colliding.push(*at);
        }
    }
    // Suffixes come last, so that they never take the name of another field.
    for at in colliding {
        let stem = fields[at].name.replace('.', "_");
        for suffix in 2..usize::MAX {
            fields[at].name = format!("{stem}_{suffix}");
            if taken.claim(&fields[at]) {
                break;
            }
        }
    }
}

impl Taken {
    /// Iceberg's libraries join nested names with dots, so `a.b` also collides with a struct `a`.
    fn claim(&mut self, field: &Field) -> bool {
        let name = fold(&field.name);
        let is_inside = name.match_indices('.').any(|(at, _)| self.0.get(&name[..at]) == Some(&true));
        let is_around =
            has_parts(field) && self.0.range(format!("{name}.")..format!("{name}/")).next().is_some();
        let is_free = !is_inside && !is_around && !self.0.contains_key(&name);
        if is_free {
            self.0.insert(name, has_parts(field));
        }
        is_free
    }
}

/// Some readers compare in upper case, and others in lower case.
fn fold(name: &str) -> String {
    name.to_lowercase().to_uppercase()
}

fn has_parts(field: &Field) -> bool {
    matches!(field.kind, Type::Struct(_) | Type::List(_) | Type::Map(_))
}
