//! `provide.transaction.metadata`: BEGIN and END records for each transaction, and the order of each change in it.
//! Pure.
//!
//! Offsets do not store the counts. A task that resumes within a transaction reads it from its start, and counts again.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_connect_runtime::data::{Data, Kind, Record, Schema, Value};
use klamm_protocol::Str;

use super::envelope::{plain, source_and_transaction, structure};

/// A transaction, as its records name it.
pub(crate) struct Transaction {
    pub id: Str,
    /// In microseconds since 1970.
    pub committed_us: i64,
}

/// Counts the changes of the current transaction.
#[derive(Debug)]
pub(crate) struct TransactionMonitor {
    topic: Str,
    /// The indexes in `source` of the schema's and the table's name.
    name_at: (usize, usize),
    key: Arc<Schema>,
    value: Arc<Schema>,
    total: i64,
    /// By `schema.table`.
    counts: BTreeMap<String, i64>,
}

impl TransactionMonitor {
    pub(crate) fn new(topic: Str, name_at: (usize, usize)) -> TransactionMonitor {
        let name = |part| format!("io.debezium.connector.common.TransactionMetadata{part}");
        let count = [
            ("data_collection", Kind::String, false),
            ("event_count", Kind::Int64, false),
        ];
        let counts = Kind::Array(Arc::new(structure("event.collection", &count).optional(true)));
        let fields = [
            ("status", plain(Kind::String, false)),
            ("id", plain(Kind::String, false)),
            ("event_count", plain(Kind::Int64, true)),
            ("data_collections", plain(counts, true)),
            ("ts_ms", plain(Kind::Int64, false)),
        ];
        let value = Schema::of_fields(fields.map(|(name, schema)| (name.to_owned(), schema)));
        TransactionMonitor {
            topic,
            name_at,
            key: Arc::new(structure(&name("Key"), &[("id", Kind::String, false)])),
            value: Arc::new(value.named(name("Value")).versioned(1)),
            total: 0,
            counts: BTreeMap::new(),
        }
    }

    /// Numbers the records of one change, which begin at index `from`. BEGIN is inserted before the first change, so a
    /// transaction without captured changes produces no records.
    pub(crate) fn count(&mut self, transaction: &Transaction, records: &mut Vec<Record>, from: usize) {
        let is_first = self.total == 0;
        for record in &mut records[from..] {
            if let Some((source, order)) = source_and_transaction(record)
                && let (Value::String(schema), Value::String(table)) =
                    (&source[self.name_at.0], &source[self.name_at.1])
            {
                let count = self.counts.entry(format!("{schema}.{table}")).or_default();
                *count += 1;
                self.total += 1;
                *order = Value::Struct(vec![
                    Value::String(transaction.id.clone()),
                    Value::Int(self.total),
                    Value::Int(*count),
                ]);
            }
        }
        if is_first && self.total > 0 {
            records.insert(
                from,
                self.boundary_record("BEGIN", transaction, Value::Null, Value::Null),
            );
        }
    }

    /// The record for a commit.
    pub(crate) fn end(&mut self, transaction: &Transaction) -> Option<Record> {
        let total = std::mem::take(&mut self.total);
        let counts = std::mem::take(&mut self.counts).into_iter();
        let counts =
            counts.map(|(table, count)| Value::Struct(vec![Value::String(table.into()), Value::Int(count)]));
        (total > 0).then(|| {
            self.boundary_record(
                "END",
                transaction,
                Value::Int(total),
                Value::Array(counts.collect()),
            )
        })
    }

    fn boundary_record(
        &self,
        status: &str,
        transaction: &Transaction,
        total: Value,
        counts: Value,
    ) -> Record {
        let committed_ms = Value::Int(transaction.committed_us.div_euclid(1000));
        let value = vec![
            Value::text(status),
            Value::String(transaction.id.clone()),
            total,
            counts,
            committed_ms,
        ];
        Record {
            topic: self.topic.clone(),
            key: Data::new(
                Arc::clone(&self.key),
                Value::Struct(vec![Value::String(transaction.id.clone())]),
            ),
            value: Data::new(Arc::clone(&self.value), Value::Struct(value)),
            ..Record::default()
        }
    }
}
