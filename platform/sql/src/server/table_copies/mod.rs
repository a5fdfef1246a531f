//! Keeps the rows of tables whose topics delete old records.
//!
//! Compacting such a topic would make it refuse records without a key, and would change it for its other readers. So a
//! `copier` writes its records to a compacted internal topic, whose format is in `copy_topic`, unless `copy_order` finds
//! them outdated. Queries go on reading the
//! table's own topic, and `backfill` gives them the records that are gone from there.

mod backfill;
mod copier;
mod copy_order;
mod copy_topic;

pub(crate) use backfill::Backfill;
pub(crate) use copier::{CopiedTables, CopierHandle};
pub(crate) use copy_topic::delete_copy;
