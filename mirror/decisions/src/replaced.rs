//! Sets the records of mirrors aside, and deletes them: new mirrors need their names, or their topics must not return.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::messages::delete_topics::DeleteTopicsRequest;
use klamm_protocol::standby::{REPLACED_PREFIX, REWIND, REWINDING, SETTLED};
use klamm_protocol::{ErrorCode, Str, Uuid};

use crate::access::{ClusterAccess, LinkError, check, retrying};
use crate::rewinds::check_truncated;
use crate::settings::{SOURCE, alter_topics};
use crate::state::{AbsentTopic, LinkState};

/// The ids of such mirrors, by name.
pub type ReplacedMirrors = BTreeMap<Str, Uuid>;

/// The errors of single topics, by name.
type TopicErrors = BTreeMap<String, LinkError>;

impl LinkState {
    /// The same state, whose cut does not depend on these mirrors. A failover to it leaves their topics empty, and says so.
    #[must_use]
    pub(crate) fn without_mirrors(&self, mirrors: &ReplacedMirrors) -> LinkState {
        let mut state = self.clone();
        for name in mirrors.keys().map(|name| &**name) {
            state.deleted_topics.remove(name);
            let Some(cut) = state.cut.as_mut().map(Arc::make_mut) else {
                continue;
            };
            cut.replaced
                .extend(cut.topics.remove(name).map(|_| name.to_owned()));
            let groups = cut.groups.values_mut().chain(cut.share_groups.values_mut());
            for offsets in groups.filter(|offsets| offsets.contains_key(name)) {
                Arc::make_mut(offsets).remove(name);
            }
        }
        state
    }
}

/// Makes the stored cut do without the records of mirrors that are copied again. Their topics stay the same, so the cut keeps the
/// offsets of groups. A failover opens the new mirrors as they are, and its command then exits with an error. A drill is refused.
pub(crate) fn forget_records(state: &mut LinkState, mirrors: &ReplacedMirrors) {
    let Some(cut) = state.cut.as_mut().map(Arc::make_mut) else {
        return;
    };
    for name in mirrors.keys() {
        let Some(topic) = cut.topics.get_mut(&**name) else {
            continue;
        };
        for offsets in [&mut topic.starts, &mut topic.stable, &mut topic.ends] {
            offsets.fill(0);
        }
        let whole = AbsentTopic {
            partitions: (0..topic.ends.len()).collect(),
            last_cut_ms: None,
            is_catching_up: true,
            is_copied_again: true,
        };
        state.notes.absent.insert(name.to_string(), whole);
    }
}

/// Sets the records of the mirrors aside, and deletes them. The journal must have [`LinkState::without_mirrors`] by now.
///
/// # Errors
/// If the standby refuses a step. All of them can be repeated.
pub(crate) async fn set_mirrors_aside(
    standby: &impl ClusterAccess,
    mirrors: &ReplacedMirrors,
) -> Result<(), LinkError> {
    let error = set_each_aside(standby, mirrors).await?.into_values().next();
    error.map_or(Ok(()), Err)
}

/// Like [`set_mirrors_aside`], but goes on without the topics that the standby refuses, and returns their errors.
pub(crate) async fn set_each_aside(
    standby: &impl ClusterAccess,
    mirrors: &ReplacedMirrors,
) -> Result<TopicErrors, LinkError> {
    if mirrors.is_empty() {
        return Ok(TopicErrors::new());
    }
    // One change truncates a topic and ends its mirror, so that no late append of a link comes in between.
    let changes = mirrors.iter().map(|(name, id)| {
        let changes = vec![
            (REWIND, Some(format!("{REPLACED_PREFIX}{id}"))),
            (SETTLED, Some(REWINDING.to_owned())),
            (SOURCE, None),
        ];
        (name.to_string(), changes)
    });
    let mut errors = TopicErrors::from_iter(alter_topics(standby, &Vec::from_iter(changes)).await?);
    let mut emptied = mirrors.clone();
    emptied.retain(|name, _| !errors.contains_key(&**name));
    // A deletion would cancel a truncation that has not moved the files yet.
    let ends = BTreeMap::from_iter(emptied.keys().map(|name| (name.clone(), Vec::new())));
    retrying(standby, async || check_truncated(standby, &ends).await).await?;
    // With delete.topic.enable=false the empty topic stays, and can become a mirror again.
    let mut kept = Vec::new();
    for (name, error) in delete_mirrors(standby, &emptied).await? {
        match error.code() {
            Some(ErrorCode::TOPIC_DELETION_DISABLED) => kept.push((name, vec![(SETTLED, None)])),
            _ => _ = errors.insert(name, error),
        }
    }
    errors.extend(alter_topics(standby, &kept).await?);
    errors.retain(|_, error| error.code() != Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    Ok(errors)
}

/// Deletes those of the mirrors that still have their names. Returns the errors of single topics.
pub(crate) async fn delete_mirrors(
    standby: &impl ClusterAccess,
    mirrors: &ReplacedMirrors,
) -> Result<TopicErrors, LinkError> {
    if mirrors.is_empty() {
        return Ok(TopicErrors::new());
    }
    let metadata = standby.metadata(None).await?;
    let present = (mirrors.iter())
        .filter(|(name, id)| metadata.topics.get(*name).is_some_and(|topic| topic.id == **id));
    let request = DeleteTopicsRequest {
        topics: Vec::new(),
        topic_names: present.map(|(name, _)| name.clone()).collect(),
        timeout_ms: 5_000,
    };
    let mut results = standby.call(None, &request).await?.responses;
    results.retain(|result| result.error_code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    let errors = results.iter().filter_map(|result| {
        let name = result.name.as_deref().unwrap_or_default();
        let what = || format!("deleting topic {name}");
        let error = check(what, result.error_code, result.error_message.as_ref()).err()?;
        Some((name.to_owned(), error))
    });
    Ok(errors.collect())
}
