//! The reasons why topics of streams applications were not created. Heartbeat responses report them to the members.

use std::collections::BTreeMap;

use klamm_protocol::Str;

/// How long the broker waits before it tries to create a refused topic again, in milliseconds.
const PAUSE_MS: u64 = 10_000;

/// The maximum number of topics whose reasons are kept.
const TOPICS_MAX: usize = 1_000;

/// Topics whose creation was refused recently. An entry with a group means that only this group's client is not
/// authorized to create the topic.
#[derive(Debug, Default)]
pub(in crate::coordinator::group) struct RefusedTopics(BTreeMap<(Option<Str>, Str), (u64, String)>);

impl RefusedTopics {
    /// Notes the reason for a topic.
    pub(crate) fn add(&mut self, elapsed_ms: u64, group: Option<Str>, topic: Str, reason: String) {
        self.0.retain(|_, (until_ms, _)| *until_ms > elapsed_ms);
        if self.0.len() < TOPICS_MAX {
            self.0.insert((group, topic), (elapsed_ms + PAUSE_MS, reason));
        }
    }

    /// The reason, if the broker should not try again yet.
    pub(crate) fn reason(&self, elapsed_ms: u64, group: &Str, topic: &Str) -> Option<&str> {
        let reason_for = |group| {
            let (until_ms, reason) = self.0.get(&(group, topic.clone()))?;
            (*until_ms > elapsed_ms).then_some(reason.as_str())
        };
        reason_for(Some(group.clone())).or_else(|| reason_for(None))
    }
}
