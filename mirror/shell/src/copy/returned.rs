//! Undoes what an old primary has done to its topics after the last cut. Its demotion only truncates their logs.
//!
//! Its settings may have changed after the cut, so all of them count as copies, which follow the new primary. And a trim, retention
//! or compaction may have removed records from before the cut, which the new primary still has. The copy goes on at a mirror's
//! end, so it would never notice that.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use klamm_client::admin::TimeSpec;
use klamm_client::{Admin, Error};
use klamm_mirror_decisions::MirrorTopic;
use klamm_protocol::standby::REWIND;
use klamm_protocol::{Str, Uuid};
use klamm_support::clock::unix_ms;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::reader::partitions_of;
use super::settings;
use super::state::{MirrorState, returned_key, settings_key};
use super::topics::{Topics, is_tiered};

/// Records that expire within this time count as expired, as clocks differ.
const CLOCK_SKEW_MS: i64 = 60_000;

/// A partition whose leader takes longer to list its offsets is checked at the next look.
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// A topic of the old primary, before it has got the settings of the new one.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
struct ReturnedTopic {
    is_compacted: bool,
    is_tiered: bool,
    has_table: bool,
}

/// A mirror that lacks records of its source, below its end.
pub(crate) struct IncompleteMirror {
    pub name: Str,
    pub id: Uuid,
    pub reason: String,
    /// Whether only an operator may replace it. Tiered records cannot be set aside, and a new topic begins a new Iceberg table.
    pub needs_operator: bool,
}

/// Notes the topics of an old primary, before the link changes their settings. A switch leaves no records to check.
///
/// # Errors
/// If the cluster does not respond.
pub(crate) async fn note_returned(own: &Admin, state: &MirrorState, was_switch: bool) -> Result<(), Error> {
    let topics = own.topics().await?;
    let mut notes = Vec::new();
    for (name, described) in own.topic_configs(topics.keys()).await? {
        let (Some(topic), Ok(described)) = (topics.get(&name), described) else {
            continue;
        };
        // A demotion rewinds each topic. The topics of a new standby keep what its operator has set.
        if settings::effective(&described, REWIND).is_none_or(|value| value.is_empty()) {
            continue;
        }
        let names = Vec::from_iter(settings::own(&described).keys().map(Str::to_string));
        notes.push((settings_key(topic.id), (!names.is_empty()).then(|| json!(names))));
        if was_switch {
            continue;
        }
        // An earlier process may have changed the settings already.
        let earlier: ReturnedTopic = state.get(&returned_key(topic.id)).unwrap_or_default();
        let table = settings::effective(&described, "klamm.table").map(|mode| mode.trim().to_lowercase());
        let returned = ReturnedTopic {
            is_compacted: earlier.is_compacted
                || settings::mirror_topic(topic.id, Uuid::ZERO, &described).is_compacted,
            is_tiered: is_tiered(&described),
            has_table: earlier.has_table || matches!(table.as_deref(), Some("append" | "upsert")),
        };
        notes.push((returned_key(topic.id), Some(json!(returned))));
    }
    state.write(notes).await;
    Ok(())
}

/// Compares the noted mirrors with their sources. A note stays until all partitions of its mirror were found complete.
pub(crate) async fn find_incomplete(topics: &Topics, state: &MirrorState) -> Vec<IncompleteMirror> {
    let there = topics.source.cluster().metadata();
    let noted = Vec::from_iter(topics.mirrors.iter().filter_map(|(name, mirror)| {
        let returned: ReturnedTopic = state.get(&returned_key(mirror.id))?;
        Some((
            name,
            mirror,
            returned,
            partitions_of(name, there.topics.get(name)?),
        ))
    }));
    if noted.is_empty() {
        return Vec::new();
    }
    let all = BTreeSet::from_iter(noted.iter().flat_map(|(_, _, _, keys)| keys.iter().cloned()));
    let (own, source) = (&topics.destination, &topics.source);
    let own_starts = own
        .available_offsets(all.clone(), TimeSpec::Earliest, TIME_LIMIT)
        .await;
    let own_ends = own
        .available_offsets(all.clone(), TimeSpec::Latest, TIME_LIMIT)
        .await;
    let mut firsts = source
        .available_offsets(all, TimeSpec::Earliest, TIME_LIMIT)
        .await;
    let mut incomplete = Vec::new();
    let mut finished = Vec::new();
    for (name, mirror, returned, keys) in noted {
        // Each cluster deletes expired records at its own time, so those do not count.
        let mut late = BTreeSet::from_iter(keys.iter().cloned());
        late.retain(|key| {
            (own_starts.get(key).zip(firsts.get(key)))
                .is_some_and(|(start, first)| first.offset < start.offset)
        });
        if let Some(retention_ms) = mirror.retention_ms.filter(|_| !late.is_empty()) {
            let since_ms = (unix_ms() + CLOCK_SKEW_MS).saturating_sub(retention_ms).max(0);
            firsts.retain(|key, _| !late.contains(key));
            firsts.extend(
                source
                    .available_offsets(late, TimeSpec::Since(since_ms), TIME_LIMIT)
                    .await,
            );
        }
        let results = Vec::from_iter(keys.iter().filter_map(|key| {
            let offsets = own_starts.get(key)?.offset?..own_ends.get(key)?.offset?;
            Some(returned.lack_of(mirror, key.1, offsets, firsts.get(key)?.offset))
        }));
        let is_checked = results.len() == keys.len();
        match results.into_iter().flatten().next() {
            Some(reason) => incomplete.push(IncompleteMirror {
                name: name.clone(),
                id: mirror.id,
                reason,
                needs_operator: returned.is_tiered || returned.has_table,
            }),
            None if is_checked => finished.push((returned_key(mirror.id), None)),
            None => {}
        }
    }
    state.write(finished).await;
    incomplete
}

impl ReturnedTopic {
    /// What a partition with these `offsets` lacks. `first` is the first offset of its source that has not expired.
    fn lack_of(
        self,
        source: &MirrorTopic,
        partition: i32,
        offsets: Range<i64>,
        first: Option<i64>,
    ) -> Option<String> {
        if self.is_compacted && !source.is_compacted && !offsets.is_empty() {
            return Some(format!(
                "this cluster may have compacted partition {partition} as the primary, and the other cluster does not compact it"
            ));
        }
        // A tiered mirror applies its own retention, which by size deletes at other offsets than the primary's.
        let has_own_limit = self.is_tiered && source.retention_bytes.is_some();
        let first = first.filter(|first| *first < offsets.start && !has_own_limit)?;
        Some(format!(
            "this cluster has deleted offsets {first} to {} of partition {partition} as the primary, and the other cluster has them",
            offsets.start - 1
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_is_incomplete_if_it_begins_after_a_record_that_has_not_expired() {
        let lack =
            |offsets, first| ReturnedTopic::default().lack_of(&MirrorTopic::default(), 0, offsets, first);
        assert!(lack(3..3, Some(0)).is_some_and(|reason| reason.contains("offsets 0 to 2")));
        assert!(lack(3..9, Some(2)).is_some());
        assert_eq!(lack(3..9, Some(3)), None);
        assert_eq!(lack(3..9, None), None);
    }

    #[test]
    fn a_compacted_mirror_with_records_is_incomplete_unless_its_source_is_compacted_too() {
        let returned = ReturnedTopic {
            is_compacted: true,
            ..ReturnedTopic::default()
        };
        let compacted = MirrorTopic {
            is_compacted: true,
            ..MirrorTopic::default()
        };
        assert!(
            returned
                .lack_of(&MirrorTopic::default(), 0, 0..5, Some(0))
                .is_some()
        );
        assert_eq!(returned.lack_of(&MirrorTopic::default(), 0, 0..0, Some(0)), None);
        assert_eq!(returned.lack_of(&compacted, 0, 0..5, Some(0)), None);
    }
}
