//! `klamm mirror`: follows the topics of another cluster until the switch ([docs/operate/migration.md](../../../../docs/operate/migration.md)).
//!
//! [`klamm_mirror_shell::copy`] copies the topics and their records, and [`klamm_mirror_shell::migration`] the rest. This module has
//! the arguments and the command's loop. `history` limits what is copied, `registry` follows schemas, and `switch` ends the copy.

mod history;
mod registry;
mod switch;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use klamm_client::{Admin, Cluster, Error};
use klamm_mirror_decisions::{MirrorProgress, TopicSelection};
use klamm_mirror_shell::copy::exposure::{EXPOSED, ExposureCheck};
use klamm_mirror_shell::copy::output::{PrintedProblems, warn};
use klamm_mirror_shell::copy::progress::SharedAccount;
use klamm_mirror_shell::copy::reader::Offsets;
use klamm_mirror_shell::copy::rounds::CopyLoop;
use klamm_mirror_shell::copy::state::MirrorState;
use klamm_mirror_shell::copy::topics::{TopicFindings, Topics, mirrors_of};
use klamm_mirror_shell::copy::{BACKOFF, progress};
use klamm_mirror_shell::findings::{Findings, MissingKind as Kind};
use klamm_mirror_shell::migration::check::MigrationCheck;
use klamm_mirror_shell::migration::groups::Groups;
use klamm_mirror_shell::migration::security::{SecurityCopy, SecurityScope};
use klamm_mirror_shell::migration::{schemas, unverified};
use klamm_support::clock::unix_ms;

use self::history::HistoryArgs;
use self::registry::RegistryCopy;
use super::{Access, ClusterArgs, Failure, connect};
use crate::options::client_settings;
use crate::signals::StopSignals;
use crate::standby_role::{has_drill, is_standby};
use crate::timestamps::print_understood_time;

/// What is copied besides topics and offsets.
#[derive(Clone, Copy, Debug, clap::Args)]
#[group(id = "security", multiple = true, requires = "from")]
struct SecurityArgs {
    /// Also copy all ACLs, and follow their changes. The destination's own ACLs stay. Passwords are not copied.
    #[arg(long)]
    copy_acls: bool,
    /// Also copy all client quotas, and follow their changes. The destination's own quotas stay.
    #[arg(long)]
    copy_quotas: bool,
}

/// The values of `--accept-missing`.
const KINDS: [Kind; 8] = [
    Kind::Topics,
    Kind::Replicas,
    Kind::Groups,
    Kind::Schemas,
    Kind::Acls,
    Kind::Quotas,
    Kind::Users,
    Kind::Settings,
];

/// How often to look for new topics, changed settings and committed offsets.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How often the running copy checks what a switch would not bring.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// How often to note that the compacted mirrors are complete.
const NOTE_INTERVAL: Duration = Duration::from_secs(60);

/// Arguments of `klamm mirror`.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("besides_topics").multiple(true).args(["copy_acls", "copy_quotas", "from_registry"])))]
pub struct Mirror {
    #[command(flatten)]
    connection: ClusterArgs,
    /// The source cluster: HOST:PORT of a broker, or a comma-separated list.
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "switch")]
    from: Option<String>,
    /// A Kafka client's properties file for the source cluster and its schema registry: TLS, SASL, or MSK's IAM.
    #[arg(long, value_name = "FILE", requires = "from")]
    from_config: Option<PathBuf>,
    /// Copy the schemas of this registry with their ids, over its HTTP API, instead of mirroring the topic _schemas.
    #[arg(long, value_name = "URL", requires = "from")]
    from_registry: Option<String>,
    /// Mirror only these topics: a name, a prefix with a final *, or a regular expression. Repeat it, or separate by commas.
    #[arg(long = "topic", value_name = "PATTERN")]
    topics: Vec<String>,
    /// Do not mirror these topics; the same syntax as --topic.
    #[arg(long = "exclude-topic", value_name = "PATTERN")]
    excluded: Vec<String>,
    #[command(flatten)]
    history: HistoryArgs,
    /// Turn an existing destination topic into a mirror if the source has all its records, as for a failback.
    #[arg(long, requires = "from")]
    adopt: bool,
    /// Print what would not be copied, and change nothing. Exits with 1 if that would stop the switch.
    #[arg(long, requires = "from")]
    dry_run: bool,
    /// Cut over: copy the remaining records and offsets, and make the mirrors writable. Without --from, nothing is copied or checked.
    #[arg(long)]
    switch: bool,
    /// Switch although some of these are missing in the destination, or cannot be read in the source. Separate by commas.
    /// With `acls`, also copy a cluster that has an authorizer into one that has none.
    #[arg(
        long,
        value_name = "KIND", value_parser = Kind::parser(&KINDS),
        ignore_case = true,
        value_delimiter = ',',
        requires = "from"
    )]
    accept_missing: Vec<Kind>,
    /// How long the switch watches the source. It fails if a producer writes in that time.
    #[arg(long, value_name = "SECONDS", default_value_t = 5, requires = "switch")]
    quiet_period: u64,
    #[command(flatten)]
    security: SecurityArgs,
    /// Copy only what --copy-acls, --copy-quotas and --from-registry ask for, once, and exit.
    #[arg(long, requires = "besides_topics", conflicts_with_all = [
        "topics", "excluded", "adopt", "switch", "dry_run", "start_from", "own_retention", "accept_missing",
    ])]
    no_topics: bool,
}

/// What the running copy leaves out. It decides the exit code when a signal stops the copy.
#[derive(Default)]
struct CopyGaps {
    /// The number of mirrors that differ from their sources.
    differing: Cell<usize>,
    /// Why ACLs or quotas are not copied.
    security: RefCell<Vec<String>>,
    /// The same for schemas.
    schemas: RefCell<Vec<String>>,
}

impl CopyGaps {
    fn lines(&self) -> Vec<String> {
        [self.security.borrow().clone(), self.schemas.borrow().clone()].concat()
    }
}

/// Runs `klamm mirror`, until Ctrl-C or the switch.
///
/// # Errors
/// If a cluster refuses the login, or the switch is not safe or not possible. If a signal stops the switch, or stops the
/// copy while a mirror differs from its source, or while schemas, ACLs or quotas cannot be copied.
pub(crate) async fn run(arguments: Mirror) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    let (is_switch, is_once) = (arguments.switch, arguments.no_topics || arguments.dry_run);
    let gaps = CopyGaps::default();
    tokio::select! {
        ended = follow(arguments, &gaps) => ended,
        () = signals.next() => match gaps.differing.get() {
            // Exit with an error: after success, the caller would assume that the other cluster can be shut down.
            _ if is_switch => Err(Failure::Message("stopped before the switch was complete".to_owned())),
            _ if is_once => Err(Failure::Message("stopped before the copy was complete".to_owned())),
            0 => fail_for(&gaps.lines()),
            count => Err(Failure::Message(format!("the copy of {} had stopped", counted(count)))),
        },
    }
}

fn fail_for(problems: &[String]) -> Result<(), Failure> {
    match problems {
        [] => Ok(()),
        problems => Err(Failure::Message(problems.join("\n"))),
    }
}

async fn follow(arguments: Mirror, gaps: &CopyGaps) -> Result<(), Failure> {
    let mut excluded = arguments.excluded.clone();
    // The copy of a registry writes that topic itself, so it cannot be a mirror.
    excluded.extend(
        arguments
            .from_registry
            .is_some()
            .then(|| schemas::TOPIC.to_string()),
    );
    let selection = TopicSelection::new(&arguments.topics, &excluded)
        .map_err(|invalid| Failure::Message(invalid.to_string()))?;
    let Some(from) = &arguments.from else {
        return switch_without_source(&arguments.connection.admin().await?, &selection).await;
    };
    let at = &arguments.connection;
    let waits_for_broker = !arguments.switch && !arguments.no_topics && !arguments.dry_run;
    let access = Access {
        command_config: arguments.from_config.clone(),
    };
    let destination = connect_to("--bootstrap", &at.bootstrap, &at.access, waits_for_broker).await?;
    let source = connect_to("--from", from, &access, waits_for_broker).await?;
    refuse_standby(&Admin::new(destination.clone())).await?;
    refuse_drill(&Admin::new(source.clone())).await?;
    let source_id = source.metadata().cluster_id.clone().unwrap_or_default();
    let SecurityArgs {
        copy_acls,
        copy_quotas,
    } = arguments.security;
    let settings_of = |access: &Access| {
        let settings = access.command_config.as_deref().map(client_settings);
        settings.transpose().map(Option::unwrap_or_default)
    };
    let mut security = SecurityCopy::new(
        SecurityScope {
            copy_acls,
            copy_quotas,
        },
        &source,
        &destination,
        &settings_of(&at.access)?,
        &settings_of(&access)?,
    );
    security.is_dry_run = arguments.dry_run;
    let registry = arguments.from_registry.as_deref();
    let mut registry = registry
        .map(|url| RegistryCopy::new(url, &access, &destination))
        .transpose()?;
    if arguments.no_topics {
        return copy_without_topics(security, registry, &Admin::new(destination), &selection).await;
    }
    // The patterns are compared with these topics before a mirror is created.
    source.refresh(None, false).await?;
    let account = SharedAccount::default();
    let rounds = CopyLoop::new(source.clone(), destination.clone(), Arc::clone(&account));
    let mut session = MirrorSession::new(
        source,
        destination.clone(),
        rounds,
        selection,
        security,
        &arguments,
    );
    arguments
        .history
        .start_time_ms()
        .into_iter()
        .for_each(print_understood_time);
    let quiet_period = Duration::from_secs(arguments.quiet_period);
    if arguments.dry_run {
        return session
            .dry_run(arguments.switch.then_some(quiet_period), registry)
            .await;
    }
    session.print_pattern_warnings();
    if arguments.switch {
        session.refuse_exposure().await?;
        return session.switch(quiet_period, registry).await;
    }
    let progress = RefCell::new(progress::resumed(&destination, &source_id, &source_id, &account).await);
    let has_registry = registry.is_some();
    let follow_registry = async {
        match &mut registry {
            Some(registry) => registry.follow(&gaps.schemas).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        ended = session.run(gaps, &progress, has_registry) => ended,
        never = progress::keep_reporting(&destination, &source_id, &progress, &account) => match never {},
        never = follow_registry => match never {},
    }
}

async fn switch_without_source(destination: &Admin, selection: &TopicSelection) -> Result<(), Failure> {
    refuse_standby(destination).await?;
    let topics = destination.topics().await?;
    for warning in selection.warnings(&Vec::from_iter(topics.keys().map(|name| &**name))) {
        warn(&warning.to_string());
    }
    let mirrors = mirrors_of(destination, selection).await?;
    if !mirrors.is_empty() {
        unverified::print_caveats(destination, &mirrors).await;
    }
    let state = MirrorState::new(destination.clone());
    switch::open_all(destination, &state, &mirrors, &Offsets::new()).await
}

async fn copy_without_topics(
    mut security: SecurityCopy,
    registry: Option<RegistryCopy>,
    destination: &Admin,
    selection: &TopicSelection,
) -> Result<(), Failure> {
    // A user who may not describe the mirrors has no rights on them to lose.
    let mirrors = mirrors_of(destination, selection).await.unwrap_or_default();
    let problems = security.copy(mirrors.keys()).await.into_iter();
    let mut problems = Vec::from_iter(problems.map(|(_, problem)| problem));
    let mut findings = Findings::default();
    if security.copies_acls() {
        security.check_logins(&mut findings).await;
    }
    if let Some(mut registry) = registry {
        let report = registry.copy(false).await;
        problems.extend(report.missing);
        findings.notes(Kind::Schemas, report.warnings);
    }
    findings.lines(&[]).for_each(|line| warn(&line));
    fail_for(&problems)
}

/// Fails if the cluster is a standby, whose link has the mirrors. A user who may not see that finds it out later.
async fn refuse_standby(destination: &Admin) -> Result<(), Failure> {
    match is_standby(destination).await {
        true => Err(Failure::Message(
            "this cluster is a standby: `klamm standby failover` opens it".to_owned(),
        )),
        false => Ok(()),
    }
}

/// Fails if the source is in a drill, as its topics have the records of test clients then.
async fn refuse_drill(source: &Admin) -> Result<(), Failure> {
    match has_drill(source).await {
        true => Err(Failure::Message(
            "--from: a drill runs in that cluster, so it has test records: `klamm standby drill end` discards them".to_owned(),
        )),
        false => Ok(()),
    }
}

/// Connects to the cluster that an option names. If `waits_for_broker`, waits until a broker responds there: the clusters may
/// start at the same time as this process.
async fn connect_to(
    option: &str,
    bootstrap: &str,
    access: &Access,
    waits_for_broker: bool,
) -> Result<Cluster, Failure> {
    let mut is_told = false;
    loop {
        let error = match connect(bootstrap, access).await {
            Err(Failure::Cluster(error)) => error,
            other => return other,
        };
        let may_pass = match &error {
            Error::Unreachable { reason, .. } => reason.retriable(),
            error => error.retriable(),
        };
        if !waits_for_broker || !may_pass {
            return Err(Failure::Message(format!("{option}: {error}")));
        }
        if !std::mem::replace(&mut is_told, true) {
            eprintln!("klamm: {option}: {error}; waiting for it");
        }
        tokio::time::sleep(BACKOFF).await;
    }
}

fn counted(topics: usize) -> String {
    match topics {
        1 => "1 topic".to_owned(),
        count => format!("{count} topics"),
    }
}

/// One cluster that follows another.
struct MirrorSession {
    rounds: CopyLoop,
    topics: Topics,
    groups: Groups,
    security: SecurityCopy,
    state: MirrorState,
    history: HistoryArgs,
    is_switch: bool,
    /// The kinds of `--accept-missing`.
    accepted: Vec<Kind>,
    exposure: ExposureCheck,
    /// The printed problems of `topics`.
    topic_problems: PrintedProblems,
    /// The printed problems of `rounds`, `groups` and `security`.
    copy_problems: PrintedProblems,
    /// A line for each mirror whose source was deleted and created again. It has no lag that would show.
    replaced: Vec<String>,
}

impl MirrorSession {
    fn new(
        source: Cluster,
        destination: Cluster,
        rounds: CopyLoop,
        selection: TopicSelection,
        security: SecurityCopy,
        arguments: &Mirror,
    ) -> MirrorSession {
        let (there, this) = (Admin::new(source), Admin::new(destination));
        // A dry run shows what the switch would do.
        let mut topics = Topics::new(
            there.clone(),
            this.clone(),
            selection,
            arguments.switch || arguments.dry_run,
        );
        topics.adopts_prefixes = arguments.adopt;
        topics.is_dry_run = arguments.dry_run;
        topics.keeps_retention = arguments.history.own_retention;
        MirrorSession {
            groups: Groups::new(there, this.clone()),
            security,
            state: MirrorState::new(this),
            topics,
            history: arguments.history,
            is_switch: arguments.switch,
            accepted: arguments.accept_missing.clone(),
            exposure: ExposureCheck::new(arguments.accept_missing.contains(&Kind::Acls)),
            rounds,
            topic_problems: PrintedProblems::default(),
            copy_problems: PrintedProblems::default(),
            replaced: Vec::new(),
        }
    }

    fn check(&self) -> MigrationCheck<'_> {
        MigrationCheck {
            topics: &self.topics,
            state: &self.state,
            bounds: &self.rounds.bounds,
            start_from: self.history.start_from,
            is_switch: self.is_switch,
        }
    }

    /// Prints them before a mirror is created.
    fn print_pattern_warnings(&mut self) {
        let mut findings = Findings::default();
        self.check().check_patterns(&mut findings);
        self.topic_problems
            .print_new(findings.lines(&self.accepted).collect());
    }

    /// Fails if the source has an authorizer and the destination has none, unless the user has accepted that.
    async fn refuse_exposure(&mut self) -> Result<(), Failure> {
        if !self
            .exposure
            .is_exposed(&self.topics.source, &self.topics.destination)
            .await?
        {
            return Ok(());
        }
        Err(Failure::Message(format!(
            "acls: {EXPOSED}, or copy the records anyway: --accept-missing acls"
        )))
    }

    /// Creates mirrors, copies settings, and finds the mirrors' bounds.
    async fn follow_topics(&mut self) -> Result<TopicFindings, Failure> {
        let known = self.topics.mirrors.clone();
        let found = self.topics.follow(&self.state).await?;
        match self.history.apply(&self.topics, &self.state).await {
            Ok(bounds) => self.rounds.bounds = Arc::new(bounds),
            Err(failure) => {
                // A new mirror must not be copied before its bounds are known.
                self.topics
                    .mirrors
                    .retain(|name, mirror| known.get(name).is_some_and(|known| known.id == mirror.id));
                return Err(failure);
            }
        }
        Ok(found)
    }

    /// Follows the source for ever. With `has_registry`, another task reports on schemas.
    async fn run(
        &mut self,
        gaps: &CopyGaps,
        progress: &RefCell<MirrorProgress>,
        has_registry: bool,
    ) -> Result<(), Failure> {
        while let Err(error) = self.state.load().await {
            self.topic_problems.print_new([error.to_string()].into());
            tokio::time::sleep(BACKOFF).await;
        }
        let (mut count, mut note_at, mut differences) = (0, Instant::now(), PrintedProblems::default());
        let mut check_at = Instant::now();
        let mut printed_findings = PrintedProblems::default();
        let follows_standby = is_standby(&self.topics.source).await;
        loop {
            let began = Instant::now();
            let has_refreshed = match self.refuse_exposure().await {
                Ok(()) => self.refresh_topics().await,
                // No mirror is created until both clusters have responded.
                Err(Failure::Cluster(error)) => {
                    self.topic_problems.print_new([error.to_string()].into());
                    false
                }
                Err(refusal) => return Err(refusal),
            };
            if follows_standby && has_refreshed {
                refuse_drill(&self.topics.source).await?;
            }
            let refreshed_ms = if has_refreshed { unix_ms() } else { 0 };
            if self.topics.mirrors.len() != count {
                count = self.topics.mirrors.len();
                eprintln!("klamm: {} mirrored", counted(count));
            }
            // With very many topics, a check takes long. A failed check is repeated soon.
            let pause = if has_refreshed {
                REFRESH_INTERVAL.max(10 * began.elapsed())
            } else {
                REFRESH_INTERVAL
            };
            let next = Instant::now() + pause;
            // Records do not wait for groups, whose coordinator may be down.
            let (mirrors, state) = (&self.topics.mirrors, &self.state);
            let are_groups_copied = Cell::new(false);
            let notes = match note_at <= began && self.rounds.planner.has_begun() {
                true => {
                    note_at = began + NOTE_INTERVAL;
                    self.rounds.completeness()
                }
                false => Vec::new(),
            };
            let bounds = Arc::clone(&self.rounds.bounds);
            let copy_groups = async {
                state.write(notes).await;
                let problems = self.security.copy_if_due(mirrors.keys()).await;
                gaps.security
                    .replace(problems.into_iter().map(|(_, problem)| problem).collect());
                let copied = self.groups.copy(mirrors, &bounds.starts, state).await;
                if has_refreshed && check_at <= began {
                    let check = MigrationCheck {
                        topics: &self.topics,
                        state,
                        bounds: &bounds,
                        start_from: self.history.start_from,
                        is_switch: false,
                    };
                    check_at = began + CHECK_INTERVAL;
                    let findings = check_while_copying(&check, &self.security, has_registry).await;
                    printed_findings.print_new(findings.lines(&self.accepted).collect());
                }
                are_groups_copied.set(true);
                copied
            };
            let copy_records = async {
                while Instant::now() < next || !are_groups_copied.get() {
                    self.rounds.copy(mirrors, state).await;
                    let found = self.rounds.planner.differences(mirrors);
                    gaps.differing.set(found.len());
                    let mut progress = progress.borrow_mut();
                    self.rounds.planner.report(mirrors, refreshed_ms, &mut progress);
                    progress.problems = found
                        .iter()
                        .chain(&self.replaced)
                        .cloned()
                        .chain(gaps.lines())
                        .chain(self.rounds.lasting_errors())
                        .collect();
                    differences.print_new(found.into_iter().collect());
                }
            };
            let (groups, ()) = tokio::join!(copy_groups, copy_records);
            let mut problems: BTreeSet<String> = self.rounds.lasting_errors().collect();
            problems.extend(gaps.security.borrow().iter().cloned());
            match groups {
                Ok(found) => problems.extend(found.values().map(Error::to_string)),
                Err(error) => drop(problems.insert(error.to_string())),
            }
            self.copy_problems.print_new(problems);
        }
    }

    /// Checks for new topics and changed settings. Returns whether both clusters have responded.
    async fn refresh_topics(&mut self) -> bool {
        let (problems, has_refreshed) = match self.follow_topics().await {
            Ok(found) => {
                let replaced = found.replaced.keys();
                self.replaced = replaced
                    .filter_map(|name| found.missing.get(name).cloned())
                    .collect();
                let mut findings = Findings::default();
                self.check().check_patterns(&mut findings);
                self.check().check_settings(&found, &mut findings);
                findings.errors(Kind::Topics, found.missing.into_values());
                (findings.lines(&self.accepted).collect(), true)
            }
            Err(Failure::Cluster(error)) => ([error.to_string()].into(), false),
            Err(failure) => ([failure.in_words()].into(), false),
        };
        self.topic_problems.print_new(problems);
        has_refreshed
    }
}

/// What a switch would not bring, apart from what each refresh of the topics finds.
async fn check_while_copying(
    check: &MigrationCheck<'_>,
    security: &SecurityCopy,
    has_registry: bool,
) -> Findings {
    let mut findings = Findings::default();
    let mut checked = check.check_access(security, &mut findings).await.map(drop);
    if !has_registry {
        checked = checked.and(schemas::check(check.topics, None, &mut findings).await);
    }
    findings.notes(
        Kind::Topics,
        checked
            .err()
            .map(|error| format!("the check for the switch is incomplete: {error}")),
    );
    findings
}
