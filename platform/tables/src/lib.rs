//! Topics as Iceberg tables, with upserts, their maintenance and a REST catalog. This crate uses Kafka's protocol and
//! does not depend on the broker. The binary gives it a [`Store`], and passes [`Tables`] the topics that request a
//! table.
//!
//! `table` is the state machine: `rows`, `shape` and `plain_json` map records, `column_moves` keeps the values of a
//! field in one column, `index` finds the row of a key,
//! `key_shape` and `key_order` check that it can, `source_check` and `stale_rows` find changes of the source that have no
//! events, `iceberg` writes the files, `maintenance` plans merges and expiry, and `head` commits. `writer` is the thread
//! around it. Nodes share their tables' statuses through `status_log`, which `catalog` and [`Admin`] read.
//! `external_catalog` copies commits to another catalog.

mod admin;
mod admission;
mod blocking;
mod catalog;
mod checkpoints;
mod column_moves;
mod column_warnings;
mod columns;
mod context;
mod data_file;
mod debezium;
mod error;
mod external_catalog;
mod file_metrics;
mod head;
mod iceberg;
mod index;
mod index_entry;
mod key_order;
mod key_shape;
mod layout;
mod login;
mod maintenance;
mod manifest;
mod memory;
mod metadata;
mod plain_json;
mod registry;
mod restored;
mod row_id;
mod rows;
mod schema;
mod shape;
mod source_check;
mod stale_rows;
mod state;
mod status_log;
mod store;
mod table;
mod tables;
#[cfg(test)]
mod tests;
mod token;
mod writer;

pub use admin::{Admin, ErasureReport};
pub use context::{Config, TopicIdLookup};
pub use external_catalog::ExternalCatalogOptions;
pub use login::CatalogLogins;
pub use registry::SchemaPolicy;
pub use restored::ORIGIN_SETTING;
pub use rows::Mode;
pub use status_log::{INFER_SETTING, SETTING, STATUS_TOPIC, TableSpec, TableStatus, Topics, VERSION_SETTING};
pub use store::Store;
pub use tables::Tables;
