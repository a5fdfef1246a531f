//! Copies the committed offsets of consumer groups. An offset that a consumer has committed in the destination is never
//! set back. The state tells such an offset from one that the mirror has committed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use klamm_client::admin::{CommittedOffset, TimeSpec};
use klamm_client::{Admin, Error};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str};
use serde_json::json;

use crate::copy::reader::{Offsets, offsets};
use crate::copy::state::{MirrorState, OFFSETS_PREFIX, StateChange, offsets_key};
use crate::copy::topics::Mirrors;

/// The mirror commits even unchanged offsets again after this time, because those of a group without members
/// expire.
const RECOMMIT_INTERVAL: Duration = Duration::from_secs(600);

/// Groups whose members share records (KIP-932) commit no offsets.
pub(crate) const SHARE: &str = "share";

/// A group's committed offsets, by partition.
type CommittedOffsets = BTreeMap<TopicPartition, CommittedOffset>;

/// An entry of the state: the offsets that the mirror may have committed, by partition, the newest last.
type CopiedOffsets = BTreeMap<i32, Vec<i64>>;

/// The groups of the other cluster.
pub struct Groups {
    source: Admin,
    destination: Admin,
    /// Offsets of the other cluster that this process has dealt with, and since when.
    done: BTreeMap<Str, CommittedOffsets>,
    since: Instant,
    /// The groups that are further here than in the other cluster, and were named for that.
    moved: BTreeSet<Str>,
}

/// Whether the mirror commits `offset`. `present` is the group's offset in the destination, and `copied` what the mirror
/// has committed there.
fn should_commit(offset: i64, present: Option<i64>, copied: &[i64]) -> bool {
    match present {
        Some(present) if !copied.contains(&present) && present != offset => {
            present < offset && copied.last() != Some(&offset)
        }
        _ => true,
    }
}

/// The error for a group whose members keep the mirror from committing in these topics.
fn blocked_by_members(group: &Str, topics: BTreeSet<&str>) -> Error {
    let topics = Vec::from_iter(topics).join(", ");
    Error::Refused {
        what: format!("copying the offsets of group {group} in {topics}"),
        code: ErrorCode::UNKNOWN_MEMBER_ID,
        message: Some(
            "the group has members in the destination. Stop them until the offsets are copied".to_owned(),
        ),
    }
}

impl Groups {
    /// Has copied no offset yet.
    pub fn new(source: Admin, destination: Admin) -> Groups {
        Groups {
            source,
            destination,
            done: BTreeMap::new(),
            since: Instant::now(),
            moved: BTreeSet::new(),
        }
    }

    /// Copies the offsets in mirrored topics. One before the chosen start of a mirror becomes that start. Returns the
    /// errors, by group.
    ///
    /// # Errors
    /// If one of the clusters does not respond.
    pub async fn copy(
        &mut self,
        mirrors: &Mirrors,
        starts: &Offsets,
        state: &MirrorState,
    ) -> Result<BTreeMap<Str, Error>, Error> {
        if self.since.elapsed() > RECOMMIT_INTERVAL {
            (self.done, self.since) = (BTreeMap::new(), Instant::now());
        }
        let (mut problems, groups) = (BTreeMap::new(), self.source.groups().await?);
        for group in groups.iter().filter(|group| &*group.kind != SHARE) {
            // A group whose coordinator is down must not block the others.
            if let Err(error) = self.copy_one(&group.group, mirrors, starts, state).await {
                problems.insert(group.group.clone(), error);
            }
        }
        let names = BTreeSet::from_iter(groups.iter().map(|group| &*group.group));
        let ids = BTreeSet::from_iter(mirrors.values().map(|mirror| mirror.id.to_string()));
        let is_gone = |key: &String| {
            let parts = key[OFFSETS_PREFIX.len()..].split_once('/');
            parts.is_some_and(|(id, group)| ids.contains(id) && !names.contains(group))
        };
        let gone = state.keys(OFFSETS_PREFIX).into_iter().filter(is_gone);
        state.write(gone.map(|key| (key, None)).collect()).await;
        Ok(problems)
    }

    async fn copy_one(
        &mut self,
        group: &Str,
        mirrors: &Mirrors,
        starts: &Offsets,
        state: &MirrorState,
    ) -> Result<(), Error> {
        let mut original = match self.source.committed(group).await {
            // The check names such groups.
            Err(error) if error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => return Ok(()),
            committed => committed?,
        };
        original.retain(|(topic, _), _| mirrors.contains_key(topic));
        if original.is_empty() || self.done.get(group) == Some(&original) {
            return Ok(());
        }
        let keys = Vec::from_iter(original.keys().cloned());
        let ends = offsets(&self.destination, &keys, TimeSpec::Latest).await?;
        let present = self.destination.committed(group).await?;
        let mut notes = BTreeMap::<Str, CopiedOffsets>::new();
        let (mut commits, mut is_whole) = (CommittedOffsets::new(), true);
        // The topics in which the group has no offsets of its own here, and lacks those of the source.
        let mut outdated = BTreeSet::new();
        for (key, committed) in &original {
            // Outside the mirror, a consumer would have no valid position.
            let wanted = starts
                .get(key)
                .map_or(committed.offset, |start| committed.offset.max(*start));
            let offset = wanted.min(ends.get(key).copied().unwrap_or(0));
            is_whole &= offset == wanted;
            let stored = || {
                state
                    .get(&offsets_key(mirrors[&key.0].id, group))
                    .unwrap_or_default()
            };
            let copied = notes
                .entry(key.0.clone())
                .or_insert_with(stored)
                .entry(key.1)
                .or_default();
            let present = present.get(key).map(|present| present.offset);
            if present.is_none_or(|present| present != offset && copied.contains(&present)) {
                outdated.insert(&*key.0);
            }
            if should_commit(offset, present, copied) {
                copied.retain(|earlier| Some(*earlier) == present && *earlier != offset);
                copied.push(offset);
                // Leader epochs of the other cluster mean nothing here.
                let (leader_epoch, metadata) = (-1, committed.metadata.clone());
                commits.insert(
                    key.clone(),
                    CommittedOffset {
                        offset,
                        leader_epoch,
                        metadata,
                    },
                );
            } else {
                self.report_moved(group);
            }
        }
        let changes = |notes: &BTreeMap<Str, CopiedOffsets>| -> Vec<StateChange> {
            let all = notes.iter();
            all.map(|(topic, copied)| (offsets_key(mirrors[topic].id, group), Some(json!(copied))))
                .collect()
        };
        if !commits.is_empty() {
            // A process that ends in between must know both the old and the new offset as the mirror's.
            state.write(changes(&notes)).await;
            match self.destination.commit_whole(group, &commits).await {
                Err(error) if error.code() == Some(ErrorCode::UNKNOWN_MEMBER_ID) => {
                    return match outdated.is_empty() {
                        true => {
                            self.report_moved(group);
                            Ok(())
                        }
                        false => Err(blocked_by_members(group, outdated)),
                    };
                }
                committed => committed?,
            }
            for ((topic, partition), committed) in commits {
                notes
                    .entry(topic)
                    .or_default()
                    .insert(partition, vec![committed.offset]);
            }
            state.write(changes(&notes)).await;
        }
        match is_whole {
            true => drop(self.done.insert(group.clone(), original)),
            false => drop(self.done.remove(group)),
        }
        Ok(())
    }

    fn report_moved(&mut self, group: &Str) {
        if self.moved.insert(group.clone()) {
            eprintln!("klamm: group {group} has offsets of its own in the destination, and keeps them");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_offset_of_the_mirror_is_set_back() {
        assert!(should_commit(100, None, &[]));
        assert!(should_commit(50, Some(100), &[100]), "a reset in the source");
        assert!(should_commit(50, Some(100), &[100, 120]), "after a kill");
        assert!(should_commit(300, Some(200), &[100]), "the source is further");
        assert!(!should_commit(100, Some(1_000), &[100]), "the group has moved");
        assert!(!should_commit(100, Some(1_000), &[]), "without notes");
        assert!(!should_commit(100, Some(0), &[100]), "a reset in the destination");
    }
}
