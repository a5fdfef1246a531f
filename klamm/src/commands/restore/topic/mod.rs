//! `klamm restore --topic`: a client that brings topics of a backup into a running cluster.
//!
//! `choice` finds the topics and their backups. A [`TopicPlan`] then checks each topic's `creation`, `groups` and `table`, and
//! names what stays `unrestored`, before anything is changed. A topic is a mirror until `fill` has completed it and its groups have
//! their offsets. So its records keep their offsets, and no producer comes in between.

mod choice;
mod creation;
mod fill;
mod groups;
mod retention;
#[cfg_attr(not(feature = "tables"), path = "no_table.rs")]
mod table;
mod unrestored;

use std::sync::Arc;

use klamm_cli::{Failure, iso};
use klamm_client::admin::{ConfigChange, ConfigResource, MIRROR_SOURCE, NewTopic};
use klamm_client::{Admin, Cluster, Options};
use klamm_consensus::record::TopicCreated;
use klamm_mirror_decisions::TopicGroup;
use klamm_mirror_shell::copy::warnings::listed;
use klamm_mirror_shell::findings::Findings;
use klamm_protocol::Str;
use klamm_restore::{Backup, Progress, RestoreError, Store};
use klamm_storage::backup::BackupName;
use klamm_support::clock::unix_ms;
use tokio::runtime::Runtime;

use self::choice::ChosenBackup;
use self::retention::Retention;
use self::table::TablePlan;
use super::arguments::Restore;
use super::{progress, report};

/// The running cluster. Calls to the bucket block, and must not be made inside its runtime.
struct TargetCluster {
    runtime: Runtime,
    admin: Admin,
}

/// A topic of a backup, and its name in the running cluster.
struct RestoredTopic<'a> {
    backup: &'a Backup,
    original: &'a TopicCreated,
    name: Str,
    /// The end offset of each partition in the backup.
    ends: Vec<i64>,
    /// Whether the running cluster has made the backup.
    is_same_cluster: bool,
}

/// All that the restore of one topic will do.
struct TopicPlan<'a> {
    topic: RestoredTopic<'a>,
    new_topic: NewTopic,
    groups: Vec<TopicGroup>,
    table: TablePlan,
}

fn to_failure(error: RestoreError) -> Failure {
    Failure::Message(error.to_string())
}

/// Restores the chosen topics from `all` backups at `url`.
pub(crate) fn restore(
    arguments: &Restore,
    (store, url): (&Arc<Store>, &str),
    all: &[BackupName],
) -> Result<(), Failure> {
    let found = choice::find(arguments, (store, url), all)?;
    let target = TargetCluster::connect(arguments)?;
    let existing = target.runtime.block_on(target.admin.topics())?;
    let chosen = found.choose(arguments, |name| existing.contains_key(name))?;
    target
        .runtime
        .block_on(fill::check_right(target.admin.cluster()))?;
    let brokers = target.runtime.block_on(creation::brokers(&target.admin))?;
    let mut findings = Findings::default();
    let mut plans = Vec::new();
    for one in &chosen {
        plans.extend(target.plan(arguments, one, &brokers, &mut findings)?);
    }
    plans.iter().for_each(TopicPlan::print);
    // Before the records are read, which may take long.
    findings
        .check(&arguments.accept_missing)
        .map_err(Failure::Message)?;
    for topic in plans
        .iter()
        .map(|plan| &plan.topic)
        .filter(|_| arguments.dry_run || !arguments.skip_damaged)
    {
        let progress = Progress::default();
        progress::with_progress(&progress, "checked", || {
            fill::verify(topic.backup, topic.original, &progress)
        })?;
    }
    for ChosenBackup { backup, .. } in &chosen {
        if let Some(refusal) = report::refusal(backup, arguments) {
            return Err(Failure::Message(format!(
                "nothing was changed, as objects are missing or damaged\n{refusal}"
            )));
        }
        report::print_left_out(backup);
    }
    let result = match arguments.dry_run {
        true => Ok(()),
        false => target.carry_out_all(arguments, &plans),
    };
    for ChosenBackup { backup, .. } in &chosen {
        report::print_changes(backup);
    }
    if arguments.dry_run {
        println!("{}", report::DRY_RUN);
    }
    result
}

impl TargetCluster {
    fn connect(arguments: &Restore) -> Result<TargetCluster, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let connection = &arguments.connection;
        let options = Options::for_command(connection.bootstrap().to_owned(), connection.dial()?);
        let admin = Admin::new(runtime.block_on(Cluster::connect(options))?);
        Ok(TargetCluster { runtime, admin })
    }

    /// Plans the chosen topics of one backup, and changes nothing.
    fn plan<'a>(
        &self,
        arguments: &Restore,
        ChosenBackup { backup, topics }: &'a ChosenBackup,
        brokers: &[i32],
        findings: &mut Findings,
    ) -> Result<Vec<TopicPlan<'a>>, Failure> {
        let TargetCluster { runtime, admin } = self;
        let is_same_cluster =
            admin.cluster().metadata().cluster_id.as_deref() == Some(&*backup.name.cluster_id);
        let coordinators = groups::read(backup)?;
        let mut replicas = creation::replicas(backup, brokers)?;
        let mut plans = Vec::new();
        for original in backup.topics.iter().filter(|topic| topics.contains(&*topic.name)) {
            let logs = backup.logs_of(original).map_err(to_failure)?;
            let topic = RestoredTopic {
                backup,
                original,
                name: arguments.new_name.as_deref().unwrap_or(&original.name).into(),
                ends: logs.iter().map(|log| log.end).collect(),
                is_same_cluster,
            };
            let replicas = replicas.remove(&original.name).unwrap_or_default();
            let new_topic = runtime.block_on(creation::plan(admin, &topic, replicas, findings))?;
            plans.push(TopicPlan {
                groups: coordinators.groups_of(&original.name, original.topic_id),
                table: TablePlan::default(),
                new_topic,
                topic,
            });
        }
        runtime.block_on(groups::check(admin, &mut plans, findings))?;
        runtime.block_on(table::plan(admin, &mut plans, findings));
        unrestored::check(self, backup, &plans, findings)?;
        Ok(plans)
    }

    fn carry_out_all(&self, arguments: &Restore, plans: &[TopicPlan<'_>]) -> Result<(), Failure> {
        let mut failures = Vec::new();
        for (index, plan) in plans.iter().enumerate() {
            if let Err(failure) = self.carry_out(arguments, plan, &mut failures) {
                failures.push(failure.in_words());
                let rest = plans[index + 1..].iter().map(|plan| plan.topic.name.to_string());
                failures.extend(listed("these topics are not restored either", rest));
                break;
            }
        }
        match failures.is_empty() {
            true => Ok(()),
            false => Err(Failure::Message(failures.join("\n"))),
        }
    }

    /// Restores one topic. A group that refuses its offsets adds a line to `failures`, and does not keep the topic closed.
    fn carry_out(
        &self,
        arguments: &Restore,
        plan: &TopicPlan<'_>,
        failures: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let TargetCluster { runtime, admin } = self;
        let RestoredTopic {
            backup,
            original,
            name,
            ..
        } = &plan.topic;
        let id = runtime.block_on(creation::create(admin, &plan.new_topic))?;
        let incomplete = |failure: Failure| {
            Failure::Message(format!(
                "{}\n{name} is incomplete: delete it with `klamm topic delete {name} --execute`, and try again",
                failure.in_words()
            ))
        };
        let retention = runtime.block_on(Retention::suspend(admin, name));
        let retention = retention.map_err(|error| incomplete(error.into()))?;
        let progress = Progress::default();
        let work = || {
            fill::fill(
                runtime,
                admin.cluster(),
                (backup, original),
                (name, id),
                &progress,
            )
        };
        let extent = progress::with_progress(&progress, "restored", work).map_err(incomplete)?;
        if let Some(refusal) = report::refusal(backup, arguments) {
            return Err(incomplete(Failure::Message(format!(
                "objects are missing or damaged\n{refusal}"
            ))));
        }
        failures.extend(runtime.block_on(groups::commit(admin, plan, id)));
        let (mut changes, commands) = retention.resume(name, extent, unix_ms());
        changes.extend(plan.table.changes(&plan.topic, id));
        changes.push(ConfigChange::Unset(MIRROR_SOURCE));
        let resource = ConfigResource::Topic(name.clone());
        (runtime.block_on(admin.alter_configs(&resource, &changes)))
            .map_err(|error| incomplete(error.into()))?;
        println!(
            "Topic {name} has the records that {} had at {}.",
            original.name,
            iso(backup.name.cut_ms)
        );
        if !commands.is_empty() {
            println!(
                "Its retention would delete restored records within a day, so it is switched off. To switch it on:"
            );
            commands.iter().for_each(|command| println!("  {command}"));
        }
        Ok(())
    }
}

impl RestoredTopic<'_> {
    /// Whether the clients of the deleted topic will use this one.
    fn has_own_name(&self) -> bool {
        self.name == self.original.name
    }
}

impl TopicPlan<'_> {
    fn print(&self) {
        let RestoredTopic {
            backup, name, ends, ..
        } = &self.topic;
        println!(
            "Restoring {name} from the backup of {}, with {} partitions and a replication factor of {}.",
            iso(backup.name.cut_ms),
            ends.len(),
            creation::replication_factor(&self.new_topic)
        );
        let groups = self.groups.iter().map(|group| group.name.to_string());
        let lines = listed("These groups get the offsets that they had then", groups).map(|line| line + ".");
        lines
            .iter()
            .chain(&self.table.line)
            .for_each(|line| println!("  {line}"));
    }
}
