//! Finds the shift that takes a group past one record. Markers, aborted records and compaction leave offsets between.

use std::time::Duration;

use chronik_admin::{
    AdminError, Isolation, OffsetTarget, Position, Range, Reader, Selection, missing_offset_error, offsets_at,
};
use chronik_client::{Client, Deadline};

/// How long the search may go without receiving records.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the shift, and the notes for its plan. The selection must be one partition.
pub(crate) fn past_next_record(
    client: &Client,
    target: &OffsetTarget,
    selection: Selection<'_>,
    deadline: Deadline,
) -> Result<(i64, Vec<String>), AdminError> {
    let invalid = |cause: &str| AdminError::Invalid(format!("cannot skip a record: {cause}"));
    let layout = selection.layout(client, deadline)?;
    let ids = selection.ids(&layout)?;
    let [id] = ids.as_slice() else { return Err(invalid("specify a topic and one partition")) };
    target.check_topics(client, [&*id.topic], deadline)?;
    let mut partitions = target.group.iter().flat_map(|group| &group.partitions);
    let own = partitions.find(|it| *it.topic == *id.topic && it.partition == id.partition.0);
    let committed = own.and_then(|it| it.committed).ok_or_else(|| {
        invalid(&format!("the group has no offset in {id}; reset it to an offset or a time"))
    })?;
    let offsets = Position::Offset(committed).resolve(client, &layout, &ids, deadline)?;
    let first_offset = |isolation: Isolation| {
        let ends = offsets_at(client, &layout, [id.clone()], isolation.end(), deadline)?;
        let (Some(found), Some(end)) = (offsets.get(id), ends.get(id)) else {
            return Err(missing_offset_error(client, &layout, id, deadline));
        };
        let range = Range { from: found.clamped(), until: end.offset };
        let mut reader =
            Reader::new(client.clone(), layout.clone(), [(id.clone(), range)]).with_isolation(isolation);
        Ok(reader.next(FETCH_TIMEOUT)?.map(|record| record.offset))
    };
    let offset = first_offset(Isolation::ReadCommitted)?.ok_or_else(|| {
        invalid(&format!(
            "{id} has no committed record from offset {committed}; to pass markers or an open transaction, reset the group"
        ))
    })?;
    let mut notes = vec![format!("the next record is at offset {offset}")];
    if let Some(aborted) = first_offset(Isolation::ReadUncommitted)?.filter(|first| *first < offset) {
        notes.push(format!(
            "aborted records precede it; if the group reads uncommitted records, reset it to offset {} instead",
            aborted.saturating_add(1)
        ));
    }
    Ok((offset.saturating_sub(committed).saturating_add(1), notes))
}
