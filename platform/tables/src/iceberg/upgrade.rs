//! Adds the counts of values and nulls to the manifests that 0.2.0 has written without them.

use std::collections::BTreeSet;

use super::IcebergTable;
use crate::data_file::ParquetReader;
use crate::file_metrics::{MetricsAdapter, has_all_counts};

/// One commit adds the counts of this many files to their manifests.
const COUNTED_FILES_MAX: usize = 200;

impl IcebergTable {
    /// Reads the counts of some files that lack them from their footers, for the next commit. DuckDB 1.4 finds no nulls
    /// in such a file. `between` is called before each.
    pub(crate) fn count_files(
        &mut self,
        between: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        let files = self.manifests.iter().flat_map(|manifest| &manifest.files);
        let uncounted = files.filter(|file| !file.is_deletes && !has_all_counts(&file.metrics));
        for file in uncounted.take(COUNTED_FILES_MAX) {
            between()?;
            let metrics = ParquetReader::open(&self.folder, &file.object)?.metrics();
            if has_all_counts(&metrics) {
                self.counted.insert(file.object.name.clone(), metrics);
            }
        }
        Ok(())
    }

    /// Gives all files their metrics for the next snapshot. Returns the committed ones whose metrics have changed.
    pub(super) fn update_metrics(&mut self) -> BTreeSet<String> {
        let (adapter, schema_id) = (MetricsAdapter::new(&self.schema), self.metadata.current_schema_id);
        let has_new_schema = self.adapted_schema_id.replace(schema_id) != Some(schema_id);
        let (mut counted, mut updated) = (std::mem::take(&mut self.counted), BTreeSet::new());
        let committed = self.manifests.iter_mut().flat_map(|manifest| &mut manifest.files);
        for file in committed {
            let mut has_changed = false;
            if let Some(metrics) = counted.remove(&file.object.name) {
                (file.metrics, has_changed) = (metrics, true);
            }
            if has_changed || has_new_schema {
                has_changed |= adapter.adapt(file);
            }
            updated.extend(has_changed.then(|| file.object.name.clone()));
        }
        for file in &mut self.added {
            adapter.adapt(file);
        }
        updated
    }
}
