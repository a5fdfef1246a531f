//! Checks the consumer group: generations, ownership and committed offsets.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::Uuid;

/// A partition that a group consumes.
pub(crate) type TopicIdPartition = (Uuid, i32);

/// The group's state, as members know it from responses.
#[derive(Default)]
pub struct GroupChecker {
    /// The latest generation with an assignment that a member received. Earlier ones may be forgotten.
    generation: i32,
    /// The owner of each partition, by generation.
    owners: BTreeMap<i32, BTreeMap<TopicIdPartition, String>>,
    commits: BTreeMap<TopicIdPartition, Commits>,
    /// How often the power was cut. Generations and offsets from before may be lost.
    power_cuts: u64,
}

#[derive(Default)]
struct Commits {
    /// Acknowledged commits, in order.
    acked: Vec<i64>,
    /// Commits without a response: they may have succeeded, or still may.
    uncertain: BTreeSet<i64>,
    /// Whether the power was cut since the last acknowledgement.
    forgotten: bool,
    /// Positions that members have kept over a power cut. They may follow lost records, and the broker then lowers
    /// them. `--power` checks that the group skips nothing.
    before_power_cut: BTreeSet<i64>,
    /// Whether no member has fetched the offset since a power cut or an I/O error, so that any commit is of such a position.
    is_unfetched: bool,
}

/// The group's state before a request for its offsets or generation.
#[derive(Clone, Debug)]
pub struct GroupRequestTime {
    power_cuts: u64,
    generation: i32,
    /// The number of acknowledged commits for each partition.
    acked: BTreeMap<TopicIdPartition, usize>,
}

impl GroupChecker {
    /// A topic that `is_durable` has lost no record, so its offsets must not be lowered.
    pub(super) fn power_cut(&mut self, is_durable: impl Fn(&Uuid) -> bool) {
        self.power_cuts += 1;
        self.generation = 0;
        self.owners.clear();
        for ((topic, _), commits) in &mut self.commits {
            commits.uncertain.extend(commits.acked.drain(..));
            commits.before_power_cut.clear();
            commits.forgotten = true;
            commits.is_unfetched = !is_durable(topic);
        }
    }

    /// After an I/O error, the page cache may have dropped writes. The commits are all there, but the broker cannot know
    /// that of the records. So a position that a member has kept is treated as after a power cut.
    pub(super) fn disk_failed(&mut self, is_durable: impl Fn(&Uuid) -> bool) {
        for ((topic, _), commits) in &mut self.commits {
            commits.is_unfetched |= !is_durable(topic);
        }
    }

    /// Records the group's state before a request.
    pub fn request_time(&self) -> GroupRequestTime {
        let acked = self
            .commits
            .iter()
            .map(|(owned, commits)| (*owned, commits.acked.len()))
            .collect();
        GroupRequestTime {
            power_cuts: self.power_cuts,
            generation: self.generation,
            acked,
        }
    }

    /// A member received its generation.
    pub fn joined(&self, generation: i32, request_time: &GroupRequestTime) -> Result<(), String> {
        if request_time.power_cuts != self.power_cuts {
            return Ok(());
        }
        if generation < request_time.generation {
            let before = request_time.generation;
            return Err(format!(
                "a member joined generation {generation} after generation {before} was there"
            ));
        }
        Ok(())
    }

    /// A member received its partitions, or the confirmation that it still has them.
    pub fn assigned(
        &mut self,
        generation: i32,
        member: &str,
        partitions: &[TopicIdPartition],
        request_time: &GroupRequestTime,
    ) -> Result<(), String> {
        if request_time.power_cuts != self.power_cuts {
            return Ok(());
        }
        if generation < request_time.generation {
            let latest = request_time.generation;
            return Err(format!(
                "a member of generation {generation} was given partitions after generation {latest} was there"
            ));
        }
        self.generation = self.generation.max(generation);
        let owners = self.owners.entry(generation).or_default();
        for owned in partitions {
            let owner = owners.entry(*owned).or_insert_with(|| member.to_owned());
            if owner != member {
                let (topic, partition) = owned;
                return Err(format!(
                    "{topic}-{partition} has two owners in generation {generation}: {owner}, {member}"
                ));
            }
        }
        Ok(())
    }

    /// The latest generation, and how many partitions have an owner in it.
    pub fn owned_now(&self) -> (i32, usize) {
        (
            self.generation,
            self.owners.get(&self.generation).map_or(0, BTreeMap::len),
        )
    }

    /// A member sends a commit.
    pub fn commit_requested(&mut self, owned: TopicIdPartition, offset: i64) {
        let commits = self.commits.entry(owned).or_default();
        commits.uncertain.insert(offset);
        if commits.is_unfetched {
            commits.before_power_cut.insert(offset);
        }
    }

    /// A commit was acknowledged to a member of `generation`.
    pub fn committed(
        &mut self,
        owned: TopicIdPartition,
        offset: i64,
        generation: i32,
        request_time: &GroupRequestTime,
    ) -> Result<(), String> {
        if request_time.power_cuts != self.power_cuts {
            return Ok(());
        }
        if generation < request_time.generation {
            let latest = request_time.generation;
            return Err(format!(
                "a member of generation {generation} committed after generation {latest} was there"
            ));
        }
        let commits = self.commits.entry(owned).or_default();
        commits.uncertain.remove(&offset);
        commits.acked.push(offset);
        commits.forgotten = false;
        Ok(())
    }

    /// A commit was refused, and so has no effect.
    pub fn refused(&mut self, owned: TopicIdPartition, offset: i64) {
        if let Some(commits) = self.commits.get_mut(&owned) {
            commits.uncertain.remove(&offset);
        }
    }

    /// A member received the group's offset of a partition, -1 for none.
    pub fn fetched(
        &mut self,
        owned: TopicIdPartition,
        shown: i64,
        request_time: &GroupRequestTime,
    ) -> Result<(), String> {
        if request_time.power_cuts != self.power_cuts {
            return Ok(());
        }
        let commits = self.commits.entry(owned).or_default();
        commits.is_unfetched = false;
        let acked_then = request_time.acked.get(&owned).copied().unwrap_or(0);
        // The last one before the request, and later ones.
        let allowed = &commits.acked[acked_then.saturating_sub(1)..];
        let none_yet = acked_then == 0 && shown == -1;
        if none_yet || commits.forgotten || allowed.contains(&shown) || commits.uncertain.contains(&shown) {
            return Ok(());
        }
        let is_lowered =
            |offset: &i64| commits.before_power_cut.contains(offset) && (0..*offset).contains(&shown);
        if allowed.iter().any(is_lowered) {
            return Ok(());
        }
        let (topic, partition) = owned;
        let uncertain = &commits.uncertain;
        Err(format!(
            "{topic}-{partition}: offset {shown} is shown, {allowed:?} was committed, {uncertain:?} perhaps"
        ))
    }
}
