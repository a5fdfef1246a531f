//! `klamm standby` without a subcommand: the role of a cluster, and how far its link is.

use std::time::{Duration, Instant};

use klamm_mirror_decisions::{
    CUT_SECONDS_MAX, LinkJournal, LinkPhase, LinkState, MirrorProgress, StoredRole, cluster_role, stored_role,
};
use klamm_mirror_shell::access::ClientAccess;
use klamm_mirror_shell::copy::progress::ProgressReader;
use klamm_mirror_shell::copy::warnings::listed;
use klamm_support::clock::unix_ms;
use serde_json::json;

use crate::{Failure, Format, Report, Table};

/// A link that has not reported for this many seconds does not run.
pub(crate) const SILENT_SECONDS: f64 = 30.0;

/// Cuts advance if the last one is at most this old, or if another one is completed within this time.
const CUT_PATIENCE: Duration = Duration::from_secs(10);

/// The pause between two looks for that cut.
const CUT_POLL: Duration = Duration::from_millis(500);

const UNCONFIRMED: &str = "connectors and tables wait, as the standby may have taken over while this primary was away\n\
     after a failover, this cluster becomes the standby once the other one reaches it: `klamm standby sync` waits for that\n\
     if there was no failover, run `klamm config set --all-brokers klamm.standby.confirmed=true`";

const ASSUMED: &str = "connectors and tables run, although the standby has not confirmed this primary\n\
     after a failover, sinks overwrite newer rows until the other cluster reaches this one: `klamm standby sync` waits for that\n\
     if there was no failover, run `klamm config set --all-brokers klamm.standby.confirmed=true`";

const DEMOTED: &str = "the other cluster has taken over, and is making this one its standby: `klamm standby sync` waits for that";

const FENCED: &str = "this cluster is read-only for a switch. If its standby has taken over, it follows once that reaches it\n\
     only if the standby was lost during the switch, `klamm standby remove` makes this cluster writable";

/// Why a cluster whose journal calls it the primary may be about to become the standby.
pub(crate) fn transition(role: StoredRole) -> Option<&'static str> {
    match role {
        StoredRole::Unconfirmed => Some(UNCONFIRMED),
        StoredRole::Assumed => Some(ASSUMED),
        StoredRole::Standby => Some(DEMOTED),
        StoredRole::Fenced => Some(FENCED),
        _ => None,
    }
}

pub(crate) async fn link_journal(own: &ClientAccess) -> Result<LinkJournal, Failure> {
    let journal = LinkJournal::read(own).await?;
    let journal = journal.filter(|journal| journal.state.cluster_id == own.cluster_id);
    if let Some(journal) = journal {
        return Ok(journal);
    }
    // A primary has no journal before its first failover.
    let role = cluster_role(own, None).await?;
    let none = "this cluster has no link: `klamm standby create --from HOST:PORT` makes it a standby";
    let state = LinkState {
        peer_id: role.peer_id.ok_or_else(|| Failure::Message(none.to_owned()))?,
        generation: role.generation,
        phase: LinkPhase::Primary,
        ..LinkState::default()
    };
    Ok(LinkJournal { end: 0, state })
}

pub(crate) async fn link_progress(own: &ClientAccess) -> Result<Option<MirrorProgress>, Failure> {
    let mut reader = ProgressReader::default();
    reader.read(&own.cluster().await?).await?;
    Ok(reader.of_link().cloned())
}

/// Prints the status. Fails if the link has a problem, and in a standby whose cuts do not advance.
pub(crate) async fn show(own: &ClientAccess, format: Format) -> Result<(), Failure> {
    let role = cluster_role(own, None).await?;
    if role.is_standby && !role.has_link {
        return Err(Failure::Message(FENCED.to_owned()));
    }
    let journal = link_journal(own).await?;
    let state = &journal.state;
    let now_ms = unix_ms();
    let stored = stored_role(own).await?;
    if state.phase.is_primary()
        && let Some(reason) = transition(stored).filter(|_| !stored.lacks_confirmation())
    {
        return Err(Failure::Message(reason.to_owned()));
    }
    if !role.has_link && !state.phase.is_primary() {
        let reason =
            "this cluster was a standby, but its brokers run no link. Run `klamm standby create` again";
        return Err(Failure::Message(reason.to_owned()));
    }
    let progress = link_progress(own)
        .await?
        .filter(|progress| progress.source_id == state.peer_id);
    let lag = progress.as_ref().filter(|_| !state.phase.is_primary());
    let seconds = |seconds: Option<f64>| json!(seconds.map(|seconds| (seconds * 10.0).round() / 10.0));
    let mut report = Report::default();
    report.fact("role", if role.is_standby { "standby" } else { "primary" });
    report.fact("phase", journal.phase_name());
    report.fact("other_cluster", &*state.peer_id);
    report.fact("failovers", journal.failover_count());
    // During a drill, the link does not see what the primary takes.
    let counted = lag.filter(|_| !journal.has_drill());
    report.fact("lag_records", json!(counted.map(|lag| lag.lag_records)));
    report.fact("lag_seconds", seconds(lag.map(|lag| lag.lag_seconds(now_ms))));
    report.fact(
        "last_contact_seconds",
        seconds(lag.map(|lag| lag.contact_seconds(now_ms))),
    );
    let cut_seconds = state
        .cut
        .as_ref()
        .map(|cut| (now_ms - cut.at_ms).max(0) as f64 / 1000.0);
    report.fact("cut_age_seconds", seconds(cut_seconds));
    let mut behind = Table::new(&["topic", "lag_records"]);
    for (topic, records) in counted.iter().flat_map(|lag| &lag.topics) {
        behind.row([json!(topic), json!(records)]);
    }
    if let Some(lag) = counted.filter(|_| !behind.is_empty())
        && let unlisted @ 1.. = lag.lag_records - lag.topics.iter().map(|(_, records)| records).sum::<i64>()
    {
        report.fact("lag_records_in_other_topics", unlisted);
    }
    if !behind.is_empty() || format == Format::Json {
        report.table("topics", behind);
    }
    report.show(format)?;
    if let Some(reason) = transition(stored).filter(|_| stored.lacks_confirmation()) {
        return Err(Failure::Message(reason.to_owned()));
    }
    if !role.has_link {
        return Ok(());
    }
    let mut problems = Vec::new();
    if journal.has_drill() {
        let drill =
            "a drill runs, so nothing is copied and the last cut ages: `klamm standby drill end` ends it";
        problems.push(drill.to_owned());
    }
    if let Some(progress) = &progress {
        (progress.warnings.iter()).for_each(|warning| eprintln!("klamm: {warning}"));
        problems.extend(progress.problems.clone());
        if progress.report_seconds(now_ms) > SILENT_SECONDS {
            problems
                .push("the link does not report: see the log of the broker with the lowest id".to_owned());
        }
    } else {
        eprintln!("klamm: the link has not reported yet");
    }
    if !state.phase.is_primary() {
        let stall = cut_problem(own, &journal, cut_seconds, problems.is_empty()).await;
        problems.extend(stall);
    }
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::Message(problems.join("\n"))),
    }
}

/// Why the cuts of a standby do not protect its primary. The age of a cut does not tell a standby that is behind from one that
/// has stopped. So if that decides the result, which is when the link `seems_healthy`, this waits for the next cut.
async fn cut_problem(
    own: &ClientAccess,
    journal: &LinkJournal,
    cut_seconds: Option<f64>,
    seems_healthy: bool,
) -> Option<String> {
    if !journal.state.phase.copies() {
        return Some(format!(
            "no cut is taken in the phase \"{}\"",
            journal.phase_name()
        ));
    }
    let stall = match cut_seconds {
        Some(seconds) if seconds > CUT_SECONDS_MAX => {
            return Some(format!("a failover would lose the last {seconds:.0} seconds"));
        }
        Some(seconds) if seconds <= CUT_PATIENCE.as_secs_f64() => None,
        Some(seconds) => Some(format!(
            "cuts do not advance: the last one is {seconds:.0} seconds old"
        )),
        None => Some("no cut is complete yet".to_owned()),
    };
    if stall.is_some() && !(seems_healthy && completes_another_cut(own, journal).await) {
        return stall;
    }
    let lacking = journal
        .state
        .notes
        .absent
        .keys()
        .filter(|_| seems_healthy)
        .cloned();
    listed("the last cut lacks partitions of these topics", lacking)
}

async fn completes_another_cut(own: &ClientAccess, before: &LinkJournal) -> bool {
    let cut_ms = |journal: &LinkJournal| journal.state.cut.as_ref().map(|cut| cut.at_ms);
    let began = Instant::now();
    while began.elapsed() < CUT_PATIENCE {
        tokio::time::sleep(CUT_POLL).await;
        if let Ok(Some(journal)) = LinkJournal::read(own).await
            && cut_ms(&journal) > cut_ms(before)
        {
            return true;
        }
    }
    false
}
