//! The metadata of a cluster at one index of the log: immutable, shared, cheap to clone.
//!
//! The maps are persistent: the next image shares with this one all that did not change. Everything is kept in
//! order, so that equal images look the same wherever they are listed or encoded. What it says of topics, brokers and the rest
//! stands with their records.

use chronik_types::{LogIndex, Term};

use crate::records::Sections;

/// The metadata of a cluster at one index of the log; the default is the image before the first entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetadataImage {
    pub(crate) applied_index: LogIndex,
    pub(crate) applied_term: Term,
    pub(crate) sections: Sections,
}

impl MetadataImage {
    /// The last log entry that this image holds.
    pub fn applied_index(&self) -> LogIndex {
        self.applied_index
    }

    /// The term of that entry.
    pub fn applied_term(&self) -> Term {
        self.applied_term
    }
}
