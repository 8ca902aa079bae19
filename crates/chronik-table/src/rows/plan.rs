//! Moves the parts of a decoded value to their columns.

use crate::Value;

/// The values in the lists and maps of one row. An element counts once for each of its columns, even if it is null.
const CELLS_MAX: usize = 1 << 20;

/// How a value of one schema becomes a value of its column.
pub(super) enum Plan {
    Keep,
    /// The column has been promoted to long or double.
    Widen,
    /// The position and the plan of each member.
    Struct(Vec<(usize, Plan)>),
    /// The plan of a list's elements or a map's values, and the number of their columns.
    Each(Box<Plan>, usize),
}

impl Plan {
    fn apply(&self, value: &mut Value<'_>, cells: &mut usize) -> Result<(), String> {
        match (self, &mut *value) {
            (Self::Widen, Value::Int(number)) => *value = Value::Long((*number).into()),
            (Self::Widen, Value::Float(number)) => *value = Value::Double((*number).into()),
            (Self::Struct(slots), Value::Struct(values)) => {
                let members = std::mem::replace(values, Vec::with_capacity(slots.len()));
                place(slots, members, values, cells)?;
            }
            (Self::Each(plan, width), Value::List(values)) => {
                add(cells, values.len() * width)?;
                values.iter_mut().try_for_each(|value| plan.apply(value, cells))?;
            }
            (Self::Each(plan, width), Value::Map(entries)) => {
                add(cells, entries.len() * width)?;
                entries.iter_mut().try_for_each(|(_, value)| plan.apply(value, cells))?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Moves the members of a struct to their positions in `values`.
pub(super) fn place<'a>(
    slots: &[(usize, Plan)],
    members: Vec<Value<'a>>,
    values: &mut Vec<Value<'a>>,
    cells: &mut usize,
) -> Result<(), String> {
    for ((at, plan), mut member) in slots.iter().zip(members) {
        if !matches!(plan, Plan::Keep) {
            plan.apply(&mut member, cells)?;
        }
        set(values, *at, member);
    }
    Ok(())
}

pub(super) fn set<'a>(values: &mut Vec<Value<'a>>, at: usize, value: Value<'a>) {
    if let Some(slot) = values.get_mut(at) {
        *slot = value;
    } else {
        values.resize_with(at, Value::default);
        values.push(value);
    }
}

fn add(cells: &mut usize, count: usize) -> Result<(), String> {
    *cells += count;
    if CELLS_MAX < *cells {
        return Err(format!("its lists and maps exceed the limit of {CELLS_MAX} values in a row"));
    }
    Ok(())
}
