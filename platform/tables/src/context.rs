//! [`TableContext`]: the state that the writers and the catalog of one process share.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_client::{ConnectionPool, Options};
use klamm_registry::Schemas;
use tokio::sync::watch;

use crate::external_catalog::ExternalCatalogOptions;
use crate::registry::SchemaPolicy;
use crate::status_log::{StatusLog, TableStatus, Topics};
use crate::store::{Folder, Store};
use crate::token::TokenKey;

/// Looks up a topic's id by its name.
pub type TopicIdLookup = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// The settings of a node's tables, and the services that they use.
pub struct Config {
    /// How to reach the brokers.
    pub cluster: Options,
    /// The id of the broker in this process.
    pub node_id: i32,
    /// The store with its address for readers, or why there is none.
    pub store: Result<(Arc<dyn Store>, String), String>,
    /// The schemas that records name.
    pub schemas: Schemas,
    /// Looks topics up in the broker's metadata.
    pub id_of: TopicIdLookup,
    /// `klamm.table.commit.interval.ms`.
    pub interval: Duration,
    /// `klamm.table.snapshot.retention.ms`.
    pub retention_ms: i64,
    /// A directory for temporary files.
    pub scratch: PathBuf,
    /// The catalog that gets every commit.
    pub outside: Option<ExternalCatalogOptions>,
}

pub(crate) struct TableContext {
    pub config: Config,
    /// The connections of all writers.
    pub pool: ConnectionPool,
    pub schema_policy: SchemaPolicy,
    /// The id that distinguishes this process from all others that write heads.
    pub writer: u64,
    /// The key of the catalog's tokens, if the status topic has none for this node.
    pub token_key: TokenKey,
    pub topics: watch::Sender<Topics>,
    pub status_log: watch::Sender<StatusLog>,
    /// Held during a merge, which takes much memory.
    pub merging: Mutex<()>,
    /// Held while tables without a writer are reported. A new writer waits for it, or the report could overwrite its
    /// owner epochs.
    pub reporting: tokio::sync::Mutex<()>,
}

impl TableContext {
    pub(crate) fn folder(&self, table: &TableStatus) -> Result<Folder, String> {
        let (store, url) = self.config.store.clone()?;
        // Iceberg's paths are absolute, so a table that was begun with the store's own address keeps that.
        let own_url =
            azure_store_url(&url).filter(|own| table.location == format!("{own}/{}/rows", table.folder));
        let root = Folder {
            store,
            path: String::new(),
            url: own_url.unwrap_or(url),
        };
        Ok(root.child(&table.folder))
    }

    pub(crate) fn listed(&self) -> Vec<TableStatus> {
        let topics = self.topics.borrow().clone();
        self.status_log.borrow().listed(&topics, &*self.config.id_of)
    }
}

/// The address in `klamm.table.url` for the one by which readers know a folder on Azure.
fn azure_store_url(for_readers: &str) -> Option<String> {
    let (container, location) = for_readers.strip_prefix("abfss://")?.split_once('@')?;
    let prefix = location.find('/').map_or("", |at| &location[at..]);
    Some(format!("az://{container}{prefix}"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_folder_on_azure_has_two_addresses() {
        let own = super::azure_store_url("abfss://lake@shop.dfs.core.windows.net/tables/eu");
        assert_eq!(own.as_deref(), Some("az://lake/tables/eu"));
        assert_eq!(super::azure_store_url("s3://lake/a@b"), None);
    }
}
