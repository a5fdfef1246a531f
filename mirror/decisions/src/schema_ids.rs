//! Keeps a registry from giving out the ids that another one has given out after a backup or a cut. Clients cache them,
//! and other systems keep records with them.

use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::record::{Batch, BatchBuilder, Compression, INFLATE_LIMIT_BYTES};
use serde_json::{Value, json};

use crate::access::{ClusterAccess, EARLIEST, LATEST, LinkError, append_at_end, fetch, list_offsets};

/// The registry's topic.
pub(crate) const SCHEMAS_TOPIC: Str = Str::from_static("_schemas");

/// The key of the registry's record with the highest id of each context.
pub const HIGHEST_IDS_KEY: &str = r#"{"keytype":"NOOP","magic":0}"#;

/// The entry of that record which holds for all contexts, also for those that this registry does not have.
const ALL_CONTEXTS: &str = "*";

/// The number of steps is random, as an earlier restore of the same backup has given out ids too.
const STEP: i64 = 100_000;
const STEPS_MAX: u64 = 100;

/// The highest schema id of each context.
#[derive(Default)]
pub struct HighestIds(BTreeMap<String, i64>);

impl HighestIds {
    fn note(&mut self, context: &str, id: Option<i64>) {
        let highest = self.0.entry(context.to_owned()).or_default();
        *highest = id.unwrap_or(0).max(*highest);
    }

    /// Takes the next batches of the registry's topic.
    pub fn read(&mut self, batches: &[Batch]) {
        let readable = batches
            .iter()
            .flat_map(|batch| batch.records(INFLATE_LIMIT_BYTES));
        for record in readable.flat_map(|records| records.map_while(Result::ok)) {
            if let Ok(value) = serde_json::from_slice(record.value.as_deref().unwrap_or_default()) {
                self.apply(&value);
            }
        }
    }

    fn apply(&mut self, value: &Value) {
        if let Some(subject) = value["subject"].as_str() {
            let qualified = subject.strip_prefix(':').filter(|rest| rest.starts_with('.'));
            let context = qualified.and_then(|rest| rest.split(':').next());
            self.note(context.unwrap_or("."), value["id"].as_i64());
        }
        for (context, id) in value["ids"].as_object().into_iter().flatten() {
            self.note(context, id.as_i64());
        }
    }

    /// Raises all ids. Half of the ids that are left stay available.
    fn raise(&mut self, by: i64) {
        self.note(".", None);
        self.note(ALL_CONTEXTS, None);
        for id in self.0.values_mut() {
            *id += by.min((i64::from(i32::MAX) - *id).max(0) / 2);
        }
    }

    /// Skips 100,000 to 10,000,000 ids, as `nonce` decides. Returns the value for [`HIGHEST_IDS_KEY`], and the next id of
    /// the default context.
    pub fn skip(mut self, nonce: u64) -> (String, i64) {
        self.raise(STEP * (1 + nonce % STEPS_MAX).cast_signed());
        (json!({ "ids": self.0 }).to_string(), self.0["."] + 1)
    }
}

/// Appends the record that skips ids to the mirror of the registry's topic.
pub(crate) async fn skip_schema_ids(cluster: &impl ClusterAccess) -> Result<(), LinkError> {
    let (metadata, key) = (
        cluster.metadata(Some(&[SCHEMAS_TOPIC])).await?,
        (SCHEMAS_TOPIC, 0),
    );
    let mut position = list_offsets(cluster, &metadata, vec![key.clone()], EARLIEST).await?[&key];
    let end = list_offsets(cluster, &metadata, vec![key.clone()], LATEST).await?[&key];
    let mut highest = HighestIds::default();
    while position < end {
        let fetched = fetch(cluster, &metadata, vec![(key.clone(), position)])
            .await?
            .pop();
        let batches = fetched.map(|(_, batches)| batches).unwrap_or_default();
        highest.read(&batches);
        position = batches.last().map_or(end, |last| last.header().last_offset() + 1);
    }
    // Only one cluster goes on from a cut, so the first step is enough.
    let (value, _) = highest.skip(0);
    let mut batch = BatchBuilder::new(Compression::None);
    batch.at(end, 0);
    batch.append(
        cluster.now_ms(),
        Some(HIGHEST_IDS_KEY.as_bytes()),
        Some(value.as_bytes()),
    );
    append_at_end(cluster, &SCHEMAS_TOPIC, &batch.finish(), -1).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_context_skips_ids_above_its_highest() {
        let mut highest = HighestIds::default();
        for value in [
            json!({"subject": "orders-value", "id": 7}),
            json!({"subject": ":.test:orders-value", "id": 2}),
            json!({"subject": "orders-value", "compatibilityLevel": "FULL"}),
            json!({"ids": {".test": 3, ".imported": i32::MAX - 10}}),
        ] {
            highest.apply(&value);
        }
        highest.raise(100);
        let expected = json!({"*": 100, ".": 107, ".test": 103, ".imported": i32::MAX - 5});
        assert_eq!(json!(highest.0), expected);
    }
}
