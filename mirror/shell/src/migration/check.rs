//! The one check of what would not arrive. `--dry-run` prints it, the running copy warns with it, and the switch obeys it.
//!
//! Whatever the user may not see counts as missing. This file checks topics, groups and settings; `schemas` and
//! `security` check theirs.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::admin::{CommittedOffset, ConfigResource, TimeSpec};
use klamm_client::{Admin, Error};
use klamm_mirror_decisions::{Comparison, LastBatch, PARTITION_BYTES, SelectionWarning, compare};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_security::acl::{Acl, ResourceType, WILDCARD};
use klamm_support::clock::unix_ms;

use super::groups::SHARE;
use super::schemas;
use super::security::SecurityCopy;
use crate::copy::bounds::MirrorBounds;
use crate::copy::connections::Connections;
use crate::copy::reader::{Offsets, offsets, partitions_of};
use crate::copy::state::{MirrorState, opened_key};
use crate::copy::topics::{TopicFindings, Topics};
use crate::copy::warnings::{PROBE, listed, sees_all_groups, unseen_topics};
use crate::findings::{Findings, MissingKind as Kind};

/// How much sooner than its source a mirror may delete a record, as the clusters have different clocks.
const CLOCK_SKEW_MS: i64 = 300_000;

/// The states of a group without members. Brokers before 2.6 tell no state.
const IDLE_STATES: [&str; 3] = ["Empty", "Dead", ""];

/// The partitions in one Fetch of last batches. A response has room for all of them.
const COMPARED_AT_ONCE: usize = 8;

/// The brokers' settings that clients notice, and that no topic carries.
const BROKER_SETTINGS: [&str; 6] = [
    "auto.create.topics.enable",
    "group.max.session.timeout.ms",
    "group.min.session.timeout.ms",
    "num.partitions",
    "offsets.retention.minutes",
    "transaction.max.timeout.ms",
];

/// The mirrors to check. In a dry run, one that does not exist yet has the id zero.
pub struct MigrationCheck<'a> {
    /// Both clusters, and the mirrors.
    pub topics: &'a Topics,
    /// What earlier runs have noted.
    pub state: &'a MirrorState,
    /// The start and the retention that the user has chosen.
    pub bounds: &'a MirrorBounds,
    /// The value of `--start-from` in this run.
    pub start_from: Option<TimeSpec>,
    /// Whether the source's clients should have stopped.
    pub is_switch: bool,
}

impl MigrationCheck<'_> {
    /// Every chosen topic needs a mirror with its settings, unless its records are in the destination already.
    pub async fn check_mirrors(&self, found: TopicFindings, findings: &mut Findings) -> Result<(), Error> {
        for (name, why) in found.missing.clone() {
            if !found.ordinary.contains(&name) {
                findings.errors(Kind::Topics, [why]);
            } else if self.has_arrived_earlier(&name).await? {
                let note = format!(
                    "{why}; it has all records that the source topic has now. If it was deleted and created again, and the source \
                     is a standby, `klamm lost` there reads the earlier records"
                );
                findings.notes(Kind::Topics, [note]);
            } else {
                let error = format!(
                    "{why}. It lacks records of the source. Add --exclude-topic {name}, or save the records that only the \
                     destination has, and delete the topic there"
                );
                findings.errors(Kind::Topics, [error]);
            }
        }
        self.check_settings(&found, findings);
        Ok(())
    }

    /// What the mirrors lack of their sources, and the topics that no mirror can copy.
    pub fn check_settings(&self, found: &TopicFindings, findings: &mut Findings) {
        findings.notes(Kind::Topics, found.warnings.clone());
        findings.missing(Kind::Settings, found.refused_settings.clone());
        let mirrored = |mut names: Vec<String>| {
            names.retain(|name| self.topics.mirrors.contains_key(name.as_str()));
            names
        };
        let sentence = "these topics are tiered only in the source";
        findings.missing(Kind::Settings, listed(sentence, mirrored(found.untiered.clone())));
        let sentence = "these topics get fewer replicas than in the source, by default.replication.factor";
        findings.missing(
            Kind::Replicas,
            listed(sentence, mirrored(found.less_replicated.clone())),
        );
        let sentence = "these topics are not copied, as their names begin with two underscores";
        findings.missing(Kind::Topics, listed(sentence, found.left_out.clone()));
    }

    /// Compares the patterns with the source's topics. A name that matches nothing is a topic without a mirror.
    pub fn check_patterns(&self, findings: &mut Findings) {
        let metadata = self.topics.source.cluster().metadata();
        let selection = self.topics.selection();
        for warning in selection.warnings(&Vec::from_iter(metadata.topics.keys().map(|name| &**name))) {
            match &warning {
                SelectionWarning::IncludesNothing { pattern } if selection.names(pattern) => {}
                // `--from-registry` adds it.
                SelectionWarning::ExcludesNothing { pattern } if *pattern == *schemas::TOPIC => {}
                SelectionWarning::IncludesNothing { .. } | SelectionWarning::TooCostly { .. } => {
                    findings.errors(Kind::Topics, [warning.to_string()]);
                }
                _ => findings.notes(Kind::Topics, [warning.to_string()]),
            }
        }
    }

    /// Whether an ordinary topic has all records of the source's topic of that name.
    async fn has_arrived_earlier(&self, name: &Str) -> Result<bool, Error> {
        let source = &self.topics.source;
        let keys = partitions_of(name, &source.topic(name).await?);
        let mut ends = offsets(source, &keys, TimeSpec::Latest).await?;
        let opened = self
            .state
            .get(&opened_key(self.topics.destination.topic(name).await?.id));
        if opened == Some(ends_of(&ends, name)) {
            return Ok(true);
        }
        let starts = offsets(source, &keys, TimeSpec::Earliest).await?;
        ends.retain(|key, end| starts.get(key) != Some(end));
        let compared = self.compare_last_batches(&ends).await;
        Ok(compared
            .values()
            .all(|comparison| *comparison == Comparison::Same))
    }

    /// Compares the batches that both clusters have before these offsets.
    async fn compare_last_batches(&self, ends: &Offsets) -> BTreeMap<TopicPartition, Comparison> {
        let clusters = [&self.topics.source, &self.topics.destination]
            .map(|admin| Connections::new(admin.cluster().clone()));
        let reads = Vec::from_iter(
            ends.iter()
                .map(|(key, end)| (key.clone(), end - 1, PARTITION_BYTES)),
        );
        let mut last = BTreeMap::from_iter(ends.keys().map(|key| (key.clone(), [LastBatch::Pending; 2])));
        for (index, cluster) in clusters.iter().enumerate() {
            // A batch above the limit of a partition is returned only as the first of a response.
            for count in [COMPARED_AT_ONCE, 1] {
                let pending = reads
                    .iter()
                    .filter(|read| matches!(last[&read.0][index], LastBatch::Pending));
                for some in Vec::from_iter(pending.cloned()).chunks(count) {
                    for (key, data) in cluster.fetch(some.to_vec()).await {
                        let found = data
                            .ok()
                            .zip(ends.get(&key))
                            .and_then(|(data, end)| LastBatch::of(&data, end - 1).ok());
                        last.entry(key)
                            .and_modify(|both| both[index] = found.unwrap_or(LastBatch::Pending));
                    }
                }
            }
        }
        let is_compacted = |name: &Str| {
            self.topics
                .mirrors
                .get(name)
                .is_some_and(|mirror| mirror.is_compacted)
        };
        last.into_iter()
            .map(|(key, [source, own])| (key.clone(), compare(source, own, is_compacted(&key.0))))
            .collect()
    }

    /// The partitions that the destination has already.
    fn existing_partitions(&self) -> Vec<TopicPartition> {
        let metadata = self.topics.destination.cluster().metadata();
        let mut keys = self.topics.partitions();
        keys.retain(|(name, partition)| {
            let exists = metadata
                .topics
                .get(name)
                .is_some_and(|topic| topic.partitions.contains_key(partition));
            exists && self.topics.mirrors[name].id != Uuid::ZERO
        });
        keys
    }

    /// For a dry run: what the copy would find as soon as it reads records.
    pub async fn check_records(&self, findings: &mut Findings) -> Result<(), Error> {
        let own = offsets(
            &self.topics.destination,
            &self.existing_partitions(),
            TimeSpec::Latest,
        )
        .await?;
        let ends = offsets(&self.topics.source, &self.topics.partitions(), TimeSpec::Latest).await?;
        let first_partitions = ends.iter().filter(|((_, partition), _)| *partition == 0);
        let reads = first_partitions.map(|(key, end)| (key.clone(), *end, 1));
        let fetched = Connections::new(self.topics.source.cluster().clone())
            .fetch(reads.collect())
            .await;
        let denied = fetched.into_iter().filter(|(_, data)| {
            data.as_ref()
                .is_ok_and(|data| data.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED)
        });
        let sentence = "the user lacks Read on these topics of the source";
        findings.errors(
            Kind::Topics,
            listed(sentence, denied.map(|((name, _), _)| name.to_string())),
        );

        let starts = offsets(&self.topics.source, &self.topics.partitions(), TimeSpec::Earliest).await?;
        let behind = own
            .iter()
            .filter(|(key, end)| **end > 0 && starts.get(*key) > Some(*end));
        let sentence = "the source has deleted records that these mirrors have not copied";
        let behind = behind.map(|((name, partition), _)| format!("{name}-{partition}"));
        findings.notes(Kind::Topics, listed(sentence, behind));

        let with_records = own.into_iter().filter(|(_, end)| *end > 0);
        let (longer, others): (Offsets, Offsets) =
            with_records.partition(|(key, own)| ends.get(key).is_some_and(|end| end < own));
        let mut compared = self.compare_last_batches(&others).await;
        compared.retain(|_, comparison| *comparison == Comparison::Different);
        let differing = longer.keys().chain(compared.keys());
        let sentence =
            "these mirrors have records that the source has lost. Save them, and delete the mirrors";
        findings.errors(
            Kind::Topics,
            listed(
                sentence,
                differing.map(|(name, partition)| format!("{name}-{partition}")),
            ),
        );
        Ok(())
    }

    /// Checks what depends on the users' rights: unseen topics, groups, ACLs, quotas and logins. Returns how many groups
    /// have offsets in the mirrored topics.
    pub async fn check_access(
        &self,
        security: &SecurityCopy,
        findings: &mut Findings,
    ) -> Result<usize, Error> {
        let acls = match self.topics.source.acls().await {
            Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => Some(Vec::new()),
            acls => acls.ok(),
        };
        self.check_unseen_topics(acls.as_deref(), findings).await?;
        // With that right, a broker lists all groups.
        findings.missing(Kind::Groups, acls.is_none().then(|| hidden_by_acls("groups")));
        security.check_entries(findings).await;
        security.check_logins(findings).await;
        let later_starts = self.later_starts().await?;
        self.check_later_starts(&later_starts, findings).await?;
        self.check_groups(&later_starts, findings).await
    }

    /// Only `--start-from` is meant to leave out records that the source keeps, and only as this run has it.
    async fn check_later_starts(&self, later_starts: &Offsets, findings: &mut Findings) -> Result<(), Error> {
        let (expired, chosen): (Vec<_>, Vec<_>) =
            (later_starts.iter()).partition(|(key, start)| self.bounds.starts.get(*key) < Some(*start));
        let wanted = match self.start_from {
            None | Some(TimeSpec::Latest) => Offsets::new(),
            Some(position) => {
                let keys = Vec::from_iter(chosen.iter().map(|(key, _)| (*key).clone()));
                offsets(&self.topics.source, &keys, position).await?
            }
        };
        let (too_late, as_wanted): (Vec<_>, Vec<_>) = (chosen.into_iter())
            .partition(|(key, start)| wanted.get(*key).is_some_and(|wanted| wanted < *start));
        let list = |sentence, starts: Vec<(&TopicPartition, &i64)>| {
            let starts = starts.into_iter();
            listed(
                sentence,
                starts.map(|((topic, partition), start)| format!("{topic}-{partition} at offset {start}")),
            )
        };
        let sentence =
            "the retention of these mirrors has deleted records that the source keeps, so they begin later";
        findings.missing(Kind::Topics, list(sentence, expired));
        let sentence = "an earlier --start-from has made these mirrors begin later. After `klamm topic delete`, they are copied again";
        findings.missing(Kind::Topics, list(sentence, too_late));
        findings.notes(
            Kind::Topics,
            list(
                "by --start-from, these mirrors begin later than their sources",
                as_wanted,
            ),
        );
        Ok(())
    }

    /// A broker leaves out of its list the topics that the user may not describe. `acls` is `None` if they could not be read.
    async fn check_unseen_topics(&self, acls: Option<&[Acl]>, findings: &mut Findings) -> Result<(), Error> {
        let selection = self.topics.selection();
        if !self.topics.wants_all() && selection.included().all(|pattern| selection.names(pattern)) {
            return Ok(());
        }
        // A right on all topics does not reach those with a denial, nor does allow.everyone.if.no.acl.found reach those with an ACL.
        findings.missing(Kind::Topics, acls.is_none().then(|| hidden_by_acls("topics")));
        let named = acls
            .unwrap_or_default()
            .iter()
            .filter(|acl| acl.resource_type == ResourceType::Topic && &*acl.name != WILDCARD);
        let named = named.filter(|acl| !acl.name.starts_with("__") && selection.selects(&acl.name));
        let names = BTreeSet::from_iter(named.map(|acl| Str::from(&*acl.name)).chain([PROBE]));
        let unseen = unseen_topics(&self.topics.source, &Vec::from_iter(names)).await?;
        let line = match unseen.contains(&PROBE) {
            true => Some(
                "the user may not describe all topics of the source, and those that it cannot see are not copied. Grant it \
                 Describe on all topics, or name each one with --topic"
                    .to_owned(),
            ),
            false => listed(
                "the user may not describe the source's topics with these names or prefixes, so they are not copied",
                unseen.iter().map(Str::to_string),
            ),
        };
        findings.missing(Kind::Topics, line);
        Ok(())
    }

    /// A mirror may have deleted records that its source keeps, without an option that asks for it.
    pub async fn check_starts(&self, findings: &mut Findings) -> Result<(), Error> {
        let mut keys = self.existing_partitions();
        keys.retain(|(name, _)| !self.bounds.own_retention.contains(name));
        let own = offsets(&self.topics.destination, &keys, TimeSpec::Earliest).await?;
        let starts = offsets(&self.topics.source, &keys, TimeSpec::Earliest).await?;
        let later = own.iter().filter(|(key, own)| {
            starts.get(*key).is_some_and(|start| start < *own) && self.bounds.starts.get(*key) < Some(*own)
        });
        let kept_since = later.map(|(key, _)| {
            let retention_ms = self
                .topics
                .mirrors
                .get(&key.0)
                .and_then(|mirror| mirror.retention_ms);
            let since_ms = retention_ms.map_or(0, |ms| (unix_ms() + CLOCK_SKEW_MS).saturating_sub(ms).max(0));
            (key.clone(), TimeSpec::Since(since_ms))
        });
        let mut kept = self.topics.source.offsets(&kept_since.collect()).await?;
        kept.retain(|key, first| first.offset.is_some_and(|first| Some(&first) < own.get(key)));
        let size_limit = |topic: &Str| self.topics.mirrors.get(topic)?.retention_bytes;
        if kept.keys().any(|(topic, _)| size_limit(topic).is_some()) {
            // Retention by size never leaves less than its limit, so it explains only a mirror that has as much.
            let dirs = self.topics.destination.log_dirs().await?;
            for topic in dirs.into_values().flatten().flat_map(|dir| dir.topics) {
                for partition in &topic.partitions {
                    if size_limit(&topic.name).is_some_and(|limit| partition.partition_size >= limit) {
                        kept.remove(&(topic.name.clone(), partition.partition_index));
                    }
                }
            }
        }
        let errors = kept.iter().filter_map(|(key, first)| {
            let first = first.offset.max(self.bounds.starts.get(key).copied())?;
            let (topic, partition) = key;
            Some(format!(
                "the mirror {topic}-{partition} has deleted offsets {first} to {}, which the source keeps. After `klamm topic \
                 delete {topic} --execute` it is copied again; --own-retention accepts it",
                own.get(key)? - 1
            ))
        });
        findings.errors(Kind::Topics, errors);
        Ok(())
    }

    /// The first offsets of the mirrors that begin later than their sources because an option says so.
    async fn later_starts(&self) -> Result<Offsets, Error> {
        let mut keys = self.existing_partitions();
        keys.retain(|(name, _)| self.bounds.own_retention.contains(name));
        let mut later = offsets(&self.topics.destination, &keys, TimeSpec::Earliest).await?;
        for (key, start) in &self.bounds.starts {
            later
                .entry(key.clone())
                .and_modify(|own| *own = *start.max(own))
                .or_insert(*start);
        }
        let starts = offsets(
            &self.topics.source,
            &Vec::from_iter(later.keys().cloned()),
            TimeSpec::Earliest,
        )
        .await?;
        later.retain(|key, own| starts.get(key).is_some_and(|start| start < own));
        Ok(later)
    }

    async fn check_groups(&self, later_starts: &Offsets, findings: &mut Findings) -> Result<usize, Error> {
        let source = &self.topics.source;
        if !sees_all_groups(source).await? {
            let line = "the user may not describe all groups of the source, and the offsets of those that it cannot see are not \
                        copied. Grant it Describe on all groups";
            findings.missing(Kind::Groups, [line.to_owned()]);
        }
        if !source.has_all_coordinators().await? {
            findings.missing(
                Kind::Groups,
                ["some groups of the source have no coordinator, and are not listed".to_owned()],
            );
        }
        let mut further = Vec::new();
        let is_mirrored = |key: &TopicPartition| self.topics.mirrors.contains_key(&key.0);
        let mut count = 0;
        let mut by_problem = BTreeMap::<&str, Vec<String>>::new();
        for listing in source.groups().await? {
            let mut add = |problem| {
                by_problem
                    .entry(problem)
                    .or_default()
                    .push(listing.group.to_string())
            };
            if &*listing.kind == SHARE {
                let positions = source.share_positions(&listing.group).await;
                if positions.map_or(true, |positions| positions.keys().any(is_mirrored)) {
                    add("the state of these share groups is not copied");
                }
                continue;
            }
            let committed = match source.committed(&listing.group).await {
                Err(error) if error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {
                    add(
                        "the user lacks Describe on these groups of the source, so their offsets are not copied",
                    );
                    continue;
                }
                committed => committed?,
            };
            if !committed.keys().any(is_mirrored) {
                continue;
            }
            count += 1;
            match self.topics.destination.committed(&listing.group).await {
                Err(error) if error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {
                    add("the user lacks Read on these groups of the destination");
                }
                Err(_) => add("the destination's offsets of these groups cannot be read"),
                Ok(own) => {
                    let is_further = |(key, theirs): (_, &CommittedOffset)| {
                        let wanted = theirs
                            .offset
                            .max(self.bounds.starts.get(key).copied().unwrap_or(0));
                        is_mirrored(key) && own.get(key).is_some_and(|own| own.offset > wanted)
                    };
                    further.extend(
                        committed
                            .iter()
                            .any(is_further)
                            .then(|| listing.group.to_string()),
                    );
                }
            }
            if committed.iter().any(|(key, committed)| {
                later_starts
                    .get(key)
                    .is_some_and(|start| committed.offset < *start)
            }) {
                add(
                    "these groups have not yet read the records before the start of a mirror, and would skip them",
                );
            }
            if self.is_switch && !IDLE_STATES.contains(&&*listing.state) {
                add(
                    "these groups still have members in the source, and would read again what those consume from now on. Stop them",
                );
            }
        }
        findings.missing(
            Kind::Groups,
            by_problem
                .into_iter()
                .filter_map(|(problem, names)| listed(problem, names)),
        );
        let sentence = "these groups are further in the destination than in the source, and go on from there";
        findings.notes(Kind::Groups, listed(sentence, further));
        Ok(count)
    }

    /// Each cluster has its own brokers' settings, so a difference is only a note.
    pub async fn check_broker_settings(&self, findings: &mut Findings) {
        let source = broker_settings(&self.topics.source).await;
        let destination = broker_settings(&self.topics.destination).await;
        let differing = source.iter().filter_map(|(name, value)| {
            let own = destination.get(name).filter(|own| *own != value)?;
            Some(format!("{name}={value} (in the destination {own})"))
        });
        findings.notes(
            Kind::Settings,
            listed(
                "the settings of brokers are not copied, and the source has",
                differing,
            ),
        );
    }
}

/// Names the mirrors that the user may not open. A broker checks rights before it looks for the topic.
pub async fn locked_mirrors(destination: &Admin, names: impl Iterator<Item = &Str>) -> Option<String> {
    let mut locked = Vec::new();
    for name in names {
        let checked = destination
            .validate_configs(&ConfigResource::Topic(name.clone()), &[])
            .await;
        if checked.is_err_and(|error| error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED)) {
            locked.push(name.to_string());
        }
    }
    listed(
        "the user lacks AlterConfigs on these topics of the destination",
        locked,
    )
}

fn hidden_by_acls(things: &str) -> String {
    format!(
        "an ACL of the source may hide some {things}, which only a user with Describe on the cluster can rule out"
    )
}

/// Those of [`BROKER_SETTINGS`] that the user may see.
async fn broker_settings(admin: &Admin) -> BTreeMap<Str, Str> {
    let Some(&broker) = admin.cluster().metadata().brokers.keys().next() else {
        return BTreeMap::new();
    };
    let names = BROKER_SETTINGS.map(Str::from_static);
    let entries = admin
        .configs(&ConfigResource::Broker(broker), Some(&names), false)
        .await;
    let entries = entries.unwrap_or_default().into_iter();
    entries
        .filter_map(|entry| Some((entry.name, entry.value?)))
        .collect()
}

/// The offsets of one topic, by partition.
pub fn ends_of(ends: &Offsets, name: &Str) -> BTreeMap<i32, i64> {
    let of_topic = ends.range((name.clone(), i32::MIN)..=(name.clone(), i32::MAX));
    of_topic.map(|((_, partition), end)| (*partition, *end)).collect()
}
