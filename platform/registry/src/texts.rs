//! [`SchemaTexts`]: one copy of each schema's text, however many subjects, contexts and ids have it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

#[derive(Clone, Debug, Default)]
pub(crate) struct SchemaTexts {
    /// The number of versions with each text. Snapshots and caches hold references too, so the `Arc` cannot count.
    versions: BTreeMap<Arc<str>, usize>,
    bytes: usize,
}

impl SchemaTexts {
    /// Counts a version with this text, and returns the shared copy.
    pub(crate) fn add_version(&mut self, text: &Arc<str>) -> Arc<str> {
        let entry = self.versions.entry(Arc::clone(text));
        let shared = Arc::clone(entry.key());
        let versions = entry.or_default();
        if *versions == 0 {
            self.bytes += text.len();
        }
        *versions += 1;
        shared
    }

    /// Drops the text with its last version.
    pub(crate) fn remove_version(&mut self, text: &Arc<str>) {
        if let Entry::Occupied(mut versions) = self.versions.entry(Arc::clone(text)) {
            *versions.get_mut() -= 1;
            if *versions.get() == 0 {
                versions.remove();
                self.bytes -= text.len();
            }
        }
    }

    pub(crate) fn total_bytes(&self) -> usize {
        self.bytes
    }
}
