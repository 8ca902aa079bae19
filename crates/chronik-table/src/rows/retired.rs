//! The columns that wider ones have replaced.
//!
//! Incremental readers skip the snapshots of a rewrite, and read the original files by field id. So a replaced column stays in
//! the schema, under another name, for as long as they can reach a snapshot from before its replacement (ADR 115).

use super::sources::{Sources, sources};
use super::{EXTRA, KAFKA_COLUMNS};
use crate::format::Metadata;
use crate::{Columns, Field, Mode, Type};

/// A replaced column.
pub(crate) struct Retired {
    id: i32,
    /// Its path.
    pub(crate) column: String,
    /// Its name in the snapshots that need it. `None` if they have expired.
    pub(crate) former_name: Option<String>,
}

/// The replaced columns of a table. No field fills them.
pub(crate) fn retired(metadata: &Metadata) -> Vec<Retired> {
    let (columns, mut found) = (&metadata.columns, Vec::new());
    if let (Mode::Schema, Ok(sources)) = (metadata.state.layout.mode, sources(columns)) {
        collect(metadata, &sources, "", columns.fields.get(KAFKA_COLUMNS..).unwrap_or_default(), &mut found);
    }
    found
}

fn collect(metadata: &Metadata, sources: &Sources, path: &str, fields: &[Field], found: &mut Vec<Retired>) {
    for field in fields {
        if let Type::Struct(inner) = field.innermost() {
            collect(metadata, sources, &format!("{path}{}.", field.name), inner, found);
        } else if !sources.contains_key(&field.id) && field.name != EXTRA {
            let mut names = metadata.former_schemas.values().rev().filter_map(|it| name_of(it, field.id));
            let former_name = names.find(|it| *it != field.name).map(|it| format!("{path}{it}"));
            found.push(Retired { id: field.id, column: format!("{path}{}", field.name), former_name });
        }
    }
}

fn name_of(fields: &[Field], id: i32) -> Option<&str> {
    fields.iter().find_map(|it| if it.id == id { Some(&*it.name) } else { name_of(it.children(), id) })
}

/// The columns without the replaced ones that no snapshot needs, if there are any.
pub(crate) fn without_expired(metadata: &Metadata) -> Option<Columns> {
    fn remove(fields: &mut Vec<Field>, ids: &[i32]) {
        fields.retain(|it| !ids.contains(&it.id));
        for field in fields {
            if let Type::Struct(inner) = field.innermost_mut() {
                remove(inner, ids);
            }
        }
    }
    let ids: Vec<_> =
        retired(metadata).iter().filter(|it| it.former_name.is_none()).map(|it| it.id).collect();
    let mut fields = ids.first().map(|_| metadata.columns.fields.to_vec())?;
    remove(&mut fields, &ids);
    Some(metadata.columns.clone().with_fields(fields))
}
