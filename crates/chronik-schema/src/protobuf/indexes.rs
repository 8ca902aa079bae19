//! The indexes by which records name the messages of a file.

use std::collections::BTreeMap;

use super::ProtobufSchema;

impl ProtobufSchema {
    /// Whether each message has the same indexes in both. A map's entry type counts if the text declares it.
    pub(crate) fn has_same_indexes(&self, other: &Self) -> bool {
        self.positions() == other.positions()
    }

    /// The position of each message in its scope, by its full name.
    fn positions(&self) -> BTreeMap<&str, usize> {
        let messages = &self.types.messages;
        let own = messages.iter().filter(|message| !message.is_imported);
        let scopes = own.map(|message| &message.nested).chain([&self.types.top]);
        let placed = scopes.flat_map(|scope| scope.written.iter().enumerate());
        placed
            .map(|(position, index)| (&messages[*index], position))
            .filter(|(message, _)| !message.is_map_entry)
            .map(|(message, position)| (message.name.as_str(), position))
            .collect()
    }
}
