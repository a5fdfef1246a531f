//! Checks that the schemas of the mirrored topics are in the destination, under the ids that their records have.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use klamm_client::admin::TimeSpec;
use klamm_client::{Admin, Error};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::record::{Batches, INFLATE_LIMIT_BYTES};
use klamm_protocol::{Records, Str};
use serde_json::Value;

use crate::copy::connections::Connections;
use crate::copy::reader::{offsets, read_to_end};
use crate::copy::topics::Topics;
use crate::copy::warnings::listed;
use crate::findings::{Findings, MissingKind as Kind};

/// The result of one copy of a registry.
#[derive(Default)]
pub struct RegistryReport {
    /// A line for each thing that does not arrive.
    pub missing: Vec<String>,
    /// What the user only has to know.
    pub warnings: Vec<String>,
    /// The source's ids; `None` if it could not be read.
    pub source_ids: Option<BTreeSet<i32>>,
}

/// The registry's topic.
pub const TOPIC: Str = Str::from_static("_schemas");

/// The bytes that are read at each end of a partition, to find the schemas of its records.
const SAMPLE_BYTES: i32 = 64 << 10;

/// The sample of the last records begins this many offsets before the end, as the last one may be a transaction's marker.
const LAST_OFFSETS: i64 = 10;

/// The schemas of a registry's default context: the id and a hash of the text, by subject and version.
#[derive(Default)]
struct RegisteredSchemas(BTreeMap<(String, i64), (i64, u64)>);

impl RegisteredSchemas {
    async fn read(admin: &Admin, hasher: &RandomState) -> Result<RegisteredSchemas, Error> {
        let mut schemas = RegisteredSchemas::default();
        if admin.cluster().metadata().topics.contains_key(&TOPIC) {
            let json = |bytes: Option<&[u8]>| {
                serde_json::from_slice(bytes.unwrap_or_default()).unwrap_or(Value::Null)
            };
            read_to_end(admin.cluster(), &(TOPIC, 0), 0, |record| {
                schemas.apply(
                    &json(record.key.as_deref()),
                    &json(record.value.as_deref()),
                    hasher,
                );
                true
            })
            .await?;
        }
        Ok(schemas)
    }

    fn apply(&mut self, key: &Value, value: &Value, hasher: &RandomState) {
        let subject = key["subject"]
            .as_str()
            .filter(|subject| !subject.starts_with(":."));
        let Some((subject, version)) = subject.zip(key["version"].as_i64()) else {
            return;
        };
        let key = (subject.to_owned(), version);
        match value["id"].as_i64() {
            Some(id) => self
                .0
                .insert(key, (id, hasher.hash_one(value["schema"].as_str()))),
            None => self.0.remove(&key),
        };
    }
}

/// A topic needs the schemas of its two subjects, and those of the first and the last records of its partitions. `registry`
/// is the result of `--from-registry`.
pub async fn check(
    topics: &Topics,
    registry: Option<RegistryReport>,
    findings: &mut Findings,
) -> Result<(), Error> {
    let keys = topics.partitions();
    if let Some(report) = registry {
        findings.missing(Kind::Schemas, report.missing);
        findings.notes(Kind::Schemas, report.warnings);
        if let Some(ids) = report.source_ids {
            let is_unknown =
                |one: &SampledId| one.is_likely() && i32::try_from(one.id).is_ok_and(|id| !ids.contains(&id));
            let sentence =
                "these topics seem to need schemas that the source's registry does not show to the user";
            findings.missing(
                Kind::Schemas,
                with_ids(sentence, sample(&topics.source, &keys, is_unknown).await?),
            );
        }
        return Ok(());
    }
    let hasher = RandomState::new();
    let mut lacking = RegisteredSchemas::read(&topics.source, &hasher).await?.0;
    if lacking.is_empty() {
        let sentence = format!(
            "the user sees no schemas in a topic {TOPIC} of the source. Add --from-registry URL, as these topics seem to need some"
        );
        findings.missing(
            Kind::Schemas,
            with_ids(
                &sentence,
                sample(&topics.source, &keys, SampledId::is_likely).await?,
            ),
        );
        return Ok(());
    }
    if topics.mirrors.contains_key(&TOPIC) {
        return Ok(());
    }
    let present = BTreeSet::from_iter(
        RegisteredSchemas::read(&topics.destination, &hasher)
            .await?
            .0
            .into_values(),
    );
    lacking.retain(|_, schema| !present.contains(schema));
    let ids = BTreeSet::from_iter(lacking.values().map(|(id, _)| *id));
    let mut missing = match ids.is_empty() {
        true => BTreeMap::new(),
        false => sample(&topics.source, &keys, |one| ids.contains(&one.id)).await?,
    };
    for ((subject, _), (id, _)) in &lacking {
        let topic = subject.strip_suffix("-value").or(subject.strip_suffix("-key"));
        let topic = topic.filter(|topic| topics.mirrors.contains_key(*topic));
        missing.extend(topic.map(|topic| (Str::from(topic), *id)));
    }
    let sentence = format!(
        "mirror the topic {TOPIC} too, or add --from-registry URL. The destination lacks schemas of these topics under their ids"
    );
    findings.missing(Kind::Schemas, with_ids(&sentence, missing));
    Ok(())
}

fn with_ids(sentence: &str, ids: BTreeMap<Str, i64>) -> Option<String> {
    listed(
        sentence,
        ids.into_iter().map(|(topic, id)| format!("{topic} (id {id})")),
    )
}

/// A schema id of each topic that `is_wanted`, from the first and the last records of its partitions.
async fn sample(
    source: &Admin,
    keys: &[TopicPartition],
    is_wanted: impl Fn(&SampledId) -> bool,
) -> Result<BTreeMap<Str, i64>, Error> {
    let starts = offsets(source, keys, TimeSpec::Earliest).await?;
    let ends = offsets(source, keys, TimeSpec::Latest).await?;
    let ranges = starts
        .iter()
        .filter_map(|(key, start)| Some((key, *start..*ends.get(key)?)));
    let ranges = Vec::from_iter(ranges.filter(|(_, range)| !range.is_empty()));
    let (connections, mut found) = (Connections::new(source.cluster().clone()), BTreeMap::new());
    for of_topic in ranges.chunk_by(|one, other| one.0.0 == other.0.0) {
        for count in [i64::MAX, LAST_OFFSETS] {
            let reads = of_topic.iter().map(|(key, range)| {
                let offset = range.start.max(range.end - count);
                ((*key).clone(), offset, SAMPLE_BYTES)
            });
            for ((topic, _), data) in connections.fetch(reads.collect()).await {
                found.extend(ids_in(data?.records).find(&is_wanted).map(|one| (topic, one.id)));
            }
        }
    }
    Ok(found)
}

/// What looks like a schema id in front of keys or values.
struct SampledId {
    id: i64,
    /// How many keys and values have it, apart from those of eight bytes, which are more likely numbers.
    count: usize,
    /// The number of records in the sample.
    records: usize,
}

impl SampledId {
    /// For an id that no registry confirms. One in 256 random values begins with a zero too, but each with another id.
    fn is_likely(&self) -> bool {
        (1..1 << 24).contains(&self.id) && (self.count > 1 || 2 * self.count >= self.records)
    }
}

fn ids_in(records: Option<Records>) -> impl Iterator<Item = SampledId> {
    let batches = Batches::new(records.unwrap_or_default().to_bytes()).flatten();
    let mut counts = BTreeMap::<i64, usize>::new();
    let mut records = 0;
    for batch in batches.filter(|batch| !batch.header().is_control()) {
        let decoded = batch.records(INFLATE_LIMIT_BYTES).into_iter().flatten();
        for record in decoded.map_while(Result::ok) {
            records += 1;
            for bytes in [record.key, record.value].into_iter().flatten() {
                if let [0, a, b, c, d, ..] = bytes[..] {
                    let id = i64::from(i32::from_be_bytes([a, b, c, d]));
                    *counts.entry(id).or_default() += usize::from(bytes.len() != 8);
                }
            }
        }
    }
    counts
        .into_iter()
        .map(move |(id, count)| SampledId { id, count, records })
}

#[cfg(test)]
mod tests {
    use klamm_protocol::record::{BatchBuilder, Compression};

    use super::*;

    #[test]
    fn a_value_that_begins_with_a_zero_by_chance_needs_no_schema() {
        let likely = |values: &[&[u8]]| {
            let mut batch = BatchBuilder::new(Compression::None);
            for value in values {
                batch.append(0, None, Some(value));
            }
            let ids = ids_in(Some(Records::from(batch.finish().to_bytes())));
            Vec::from_iter(ids.filter(SampledId::is_likely).map(|one| one.id))
        };
        let framed: &[u8] = b"\0\0\0\0\x07a";
        assert_eq!(likely(&[framed]), [7]);
        assert_eq!(likely(&[b"a", b"b", b"c", framed, framed]), [7]);
        assert_eq!(likely(&[b"a", b"b", framed]), [0; 0]);
        assert_eq!(likely(&[b"\0hash"]), [0; 0]);
        assert_eq!(likely(&[&7_000_000_000_i64.to_be_bytes()]), [0; 0]);
    }
}
