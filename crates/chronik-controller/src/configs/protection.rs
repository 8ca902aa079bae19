//! The topic config that forbids the deletion of its topic.

use chronik_metadata::{DELETION_FORMAT, DELETION_PROTECTION, FINALIZE_ADVICE, MetadataImage};

use super::TopicOverrides;

/// Rejects the config while a node may ignore it.
pub(crate) fn check_protection_support(image: &MetadataImage, next: &TopicOverrides) -> Result<(), String> {
    let format = image.format_version();
    if next.contains_key(DELETION_PROTECTION) && format < DELETION_FORMAT {
        return Err(format!(
            "{DELETION_PROTECTION} needs data format {DELETION_FORMAT}, but the cluster uses format {format}. \
             {FINALIZE_ADVICE}."
        ));
    }
    Ok(())
}
