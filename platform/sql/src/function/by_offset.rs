//! The state of EARLIEST_BY_OFFSET and LATEST_BY_OFFSET: an array of entries in the order of their rows.
//!
//! Offsets order only the rows of one partition. Rows of different partitions reach a group in any order, so their
//! times decide.
//!
//! ```text
//! entry   struct of the row's sequence number, value, source partition, time, and the clock if that was earlier;
//!         if the task sorts, then the row's offset and whether it may have been overtaken; releases before 0.6.0 end after the value
//! ```

use crate::value::Value;

/// A row's place among the rows of its group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RowOrder {
    /// Increases with every row that the task processes.
    pub sequence: i64,
    /// `None` if the order of arrival means nothing.
    pub partition: Option<i32>,
    pub time_ms: i64,
    /// When the task has processed the row.
    pub clock_ms: i64,
    /// `None` unless the task sorts its input.
    pub sorted: Option<SortedRow>,
}

/// Where a row was before its task sorted it. A row from the future is sorted behind the later rows of its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SortedRow {
    /// In the partition that the task reads.
    pub offset: i64,
    pub may_be_overtaken: bool,
}

impl RowOrder {
    pub(crate) fn entry(self, value: &Value) -> Value {
        let partition = self.partition.map_or(Value::Null, Value::Integer);
        let fields = [
            Value::BigInt(self.sequence),
            value.clone(),
            partition,
            Value::BigInt(self.time_ms),
        ];
        let clock = self.is_ahead().then_some(Value::BigInt(self.clock_ms));
        let clock = clock.or(self.sorted.map(|_| Value::Null));
        let sorted = self
            .sorted
            .map(|row| [Value::BigInt(row.offset), Value::Boolean(row.may_be_overtaken)]);
        Value::Struct(
            fields
                .into_iter()
                .chain(clock)
                .chain(sorted.into_iter().flatten())
                .collect(),
        )
    }

    pub(crate) fn of_entry(entry: &Value) -> RowOrder {
        let number = |at: usize| field(entry, at)?.as_i64();
        RowOrder {
            sequence: number(0).unwrap_or(0),
            partition: number(2).and_then(|partition| i32::try_from(partition).ok()),
            time_ms: number(3).unwrap_or(i64::MIN),
            clock_ms: number(4).unwrap_or(i64::MAX),
            sorted: number(5).map(|offset| SortedRow {
                offset,
                may_be_overtaken: matches!(field(entry, 6), Some(Value::Boolean(true))),
            }),
        }
    }

    pub(crate) fn precedes(self, other: RowOrder) -> bool {
        if self.partition.is_some() && self.partition == other.partition {
            // Offsets begin again if a repartition topic is lost, so they count only where the sequence may be wrong.
            let last = if self.sequence < other.sequence {
                other
            } else {
                self
            };
            let is_doubtful = last.sorted.is_some_and(|row| row.may_be_overtaken);
            let both = self.sorted.zip(other.sorted).filter(|_| is_doubtful);
            let [own, others] = both.map_or([0, 0], |(own, others)| [own.offset, others.offset]);
            return (own, self.sequence) < (others, other.sequence);
        }
        // A row from the future must not stay later than the rows of the present that follow it.
        let are_both_ahead = self.is_ahead() && other.is_ahead();
        let time_ms = |row: RowOrder| {
            if are_both_ahead {
                row.time_ms
            } else {
                row.time_ms.min(row.clock_ms)
            }
        };
        (time_ms(self), self.sequence) < (time_ms(other), other.sequence)
    }

    fn is_ahead(self) -> bool {
        self.time_ms > self.clock_ms
    }
}

pub(crate) fn value_of(entry: &Value) -> Value {
    field(entry, 1).cloned().unwrap_or_default()
}

/// Adds entries to others, and keeps as many of the latest or earliest as the call's constants ask for.
pub(super) fn merge(entries: &[Value], added: &[Value], constants: &[Value], latest: bool) -> Value {
    let count = constants.first().and_then(Value::as_i64).unwrap_or(1);
    let count = usize::try_from(count).unwrap_or(0);
    let mut all = entries.to_vec();
    for entry in added {
        let order = RowOrder::of_entry(entry);
        let predecessor = all
            .iter()
            .rposition(|other| RowOrder::of_entry(other).precedes(order));
        all.insert(predecessor.map_or(0, |at| at + 1), entry.clone());
    }
    let dropped = if latest {
        all.len().saturating_sub(count)
    } else {
        0
    };
    Value::array(all.into_iter().skip(dropped).take(count))
}

fn field(entry: &Value, at: usize) -> Option<&Value> {
    match entry {
        Value::Struct(fields) => fields.get(at),
        _ => None,
    }
}
