//! The assignors `range` and `uniform`, as pure functions.
//!
//! Both assign each partition of a subscribed topic to exactly one subscriber. `range` depends only on subscriptions.
//! `uniform` gives members equal numbers of partitions, and moves as few as possible.
//! Kafka: `RangeAssignor`, `UniformAssignor`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use klamm_protocol::{Str, Uuid};

use super::reconcile::TopicIdPartition;

/// The maximum number of rounds in which `uniform` balances members with different subscriptions.
const BALANCING_ROUNDS: usize = 16;

/// A server-side assignor for groups of the consumer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Assignor {
    /// Equal numbers of partitions over all topics, with few moves.
    Uniform,
    /// Consecutive partitions of each topic, the same numbers in each topic.
    Range,
}

impl Assignor {
    /// Kafka's name for it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    /// The assignor with this name, if there is one.
    pub(crate) fn named(name: &str) -> Option<Assignor> {
        [Assignor::Uniform, Assignor::Range]
            .into_iter()
            .find(|assignor| assignor.name() == name)
    }
}

/// A member that partitions are assigned to.
pub(super) struct MemberSpec<'a> {
    pub member_id: &'a Str,
    pub instance_id: Option<&'a Str>,
    /// The index of its subscription in [`GroupSpec::subscriptions`].
    pub subscription: usize,
    /// Its partitions in the previous assignment.
    pub current: &'a BTreeSet<TopicIdPartition>,
}

/// The input of an assignment.
pub(super) struct GroupSpec<'a> {
    /// In any order, as long as it does not change between assignments.
    pub candidates: Vec<MemberSpec<'a>>,
    /// The existing topics of each different subscription. Many members share one.
    pub subscriptions: Vec<BTreeSet<Uuid>>,
    /// The number of partitions of each subscribed topic.
    pub partitions: BTreeMap<Uuid, i32>,
}

impl GroupSpec<'_> {
    /// Computes the partitions of each member.
    pub(crate) fn assign(&self, assignor: Assignor) -> Vec<BTreeSet<TopicIdPartition>> {
        match assignor {
            _ if self.candidates.is_empty() => Vec::new(),
            Assignor::Range => self.range(),
            Assignor::Uniform if self.is_homogeneous() => self.uniform_homogeneous(),
            Assignor::Uniform => HeterogeneousBuilder::new(self).assign(),
        }
    }

    /// Whether all members subscribe to the same existing topics, even if they name them in different ways.
    fn is_homogeneous(&self) -> bool {
        let used: BTreeSet<usize> = self.candidates.iter().map(|one| one.subscription).collect();
        let mut subscriptions = used.iter().map(|number| &self.subscriptions[*number]);
        let first = subscriptions.next();
        subscriptions.all(|other| Some(other) == first)
    }

    /// The partitions that the first member subscribes to.
    fn first_member_partitions(&self) -> impl Iterator<Item = TopicIdPartition> {
        let topics = &self.subscriptions[self.candidates[0].subscription];
        let topics = self.partitions.iter().filter(|(topic, _)| topics.contains(topic));
        topics.flat_map(|(topic, count)| (0..*count).map(|number| (*topic, number)))
    }

    /// Whether a member subscribes to a partition's topic.
    fn is_subscribed(&self, candidate: &MemberSpec<'_>, (topic, number): &TopicIdPartition) -> bool {
        self.subscriptions[candidate.subscription].contains(topic)
            && self.partitions.get(topic).is_some_and(|count| number < count)
    }

    /// The subscriptions that have each topic. Subscriptions without members are left out.
    fn subscribing(&self) -> BTreeMap<Uuid, Vec<usize>> {
        let mut has_members = vec![false; self.subscriptions.len()];
        for candidate in &self.candidates {
            has_members[candidate.subscription] = true;
        }
        let mut subscribing: BTreeMap<Uuid, Vec<usize>> = BTreeMap::new();
        for (number, topics) in self.subscriptions.iter().enumerate() {
            for topic in topics.iter().filter(|_| has_members[number]) {
                subscribing.entry(*topic).or_default().push(number);
            }
        }
        subscribing
    }

    /// The `range` assignor. It divides each topic into one block for each subscriber. If the division has a remainder,
    /// the first blocks have one more partition. Static members come first, by instance id, so that they get the same
    /// partitions again.
    fn range(&self) -> Vec<BTreeSet<TopicIdPartition>> {
        let mut order: Vec<usize> = (0..self.candidates.len()).collect();
        order.sort_by_key(|index| {
            let candidate = &self.candidates[*index];
            let name = candidate.instance_id.unwrap_or(candidate.member_id);
            (candidate.instance_id.is_none(), name)
        });
        // The members of each subscription, as positions in that order.
        let mut queues = vec![Vec::new(); self.subscriptions.len()];
        for (position, index) in order.iter().enumerate() {
            queues[self.candidates[*index].subscription].push(position);
        }
        let mut assignments = vec![BTreeSet::new(); self.candidates.len()];
        for (topic, subscriptions) in self.subscribing() {
            let count = self.partitions.get(&topic).copied().unwrap_or(0);
            let members: usize = subscriptions.iter().map(|number| queues[*number].len()).sum();
            let members = i32::try_from(members).unwrap_or(i32::MAX).max(1);
            let (least, mut extras) = (count / members, count % members);
            // For each subscription, the first member that has no partitions of this topic yet. Most topics
            // have fewer partitions than a large group has members, so the loop does not visit every member.
            let first = subscriptions
                .iter()
                .map(|number| Reverse((queues[*number][0], *number, 0)));
            let mut next: BinaryHeap<_> = first.collect();
            let mut begin = 0;
            while begin < count
                && let Some(Reverse((position, number, at))) = next.pop()
            {
                let end = begin + least + i32::from(extras > 0);
                extras -= 1;
                assignments[order[position]].extend((begin..end).map(|partition| (topic, partition)));
                begin = end;
                let following = queues[number].get(at + 1);
                next.extend(following.map(|position| Reverse((*position, number, at + 1))));
            }
        }
        assignments
    }

    /// The `uniform` assignor for members that all have the same subscription. Their partition counts differ by one at
    /// most. Members that have the extra partition keep it if possible.
    fn uniform_homogeneous(&self) -> Vec<BTreeSet<TopicIdPartition>> {
        let members = self.candidates.len();
        let total = self.first_member_partitions().count();
        let (least, mut extras) = (total / members, total % members);
        let mut taken = BTreeSet::new();
        let mut surplus = Vec::new();
        let mut assignments = vec![BTreeSet::new(); members];
        let mut unfilled = Vec::new();
        for (index, candidate) in self.candidates.iter().enumerate() {
            let mut holds_extra = extras > 0;
            let mut quota = least + usize::from(holds_extra);
            for partition in candidate.current {
                if !self.is_subscribed(candidate, partition) || !taken.insert(*partition) {
                    continue;
                }
                if quota > 0 {
                    quota -= 1;
                    assignments[index].insert(*partition);
                } else {
                    surplus.push(*partition);
                }
            }
            if quota > 0 && holds_extra && members - index > extras {
                // A later member may already have it.
                quota -= 1;
                holds_extra = false;
            }
            if quota > 0 {
                unfilled.push((index, quota));
            }
            extras -= usize::from(holds_extra);
        }
        let unowned = self
            .first_member_partitions()
            .filter(|partition| !taken.contains(partition));
        let mut free = unowned.chain(surplus.iter().copied());
        for (index, quota) in unfilled {
            assignments[index].extend(free.by_ref().take(quota));
        }
        assignments
    }
}

/// A member's partition count, its count before work on the current topic began, and its index. This order breaks ties
/// as Kafka does.
type LoadRank = (usize, usize, usize);

/// The rank of a member and the index of its subscription, reversed so that a heap yields the least loaded member
/// first.
type LeastLoaded = Reverse<(LoadRank, usize)>;

/// State of `uniform` for members with different subscriptions.
struct HeterogeneousBuilder<'a> {
    spec: &'a GroupSpec<'a>,
    assignments: Vec<BTreeSet<TopicIdPartition>>,
    owners: BTreeMap<TopicIdPartition, usize>,
    /// Members by their number of partitions, for each subscription.
    loads: Vec<BTreeSet<LoadRank>>,
    /// The members that have changed during work on the current topic, with their partition counts before that.
    before: BTreeMap<usize, usize>,
    /// The subscriptions that have each topic.
    subscribing: BTreeMap<Uuid, Vec<usize>>,
}

impl<'a> HeterogeneousBuilder<'a> {
    /// Starts with the partitions that members have and may keep.
    fn new(spec: &'a GroupSpec<'a>) -> HeterogeneousBuilder<'a> {
        let mut owners = BTreeMap::new();
        let mut assignments = vec![BTreeSet::new(); spec.candidates.len()];
        let mut loads = vec![BTreeSet::new(); spec.subscriptions.len()];
        for (index, candidate) in spec.candidates.iter().enumerate() {
            for partition in candidate.current {
                if spec.is_subscribed(candidate, partition) && !owners.contains_key(partition) {
                    owners.insert(*partition, index);
                    assignments[index].insert(*partition);
                }
            }
            loads[candidate.subscription].insert((assignments[index].len(), assignments[index].len(), index));
        }
        HeterogeneousBuilder {
            spec,
            assignments,
            owners,
            loads,
            before: BTreeMap::new(),
            subscribing: spec.subscribing(),
        }
    }

    fn assign(mut self) -> Vec<BTreeSet<TopicIdPartition>> {
        // Topics with many partitions and few subscribers first: they leave the least choice.
        let mut topics: Vec<(Uuid, i32, usize)> = self
            .subscribing
            .iter()
            .map(|(topic, subscriptions)| {
                let members = subscriptions.iter().map(|number| self.loads[*number].len()).sum();
                (
                    *topic,
                    self.spec.partitions.get(topic).copied().unwrap_or(0),
                    members,
                )
            })
            .collect();
        topics.sort_by(|(one, count, members), (other, other_count, other_members)| {
            let density = |count: i32, members: usize| i128::from(count) * members as i128;
            density(*other_count, *members)
                .cmp(&density(*count, *other_members))
                .then(members.cmp(other_members))
                .then(one.cmp(other))
        });
        for (topic, count, _) in &topics {
            let mut queue = self.begin_topic(topic);
            for partition in (0..*count).map(|number| (*topic, number)) {
                if !self.owners.contains_key(&partition)
                    && let Some((_, index)) = self.least_loaded(&mut queue)
                {
                    self.assign_to(partition, index);
                }
            }
        }
        for _ in 0..BALANCING_ROUNDS {
            let mut has_moved = false;
            for (topic, count, _) in topics.iter().filter(|(_, _, members)| *members > 1) {
                has_moved |= self.balance_topic(topic, *count);
            }
            if !has_moved {
                break;
            }
        }
        self.assignments
    }

    /// The least loaded member of a subscription.
    fn first(&self, subscription: usize) -> Option<LeastLoaded> {
        #[cfg(test)]
        tests::LOOKS.set(tests::LOOKS.get() + 1);
        Some(Reverse((*self.loads[subscription].first()?, subscription)))
    }

    /// Begins work on a topic. Returns the least loaded member of each subscription that has the topic.
    fn begin_topic(&mut self, topic: &Uuid) -> BinaryHeap<LeastLoaded> {
        for (index, before) in std::mem::take(&mut self.before) {
            let load = self.assignments[index].len();
            let loads = &mut self.loads[self.spec.candidates[index].subscription];
            loads.remove(&(load, before, index));
            loads.insert((load, load, index));
        }
        let subscriptions = self.subscribing.get(topic).into_iter().flatten();
        subscriptions.filter_map(|number| self.first(*number)).collect()
    }

    /// The least loaded subscriber, and its load. A queue entry may show a lower load than the current one. Such an
    /// entry is queued again when it reaches the front.
    fn least_loaded(&self, queue: &mut BinaryHeap<LeastLoaded>) -> Option<(usize, usize)> {
        loop {
            let mut next = queue.peek_mut()?;
            let Reverse(((load, _, index), subscription)) = *next;
            let now = self.first(subscription)?;
            if now == *next {
                return Some((load, index));
            }
            *next = now;
        }
    }

    /// Moves partitions of the topic from the members with the most partitions (of all topics) to those with the
    /// fewest, as long as that helps. Returns whether any were moved.
    fn balance_topic(&mut self, topic: &Uuid, count: i32) -> bool {
        let mut owned: BTreeMap<usize, Vec<i32>> = BTreeMap::new();
        for number in 0..count {
            if let Some(index) = self.owners.get(&(*topic, number)) {
                owned.entry(*index).or_default().push(number);
            }
        }
        let donors = owned.keys().map(|index| (self.assignments[*index].len(), *index));
        let mut donors: BinaryHeap<LoadRank> = donors.map(|(load, index)| (load, load, index)).collect();
        let mut has_moved = false;
        let mut queue = self.begin_topic(topic);
        // A member that receives a partition never has so many that it would donate one, and a donor never has so few
        // that it would receive one. So their positions among the donors and in the queue need no update.
        while let (Some((most, before, from)), Some((least, to))) =
            (donors.pop(), self.least_loaded(&mut queue))
            && most > least + 1
        {
            if let Some(number) = owned.get_mut(&from).and_then(Vec::pop) {
                self.assign_to((*topic, number), to);
                donors.push((most - 1, before, from));
                has_moved = true;
            }
        }
        has_moved
    }

    fn assign_to(&mut self, partition: TopicIdPartition, to: usize) {
        if let Some(from) = self.owners.insert(partition, to) {
            self.update_load(from, |assignments| assignments.remove(&partition));
        }
        self.update_load(to, |assignments| assignments.insert(partition));
    }

    fn update_load(&mut self, index: usize, change: impl FnOnce(&mut BTreeSet<TopicIdPartition>) -> bool) {
        let loads = &mut self.loads[self.spec.candidates[index].subscription];
        let before = *self.before.entry(index).or_insert(self.assignments[index].len());
        loads.remove(&(self.assignments[index].len(), before, index));
        change(&mut self.assignments[index]);
        loads.insert((self.assignments[index].len(), before, index));
    }
}

#[cfg(test)]
mod comparison;
#[cfg(test)]
mod tests;
