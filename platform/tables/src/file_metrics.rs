//! The counts and bounds by which readers skip a file: computed from its footer, and adapted to later schemas.
//!
//! DuckDB 1.4 takes a column without counts for one that has neither nulls nor values, and skips the file. So every
//! top-level column has counts: also a struct, a list or a map, and one that is newer than the file. It also applies
//! a query's filter to every file of deletes that has bounds, and would return deleted rows. So those have none.

use std::collections::{BTreeMap, BTreeSet};

use parquet::file::metadata::RowGroupMetaData;
use parquet::file::statistics::Statistics;

use crate::columns::{LeafColumn, LeafColumns, unscaled};
use crate::manifest::{ColumnCounts, File, FileMetrics};
use crate::schema::{Column, Type};

/// How many columns have bounds in manifests, three of them in `_kafka`.
const BOUNDED_MAX: usize = 103;

/// The id of the column `_kafka`.
const KAFKA_ID: i32 = 1;

/// Adapts the metrics of files to a table's current schema.
pub(crate) struct MetricsAdapter<'a> {
    schema: &'a Column,
    leaf_types: BTreeMap<i32, Type>,
}

impl<'a> MetricsAdapter<'a> {
    pub(crate) fn new(schema: &'a Column) -> MetricsAdapter<'a> {
        let mut leaf_types = BTreeMap::new();
        for leaf in LeafColumns::of(schema).all {
            leaf_types.insert(leaf.id, leaf.kind);
        }
        MetricsAdapter { schema, leaf_types }
    }

    /// Counts the columns that the file lacks as nulls, and widens the bounds of widened columns, as some readers fail
    /// on bounds of the old size. Returns whether the metrics have changed.
    pub(crate) fn adapt(&self, file: &mut File) -> bool {
        if file.is_deletes {
            return !std::mem::take(&mut file.metrics.bounds).is_empty();
        }
        let (metrics, mut has_changed) = (&mut file.metrics, false);
        if has_all_counts(metrics) {
            let counted = BTreeSet::from_iter(metrics.counts.iter().map(|counts| counts.id));
            for column in self
                .schema
                .children
                .iter()
                .filter(|column| !counted.contains(&column.id))
            {
                has_changed = true;
                metrics.counts.push(ColumnCounts {
                    id: column.id,
                    values: file.rows.into(),
                    nulls: file.rows.into(),
                    nans: None,
                });
            }
        }
        for (id, lower, upper) in &mut metrics.bounds {
            for bound in [lower, upper] {
                let wide = match (self.leaf_types.get(id), <[u8; 4]>::try_from(&bound[..])) {
                    (Some(Type::Long), Ok(narrow)) => i64::from(i32::from_le_bytes(narrow)).to_le_bytes(),
                    (Some(Type::Double), Ok(narrow)) => f64::from(f32::from_le_bytes(narrow)).to_le_bytes(),
                    _ => continue,
                };
                (*bound, has_changed) = (wide.to_vec(), true);
            }
        }
        has_changed
    }
}

/// Whether each top-level column of a data file has counts. A manifest of 0.2.0 has none.
pub(crate) fn has_all_counts(metrics: &FileMetrics) -> bool {
    metrics.counts.iter().any(|counts| counts.id == KAFKA_ID)
}

/// The metrics of a file with this schema and its leaves. A footer has no counts of NaN: only the writer `knows_nans`.
pub(crate) fn metrics(
    groups: &[RowGroupMetaData],
    schema: &Column,
    leaves: &[LeafColumn],
    knows_nans: bool,
) -> FileMetrics {
    let mut metrics = leaf_metrics(groups, leaves, knows_nans);
    let counted = BTreeSet::from_iter(metrics.counts.iter().map(|counts| counts.id));
    let (mut others, mut first_leaf) = (Vec::new(), 0);
    for column in &schema.children {
        if !counted.contains(&column.id) {
            others.push(top_level_counts(groups, column.id, first_leaf));
        }
        first_leaf += column.leaf_count();
    }
    // All or none, as a column without counts would be taken for one that the file lacks.
    let others: Option<Vec<ColumnCounts>> = others.into_iter().collect();
    metrics.counts.splice(..0, others.unwrap_or_default());
    metrics
}

/// A top-level column is null where one of its leaves has the definition level 0.
fn top_level_counts(groups: &[RowGroupMetaData], id: i32, leaf: usize) -> Option<ColumnCounts> {
    let nulls = |group: &RowGroupMetaData| group.columns().get(leaf)?.definition_level_histogram()?.get(0);
    Some(ColumnCounts {
        id,
        values: groups.iter().map(|group| group.num_rows() as u64).sum(),
        nulls: groups.iter().map(nulls).sum::<Option<i64>>()? as u64,
        nans: None,
    })
}

/// The counts and bounds of the leaves outside lists.
fn leaf_metrics(groups: &[RowGroupMetaData], leaves: &[LeafColumn], knows_nans: bool) -> FileMetrics {
    let mut metrics = FileMetrics::default();
    for (at, leaf) in leaves.iter().enumerate() {
        let chunks = groups.iter().map(|group| {
            let chunk = group.columns().get(at)?;
            let statistics = chunk
                .statistics()
                .filter(|_| chunk.column_descr().max_rep_level() == 0)?;
            Some((
                chunk.num_values() as u64,
                statistics.null_count_opt()?,
                statistics,
            ))
        });
        let Some(chunks) = chunks.collect::<Option<Vec<_>>>() else {
            continue;
        };
        let is_float = matches!(leaf.kind, Type::Float | Type::Double);
        let nans = (is_float && knows_nans).then_some(leaf.nans);
        metrics.counts.push(ColumnCounts {
            id: leaf.id,
            values: chunks.iter().map(|(values, ..)| values).sum(),
            nulls: chunks.iter().map(|(_, nulls, _)| nulls).sum(),
            nans,
        });
        // SQL takes NaN for the highest number, and bounds leave it out. A reader could skip such a row.
        if metrics.bounds.len() < BOUNDED_MAX && (!is_float || nans == Some(0)) {
            let filled = chunks.iter().filter(|(values, nulls, _)| nulls < values);
            let found = bounds(filled.map(|(.., statistics)| *statistics), leaf.kind);
            metrics
                .bounds
                .extend(found.map(|(lower, upper)| (leaf.id, lower, upper)));
        }
    }
    metrics
}

/// The bounds of numbers, times and short strings, in Iceberg's encoding.
fn bounds<'a>(chunks: impl Iterator<Item = &'a Statistics>, kind: Type) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut all: Vec<(i128, &[u8])> = Vec::new();
    for statistics in chunks {
        let (lower, upper) = (statistics.min_bytes_opt()?, statistics.max_bytes_opt()?);
        let order = match (statistics, kind) {
            (Statistics::Int32(of), _) => ((*of.min_opt()?).into(), (*of.max_opt()?).into()),
            (Statistics::Int64(of), _) => ((*of.min_opt()?).into(), (*of.max_opt()?).into()),
            (Statistics::Float(of), _) => (rank((*of.min_opt()?).into()), rank((*of.max_opt()?).into())),
            (Statistics::Double(of), _) => (rank(*of.min_opt()?), rank(*of.max_opt()?)),
            (_, Type::Decimal(..)) => (unscaled(lower)?, unscaled(upper)?),
            (_, Type::String) if statistics.min_is_exact() && statistics.max_is_exact() => (0, 0),
            _ => return None,
        };
        all.extend([(order.0, lower), (order.1, upper)]);
    }
    let encode = |&(number, bytes): &(i128, &[u8])| match kind {
        // The fewest bytes in two's complement, big-endian.
        Type::Decimal(..) => {
            let sign_bits = number.leading_zeros().max(number.leading_ones());
            number.to_be_bytes()[(sign_bits as usize - 1) / 8..].to_vec()
        }
        _ => bytes.to_vec(),
    };
    Some((encode(all.iter().min()?), encode(all.iter().max()?)))
}

/// A whole number with the order of the double.
fn rank(number: f64) -> i128 {
    let magnitude = i128::from(number.abs().to_bits());
    if number.is_sign_negative() {
        -1 - magnitude
    } else {
        magnitude
    }
}
