//! `kafka-consumer-groups`.
//!
//! As in the original, a group that is missing or busy is a response on standard output, and the status is 0.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::PathBuf;

use clap::ArgGroup;
use klamm_client::Admin;
use klamm_client::admin::{GroupDescription, GroupListing, GroupMember, OffsetTarget, TimeSpec};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;
use klamm_support::time::iso_duration_ms;

use super::java::joined;
use super::server::Server;
use crate::group::{chosen, topic_or_partition};
use crate::offsets_file::OffsetsFile;
use crate::{Failure, timestamps};

/// The text of a value that is missing.
const NONE: &str = "-";

/// The states of consumer groups.
const STATES: [&str; 7] = [
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Dead",
    "Empty",
    "Assigning",
    "Reconciling",
];

/// Arguments of `kafka-consumer-groups`.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = ArgGroup::new("action").required(true)
    .args(["list", "describe", "delete", "reset_offsets", "delete_offsets"]))]
#[command(group = ArgGroup::new("groups").args(["group", "all_groups"]))]
#[command(group = ArgGroup::new("topics").args(["topic", "all_topics"]))]
#[command(group = ArgGroup::new("view").args(["offsets", "members", "state"]))]
#[command(group = ArgGroup::new("target")
    .args(["to_earliest", "to_latest", "to_current", "to_offset", "to_datetime", "by_duration", "shift_by", "from_file"]))]
#[command(group = ArgGroup::new("scope").multiple(true).args(["topic", "all_topics", "from_file"]))]
pub(crate) struct Groups {
    #[command(flatten)]
    server: Server,
    /// List groups.
    #[arg(long)]
    list: bool,
    /// Show the offsets, members or state of groups.
    #[arg(long, requires = "groups")]
    describe: bool,
    /// Delete groups.
    #[arg(long, requires = "groups", conflicts_with = "topics")]
    delete: bool,
    /// Show new offsets for groups; with --execute, commit them.
    #[arg(long, requires_all = ["groups", "scope", "target"])]
    reset_offsets: bool,
    /// Delete a group's offsets of some topics.
    #[arg(long, requires_all = ["group", "topic"], conflicts_with_all = ["all_groups", "all_topics"])]
    delete_offsets: bool,
    /// Name of a group; may be repeated.
    #[arg(long)]
    group: Vec<String>,
    /// All consumer groups.
    #[arg(long)]
    all_groups: bool,
    /// A topic, or some of its partitions; may be repeated.
    #[arg(long, value_name = "TOPIC[:PARTITION,...]")]
    topic: Vec<String>,
    /// All partitions with committed offsets.
    #[arg(long)]
    all_topics: bool,
    /// Describe offsets and lag, which is the default.
    #[arg(long)]
    offsets: bool,
    /// Describe members.
    #[arg(long)]
    members: bool,
    /// Show states; with --list and values, only groups in these states.
    #[arg(long, value_name = "STATE,...", num_args = 0..=1, default_missing_value = "")]
    state: Option<String>,
    /// With --list: show types; with values, only groups of these types.
    #[arg(long = "type", value_name = "TYPE,...", num_args = 0..=1, default_missing_value = "")]
    kind: Option<String>,
    /// Describe assignments and leader epochs too.
    #[arg(long)]
    verbose: bool,
    /// Reset to the earliest offset: consume all records again.
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the latest offset: skip all existing records.
    #[arg(long)]
    to_latest: bool,
    /// Reset to the committed offset, or to the latest if there is none.
    #[arg(long)]
    to_current: bool,
    /// Reset to this offset, or to the nearest one in range.
    #[arg(long, value_name = "OFFSET", allow_negative_numbers = true)]
    to_offset: Option<i64>,
    /// Reset to a timestamp, such as 2026-01-31T12:00:00.000.
    #[arg(long, value_name = "TIME", value_parser = timestamps::timestamp_ms)]
    to_datetime: Option<i64>,
    /// Reset to this long before now, such as PT1H30M.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    by_duration: Option<i64>,
    /// Shift the committed offset by NUMBER, which may be negative.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Reset to the offsets in a CSV file from --export.
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
    /// Commit the new offsets.
    #[arg(long)]
    execute: bool,
    /// Only show the new offsets. This is the default.
    #[arg(long, conflicts_with_all = ["execute", "delete", "delete_offsets"])]
    dry_run: bool,
    /// Print the new offsets as CSV.
    #[arg(long)]
    export: bool,
}

impl Groups {
    /// Runs `kafka-consumer-groups`.
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let admin = self.server.admin().await?;
        if self.list {
            return self.list(&admin).await;
        }
        let groups: BTreeSet<Str> = match self.all_groups {
            true => consumer_groups(&admin)
                .await?
                .into_iter()
                .map(|one| one.group)
                .collect(),
            false => self.group.iter().map(|name| name.as_str().into()).collect(),
        };
        if self.delete {
            return delete(&admin, &groups).await;
        }
        if self.reset_offsets {
            return self.reset(&admin, &groups).await;
        }
        for group in &groups {
            match admin
                .group(group)
                .await?
                .filter(|found| is_consumer_group(&found.kind, &found.protocol_type))
            {
                None => print_error(&format!("Consumer group '{group}' does not exist."))?,
                Some(_) if self.delete_offsets => self.forget_offsets(&admin, group).await?,
                Some(found) => self.describe(&admin, &found).await?,
            }
        }
        Ok(())
    }

    async fn list(&self, admin: &Admin) -> Result<(), Failure> {
        let states = filter("--state", self.state.as_deref(), &STATES)?;
        let kinds = filter("--type", self.kind.as_deref(), &["Classic", "Consumer"])?;
        let mut rows = vec![["GROUP".to_owned(), "TYPE".to_owned(), "STATE".to_owned()]];
        for group in consumer_groups(admin).await? {
            let kind = if group.kind.eq_ignore_ascii_case("consumer") {
                "Consumer"
            } else {
                "Classic"
            };
            if states.contains(&&*group.state) && kinds.contains(&kind) {
                rows.push([group.group.to_string(), kind.to_owned(), group.state.to_string()]);
            }
        }
        let is_table = self.kind.is_some() || self.state.is_some();
        let longest = rows.iter().map(|[group, ..]| group.len()).fold(15, usize::max);
        let width = if is_table { longest + 10 } else { 0 };
        for [group, kind, state] in rows.iter().skip(usize::from(!is_table)) {
            let output = [(&self.kind, kind), (&self.state, state)].into_iter();
            let output = output
                .filter(|(option, _)| option.is_some())
                .map(|(_, text)| format!(" {text:<20}"));
            writeln!(io::stdout(), "{group:<width$}{}", joined(output, ""))?;
        }
        Ok(())
    }

    async fn describe(&self, admin: &Admin, group: &GroupDescription) -> Result<(), Failure> {
        match &*group.state {
            "Empty" => eprintln!("\nConsumer group '{}' has no active members.", group.group),
            "Stable" => {}
            _ => eprintln!("\nWarning: Consumer group '{}' is rebalancing.", group.group),
        }
        if self.members {
            return self.show_members(group);
        }
        if self.state.is_none() {
            return self.show_offsets(admin, group).await;
        }
        let metadata = admin.cluster().metadata();
        let address = metadata
            .brokers
            .get(&group.coordinator)
            .map_or(NONE, |broker| &broker.address);
        let mut table = Table::new(&[
            ("GROUP", 15),
            ("COORDINATOR (ID)", 25),
            ("ASSIGNMENT-STRATEGY", 20),
            ("STATE", 20),
            ("GROUP-EPOCH", 15),
            ("TARGET-ASSIGNMENT-EPOCH", 25),
            ("#MEMBERS", 0),
        ]);
        table.row(&[
            &group.group,
            &format!("{address}  ({})", group.coordinator),
            &or_none(Some(&group.assignor).filter(|name| !name.is_empty())),
            &group.state,
            &NONE,
            &NONE,
            &group.members.len(),
        ]);
        table.keep_if("GROUP-EPOCH", self.verbose);
        table.keep_if("TARGET-ASSIGNMENT-EPOCH", self.verbose);
        table.show()
    }

    fn show_members(&self, group: &GroupDescription) -> Result<(), Failure> {
        let mut table = Table::new(&[
            ("GROUP", 15),
            ("CONSUMER-ID", 15),
            ("GROUP-INSTANCE-ID", 17),
            ("HOST", 15),
            ("CLIENT-ID", 15),
            ("#PARTITIONS", if self.verbose { 15 } else { 16 }),
            ("CURRENT-EPOCH", 15),
            ("CURRENT-ASSIGNMENT", 20),
            ("TARGET-EPOCH", 15),
            ("TARGET-ASSIGNMENT", 20),
        ]);
        for member in &group.members {
            let topics = member.partitions.iter();
            let topics = topics.map(|(topic, partitions)| format!("{topic}:{}", joined(partitions, ",")));
            table.row(&[
                &group.group,
                &member.member,
                &member.instance.as_deref().unwrap_or_default(),
                &member.host,
                &member.client_id,
                &partitions_of(member).count(),
                &NONE,
                &or_none(Some(joined(topics, ";")).filter(|text| !text.is_empty())),
                &NONE,
                &NONE,
            ]);
        }
        table.keep_if(
            "GROUP-INSTANCE-ID",
            group.members.iter().any(|member| member.instance.is_some()),
        );
        for title in [
            "CURRENT-EPOCH",
            "CURRENT-ASSIGNMENT",
            "TARGET-EPOCH",
            "TARGET-ASSIGNMENT",
        ] {
            table.keep_if(title, self.verbose);
        }
        table.show()
    }

    async fn show_offsets(&self, admin: &Admin, group: &GroupDescription) -> Result<(), Failure> {
        let committed = admin.committed(&group.group).await?;
        let mut readers: BTreeMap<TopicPartition, Option<&GroupMember>> = committed
            .keys()
            .map(|topic_partition| (topic_partition.clone(), None))
            .collect();
        for member in &group.members {
            readers.extend(partitions_of(member).map(|topic_partition| (topic_partition, Some(member))));
        }
        if readers.is_empty() {
            return Ok(());
        }
        let topic_partitions = admin.still_there(readers.keys().cloned().collect()).await?;
        let topic_partitions = with_leader(admin, &topic_partitions);
        let ends = admin
            .targets(&topic_partitions, OffsetTarget::Time(TimeSpec::Latest))
            .await?;
        let mut table = Table::new(&[
            ("GROUP", 15),
            ("TOPIC", 15),
            ("PARTITION", 10),
            ("LEADER-EPOCH", 15),
            ("CURRENT-OFFSET", 15),
            ("LOG-END-OFFSET", 15),
            ("LAG", 15),
            ("CONSUMER-ID", 15),
            ("HOST", 15),
            ("CLIENT-ID", 0),
        ]);
        for (topic_partition, member) in readers {
            let (committed, end) = (committed.get(&topic_partition), ends.get(&topic_partition));
            table.row(&[
                &group.group,
                &topic_partition.0,
                &topic_partition.1,
                &or_none(committed.map(|at| at.leader_epoch).filter(|epoch| *epoch >= 0)),
                &or_none(committed.map(|at| at.offset)),
                &or_none(end),
                &or_none(committed.zip(end).map(|(at, end)| end - at.offset)),
                &or_none(member.map(|member| &member.member)),
                &or_none(member.map(|member| &member.host)),
                &or_none(member.map(|member| &member.client_id)),
            ]);
        }
        table.keep_if("LEADER-EPOCH", self.verbose);
        table.show()
    }

    async fn reset(&self, admin: &Admin, groups: &BTreeSet<Str>) -> Result<(), Failure> {
        if !self.execute && !self.dry_run {
            crate::ExecuteArgs::print_dry_run_note("moved");
        }
        let mut table = Table::new(&[("GROUP", 15), ("TOPIC", 15), ("PARTITION", 10), ("NEW-OFFSET", 0)]);
        let file = self.from_file.as_deref().map(OffsetsFile::read).transpose()?;
        for group in groups {
            if let Some(GroupDescription { state, .. }) =
                admin.group(group).await?.filter(|found| &*found.state != "Empty")
            {
                print_error(&format!(
                    "Assignments can only be reset if the group '{group}' is inactive, but the current state is {state}."
                ))?;
                continue;
            }
            let offsets = match &file {
                Some(file) => file.offsets_of(admin, group).await?,
                None => self.new_offsets(admin, group).await?,
            };
            if file.is_some() && offsets.is_empty() {
                print_error(&format!("No reset plan for group {group} found"))?;
            }
            if self.execute && !offsets.is_empty() {
                admin.commit(group, &offsets).await?;
            }
            for ((topic, partition), offset) in &offsets {
                table.row(&[group, topic, partition, offset]);
            }
        }
        if !self.export {
            return table.show();
        }
        table.keep_if("GROUP", self.group.len() != 1);
        let quoted = |text: &String| match text.contains([',', '"', '\n', '\r']) {
            true => format!("\"{}\"", text.replace('"', "\"\"")),
            false => text.clone(),
        };
        let lines = table
            .rows
            .iter()
            .skip(1)
            .map(|row| joined(row.iter().map(quoted), ",") + "\n");
        Ok(writeln!(io::stdout(), "{}", joined(lines, ""))?)
    }

    async fn new_offsets(
        &self,
        admin: &Admin,
        group: &Str,
    ) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
        let committed = admin.committed(group).await?;
        let topic_partitions = match self.all_topics {
            true => admin.still_there(committed.keys().cloned().collect()).await?,
            false => self.selected_partitions(admin).await?,
        };
        let ago = self.by_duration.map(|ms| unix_ms().saturating_sub(ms).max(0));
        let target = match (self.to_offset, self.to_datetime.or(ago)) {
            (Some(offset), _) => OffsetTarget::Offset(offset),
            (None, Some(ms)) => OffsetTarget::Time(TimeSpec::Since(ms)),
            (None, None) if self.to_earliest => OffsetTarget::Time(TimeSpec::Earliest),
            (None, None) => OffsetTarget::Time(TimeSpec::Latest),
        };
        let mut offsets = admin.targets(&topic_partitions, target).await?;
        let Some(shift) = self.shift_by.or(self.to_current.then_some(0)) else {
            return Ok(offsets);
        };
        let firsts = admin
            .targets(&topic_partitions, OffsetTarget::Time(TimeSpec::Earliest))
            .await?;
        for (topic_partition, end) in &mut offsets {
            match (committed.get(topic_partition), firsts.get(topic_partition)) {
                (Some(at), _) if self.to_current => *end = at.offset,
                (Some(at), Some(first)) => *end = at.offset.saturating_add(shift).max(*first).min(*end),
                _ if self.to_current => {}
                _ => {
                    let (topic, partition) = topic_partition;
                    return Err(Failure::Message(format!(
                        "group {group} has no offset to shift in {topic}-{partition}"
                    )));
                }
            }
        }
        Ok(offsets)
    }

    async fn forget_offsets(&self, admin: &Admin, group: &Str) -> Result<(), Failure> {
        let results = admin
            .delete_offsets(group, &self.selected_partitions(admin).await?)
            .await?;
        match results.values().all(Result::is_ok) {
            true => writeln!(
                io::stdout(),
                "Request succeeded for deleting offsets from group {group}."
            )?,
            false => print_error("Some offsets were not deleted.")?,
        }
        let mut table = Table::new(&[("TOPIC", 15), ("PARTITION", 10), ("STATUS", 15)]);
        for ((topic, partition), result) in &results {
            let status = result
                .as_ref()
                .map_or_else(|error| format!("Error: {error}"), |()| "Successful".to_owned());
            table.row(&[topic, partition, &status]);
        }
        table.show()
    }

    /// The partitions of `--topic`.
    async fn selected_partitions(&self, admin: &Admin) -> Result<BTreeSet<TopicPartition>, Failure> {
        let each = self.topic.iter().flat_map(|text| match text.split_once(':') {
            Some((topic, partitions)) => partitions
                .split(',')
                .map(|one| format!("{topic}:{one}"))
                .collect(),
            None => vec![text.clone()],
        });
        let topics: Result<Vec<_>, _> = each.map(|text| topic_or_partition(&text)).collect();
        chosen(admin, &topics.map_err(Failure::Message)?).await
    }
}

async fn delete(admin: &Admin, groups: &BTreeSet<Str>) -> Result<(), Failure> {
    let (mut deleted, mut failed) = (Vec::new(), String::new());
    for group in groups {
        match admin.delete_group(group).await {
            Ok(()) => deleted.push(format!("'{group}'")),
            Err(error) if error.code().is_some() => {
                failed += &format!("\n* Group '{group}' could not be deleted due to: {error}");
            }
            Err(error) => return Err(error.into()),
        }
    }
    let deleted = deleted.join(", ");
    if failed.is_empty() {
        return Ok(writeln!(
            io::stdout(),
            "Deletion of requested consumer groups ({deleted}) was successful."
        )?);
    }
    print_error(&format!("Deletion of some consumer groups failed:{failed}"))?;
    if !deleted.is_empty() {
        writeln!(
            io::stdout(),
            "\nThese consumer groups were deleted successfully: {deleted}"
        )?;
    }
    Ok(())
}

/// Leaves out share groups, streams groups and Connect's workers.
async fn consumer_groups(admin: &Admin) -> Result<Vec<GroupListing>, Failure> {
    let mut groups = admin.groups().await?;
    // The original succeeds in this case, and fails if a broker does not respond.
    if !admin.has_all_coordinators().await? {
        eprintln!(
            "warning: groups may be missing: a partition of __consumer_offsets has no leader, so its groups have no coordinator"
        );
    }
    groups.retain(|group| is_consumer_group(&group.kind, &group.protocol_type));
    Ok(groups)
}

fn is_consumer_group(kind: &str, protocol_type: &str) -> bool {
    matches!(&*kind.to_ascii_lowercase(), "" | "classic" | "consumer")
        && matches!(protocol_type, "" | "consumer")
}

/// The words that an option names among `all`, in any case; all of them if it names none.
fn filter<'a>(option: &str, named: Option<&str>, all: &[&'a str]) -> Result<Vec<&'a str>, Failure> {
    let Some(named) = named.filter(|named| !named.is_empty()) else {
        return Ok(all.to_vec());
    };
    let find = |word: &str| {
        let found = all
            .iter()
            .copied()
            .find(|known| known.eq_ignore_ascii_case(word.trim()));
        found.ok_or_else(|| {
            Failure::Message(format!("{option} {word}: one of {} is expected", all.join(", ")))
        })
    };
    named.split(',').map(find).collect()
}

fn partitions_of(member: &GroupMember) -> impl Iterator<Item = TopicPartition> {
    let topics = member.partitions.iter();
    topics.flat_map(|(topic, partitions)| partitions.iter().map(|partition| (topic.clone(), *partition)))
}

fn or_none(value: Option<impl ToString>) -> String {
    value.map_or_else(|| NONE.to_owned(), |value| value.to_string())
}

fn print_error(problem: &str) -> io::Result<()> {
    writeln!(io::stdout(), "\nError: {problem}")
}

/// The partitions that have a leader, by the metadata of [`Admin::still_there`]. Prints a warning for each other one.
fn with_leader(admin: &Admin, topic_partitions: &BTreeSet<TopicPartition>) -> BTreeSet<TopicPartition> {
    let metadata = admin.cluster().metadata();
    let is_led = |(topic, partition): &TopicPartition| metadata.leader(topic, *partition).is_some();
    let (led, offline): (BTreeSet<_>, BTreeSet<_>) = topic_partitions.iter().cloned().partition(is_led);
    for (topic, partition) in offline {
        eprintln!("warning: {topic}-{partition} has no leader, so its end is unknown");
    }
    led
}

/// A duration of ISO 8601 in days, hours, minutes and seconds.
fn duration_ms(text: &str) -> Result<i64, String> {
    iso_duration_ms(text).ok_or_else(|| "a duration such as P2DT1H30M5S is expected".to_owned())
}

/// Columns with a least width each, after an empty line. The first row has the titles.
struct Table {
    widths: Vec<usize>,
    rows: Vec<Vec<String>>,
}

impl Table {
    fn new(columns: &[(&str, usize)]) -> Table {
        Table {
            widths: columns.iter().map(|(_, width)| *width).collect(),
            rows: vec![columns.iter().map(|(title, _)| (*title).to_owned()).collect()],
        }
    }

    fn row(&mut self, cells: &[&dyn std::fmt::Display]) {
        self.rows.push(cells.iter().map(ToString::to_string).collect());
    }

    fn keep_if(&mut self, title: &str, is_kept: bool) {
        if let Some(at) = self.rows[0].iter().position(|own| own == title && !is_kept) {
            self.widths.remove(at);
            self.rows.iter_mut().for_each(|row| drop(row.remove(at)));
        }
    }

    fn show(mut self) -> Result<(), Failure> {
        let last = self.widths.len() - 1;
        for (at, width) in self.widths[..last].iter_mut().enumerate() {
            *width = self
                .rows
                .iter()
                .map(|row| row[at].chars().count())
                .fold(*width, usize::max);
        }
        let line = |row: &Vec<String>| {
            let cells = row.iter().zip(&self.widths);
            joined(cells.map(|(cell, width)| format!("{cell:<width$}")), " ")
        };
        Ok(writeln!(
            io::stdout(),
            "\n{}",
            joined(self.rows.iter().map(line), "\n")
        )?)
    }
}
