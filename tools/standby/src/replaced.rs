//! The mirrors of topics that the primary has deleted and created again. They have the names that the new mirrors need, so
//! their records are set aside, and they are deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::messages::delete_topics::DeleteTopicsRequest;
use klamm_protocol::standby::{REPLACED_PREFIX, REWIND, REWINDING, SETTLED};
use klamm_protocol::{ErrorCode, Str, Uuid};

use crate::access::{ClusterAccess, LinkError, check, retrying};
use crate::rewinds::check_truncated;
use crate::settings::alter_topics;
use crate::state::LinkState;

/// The ids of such mirrors, by name.
pub type ReplacedMirrors = BTreeMap<Str, Uuid>;

impl LinkState {
    /// The same state, whose cut does not depend on these mirrors. A failover to it leaves their topics empty, and says so.
    #[must_use]
    pub fn without_mirrors(&self, mirrors: &ReplacedMirrors) -> LinkState {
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

/// Sets the records of the mirrors aside, and deletes them. The journal must have [`LinkState::without_mirrors`] by now.
///
/// # Errors
/// If the standby refuses a step. All of them can be repeated.
pub async fn set_mirrors_aside(
    standby: &impl ClusterAccess,
    mirrors: &ReplacedMirrors,
) -> Result<(), LinkError> {
    let changes = mirrors.iter().map(|(name, id)| {
        let changes = vec![
            (REWIND, Some(format!("{REPLACED_PREFIX}{id}"))),
            (SETTLED, Some(REWINDING.to_owned())),
        ];
        (name.to_string(), changes)
    });
    if let Some((_, error)) = alter_topics(standby, &Vec::from_iter(changes)).await?.pop() {
        return Err(error);
    }
    // A deletion would cancel a truncation that has not moved the files yet.
    let ends = BTreeMap::from_iter(mirrors.keys().map(|name| (name.clone(), Vec::new())));
    retrying(standby, async || check_truncated(standby, &ends).await).await?;
    let metadata = standby.metadata(None).await?;
    let present = (mirrors.iter())
        .filter(|(name, id)| metadata.topics.get(*name).is_some_and(|topic| topic.id == **id));
    let request = DeleteTopicsRequest {
        topics: Vec::new(),
        topic_names: present.map(|(name, _)| name.clone()).collect(),
        timeout_ms: 5_000,
    };
    let results = standby.call(None, &request).await?.responses.into_iter();
    for result in results.filter(|result| result.error_code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) {
        let what = || format!("deleting topic {}", result.name.as_deref().unwrap_or_default());
        check(what, result.error_code, result.error_message.as_ref())?;
    }
    Ok(())
}
