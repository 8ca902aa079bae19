//! The statistics of row groups and of files. They never exclude a matching row (TABLE-3).

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use parquet::basic::{ConvertedType, Type as Physical};
use parquet::errors::Result;
use parquet::file::metadata::{ColumnChunkMetaData, RowGroupMetaData};
use parquet::file::statistics::{Statistics, ValueStatistics};
use parquet::schema::types::{ColumnDescriptor, SchemaDescriptor};

use super::column::array;
use super::schema::{FILE_PATH, read_decimal};
use crate::change::ColumnMetrics;

/// Longer bounds are truncated.
const BOUND_BYTES_MAX: usize = 32;
/// Manifests describe at most this many columns of a file.
const METRICS_MAX: usize = 100;

pub(super) fn max_bound_bytes(column: &ColumnDescriptor) -> usize {
    // Readers match delete files with data files by these bounds.
    if column.get_basic_info().id() == FILE_PATH { usize::MAX } else { BOUND_BYTES_MAX }
}

/// Replaces the bounds that readers disagree on, and those that are too long.
pub(super) fn make_portable(chunk: ColumnChunkMetaData) -> Result<ColumnChunkMetaData> {
    let statistics = match chunk.statistics() {
        Some(Statistics::Float(it)) => Statistics::Float(widen(it, [-0.0, 0.0])),
        Some(Statistics::Double(it)) => Statistics::Double(widen(it, [-0.0, 0.0])),
        // The library keeps the whole value if its prefix has no successor.
        Some(Statistics::ByteArray(it))
            if it.max_opt().is_some_and(|max| max.len() > max_bound_bytes(chunk.column_descr())) =>
        {
            Statistics::byte_array(None, None, None, it.null_count_opt(), false)
        }
        _ => return Ok(chunk),
    };
    chunk.into_builder().set_statistics(statistics).build()
}

/// Readers differ in how they order NaN and the two zeros. So a NaN removes the bounds, and a zero includes the other.
fn widen<T: Copy + PartialEq>(of: &ValueStatistics<T>, [lower, upper]: [T; 2]) -> ValueStatistics<T> {
    let nan_count = of.nan_count_opt().unwrap_or(0);
    let bound =
        |it: Option<&T>, zero| it.filter(|_| nan_count == 0).map(|&it| if it == zero { zero } else { it });
    ValueStatistics::new(
        bound(of.min_opt(), lower),
        bound(of.max_opt(), upper),
        None,
        of.null_count_opt(),
        false,
    )
    .with_nan_count(Some(nan_count))
}

/// Combines the statistics of a file's row groups.
pub(super) fn metrics(schema: &SchemaDescriptor, groups: &[RowGroupMetaData]) -> Vec<ColumnMetrics> {
    let (mut columns, mut sibling_counts) = (Vec::new(), BTreeMap::new());
    for (index, column) in schema.columns().iter().enumerate().filter(|it| it.1.max_rep_level() == 0) {
        let parent = column.path().parts().split_last().map_or(&[][..], |it| it.1);
        let earlier_count = sibling_counts.entry(parent).and_modify(|it| *it += 1).or_insert(0_usize);
        columns.push((!parent.is_empty(), *earlier_count, index));
    }
    // Top-level columns come first. Structs then take turns, so that a wide one leaves some to the others.
    columns.sort_unstable();
    let chosen: BTreeSet<_> = columns.into_iter().take(METRICS_MAX).map(|it| it.2).collect();
    chosen.into_iter().filter_map(|index| column_metrics(&schema.column(index), index, groups)).collect()
}

fn column_metrics(
    column: &ColumnDescriptor,
    index: usize,
    groups: &[RowGroupMetaData],
) -> Option<ColumnMetrics> {
    let (mut null_count, mut nan_count, mut bounds) = (0, 0, Vec::new());
    for group in groups {
        let statistics = group.column(index).statistics()?;
        let nulls = statistics.null_count_opt()?;
        null_count += nulls;
        nan_count += statistics.nan_count_opt().unwrap_or(0);
        if nulls != group.num_rows().cast_unsigned() {
            bounds.extend([statistics.min_bytes_opt(), statistics.max_bytes_opt()]);
        }
    }
    // If a row group has values but no bounds, the file has none either.
    let bounds = bounds.into_iter().collect::<Option<Vec<_>>>().unwrap_or_default();
    let physical = column.physical_type();
    Some(ColumnMetrics {
        field_id: column.get_basic_info().id(),
        null_count,
        nan_count: matches!(physical, Physical::FLOAT | Physical::DOUBLE).then_some(nan_count),
        lower: bounds.iter().min_by(|a, b| compare(physical, a, b)).map(|it| binary_form(column, it)),
        upper: bounds.iter().max_by(|a, b| compare(physical, a, b)).map(|it| binary_form(column, it)),
    })
}

fn compare(physical: Physical, a: &[u8], b: &[u8]) -> Ordering {
    match physical {
        Physical::INT32 | Physical::INT64 | Physical::FIXED_LEN_BYTE_ARRAY => {
            read_decimal(a).cmp(&read_decimal(b))
        }
        Physical::FLOAT => f32::from_le_bytes(array(a)).total_cmp(&f32::from_le_bytes(array(b))),
        Physical::DOUBLE => f64::from_le_bytes(array(a)).total_cmp(&f64::from_le_bytes(array(b))),
        Physical::BOOLEAN | Physical::BYTE_ARRAY | Physical::INT96 => a.cmp(b),
    }
}

/// Iceberg's form differs from Parquet's only for decimals, which are big-endian and as short as possible.
fn binary_form(column: &ColumnDescriptor, bound: &[u8]) -> Vec<u8> {
    if column.converted_type() != ConvertedType::DECIMAL {
        return bound.to_vec();
    }
    let value = read_decimal(bound);
    let sign_bits = value.leading_zeros().max(value.leading_ones()) as usize;
    value.to_be_bytes()[(sign_bits - 1) / 8..].to_vec()
}
