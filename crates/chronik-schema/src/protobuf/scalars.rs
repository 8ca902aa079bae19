//! Collects the scalars of a valid payload, to compare it with a copy that has another schema.

use super::descriptor::Type;
use super::types::{MessageType, Types};
use super::wire::{self, Raw};
use crate::copy::Scalars;

pub(super) fn collect(types: &Types, message: &MessageType, parts: &[Raw<'_>], scalars: &mut Scalars) {
    for (field, raws) in message.gather(parts).unwrap_or_default() {
        // The parts of a singular field are one value.
        for parts in raws.chunks(if field.is_repeated() { 1 } else { usize::MAX }) {
            match (types.message_of(field), parts.last().copied()) {
                (Some(inner), _) => collect(types, inner, parts, scalars),
                (None, Some(Raw::Bytes(bytes) | Raw::Group(bytes))) => scalars.add(bytes),
                (None, Some(raw)) if field.kind == Type::Enum => {
                    scalars.add_named(wire::low_bits(raw).cast_signed().into());
                }
                (None, Some(raw)) if field.kind != Type::Bool => {
                    scalars.add_number(&wire::to_text(field.kind, raw));
                }
                (None, _) => {}
            }
        }
    }
}
