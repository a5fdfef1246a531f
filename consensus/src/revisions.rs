//! Makes a change of a large topic cost what it changes.
//!
//! A [`Topic`] is one immutable list, so a new version would be a copy of all its partitions, and a reader would have to
//! compare them all. Instead, replay reuses the version before the last once no reader holds it, and a published image
//! says which partitions differ. Both are only shortcuts: without them, the results are the same.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use klamm_protocol::ids::TopicId;

use crate::image::{ImageChange, MetadataImage, Topic};

/// Smaller topics are simply copied and compared.
const LARGE_TOPIC_PARTITIONS: usize = if cfg!(test) { 2 } else { 64 };
/// The spare versions have at most this many partitions together, some 7 MB, besides the latest one.
const SPARE_PARTITIONS_MAX: usize = 50_000;

/// Earlier versions of the large topics that changed last, oldest first.
#[derive(Default)]
pub(crate) struct SpareTopics(VecDeque<SpareTopic>);

struct SpareTopic {
    topic: Arc<Topic>,
    /// The version that replaced it, and the positions at which the two differ.
    successor: Weak<Topic>,
    differing: Vec<usize>,
}

impl SpareTopics {
    /// A copy of `current` to change.
    pub(crate) fn copy_of(&mut self, current: &Arc<Topic>) -> Topic {
        self.reuse(current).unwrap_or_else(|| Topic::clone(current))
    }

    fn reuse(&mut self, current: &Arc<Topic>) -> Option<Topic> {
        if current.partitions.len() < LARGE_TOPIC_PARTITIONS {
            return None;
        }
        let at = self.0.iter().position(|spare| spare.topic.id == current.id)?;
        let spare = self.0.remove(at).filter(|spare| is(&spare.successor, current))?;
        let mut topic = Arc::try_unwrap(spare.topic).ok()?;
        for at in spare.differing {
            topic.partitions[at] = current.partitions[at].clone();
        }
        Some(topic)
    }

    /// Keeps `before`, which `after` replaces. They differ only at these positions.
    pub(crate) fn keep(&mut self, before: &Arc<Topic>, after: &Arc<Topic>, differing: Vec<usize>) {
        if before.partitions.len() < LARGE_TOPIC_PARTITIONS {
            return;
        }
        self.0.retain(|spare| spare.successor.strong_count() > 0);
        let mut partitions: usize = self.0.iter().map(|spare| spare.topic.partitions.len()).sum();
        while let Some(oldest) = self.0.pop_front_if(|_| partitions > SPARE_PARTITIONS_MAX) {
            partitions -= oldest.topic.partitions.len();
        }
        self.0.push_back(SpareTopic {
            topic: Arc::clone(before),
            successor: Arc::downgrade(after),
            differing,
        });
    }
}

/// Which partitions of large topics differ from the previously published image.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicRevisions(Arc<BTreeMap<TopicId, TopicRevision>>);

#[derive(Clone, Debug)]
struct TopicRevision {
    before: Weak<Topic>,
    after: Weak<Topic>,
    /// In any order, and possibly repeated.
    differing: Vec<usize>,
}

impl TopicRevisions {
    /// Notes that `after` replaces `before`. They differ only at these positions.
    pub(crate) fn note(&mut self, before: &Arc<Topic>, after: &Arc<Topic>, differing: &[usize]) {
        if before.partitions.len() < LARGE_TOPIC_PARTITIONS {
            return;
        }
        let revisions = Arc::make_mut(&mut self.0);
        let earlier = revisions
            .remove(&before.id)
            .filter(|earlier| is(&earlier.after, before));
        let mut revision = earlier.unwrap_or_else(|| TopicRevision {
            before: Arc::downgrade(before),
            after: Weak::new(),
            differing: Vec::new(),
        });
        revision.after = Arc::downgrade(after);
        revision.differing.extend_from_slice(differing);
        revisions.insert(before.id, revision);
    }

    /// The only positions at which two versions can differ, if these are known.
    fn between(&self, before: &Arc<Topic>, after: &Arc<Topic>) -> Option<Vec<usize>> {
        let revision = self.0.get(&after.id)?;
        (is(&revision.before, before) && is(&revision.after, after)).then(|| revision.differing.clone())
    }
}

// They describe how an image came about, and are not part of its value.
impl PartialEq for TopicRevisions {
    fn eq(&self, _: &TopicRevisions) -> bool {
        true
    }
}

/// A weak pointer keeps its address from being reused, so an equal address means the same version.
fn is(version: &Weak<Topic>, topic: &Arc<Topic>) -> bool {
    std::ptr::eq(version.as_ptr(), Arc::as_ptr(topic))
}

impl MetadataImage {
    /// The indexes of the partitions that differ in a change of a topic, in ascending order. All partitions of a created or
    /// deleted topic differ.
    ///
    /// For a change in the delta that was published with this image, it costs what has changed. For any other, it compares
    /// all partitions.
    pub fn changed_partitions(&self, change: &ImageChange<Topic>) -> Vec<i32> {
        let before = change.before.as_ref().map_or(&[][..], |topic| &topic.partitions);
        let after = change.after.as_ref().map_or(&[][..], |topic| &topic.partitions);
        let both = change.before.as_ref().zip(change.after.as_ref());
        let known = both.and_then(|(before, after)| self.revisions.between(before, after));
        let mut positions = known.unwrap_or_else(|| (0..before.len().max(after.len())).collect());
        positions.sort_unstable();
        positions.dedup();
        positions.retain(|at| before.get(*at) != after.get(*at));
        positions
            .into_iter()
            .filter_map(|at| i32::try_from(at).ok())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;
    use klamm_protocol::ids::BrokerId;

    use crate::applied::{AppliedImage, PublishedImage};
    use crate::image::{MetadataImage, PartitionState};
    use crate::quorum::{LogEntry, LogPosition};
    use crate::record::{
        ChangedPartitionRecord, ChangedTopicRecord, MetadataRecord, PartitionsChanged, TopicCreated,
    };
    use crate::snapshot::partition_record;

    const TOPIC: Uuid = Uuid([7; 16]);

    fn state(partition_epoch: i32) -> PartitionState {
        PartitionState {
            partition_epoch,
            ..PartitionState::new(vec![BrokerId(1)], vec![BrokerId(1)], BrokerId(1))
        }
    }

    fn publish(
        applied: &mut AppliedImage,
        records: impl IntoIterator<Item = MetadataRecord>,
    ) -> PublishedImage {
        let entry = |(index, record): (u64, MetadataRecord)| LogEntry {
            index,
            term: 1,
            value: record.encode(),
        };
        let entries: Vec<_> = (applied.at().index + 1..).zip(records).map(entry).collect();
        applied.apply(&entries).unwrap();
        applied.take_published().pop().unwrap()
    }

    fn change(index: i32) -> MetadataRecord {
        let partition = partition_record(&state(index));
        let topics = vec![ChangedTopicRecord {
            topic_id: TOPIC,
            partitions: vec![ChangedPartitionRecord { index, partition }],
        }];
        PartitionsChanged { topics }.into()
    }

    #[test]
    fn a_change_copies_no_other_partition_and_leaves_held_images_alone() {
        let mut applied = AppliedImage::new(MetadataImage::default(), LogPosition::default());
        let created = TopicCreated {
            topic_id: TOPIC,
            name: "t".into(),
            partitions: vec![partition_record(&state(0)); 8],
            ..TopicCreated::default()
        };
        publish(&mut applied, [created.into()]);
        let epochs = |image: &MetadataImage| -> Vec<i32> {
            let partitions = &image.topic_by_name("t").unwrap().partitions;
            partitions
                .iter()
                .map(|partition| partition.partition_epoch)
                .collect()
        };
        let address = |applied: &AppliedImage| {
            applied.image().topic_by_name("t").unwrap().partitions[0]
                .isr
                .as_ptr()
        };
        let first = address(&applied);
        publish(&mut applied, [change(1)]);
        let held = publish(&mut applied, [change(2)]).image;
        assert_eq!(address(&applied), first, "the version before the last is reused");
        let published = publish(&mut applied, [change(7), change(3), change(5), change(3)]);
        assert_eq!(epochs(&held), [0, 1, 2, 0, 0, 0, 0, 0]);
        assert_eq!(epochs(&published.image), [0, 1, 2, 3, 0, 5, 0, 7]);
        let topic = published.delta.topics.values().next().unwrap();
        let (before, after) = published.delta.changed_topics().next().unwrap();
        assert!(published.image.revisions.between(before, after).is_some());
        assert_eq!(published.image.changed_partitions(topic), [3, 5, 7]);
        assert_eq!(
            held.changed_partitions(topic),
            [3, 5, 7],
            "any image gives the same result"
        );
    }
}
