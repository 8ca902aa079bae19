//! Generates `Message::visit_error_codes`.

use crate::rust::{Condition, Scope};
use crate::schema::{FieldType, Message, Struct};
use crate::types::{field_name, is_option};

/// The fields that hold the outcome of a request, or of one of its items.
const FIELDS: [&str; 2] = ["ErrorCode", "PartitionErrorCode"];

/// Returns statements that pass each error code within `object` to `f`, in version `v`. They are empty if there is none.
pub(crate) fn visit(message: &Message, owner: &Struct, object: &str) -> String {
    let scope = Scope::new(message, owner);
    let statements = owner.fields.iter().filter_map(|field| {
        let access = format!("{object}.{}", field_name(field));
        let statement = if FIELDS.contains(&field.name.as_str()) {
            format!("f({access});")
        } else {
            let name = field.field_type.struct_name()?;
            let nested = message.structs.iter().find(|nested| nested.name == name)?;
            let body = Some(visit(message, nested, "x")).filter(|body| !body.is_empty())?;
            match (matches!(field.field_type, FieldType::Array(_)), is_option(field)) {
                (true, true) => format!("for x in {access}.iter().flatten() {{ {body} }}"),
                (true, false) => format!("for x in &{access} {{ {body} }}"),
                (false, true) => format!("if let Some(x) = &{access} {{ {body} }}"),
                (false, false) => format!("{{ let x = &{access}; {body} }}"),
            }
        };
        match scope.condition(field.versions) {
            Condition::Always => Some(statement),
            Condition::When(condition) => Some(format!("if {condition} {{ {statement} }}")),
            Condition::Never => None,
        }
    });
    statements.collect::<Vec<_>>().join(" ")
}
