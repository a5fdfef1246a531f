//! The switch. With the source at hand, it opens the mirrors only once everything has arrived, or is accepted as missing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use klamm_client::admin::TimeSpec;
use klamm_client::{Admin, Error};
use klamm_mirror_shell::copy::reader::{Offsets, offsets};
use klamm_mirror_shell::copy::state::{MirrorState, opened_key};
use klamm_mirror_shell::copy::topics::{has_definitions, open};
use klamm_mirror_shell::copy::warnings::listed;
use klamm_mirror_shell::findings::{Findings, MissingKind as Kind};
use klamm_mirror_shell::migration::check::{ends_of, locked_mirrors};
use klamm_mirror_shell::migration::schemas;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str, Uuid};
use serde_json::json;

use super::registry::RegistryCopy;
use super::{Failure, MirrorSession, counted, refuse_drill};

/// The beginnings of the names of topics to which brokers write their own metrics, as long as they run.
const BROKER_METRICS: [&str; 3] = [
    "strimzi.cruisecontrol.",
    "_confluent-metrics",
    "_confluent-telemetry-metrics",
];

/// The switch fails if a partition makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Opens mirrors for producers. `ends` are those of their sources, if they are known.
pub(crate) async fn open_all(
    destination: &Admin,
    state: &MirrorState,
    mirrors: &BTreeMap<Str, Uuid>,
    ends: &Offsets,
) -> Result<(), Failure> {
    if mirrors.is_empty() {
        return Err(no_mirror());
    }
    refuse(locked_mirrors(destination, mirrors.keys()).await)?;
    let notes = mirrors
        .iter()
        .map(|(name, id)| (opened_key(*id), Some(json!(ends_of(ends, name)))));
    state.write(notes.collect()).await;
    // Connectors and queries start when the topic with their definitions opens, and then write to the others.
    let mut names = Vec::from_iter(mirrors.keys());
    names.sort_by_key(|name| has_definitions(name));
    for name in names {
        open(destination, name).await?;
    }
    println!("producers can write to {} now", counted(mirrors.len()));
    Ok(())
}

fn no_mirror() -> Failure {
    Failure::Message("no topic is a mirror".to_owned())
}

/// Fails the switch if there is a reason.
fn refuse(reasons: impl IntoIterator<Item = String>) -> Result<(), Failure> {
    match Vec::from_iter(reasons).join("\n") {
        reasons if reasons.is_empty() => Ok(()),
        reasons => Err(Failure::Message(format!("nothing was switched: {reasons}"))),
    }
}

/// The topics that producers have written to between two lookups of their ends, as a list; `None` if there are none.
fn written_between(before: &Offsets, after: &Offsets) -> Option<String> {
    let changed = after
        .iter()
        .filter(|(key, end)| before.get(*key).unwrap_or(&0) != *end);
    let mut topics = BTreeSet::from_iter(changed.map(|((topic, _), _)| &**topic));
    topics.retain(|topic| !BROKER_METRICS.iter().any(|prefix| topic.starts_with(prefix)));
    (!topics.is_empty()).then(|| Vec::from_iter(topics).join(", "))
}

impl MirrorSession {
    /// Copies everything that the source has, and opens the mirrors. The source must get no record for `quiet_period`.
    pub(super) async fn switch(
        &mut self,
        quiet_period: Duration,
        registry: Option<RegistryCopy>,
    ) -> Result<(), Failure> {
        self.state.load().await?;
        self.follow_topics_for_switch().await?;
        let (ends, began) = (self.source_ends().await?, Instant::now());
        self.check_ends(&ends).await?;
        while began.elapsed() < quiet_period {
            self.copy_for_switch().await?;
        }
        self.check_quiet(&ends).await?;
        while !self.rounds.planner.have_reached(&ends) {
            self.copy_for_switch().await?;
        }
        // Topics and partitions may have been added meanwhile.
        let mut findings = self.follow_topics_for_switch().await?;
        sync_log_start_offsets(&self.topics.destination, &self.topics.partitions()).await?;
        let open = self.rounds.planner.with_open_transactions();
        let open = open.filter(|(topic, _)| self.topics.mirrors.contains_key(topic));
        let sentence = "the switch aborts the transactions that are open in these topics. If their producers commit them in the \
                        source, those records are missing";
        findings.notes(
            Kind::Topics,
            listed(
                sentence,
                BTreeSet::from_iter(open.map(|(topic, _)| topic.to_string())),
            ),
        );
        // The check comes first, as a group without members in it commits nothing after the copy of its offsets.
        self.check_all(registry, &mut findings).await?;
        let problems = self
            .groups
            .copy(&self.topics.mirrors, &self.rounds.bounds.starts, &self.state)
            .await?;
        findings.errors(Kind::Groups, problems.values().map(Error::to_string));
        self.obey(&findings)?;
        self.check_quiet(&ends).await?;
        self.check_arrival(&ends).await?;
        refuse_drill(&self.topics.source).await?;
        let mirrors = self
            .topics
            .mirrors
            .iter()
            .map(|(name, mirror)| (name.clone(), mirror.id));
        open_all(&self.topics.destination, &self.state, &mirrors.collect(), &ends).await?;
        match written_between(&ends, &self.source_ends().await?) {
            Some(topics) => Err(Failure::Message(format!(
                "the mirrors are open, but a producer has written to the source meanwhile. Those records were not \
                 copied: {topics}"
            ))),
            None => Ok(()),
        }
    }

    /// Prints what a switch would not bring, and changes nothing. With a `quiet_period`, clients should have stopped.
    pub(super) async fn dry_run(
        &mut self,
        quiet_period: Option<Duration>,
        registry: Option<RegistryCopy>,
    ) -> Result<(), Failure> {
        self.state.load().await?;
        let mut findings = self.follow_and_check_topics().await?;
        let has_no_mirror = self.topics.mirrors.is_empty() && !findings.has_errors();
        findings.errors(
            Kind::Topics,
            has_no_mirror.then(|| "there is no topic to mirror".to_owned()),
        );
        self.check().check_records(&mut findings).await?;
        self.check().check_broker_settings(&mut findings).await;
        let locked = locked_mirrors(&self.topics.destination, self.topics.mirrors.keys()).await;
        findings.errors(Kind::Topics, locked);
        if let Some(quiet_period) = quiet_period {
            let ends = self.source_ends().await?;
            tokio::time::sleep(quiet_period).await;
            findings.errors(Kind::Topics, self.active_producers(&ends).await?);
        }
        let groups = self.check_all(registry, &mut findings).await?;
        findings.lines(&self.accepted).for_each(|line| println!("{line}"));
        let plural = if groups == 1 { "" } else { "s" };
        println!(
            "{} and the offsets of {groups} group{plural} would be copied",
            counted(self.topics.mirrors.len())
        );
        match findings.refusal(&self.accepted) {
            Some(advice) => Err(Failure::Message(format!(
                "nothing was changed, and a switch would fail: {advice}"
            ))),
            None => Ok(()),
        }
    }

    async fn follow_and_check_topics(&mut self) -> Result<Findings, Failure> {
        let mut findings = Findings::default();
        let found = self.follow_topics().await?;
        self.check().check_patterns(&mut findings);
        self.check().check_mirrors(found, &mut findings).await?;
        Ok(findings)
    }

    /// Fails at once for a topic without a mirror, which no copy would correct.
    async fn follow_topics_for_switch(&mut self) -> Result<Findings, Failure> {
        let findings = self.follow_and_check_topics().await?;
        if findings.has_errors() || self.topics.mirrors.is_empty() {
            self.obey(&findings)?;
            return Err(no_mirror());
        }
        Ok(findings)
    }

    /// Checks all but the mirrors' existence, and returns the number of groups. Unless this is a dry run, it also copies
    /// schemas, ACLs and quotas.
    async fn check_all(
        &mut self,
        registry: Option<RegistryCopy>,
        findings: &mut Findings,
    ) -> Result<usize, Failure> {
        let report = match registry {
            Some(mut registry) => Some(registry.copy(self.topics.is_dry_run).await),
            None => None,
        };
        for (kind, problem) in self.security.copy(self.topics.mirrors.keys()).await {
            findings.errors(kind, [problem]);
        }
        match schemas::check(&self.topics, report, findings).await {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                findings.missing(Kind::Schemas, [format!("they cannot be compared: {error}")]);
            }
            checked => checked?,
        }
        self.check().check_starts(findings).await?;
        Ok(self.check().check_access(&self.security, findings).await?)
    }

    /// Prints the findings, and fails if one of them stops the switch.
    fn obey(&self, findings: &Findings) -> Result<(), Failure> {
        let lines = findings
            .lines(&self.accepted)
            .filter(|line| !self.topic_problems.0.contains(line));
        lines.for_each(|line| eprintln!("klamm: {line}"));
        refuse(findings.refusal(&self.accepted))
    }

    async fn source_ends(&self) -> Result<Offsets, Error> {
        offsets(&self.topics.source, &self.topics.partitions(), TimeSpec::Latest).await
    }

    async fn copy_for_switch(&mut self) -> Result<(), Failure> {
        self.rounds.copy(&self.topics.mirrors, &self.state).await;
        self.copy_problems
            .print_new(self.rounds.lasting_errors().collect());
        refuse(self.rounds.planner.differences(&self.topics.mirrors))?;
        refuse(BTreeSet::from_iter(self.rounds.errors_older_than(STALL_TIMEOUT)))
    }

    /// No mirror may be longer than its source.
    async fn check_ends(&self, ends: &Offsets) -> Result<(), Failure> {
        let own = offsets(
            &self.topics.destination,
            &self.topics.partitions(),
            TimeSpec::Latest,
        )
        .await?;
        let longer = own.iter().filter(|(key, own)| {
            let is_metrics = BROKER_METRICS.iter().any(|prefix| key.0.starts_with(prefix));
            !is_metrics && ends.get(*key).is_some_and(|end| end < *own)
        });
        let reasons = Vec::from_iter(longer.map(|((topic, partition), _)| {
            format!(
                "the source has lost records of {topic}-{partition}, which its mirror has. `klamm mirror --switch` \
                 without --from opens the mirrors as they are"
            )
        }));
        if !reasons.is_empty() {
            // Another process may have copied newer records.
            self.check_quiet(ends).await?;
        }
        refuse(reasons)
    }

    async fn check_quiet(&self, ends: &Offsets) -> Result<(), Failure> {
        refuse(self.active_producers(ends).await?)
    }

    /// A line if the source has other ends now.
    async fn active_producers(&self, ends: &Offsets) -> Result<Option<String>, Error> {
        let written = written_between(ends, &self.source_ends().await?);
        Ok(written.map(|topics| {
            format!("producers still write to the source: {topics}. Stop them, or leave a topic out with --exclude-topic")
        }))
    }

    /// A broker of the destination may have crashed since it has acknowledged the last records.
    async fn check_arrival(&self, ends: &Offsets) -> Result<(), Failure> {
        let own = offsets(
            &self.topics.destination,
            &self.topics.partitions(),
            TimeSpec::Latest,
        )
        .await?;
        let shorter = own
            .iter()
            .filter(|(key, own)| ends.get(*key).is_some_and(|end| *own < end));
        refuse(shorter.map(|((topic, partition), _)| {
            format!("the mirror {topic}-{partition} has lost its last records: run the command again")
        }))
    }
}

/// Waits until every replica has its leader's log start offset.
///
/// A mirror's first batch may have records that the other cluster has deleted. A replica that has crashed shows them
/// until it gets the log start offset again, and after the switch the mirror no longer sends that to a new leader.
async fn sync_log_start_offsets(destination: &Admin, keys: &[TopicPartition]) -> Result<(), Failure> {
    let starts = offsets(destination, keys, TimeSpec::Earliest).await?;
    for ((topic, partition), start) in starts.into_iter().filter(|(_, start)| *start > 0) {
        // This deletes nothing at the leader, which responds once the followers have the same log start offset. A
        // compacted topic or a missing permission must not delay the switch.
        let refusals = [ErrorCode::POLICY_VIOLATION, ErrorCode::TOPIC_AUTHORIZATION_FAILED];
        if let Err(error) = destination.delete_records(&topic, partition, start).await
            && !error.code().is_some_and(|code| refusals.contains(&code))
        {
            eprintln!("klamm: {error}");
        }
    }
    Ok(())
}
