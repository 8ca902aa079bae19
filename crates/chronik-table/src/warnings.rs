//! Tells operators what could make the result of a query wrong or incomplete.

use crate::format::Metadata;
use crate::rows::{Rewrite, retired, reused_columns, split_fields, widened_key};
use crate::writer::SNAPSHOTS_MAX;

/// The number of fields that are named for each cause.
const FIELDS_MAX: usize = 16;
/// The length to which a column's name or type is cut.
const NAME_BYTES_MAX: usize = 80;

fn shorten(text: &str) -> String {
    let end = text.floor_char_boundary(NAME_BYTES_MAX);
    [&text[..end], if end < text.len() { "..." } else { "" }].concat()
}

/// `None` without columns.
fn list(columns: &[String]) -> Option<String> {
    let named = columns.iter().take(FIELDS_MAX).map(|it| format!("the column {it}"));
    let more = (FIELDS_MAX < columns.len()).then(|| format!("and {} more", columns.len() - FIELDS_MAX));
    named.chain(more).reduce(|first, next| format!("{first}, {next}"))
}

pub(crate) fn of(metadata: &Metadata) -> Vec<String> {
    let (progress, mut warnings) = (&metadata.progress, Vec::new());
    let (count, undecoded_count) =
        progress.recent.map_or((metadata.counter("total-records"), progress.invalid_count), |it| {
            (it.count, it.undecoded_count)
        });
    if count / 2 < undecoded_count {
        warnings.push(
            "Most new rows are invalid, and their column kafka_error has the cause. Register a schema, which `chronik schema \
             infer` proposes for plain JSON, or set iceberg.mode to text or bytes. Then run `chronik table rebuild`."
                .to_owned(),
        );
    }
    let mut split = split_fields(&metadata.columns).into_iter();
    for columns in split.by_ref().take(FIELDS_MAX) {
        let [first, second] =
            columns.map(|(name, kind)| format!("{} ({})", shorten(&name), shorten(&kind.to_string())));
        warnings.push(format!(
            "A field has changed its type, so some of its values are in the column {first}, and others in {second}. Query \
             both. `chronik table rebuild` joins them if one type can hold the other, or once the topic has only one."
        ));
    }
    if let count @ 1.. = split.count() {
        warnings.push(format!(
            "So have {count} more fields. `chronik table describe` lists their columns, with suffixes."
        ));
    }
    let returned = reused_columns(&metadata.columns, &progress.presences, metadata.state.layout.is_upsert);
    if let Some(columns) = list(&returned.iter().map(|it| shorten(it)).collect::<Vec<_>>()) {
        warnings.push(format!(
            "The source has dropped a field, and has used its name or its number again. The rows from before that keep their \
             values in {columns}. If the source lacks those values, update its rows. `chronik table rebuild` ends this warning \
             once the topic has no record from before the drop."
        ));
    }
    let replaced = retired(metadata)
        .into_iter()
        .filter_map(|it| Some(format!("{} instead of {}", shorten(&it.column), shorten(&it.former_name?))));
    if let Some(columns) = list(&replaced.collect::<Vec<_>>()) {
        warnings.push(format!(
            "A field has a wider type. An incremental read has the values of earlier rows in {columns}. Restart each stream, \
             and let it read both. Other queries are complete. This ends after iceberg.snapshot.retention.ms."
        ));
    }
    if let Some((name, is_embedded)) = widened_key(&metadata.columns)
        && metadata.state.layout.is_upsert
        && (!is_embedded || 1 < progress.positions.len())
    {
        warnings.push(format!(
            "The key's field {} has changed its type, and so have the bytes or the partition of each key. A row from before that \
             change stays beside the key's later row, as in the topic. Send the source's rows to a new topic.",
            shorten(&name)
        ));
    }
    if Rewrite::of(&metadata.columns).is_some_and(|it| it.blocks_appends()) {
        warnings.push(
            "A field has a wider type, so new rows wait until all files are converted. Make sure that the topic's retention \
             lasts that long."
                .to_owned(),
        );
    }
    let listed = metadata.snapshots.get(metadata.hidden_count..).unwrap_or_default();
    if let Some(oldest) =
        listed.first().filter(|_| 0 < metadata.hidden_count || SNAPSHOTS_MAX <= listed.len())
    {
        warnings.push(format!(
            "Time travel and incremental reads reach back only {} minutes, because a table keeps at most {SNAPSHOTS_MAX} \
             snapshots, and fewer after many schema changes or an upgrade. Raise iceberg.commit.interval.ms, or lower \
             iceberg.snapshot.retention.ms.",
            metadata.updated_ms.abs_diff(oldest.timestamp_ms) / 60_000
        ));
    }
    warnings
}
