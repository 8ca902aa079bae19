//! The list of a snapshot's manifests.

use bytes::Bytes;

use super::avro::{self, Decoder, Encoder};
use super::{Metadata, Snapshot, name_of};
use crate::change::Content;
use crate::config::Partitioning;
use crate::error::TableError;

/// A manifest, as a list describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// `manifests/<version>-<nonce>-<serial>-m<oldest timestamp>.avro`.
    pub name: String,
    /// Its size.
    pub size_bytes: u64,
    /// The content of its files.
    pub content: Content,
    /// The version that added it.
    pub sequence_number: u64,
    /// The version that added its oldest live file.
    pub min_sequence_number: u64,
    /// The snapshot that added it.
    pub snapshot_id: u64,
    /// The numbers of its added, existing and deleted files.
    pub file_counts: [u32; 3],
    /// The numbers of their rows.
    pub row_counts: [u64; 3],
    /// Whether a file of a partitioned table has no partition value.
    pub has_null_partition: bool,
    /// The lowest and the highest partition value.
    pub partition_bounds: [Option<i32>; 2],
}

impl Manifest {
    /// The number of its added and existing files.
    pub fn live_count(&self) -> u64 {
        u64::from(self.file_counts[0]) + u64::from(self.file_counts[1])
    }

    /// The lowest `max_timestamp_us` of its live files. It is in the name, so that retention reads only the manifests
    /// with expired files.
    pub fn oldest_timestamp_us(&self) -> Option<i64> {
        self.name.strip_suffix(".avro")?.rsplit_once("-m")?.1.parse().ok()
    }
}

/// Encodes the list of a new snapshot. All its manifests have the table's current partitioning.
pub fn encode_manifest_list(metadata: &Metadata, snapshot: &Snapshot, manifests: &[Manifest]) -> Bytes {
    let mut out = Encoder::default();
    let partition_field_count = u8::from(metadata.state.layout.partitioning != Partitioning::None);
    for manifest in manifests {
        out.bytes(format!("{}/{}", metadata.location, manifest.name));
        out.long(manifest.size_bytes);
        out.long(metadata.spec_id());
        out.long(manifest.content == Content::Deletes);
        let origin = [manifest.sequence_number, manifest.min_sequence_number, manifest.snapshot_id];
        for number in [origin, manifest.file_counts.map(u64::from), manifest.row_counts].as_flattened() {
            out.long(*number);
        }
        out.long(true);
        out.items(0..partition_field_count, |out, _| {
            out.0.push(manifest.has_null_partition.into());
            out.optional(Some(0), |out, contains_nan| out.0.push(contains_nan));
            for bound in manifest.partition_bounds {
                out.optional(bound.map(i32::to_le_bytes), Encoder::bytes);
            }
        });
    }
    let header = [
        ("avro.schema", include_str!("manifest_list.avsc").lines().collect()),
        ("snapshot-id", snapshot.snapshot_id.to_string()),
        ("parent-snapshot-id", snapshot.parent_snapshot_id.map_or("null".to_owned(), |id| id.to_string())),
        ("sequence-number", snapshot.sequence_number.to_string()),
    ];
    out.into_file(&header, manifests.len() as u64)
}

/// Parses the list with this name.
pub fn parse_manifest_list(name: &str, bytes: &[u8]) -> Result<Vec<Manifest>, TableError> {
    avro::parse(name, bytes, |input, _| decode(input))
}

fn decode(input: &mut Decoder<'_>) -> Option<Manifest> {
    let (url, size_bytes, _spec_id) = (input.text()?, input.long()?, input.long::<i32>()?);
    let mut manifest = Manifest {
        name: name_of(url).to_owned(),
        size_bytes,
        content: if input.flag()? { Content::Deletes } else { Content::Data },
        sequence_number: input.long()?,
        min_sequence_number: input.long()?,
        snapshot_id: input.long()?,
        file_counts: [input.long()?, input.long()?, input.long()?],
        row_counts: [input.long()?, input.long()?, input.long()?],
        has_null_partition: false,
        partition_bounds: [None; 2],
    };
    input.present()?.items(|input| {
        manifest.has_null_partition = input.flag()?;
        let _contains_nan = input.present()?.flag()?;
        for bound in &mut manifest.partition_bounds {
            if input.flag()? {
                *bound = Some(i32::from_le_bytes(input.bytes()?.try_into().ok()?));
            }
        }
        Some(())
    })?;
    Some(manifest)
}
