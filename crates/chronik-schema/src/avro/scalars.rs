//! Collects the scalars of a payload, to compare it with a copy that has another schema.

use super::decimal::Unscaled;
use super::decode::{Event, Visitor};
use super::logical::Logical;
use crate::Guid;
use crate::copy::Scalars;

impl Visitor for Scalars {
    fn visit(&mut self, event: Event<'_>) {
        match event {
            // A time is copied as text, which keeps its meaning in another unit.
            Event::Integer(number, of) if of.logical.is_some() => self.add_named(number),
            Event::Integer(number, _) => self.add(number.to_string()),
            Event::Float(number) => self.add(number.to_string()),
            Event::Double(number) => self.add(number.to_string()),
            Event::Text(text) => self.add(text),
            Event::Bytes(bytes, of) => {
                if let Some(Logical::Decimal(decimal)) = of.logical
                    && let Some(unscaled) = Unscaled::from_bytes(bytes)
                {
                    self.add_number(&unscaled.to_text(decimal.scale));
                } else if let (Some(Logical::Uuid), Ok(uuid)) = (of.logical, bytes.try_into()) {
                    self.add(Guid(uuid).to_string());
                } else {
                    self.add(bytes);
                }
            }
            Event::Null
            | Event::Boolean(_)
            | Event::StartArray
            | Event::EndArray
            | Event::StartObject
            | Event::Key(_)
            | Event::EndObject
            | Event::StartUnion
            | Event::EndUnion(..) => {}
        }
    }

    fn is_full(&self) -> bool {
        false
    }
}
