//! The cluster metadata at one log index: immutable, shared and cheap to clone.
//!
//! The maps are persistent, so consecutive images share all unchanged data. They are also sorted, so equal images are
//! listed and encoded identically. The accessors for topics, brokers and the other sections are defined with their
//! records, in `records/`.

use chronik_types::{LogIndex, Term};

use crate::records::Sections;

/// The cluster metadata at one log index. The default is the image before the first entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetadataImage {
    pub(crate) applied_index: LogIndex,
    pub(crate) applied_term: Term,
    pub(crate) sections: Sections,
}

impl MetadataImage {
    /// The index of the last entry applied to this image.
    pub fn applied_index(&self) -> LogIndex {
        self.applied_index
    }

    /// The term of that entry.
    pub fn applied_term(&self) -> Term {
        self.applied_term
    }
}
