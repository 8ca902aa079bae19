//! Moves the parts of a decoded value to their columns.

use super::blank::{Form, Held};
use super::types::Cast;
use crate::Value;

/// The values in the lists and maps of one row. An element counts once for each of its columns, even if it is null.
pub(super) const CELLS_MAX: usize = 1 << 20;

/// How a value of one schema becomes a value of its column.
pub(super) enum Plan {
    Keep,
    /// The column has another type.
    Cast(Cast),
    /// The value is null or an empty object, and its column has another type, with this empty object.
    Empty(Value<'static>),
    Struct(Placement),
    /// The plan of a list's elements or a map's values, and the number of their columns.
    Each(Box<Plan>, usize),
}

/// How the members of a struct fill its columns.
#[derive(Default)]
pub(super) struct Placement {
    /// The position and the plan of each member.
    pub(super) slots: Vec<(usize, Plan)>,
    /// The position and the default of each column that a later schema has added.
    pub(super) defaults: Vec<(usize, Value<'static>)>,
    /// The members that this is not valid for if they exceed a limit, or if a member within them does.
    limits: Vec<(usize, Form, Held)>,
}

impl Placement {
    /// Adds the next member, whose values may be at most `limit`.
    pub(super) fn push(&mut self, at: usize, plan: Plan, form: Form, limit: Held) {
        if limit < Held::Values || plan.has_limits() {
            self.limits.push((self.slots.len(), form, limit));
        }
        self.slots.push((at, plan));
    }

    /// Whether the members have a value that the columns have to be changed for.
    pub(super) fn is_exceeded(&self, members: &[Value<'_>]) -> bool {
        self.limits.iter().any(|(index, form, limit)| {
            members
                .get(*index)
                .is_some_and(|it| *limit < form.held(it) || self.slots[*index].1.is_exceeded(it))
        })
    }
}

impl Plan {
    fn has_limits(&self) -> bool {
        match self {
            Self::Keep | Self::Cast(_) | Self::Empty(_) => false,
            Self::Struct(placement) => !placement.limits.is_empty(),
            Self::Each(plan, _) => plan.has_limits(),
        }
    }

    fn is_exceeded(&self, value: &Value<'_>) -> bool {
        match (self, value) {
            (Self::Struct(placement), Value::Struct(members)) => placement.is_exceeded(members),
            (Self::Each(plan, _), _) => items(value).any(|it| plan.is_exceeded(it)),
            _ => false,
        }
    }
}

/// The elements of a list, or the values of a map.
pub(super) fn items<'v, 'a>(value: &'v Value<'a>) -> impl Iterator<Item = &'v Value<'a>> {
    let elements = if let Value::List(elements) = value { &elements[..] } else { &[] };
    let entries = if let Value::Map(entries) = value { &entries[..] } else { &[] };
    elements.iter().chain(entries.iter().map(|it| &it.1))
}

/// The state of one row while its values are placed.
pub(super) struct Placing {
    cell_count: usize,
    /// Why some values are null.
    pub(super) fault: Option<String>,
    /// Whether the value has undeclared data, which may be a field that has a default.
    has_extra: bool,
}

impl Placing {
    pub(super) fn new(fault: Option<String>, has_extra: bool) -> Self {
        Self { cell_count: 0, fault, has_extra }
    }

    fn apply(&mut self, plan: &Plan, value: &mut Value<'_>) -> Result<(), String> {
        match (plan, value) {
            (Plan::Cast(cast), value) => cast.apply(value, &mut self.fault),
            (Plan::Empty(empty), value) if *value != Value::Null => *value = empty.clone(),
            (Plan::Struct(placement), Value::Struct(values)) => {
                let members = std::mem::replace(values, Vec::with_capacity(placement.slots.len()));
                self.place(placement, members, values)?;
            }
            (Plan::Each(plan, width), Value::List(values)) => {
                self.add(values.len() * width)?;
                values.iter_mut().try_for_each(|value| self.apply(plan, value))?;
            }
            (Plan::Each(plan, width), Value::Map(entries)) => {
                self.add(entries.len() * width)?;
                entries.iter_mut().try_for_each(|(_, value)| self.apply(plan, value))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Moves the members of a struct to their positions in `values`.
    pub(super) fn place<'a>(
        &mut self,
        placement: &Placement,
        members: Vec<Value<'a>>,
        values: &mut Vec<Value<'a>>,
    ) -> Result<(), String> {
        for ((at, plan), mut member) in placement.slots.iter().zip(members) {
            if !matches!(plan, Plan::Keep) {
                self.apply(plan, &mut member)?;
            }
            set(values, *at, member);
        }
        if !self.has_extra {
            for (at, default) in &placement.defaults {
                self.add(cell_count(default))?;
                set(values, *at, default.clone());
            }
        }
        Ok(())
    }

    fn add(&mut self, count: usize) -> Result<(), String> {
        self.cell_count += count;
        if CELLS_MAX < self.cell_count {
            return Err(format!("its lists and maps exceed the limit of {CELLS_MAX} values in a row"));
        }
        Ok(())
    }
}

/// The memory of a default, in cells.
pub(super) fn cell_count(value: &Value<'_>) -> usize {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other defaults have no parts")]
    match value {
        Value::Bytes(bytes) => bytes.len() / size_of::<Value<'_>>(),
        Value::List(values) => values.iter().map(|it| 1 + cell_count(it)).sum(),
        Value::Map(entries) => entries.iter().map(|(key, it)| 2 + cell_count(key) + cell_count(it)).sum(),
        _ => 0,
    }
}

#[inline]
pub(super) fn set<'a>(values: &mut Vec<Value<'a>>, at: usize, value: Value<'a>) {
    if at == values.len() {
        values.push(value);
    } else if let Some(slot) = values.get_mut(at) {
        *slot = value;
    } else {
        values.resize_with(at, Value::default);
        values.push(value);
    }
}
