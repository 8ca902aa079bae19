//! Recognizes the files of this cluster's tables by their URLs.

use chronik_types::TopicId;

/// The parts of `ROOT/ID/metadata/vVERSION.metadata.json`.
pub(super) struct Location<'a> {
    pub(super) url: &'a str,
    /// It is the same for all tables of a cluster, and ends with a slash.
    root: &'a str,
    pub(super) id: TopicId,
    pub(super) version: u64,
}

impl<'a> Location<'a> {
    pub(super) fn parse(url: &'a str) -> Option<Self> {
        let (table, file) = url.rsplit_once("/metadata/")?;
        let (root, id) = table.split_at(table.rfind('/')? + 1);
        let version = file.strip_prefix('v')?.strip_suffix(".metadata.json")?.parse().ok()?;
        Some(Self { url, root, id: parse_id(id)?, version })
    }

    /// Whether a file or a directory is among those of the cluster's tables.
    pub(super) fn is_beside(&self, url: &str) -> bool {
        url.starts_with(self.root)
    }

    /// The table of this cluster that has this directory, or this file in it.
    pub(super) fn table_of(&self, url: &str) -> Option<TopicId> {
        parse_id(url.strip_prefix(self.root)?.split('/').next()?)
    }

    /// Whether a text has the URL of a file of one of the cluster's tables.
    pub(super) fn has_table_in(&self, text: &str) -> bool {
        text.match_indices(self.root).any(|(start, _)| self.table_of(&text[start..]).is_some())
    }
}

fn parse_id(text: &str) -> Option<TopicId> {
    let id = u128::from_str_radix(text, 16).ok()?;
    (text == format!("{id:032x}")).then_some(TopicId(id))
}
