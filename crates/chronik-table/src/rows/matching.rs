//! Finds the column of each field in a schema.

use chronik_schema::{Member, Members, Scalar, Shape};

use super::blank::Held;
use super::evolution::Evolution;
use super::sources::Source;
use super::types::{column_type, joined, promoted, value_type};
use crate::{Field, Type};

impl Evolution<'_> {
    /// The source of a column, if this part of the records fills it.
    pub(super) fn source(&self, field: &Field) -> Option<&Source> {
        self.sources.get(&field.id).filter(|it| it.is_key == self.is_key)
    }

    /// The position of each member's column. No two members get the same.
    pub(super) fn find(&self, fields: &[Field], members: &Members) -> Vec<Option<usize>> {
        let mut matches = Vec::new();
        for (at, field) in fields.iter().enumerate() {
            let Some(source) = self.source(field) else { continue };
            for (index, member) in members.all.iter().enumerate() {
                if let Some(rank) = self.rank((field.id, source), fields, member, members)
                    && source.encoded == is_encoded(&member.shape)
                    && self.fits(&field.kind, source, &member.shape)
                {
                    matches.push((rank, at, index));
                }
            }
        }
        matches.sort_unstable();
        let (mut found, mut is_taken) = (vec![None; members.all.len()], vec![false; fields.len()]);
        for (_, at, index) in matches {
            if found[index].is_none() && !is_taken[at] {
                (found[index], is_taken[at]) = (Some(at), true);
            }
        }
        found
    }

    /// The position of the column that has a field's name, among those of its types. The others have higher suffixes.
    pub(super) fn named_column(&self, fields: &[Field], name: &str) -> Option<usize> {
        let has_name =
            |it: &Field| self.source(it).is_some_and(|it| it.name == name && it.replaces.is_none());
        let columns = fields.iter().enumerate().filter(|(_, it)| has_name(it));
        columns.min_by_key(|(_, it)| (it.name.len(), &it.name)).map(|(at, _)| at)
    }

    /// Whether a member is the field of a column. The lowest rank wins.
    pub(super) fn rank(
        &self,
        (id, source): (i32, &Source),
        fields: &[Field],
        member: &Member,
        members: &Members,
    ) -> Option<u8> {
        if let Some(&number) = source.numbers.get(&members.message) {
            // Confluent's converter numbers the fields by their position, so an equal number alone proves no rename.
            let mut others = fields.iter().filter_map(|it| self.source(it));
            return match (member.number == Some(number), source.name == member.name) {
                (is_same, _) if !self.tracks_fields => is_same.then_some(0),
                (true, true) => Some(0),
                (true, false) => {
                    let is_reused =
                        source.schema < self.schema && self.presences.is_dropped(source.field(id));
                    let is_renamed = members.position(&source.name).is_none()
                        && !others
                            .any(|it| it.name == member.name && it.numbers.contains_key(&members.message));
                    (is_renamed && !is_reused).then_some(1)
                }
                (false, true) => {
                    let is_renumbered = members.all.iter().any(|it| it.number == Some(number))
                        || others.any(|it| it.numbers.get(&members.message) == member.number.as_ref());
                    is_renumbered.then_some(1)
                }
                (false, false) => None,
            };
        }
        let is_before_rename = source.former.get(&member.name).is_some_and(|until| self.schema < *until);
        if is_before_rename && members.position(&source.name).is_none() {
            Some(1)
        } else if source.name == member.name {
            Some(2)
        } else if member.aliases.contains(&source.name) {
            Some(3)
        } else {
            member.aliases.iter().any(|alias| source.former.contains_key(alias)).then_some(4)
        }
    }

    fn fits(&self, kind: &Type, source: &Source, shape: &Shape) -> bool {
        match (kind, shape) {
            (Type::Struct(_), Shape::Struct(_) | Shape::Union(_)) => true,
            (Type::List(element), Shape::List(shape)) => self.fits(&element.kind, source, shape),
            (Type::Map(entry), Shape::Map(key, shape)) => {
                entry[0].kind == value_type(*key) && self.fits(&entry[1].kind, source, shape)
            }
            (_, Shape::Scalar(scalar)) if source.held == Held::Values => {
                joined(kind, source.has_numbers, *scalar, self.typing).is_some()
            }
            // A column without values is replaced, not converted.
            (_, Shape::Scalar(scalar)) => promoted(kind, &column_type(*scalar, self.typing)).is_some(),
            _ => false,
        }
    }
}

pub(super) fn is_encoded(shape: &Shape) -> bool {
    match shape {
        Shape::Scalar(Scalar::Json) | Shape::Union(_) => true,
        Shape::Scalar(_) | Shape::Struct(_) => false,
        Shape::List(inner) | Shape::Map(_, inner) => is_encoded(inner),
    }
}
