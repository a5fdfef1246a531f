//! [`RegistryImport`]: copies another registry into this one, through that registry's REST interface.
//!
//! `http` sends the requests, `source` reads a snapshot with them, and `plan` decides which records bring the snapshot here.
//! The records go straight to the topic, so this registry never has to be in the mode IMPORT.

mod http;
mod plan;
mod source;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_client::Options;

use self::http::RegistryEndpoint;
use self::source::RegistrySnapshot;
use crate::state::State;
use crate::store::Store;

/// The id of each version that came from the source, by subject and version. The caller keeps them between runs: only
/// such a version is replaced when the source has another one.
pub type CopiedVersions = BTreeMap<String, BTreeMap<i32, i32>>;

/// The result of an import.
#[derive(Clone, Debug, Default)]
pub struct ImportReport {
    /// A line for each thing that does not arrive.
    pub missing: Vec<String>,
    /// Lines about things that arrive, but may surprise.
    pub warnings: Vec<String>,
    /// For the next run.
    pub copied: CopiedVersions,
    /// The ids that the source has, in any context.
    pub source_ids: BTreeSet<i32>,
    /// How many versions were written.
    pub written_versions: usize,
}

/// The copy of one registry.
pub struct RegistryImport {
    source: RegistryEndpoint,
    store: Store,
    /// The last snapshot, which spares reading every version again.
    snapshot: Arc<RegistrySnapshot>,
}

impl RegistryImport {
    /// `settings` are those of a Kafka client with Confluent's serializers, which have the registry's login.
    ///
    /// # Errors
    /// If the URL or a setting is invalid.
    pub fn new(
        url: &str,
        settings: &BTreeMap<String, String>,
        destination: Options,
    ) -> Result<RegistryImport, String> {
        Ok(RegistryImport {
            source: RegistryEndpoint::new(url, settings)?,
            store: Store::new(destination),
            snapshot: Arc::default(),
        })
    }

    /// The source's URL, without a login.
    pub fn url(&self) -> &str {
        self.source.url()
    }

    /// Reads the source, and writes what this registry lacks. A dry run only makes the report.
    ///
    /// # Errors
    /// If the source cannot be read, or the topic cannot be read or written.
    pub async fn run(&mut self, copied: CopiedVersions, is_dry_run: bool) -> Result<ImportReport, String> {
        self.snapshot = Arc::new(source::read(&self.source, &self.snapshot).await?);
        let in_destination = |error| format!("the destination's registry: {error}");
        let copied = Arc::new(copied);
        let planner = |bytes_max: usize| {
            let (snapshot, copied) = (Arc::clone(&self.snapshot), Arc::clone(&copied));
            move |state: &State| Ok(plan::plan(state, &snapshot, &copied, bytes_max))
        };
        // Reading creates the topic.
        if is_dry_run && !self.store.has_topic().await.map_err(in_destination)? {
            return Ok(plan::plan(&State::default(), &self.snapshot, &copied, usize::MAX).0);
        }
        let mut written_versions = 0;
        let mut last_records = Vec::new();
        loop {
            // A change takes the claim from the nodes of the registry, so a query first tells whether one is needed.
            let bytes_max = if is_dry_run { usize::MAX } else { plan::BATCH_BYTES };
            let planned = self.store.query_blocking(planner(bytes_max)).await;
            let (report, records) = planned.map_err(in_destination)?;
            if is_dry_run || records.is_empty() {
                return Ok(ImportReport {
                    written_versions,
                    ..report
                });
            }
            if records == last_records {
                return Err("the destination's registry does not keep what is written".to_owned());
            }
            last_records = records;
            let written = self.store.change(planner(bytes_max)).await;
            written_versions += written.map_err(in_destination)?.written_versions;
        }
    }
}
