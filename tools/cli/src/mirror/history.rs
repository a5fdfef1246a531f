//! `klamm mirror --start-from` and `--own-retention`: which part of its source's history a mirror has.
//!
//! Both choices are stored with each mirror before its first record is copied. So a later run without the options, such
//! as the switch, neither copies the skipped records nor deletes the kept ones.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::admin::{Admin, TimeSpec};
use klamm_mirror_decisions::TopicSelection;
use klamm_mirror_shell::copy::bounds::MirrorBounds;
use klamm_mirror_shell::copy::output::inform;
use klamm_mirror_shell::copy::reader::{Offsets, offsets};
use klamm_mirror_shell::copy::state::{
    MirrorState, StateChange, TOPIC, latest_prefix, own_retention_key, start_key,
};
use klamm_mirror_shell::copy::topics::Topics;
use klamm_mirror_shell::copy::warnings::listed;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{Str, Uuid};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{Failure, timestamp_ms};

/// The first offset of each partition of a mirror.
type StartOffsets = BTreeMap<i32, i64>;

/// The options for the history of mirrors.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct HistoryArgs {
    /// Where new mirrors begin: earliest (the default), latest, a time such as 2026-03-01T00:00Z, or how long ago, such as 7d.
    /// Compacted topics are always copied whole.
    #[arg(long, value_name = "POSITION", value_parser = position, requires = "from")]
    pub start_from: Option<TimeSpec>,
    /// Do not copy retention.ms and retention.bytes, and keep records that the source deletes. Each mirror remembers it.
    #[arg(long, requires = "from")]
    pub own_retention: bool,
}

/// The patterns of a run with `--start-from latest`.
#[derive(Serialize, Deserialize)]
struct LatestRun {
    included: Vec<String>,
    excluded: Vec<String>,
}

fn position(text: &str) -> Result<TimeSpec, String> {
    match text.to_ascii_lowercase().as_str() {
        "earliest" | "beginning" => Ok(TimeSpec::Earliest),
        "latest" | "end" => Ok(TimeSpec::Latest),
        // Negative times have other meanings in ListOffsets.
        _ => timestamp_ms(text).map(|ms| TimeSpec::Since(ms.max(0))),
    }
}

impl HistoryArgs {
    pub(crate) fn start_time_ms(self) -> Option<i64> {
        match self.start_from {
            Some(TimeSpec::Since(ms)) => Some(ms),
            _ => None,
        }
    }

    /// Stores the options for the mirrors that lack them, and returns the bounds of all mirrors.
    ///
    /// # Errors
    /// If a cluster does not respond, or the options cannot be stored. No mirror may be copied then.
    pub(crate) async fn apply(self, topics: &Topics, state: &MirrorState) -> Result<MirrorBounds, Failure> {
        let mut starts = BTreeMap::new();
        let mut undecided = BTreeSet::new();
        for (name, mirror) in &topics.mirrors {
            match state.get::<StartOffsets>(&start_key(mirror.id)) {
                Some(stored) => _ = starts.insert(name.clone(), stored),
                None => _ = undecided.insert(name.clone()),
            }
        }
        // A mirror with its own retention does not follow its source's start, so it needs one of its own.
        if self.start_from.is_some() || self.own_retention {
            let position = self.start_from.unwrap_or(TimeSpec::Earliest);
            let source_id = topics.source.cluster().metadata().cluster_id.clone();
            let prefix = latest_prefix(&source_id.unwrap_or_default());
            let runs = state
                .keys(&prefix)
                .into_iter()
                .filter_map(|key| state.get::<LatestRun>(&key));
            let earlier =
                Vec::from_iter(runs.filter_map(|run| TopicSelection::new(&run.included, &run.excluded).ok()));
            // An earlier run has not found such a topic, so all its records are new.
            let is_new =
                |name: &Str| position == TimeSpec::Latest && earlier.iter().any(|run| run.selects(name));
            let (new, others) = undecided.into_iter().partition(is_new);
            let mut chosen = choose_starts(topics, &others, position).await?;
            chosen.extend(choose_starts(topics, &new, TimeSpec::Earliest).await?);
            let mut changes: Vec<StateChange> = (chosen
                .iter()
                .map(|(name, start)| (start_key(topics.mirrors[name].id), Some(json!(start)))))
            .collect();
            let keeping = topics.mirrors.values().filter(|_| self.own_retention);
            changes.extend(keeping.map(|mirror| (own_retention_key(mirror.id), Some(json!(true)))));
            if position == TimeSpec::Latest {
                let run = LatestRun {
                    included: topics.selection().included().map(str::to_owned).collect(),
                    excluded: topics.selection().excluded().map(str::to_owned).collect(),
                };
                let key = format!("{prefix}{} {}", run.included.join(","), run.excluded.join(","));
                changes.push((key, Some(json!(run))));
            }
            if !topics.is_dry_run {
                state.store(changes).await.map_err(|error| {
                    Failure::Message(format!(
                        "--start-from and --own-retention are stored in the topic {TOPIC}: {error}"
                    ))
                })?;
            }
            starts.extend(chosen);
        }
        let mut bounds = MirrorBounds::default();
        for (name, partitions) in starts {
            let above_zero = partitions.into_iter().filter(|(_, start)| *start > 0);
            bounds
                .starts
                .extend(above_zero.map(|(partition, start)| ((name.clone(), partition), start)));
        }
        let keeping = topics
            .mirrors
            .iter()
            .filter(|(_, mirror)| topics.has_own_retention(mirror.id, state));
        bounds.own_retention = keeping.map(|(name, _)| name.clone()).collect();
        Ok(bounds)
    }
}

/// The last stable offsets. A mirror that begins there gets the whole of each transaction that is open now.
async fn stable_ends(source: &Admin, keys: &[TopicPartition]) -> Result<Offsets, Failure> {
    let wanted = BTreeMap::from_iter(keys.iter().map(|key| (key.clone(), TimeSpec::Latest)));
    let ends = source.list_offsets(&wanted, true).await?.into_iter();
    Ok(ends.filter_map(|(key, end)| Some((key, end.offset?))).collect())
}

/// The start of each of these mirrors. One that has records gets none.
async fn choose_starts(
    topics: &Topics,
    names: &BTreeSet<Str>,
    position: TimeSpec,
) -> Result<BTreeMap<Str, StartOffsets>, Failure> {
    let mut chosen = BTreeMap::from_iter(names.iter().map(|name| (name.clone(), StartOffsets::new())));
    if names.is_empty() {
        return Ok(chosen);
    }
    let mut keys = topics.partitions();
    keys.retain(|(name, _)| names.contains(name));
    let existing = keys
        .iter()
        .filter(|(name, _)| topics.mirrors[name].id != Uuid::ZERO);
    let own_ends = offsets(
        &topics.destination,
        &Vec::from_iter(existing.cloned()),
        TimeSpec::Latest,
    )
    .await?;
    let begun = own_ends.into_iter().filter(|(_, end)| *end > 0);
    let begun = BTreeSet::from_iter(begun.map(|((name, _), _)| name));
    keys.retain(|(name, _)| !begun.contains(name));
    // The old records of a compacted topic are the current values of their keys.
    let (compacted, others): (Vec<_>, Vec<_>) = keys
        .into_iter()
        .partition(|(name, _)| topics.mirrors[name].is_compacted);
    // The ends come first: they stand in for a time after all records, and must not skip one that arrives meanwhile.
    let mut starts: Offsets = offsets(&topics.source, &others, TimeSpec::Latest).await?;
    starts.extend(match position {
        TimeSpec::Latest => stable_ends(&topics.source, &others).await?,
        _ => offsets(&topics.source, &others, position).await?,
    });
    starts.extend(offsets(&topics.source, &compacted, TimeSpec::Earliest).await?);
    for ((name, partition), start) in starts {
        chosen.entry(name).or_default().insert(partition, start);
    }
    if position != TimeSpec::Earliest {
        let compacted = BTreeSet::from_iter(compacted.iter().map(|(name, _)| name.to_string()));
        let lines = [
            listed("--start-from does not apply to these compacted topics", compacted),
            listed(
                "--start-from does not apply to these mirrors, which have records",
                begun.iter().map(Str::to_string),
            ),
        ];
        lines.iter().flatten().for_each(|line| inform(line));
    }
    Ok(chosen)
}
