//! The mirrors of topics that the primary has deleted. They stay for a time, as a deletion may be a mistake, but no switch or
//! failover opens them.

use std::collections::BTreeMap;

use klamm_protocol::{ErrorCode, Str, Uuid};

use crate::access::{ClusterAccess, LinkError};
use crate::journal::LinkJournal;
use crate::replaced::{ReplacedMirrors, set_each_aside};
use crate::settings::{CopiedTopics, TopicSettings, topic_settings};
use crate::state::{AbsentTopics, Handover, LinkState};

/// Whether a topic mirrors one that the primary no longer had at the stored cut. An excluded topic looks the same.
pub(crate) fn has_deleted_source(
    state: &LinkState,
    absent: &AbsentTopics,
    name: &str,
    mirror: &TopicSettings,
) -> bool {
    let is_mirror = (mirror.source.as_ref()).is_some_and(|(cluster, _)| *cluster == state.peer_id);
    let cut = state.cut.as_deref();
    if !is_mirror || cut.is_some_and(|cut| cut.topics.contains_key(name)) {
        return false;
    }
    // A cut also lacks the topics that were created after it, but none was after a final one.
    let was_dropped = state.deleted_topics.contains(name) || cut.is_some_and(|cut| cut.is_final);
    mirror.is_source_deleted || (was_dropped && !absent.contains_key(name))
}

/// The topics of a standby that are due to go.
#[derive(Default)]
pub(crate) struct LeftoverTopics {
    /// The mirrors of deleted topics.
    pub deleted: ReplacedMirrors,
    /// The former mirrors that a link has emptied, but has not deleted yet.
    pub emptied: ReplacedMirrors,
}

impl LeftoverTopics {
    pub(crate) async fn find(
        standby: &impl ClusterAccess,
        journal: &LinkJournal,
    ) -> Result<LeftoverTopics, LinkError> {
        let metadata = standby.metadata(None).await?;
        let copied = CopiedTopics::without(&journal.state.notes.excluded_topics);
        let names = metadata.topics.keys().filter(|name| copied.contains(name));
        let mut found = LeftoverTopics::default();
        for (name, settings) in topic_settings(standby, &Vec::from_iter(names.cloned())).await? {
            let entry = (metadata.topics.get(&*name)).map(|topic| (Str::from(&*name), topic.id));
            if settings.is_emptied {
                found.emptied.extend(entry);
            } else if has_deleted_source(&journal.state, &journal.state.notes.absent, &name, &settings) {
                found.deleted.extend(entry);
            }
        }
        Ok(found)
    }
}

/// Sets aside the leftover topics that a failover does not open, and deletes them. One with tiered records stays a mirror.
pub(crate) async fn remove_leftovers(
    standby: &impl ClusterAccess,
    journal: &LinkJournal,
    handover: &Handover,
) -> Result<(), LinkError> {
    let LeftoverTopics { mut deleted, emptied } = LeftoverTopics::find(standby, journal).await?;
    deleted.extend(emptied);
    deleted.retain(|name, _| !handover.topics.contains_key(&**name));
    let mut errors = set_each_aside(standby, &deleted).await?.into_values();
    let error = errors.find(|error| error.code() != Some(ErrorCode::POLICY_VIOLATION));
    error.map_or(Ok(()), Err)
}

/// Notes since when each of the `deleted` mirrors has lacked its source, by its id. Returns those that were kept for `kept_ms`.
/// The clock is the time of the stored cut, so nothing expires while the primary is away.
pub(crate) fn expired_mirrors(
    deleted_ms: &mut BTreeMap<String, i64>,
    deleted: &ReplacedMirrors,
    cut_ms: i64,
    kept_ms: i64,
) -> ReplacedMirrors {
    let before = std::mem::take(deleted_ms);
    let mut is_expired = |id: &Uuid| {
        let since_ms = before.get(&id.to_string()).copied().unwrap_or(cut_ms);
        deleted_ms.insert(id.to_string(), since_ms);
        cut_ms - since_ms >= kept_ms
    };
    let expired = deleted.iter().filter(|(_, id)| is_expired(id));
    expired.map(|(name, id)| (name.clone(), *id)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::state::{AbsentTopic, Cut, CutTopic};

    #[test]
    fn a_topic_counts_as_deleted_only_if_the_cut_lacks_it_for_that_reason() {
        let mut cut = Cut::default();
        cut.topics.insert("in-cut".to_owned(), CutTopic::default());
        let absent = AbsentTopics::from([("absent".to_owned(), AbsentTopic::default())]);
        let deleted = |cut: &Cut, is_source_deleted| {
            let state = LinkState {
                peer_id: "primary".to_owned(),
                cut: Some(Arc::new(cut.clone())),
                deleted_topics: ["dropped".to_owned(), "absent".to_owned()].into(),
                ..LinkState::default()
            };
            let mirror = TopicSettings {
                source: Some(("primary".to_owned(), "id".to_owned())),
                is_source_deleted,
                ..TopicSettings::default()
            };
            assert!(!has_deleted_source(
                &state,
                &absent,
                "dropped",
                &TopicSettings::default()
            ));
            let mut names = vec!["in-cut", "dropped", "absent", "new"];
            names.retain(|name| has_deleted_source(&state, &absent, name, &mirror));
            names
        };
        assert_eq!(deleted(&cut, false), ["dropped"]);
        assert_eq!(deleted(&cut, true), ["dropped", "absent", "new"]);
        cut.is_final = true;
        assert_eq!(deleted(&cut, false), ["dropped", "new"]);
    }

    #[test]
    fn each_mirror_gets_the_whole_time_even_under_an_old_name() {
        let mut deleted_ms = BTreeMap::new();
        let mut expires = |id: u8, cut_ms| {
            let deleted = ReplacedMirrors::from([(Str::from_static("t"), Uuid([id; 16]))]);
            !expired_mirrors(&mut deleted_ms, &deleted, cut_ms, 100).is_empty()
        };
        assert_eq!(
            [expires(1, 1_000), expires(1, 1_099), expires(1, 1_100)],
            [false, false, true]
        );
        assert_eq!([expires(2, 1_200), expires(2, 1_300)], [false, true]);
        assert_eq!(deleted_ms.len(), 1);
    }
}
