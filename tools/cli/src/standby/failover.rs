//! `klamm standby failover`, `switch` and `sync`. A command only makes its request, and the link carries it out. So it goes
//! on if the command is interrupted.

use std::time::{Duration, Instant};

use klamm_mirror_decisions::{
    AbsentTopics, FailoverPlan, LinkJournal, LinkPhase, LinkState, MirrorProgress, StoredRole,
    plan_after_drill, plan_failover, plan_log_ends, request_takeover, stored_role,
};
use klamm_mirror_shell::access::ClientAccess;
use klamm_mirror_shell::copy::warnings::{INCOMPLETE_MIRROR, listed};
use klamm_mirror_shell::findings::MissingKind;
use klamm_mirror_shell::way_back::{ProbeOutcome, probe_way_back};
use klamm_support::clock::unix_ms;
use serde_json::json;

use super::ends::{LogEnds, ends_table, failover_ends};
use super::missing::take_missing;
use super::status::{link_journal, link_progress, transition};
use crate::timestamps::iso;
use crate::{ExecuteArgs, Failure, Format, Report, Table};

/// The pause between two looks at the journal.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a command waits for a failover that has begun.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);

/// How long `sync` waits for the link's next report. The link writes one each second.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// A primary that has responded within this many seconds counts as alive.
const ALIVE_SECONDS: f64 = 3.0;

/// For this long, `sync` does not believe that its cluster is the primary.
const START_GRACE: Duration = Duration::from_secs(5);

/// The link's problems, one in a line.
async fn problems(own: &ClientAccess) -> String {
    let progress = link_progress(own).await.ok().flatten().unwrap_or_default();
    progress.problems.iter().map(|line| format!("\n{line}")).collect()
}

/// Waits for a state of the link. `late` says what a timeout means.
async fn wait_for(
    own: &ClientAccess,
    (timeout, late): (Duration, &str),
    is_reached: impl Fn(&LinkJournal) -> bool,
) -> Result<LinkJournal, Failure> {
    let began = Instant::now();
    while began.elapsed() < timeout {
        // The journal's leader may change meanwhile.
        if let Ok(Some(journal)) = LinkJournal::read(own).await
            && is_reached(&journal)
        {
            return Ok(journal);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(Failure::Message(format!("{late}{}", problems(own).await)))
}

async fn standby_journal(own: &ClientAccess) -> Result<LinkJournal, Failure> {
    let journal = link_journal(own).await?;
    if !journal.state.phase.is_primary() {
        return Ok(journal);
    }
    let reason = transition(stored_role(own).await?);
    let reason = reason.unwrap_or("this cluster is the primary: name the standby with --bootstrap");
    Err(Failure::Message(reason.to_owned()))
}

/// Waits until the standby has all that the primary has acknowledged so far: a cut, and its users, ACLs, quotas and settings.
pub(crate) async fn sync(own: &ClientAccess, timeout: Duration) -> Result<(), Failure> {
    let began = Instant::now();
    await_demotion(own, timeout).await?;
    let since_ms = link_time(own, timeout.saturating_sub(began.elapsed())).await?;
    await_cut_after(own, since_ms, timeout.saturating_sub(began.elapsed())).await?;
    let wait = (
        timeout.saturating_sub(began.elapsed()),
        "users, ACLs, quotas and the settings of topics are not copied yet",
    );
    let has_settings = |journal: &LinkJournal| {
        journal.state.notes.settings_ms > since_ms || journal.state.phase.is_primary()
    };
    wait_for(own, wait, has_settings).await?;
    await_catching_up(own, timeout.saturating_sub(began.elapsed())).await;
    let journal = standby_journal(own).await?;
    if let Some(line) = absent_partitions(&journal.state.notes.absent) {
        return Err(Failure::Message(format!(
            "{line}\na failover would keep all that the other partitions had when this command began"
        )));
    }
    let progress = progress_since_cut(own, &journal).await?;
    if let Some(problem) = (progress.problems.iter()).find(|line| line.starts_with(INCOMPLETE_MIRROR)) {
        return Err(Failure::Message(problem.clone()));
    }
    let exceptions = match progress.warnings.is_empty() {
        true => "",
        false => ", except as these warnings say",
    };
    println!("a failover would keep all that the primary had when this command began{exceptions}");
    (progress.warnings.iter()).for_each(|warning| eprintln!("klamm: {warning}"));
    Ok(())
}

/// A report of the link that is no older than the journal's cut, or its last one if it has stopped reporting.
async fn progress_since_cut(own: &ClientAccess, journal: &LinkJournal) -> Result<MirrorProgress, Failure> {
    let began = Instant::now();
    let cut_ms = journal.state.cut.as_ref().map(|cut| cut.at_ms);
    loop {
        let progress = link_progress(own).await?.unwrap_or_default();
        if progress.cut_ms >= cut_ms || began.elapsed() >= REPORT_TIMEOUT {
            return Ok(progress);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Waits while an old primary that has just started may still become the standby.
async fn await_demotion(own: &ClientAccess, timeout: Duration) -> Result<(), Failure> {
    let began = Instant::now();
    let mut is_told = false;
    loop {
        // While the cluster starts, the journal may have no leader. And a broker takes a moment to ask for its confirmation.
        let is_early = began.elapsed() < START_GRACE;
        let failure = match standby_journal(own).await {
            Ok(_) => return Ok(()),
            Err(failure) => failure,
        };
        let role = stored_role(own).await?;
        let reason = transition(role);
        if role == StoredRole::Unlinked || reason.is_none() && !is_early || began.elapsed() >= timeout {
            // The journal may have changed between the two reads.
            return standby_journal(own).await.map(drop).map_err(|_| failure);
        }
        if reason.is_some() && !is_early && !std::mem::replace(&mut is_told, true) {
            eprintln!("klamm: waiting until the other cluster has made this one its standby");
        }
        tokio::time::sleep(5 * PAUSE).await;
    }
}

/// Waits while the last cut lacks only mirrors that are catching up, such as one that is copied again.
async fn await_catching_up(own: &ClientAccess, timeout: Duration) {
    let began = Instant::now();
    while began.elapsed() < timeout {
        if let Ok(Some(journal)) = LinkJournal::read(own).await {
            let absent = &journal.state.notes.absent;
            if absent.is_empty() || absent.values().any(|topic| !topic.is_catching_up) {
                return;
            }
        }
        tokio::time::sleep(5 * PAUSE).await;
    }
}

pub(crate) fn absent_partitions(absent: &AbsentTopics) -> Option<String> {
    let names = (absent.iter()).flat_map(|(name, topic)| {
        topic
            .partitions
            .iter()
            .map(move |index| format!("{name}-{index}"))
    });
    listed("the last cut lacks these partitions", names)
}

/// Fails if a failover opens new mirrors that have not caught up. A script must not go on to start the clients of those topics.
fn check_no_new_copy(absent: &AbsentTopics, has_failed_over: bool) -> Result<(), Failure> {
    let (sentence, advice) = match has_failed_over {
        true => (
            "the failover is done, but these topics were being copied again, so they may be empty or incomplete",
            "before you start their clients, bring back the records that were set aside, with `klamm lost`",
        ),
        false => (
            "these topics are being copied again, so a failover may leave them empty or incomplete",
            "if the primary still runs, `klamm standby sync` waits for them. Otherwise --execute fails over, and `klamm lost` \
             brings back the records that were set aside",
        ),
    };
    let topics = absent.iter().filter(|(_, topic)| topic.is_copied_again);
    match listed(sentence, topics.map(|(name, _)| name.clone())) {
        Some(line) => Err(Failure::Message(format!("{line}\n{advice}"))),
        None => Ok(()),
    }
}

/// Waits until a cut is complete that is taken after this call, or until the cluster is the primary.
pub(crate) async fn await_new_cut(own: &ClientAccess, timeout: Duration) -> Result<(), Failure> {
    let began = Instant::now();
    let since_ms = link_time(own, timeout).await?;
    await_cut_after(own, since_ms, timeout.saturating_sub(began.elapsed())).await
}

/// The time of the link's next report. A cut has the time of the standby's broker, whose clock may differ from this one.
async fn link_time(own: &ClientAccess, timeout: Duration) -> Result<Option<i64>, Failure> {
    let (began, before) = (
        Instant::now(),
        link_progress(own).await?.map(|progress| progress.at_ms),
    );
    let mut since_ms = before;
    while since_ms == before && began.elapsed() < timeout {
        tokio::time::sleep(PAUSE).await;
        since_ms = link_progress(own).await?.map(|progress| progress.at_ms);
        if began.elapsed() > 50 * PAUSE {
            standby_journal(own).await?;
        }
    }
    Ok(since_ms)
}

async fn await_cut_after(
    own: &ClientAccess,
    since_ms: Option<i64>,
    timeout: Duration,
) -> Result<(), Failure> {
    let is_reached = |journal: &LinkJournal| {
        journal.state.cut.as_ref().map(|cut| cut.at_ms) > since_ms || journal.state.phase.is_primary()
    };
    wait_for(own, (timeout, "no newer cut is complete yet"), is_reached).await?;
    Ok(())
}

/// Adds what a failover loses to the report, prints its warnings, and returns where the logs would end. Fails if none is possible.
async fn report_losses(
    own: &ClientAccess,
    journal: &LinkJournal,
    keeps_all: bool,
    format: Format,
    report: &mut Report,
) -> Result<LogEnds, Failure> {
    let state = &journal.state;
    let mut plan = match plan_after_drill(journal) {
        Some(plan) => {
            eprintln!(
                "klamm: a failover ends the drill first, and discards all that its clients have written"
            );
            plan
        }
        None => plan_log_ends(own, state, &journal.state.notes.absent, keeps_all).await?,
    };
    plan.leave_out_deleted(journal);
    let progress = link_progress(own).await?;
    if let Some(refusal) = &plan.refusal {
        return Err(Failure::Message(format!(
            "{refusal}\n--keep-all opens the topics as they are, and may tear transactions"
        )));
    }
    let (progress, cut_ms) = (
        progress.unwrap_or_default(),
        state.cut.as_ref().map(|cut| cut.at_ms),
    );
    let kept_ms = cut_ms
        .filter(|_| plan.handover.is_cut)
        .unwrap_or(progress.caught_up_ms);
    report.fact("consistent", plan.is_consistent());
    report.fact("loses_records_after", iso(kept_ms));
    report.fact("last_contact", iso(progress.contact_ms.max(kept_ms)));
    report.fact("known_records_not_copied", progress.lag_records);
    // Markers and gaps have offsets too, and only reading the logs would tell them from records.
    report.fact("offsets_to_set_aside", plan.set_aside.values().sum::<i64>());
    let mut table = Table::new(&["topic", "offsets_to_set_aside"]);
    (plan.set_aside.iter()).for_each(|(topic, offsets)| table.row([json!(topic), json!(offsets)]));
    let mut absent = Table::new(&["topic", "partitions", "last_in_a_cut"]);
    for (name, topic) in &plan.absent {
        absent.row([
            json!(name),
            json!(topic.partitions),
            json!(topic.last_cut_ms.map(iso)),
        ]);
    }
    let unmirrored = plan
        .absent
        .keys()
        .filter(|name| !plan.handover.topics.contains_key(*name));
    let missing = Vec::from_iter(plan.missing.iter().chain(unmirrored).cloned());
    for (name, table) in [("topics", table), ("not_in_cut", absent)] {
        if !table.is_empty() || format == Format::Json {
            report.table(name, table);
        }
    }
    if !missing.is_empty() || format == Format::Json {
        report.fact("missing_topics", missing.clone());
    }
    let warnings = caveats(state, plan.handover.is_cut, &progress).chain(topic_caveats(&plan, missing));
    warnings.for_each(|line| eprintln!("klamm: {line}"));
    print_findings(&plan, &progress);
    Ok((plan.handover.topics.into_iter())
        .map(|(name, topic)| (name, topic.ends))
        .collect())
}

/// How single topics will differ from the cut.
fn topic_caveats(plan: &FailoverPlan, missing: Vec<String>) -> impl Iterator<Item = String> {
    let lines = [
        listed(
            "these topics will be empty or missing, as the primary has deleted them and created them anew after the cut",
            plan.replaced.clone(),
        ),
        listed("these topics have no mirror, and the old primary will set all their records aside", missing),
        listed("these partitions lack records of the cut, which were deleted since", plan.incomplete.clone()),
        listed("these partitions cannot return to the cut, so their transactions may be torn", plan.ahead.clone()),
        absent_partitions(&plan.absent).map(|line| {
            format!("{line}. They open as they are: they may lack older records than the others, and their transactions may be torn")
        }),
        (!plan.set_aside.is_empty()).then(|| "`klamm lost` brings back the records that are set aside".to_owned()),
    ];
    lines.into_iter().flatten()
}

fn caveats(state: &LinkState, is_cut: bool, progress: &MirrorProgress) -> impl Iterator<Item = String> {
    let lines = [
        (!is_cut).then_some(
            "there is no cut to return to. A transaction may be committed in one partition and aborted in another. Groups, \
             connectors and queries repeat records, and may count them twice",
        ),
        (state.cut.is_none()).then_some("no offsets were copied yet, so groups keep those that they have here"),
        (!state.is_peer_klamm).then_some("nothing keeps clients from using the Kafka cluster: stop it, or them"),
        state.is_peer_klamm.then_some(
            "once the old primary is reached, it stops taking records, and sets its later ones aside. To rehearse, use `klamm \
             standby drill`",
        ),
        (progress.contact_seconds(progress.at_ms) < ALIVE_SECONDS)
            .then_some("the primary has just responded. If it still runs, `klamm standby switch` loses nothing"),
    ];
    lines.into_iter().flatten().map(str::to_owned)
}

/// Prints what the new primary will lack, also after a switch.
fn print_findings(plan: &FailoverPlan, progress: &MirrorProgress) {
    let tables = "this cluster writes Iceberg tables of its own. Unless it has them from its time as the primary, those of these \
                  topics lack the rows that retention or compaction has removed, which stay in the other cluster's tables";
    let problems = (progress.problems.iter()).map(|problem| format!("the link reports: {problem}"));
    let outdated = "these mirrors open as they were when their topics were excluded. Groups that have read further go on at their ends";
    let deleted =
        "these topics were deleted, so their mirrors are set aside, and `klamm lost` reads them for a week";
    let tiered = "these topics were deleted, but tiered records cannot be set aside. They stay read-only until you delete them";
    let lines = (problems.chain(progress.warnings.clone())).chain(listed(outdated, plan.outdated.clone()));
    let lines = (lines.chain(listed(deleted, plan.deleted.clone())))
        .chain(listed(tiered, plan.deleted_tiered.clone()));
    (lines.chain(listed(tables, plan.partial_tables.clone()))).for_each(|line| eprintln!("klamm: {line}"));
}

/// Makes the standby the primary, at its last complete cut.
pub(crate) async fn failover(
    own: &ClientAccess,
    keeps_all: bool,
    execute: bool,
    format: Format,
) -> Result<(), Failure> {
    let mut journal = standby_journal(own).await?;
    let state = &journal.state;
    let mut report = Report::default();
    let mut ends = LogEnds::new();
    if state.phase.copies() || state.phase == LinkPhase::Resuming {
        ends = report_losses(own, &journal, keeps_all, format, &mut report).await?;
    }
    if execute {
        // JSON is one value, which has to wait for the ends.
        if format == Format::Table {
            std::mem::take(&mut report).show(format)?;
        }
        journal = match take_over(own, keeps_all).await {
            Ok(journal) => journal,
            Err(failure) => {
                report.show(format)?;
                return Err(failure);
            }
        };
        // The link may have completed another cut since the plan.
        ends = match failover_ends(own, journal.state.generation).await {
            Ok(ends) => ends,
            Err(failure) => {
                eprintln!(
                    "klamm: run `klamm standby ends`, as the ends cannot be read now: {}",
                    failure.in_words()
                );
                report.show(format)?;
                return check_no_new_copy(&journal.state.notes.absent, true);
            }
        };
    }
    report.table("ends", ends_table(&ends));
    report.show(format)?;
    eprintln!(
        "klamm: offsets beyond these ends are used again. A job that keeps its own offsets must not resume beyond them"
    );
    if !execute {
        ExecuteArgs::print_dry_run_note("changed");
    }
    check_no_new_copy(&journal.state.notes.absent, execute)
}

/// Whether a switch or a failover has succeeded, or was given up.
fn has_ended(journal: &LinkJournal) -> bool {
    journal.state.phase.is_primary() || journal.state.failure.is_some()
}

/// Has the link fail over, and waits for it. Returns the journal of the new primary.
async fn take_over(own: &ClientAccess, keeps_all: bool) -> Result<LinkJournal, Failure> {
    request_takeover(own, LinkPhase::Planning { keeps_all }).await?;
    let wait = (
        FAILOVER_TIMEOUT,
        "the failover is not finished, and goes on: `klamm standby` shows it",
    );
    let journal = wait_for(own, wait, has_ended).await?;
    if let Some(failure) = &journal.state.failure {
        return Err(Failure::Message(format!("there was no failover: {failure}")));
    }
    eprintln!("klamm: this cluster is the primary now");
    if journal.state.is_peer_klamm {
        eprintln!(
            "klamm: the old one becomes its standby once it is reached. Until then, keep clients away from it"
        );
    }
    Ok(journal)
}

async fn check_way_back(own: &ClientAccess) -> Result<(), Failure> {
    match probe_way_back(own).await? {
        ProbeOutcome::Reached => {}
        ProbeOutcome::NotRelayed(reason) => {
            return Err(Failure::Message(format!(
                "nothing was switched, as the primary cannot be asked: {reason}\nif it is lost, use `klamm standby failover`"
            )));
        }
        ProbeOutcome::Failed(reason) => {
            return Err(Failure::Message(format!(
                "nothing was switched, as the primary does not reach this cluster, and could not follow it: {reason}\n`klamm standby \
                 create` with --back or --back-config changes its way, and --one-way switches all the same"
            )));
        }
    }
    Ok(())
}

/// Waits while a new link has not compared the clusters yet. Until then, its report cannot say what is missing.
async fn await_first_checks(own: &ClientAccess, timeout: Duration) -> Result<LinkJournal, Failure> {
    let journal = standby_journal(own).await?;
    let has_compared =
        |journal: &LinkJournal| journal.state.cut.is_some() && journal.state.notes.lacks_passwords.is_some();
    if has_compared(&journal) || journal.state.phase != LinkPhase::Following {
        return Ok(journal);
    }
    let late =
        "nothing was switched, as the standby has not caught up yet: `klamm standby sync` waits for that";
    wait_for(own, (timeout, late), has_compared).await?;
    standby_journal(own).await
}

/// Swaps the roles of the clusters, without losing a record.
pub(crate) async fn switch(
    own: &ClientAccess,
    timeout: Duration,
    is_one_way: bool,
    accepted: &[MissingKind],
    execute: bool,
) -> Result<(), Failure> {
    let journal = await_first_checks(own, timeout).await?;
    let state = &journal.state;
    // The link plans again, and reports what keeps it from that.
    let mut plan = (plan_failover(own, state, state.is_peer_klamm).await).unwrap_or_default();
    plan.leave_out_deleted(&journal);
    if let Some(refusal) = plan.switch_refusal() {
        return Err(Failure::Message(format!("nothing was switched: {refusal}")));
    }
    let mut progress = progress_since_cut(own, &journal).await?;
    let findings = take_missing(&mut progress, unix_ms());
    print_findings(&plan, &progress);
    let mut refusals = Vec::new();
    if journal.state.notes.lacks_passwords == Some(true) {
        let reason = "the link's user is not in the primary's super.users, so passwords are not copied. Add it there. A link \
                      without a login is User:ANONYMOUS";
        refusals.push(format!("nothing was switched: {reason}"));
    }
    if let Some(line) = absent_partitions(&journal.state.notes.absent) {
        refusals.push(format!(
            "nothing was switched: {line}\nrepair their topics, delete them, or leave them out with `klamm standby create --exclude-topic`"
        ));
    }
    if state.is_peer_klamm && state.phase == LinkPhase::Following && !is_one_way {
        refusals.extend(check_way_back(own).await.err().map(|failure| failure.in_words()));
    }
    refusals.extend(
        findings
            .check(accepted)
            .err()
            .map(|refusal| Failure::Message(refusal).in_words()),
    );
    if !refusals.is_empty() {
        return Err(Failure::Message(refusals.join("\n")));
    }
    if !execute {
        match state.is_peer_klamm {
            true => println!("the primary would become read-only, and then the standby of this cluster"),
            false => println!("this cluster would take over once no producer writes to the Kafka cluster"),
        }
        ExecuteArgs::print_dry_run_note("switched");
        return Ok(());
    }
    let deadline_ms = unix_ms().saturating_add(i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX));
    request_takeover(own, LinkPhase::Switching { deadline_ms }).await?;
    let late = "the switch is not finished, and goes on: `klamm standby` shows it";
    let ended = wait_for(own, (timeout.saturating_add(FAILOVER_TIMEOUT), late), has_ended).await?;
    let state = &ended.state;
    if let Some(failure) = &state.failure {
        let late = format!(
            "nothing was switched: {failure}\nthe primary may be read-only until the link reaches it"
        );
        wait_for(own, (100 * PAUSE, &late), |journal| journal.state.phase.copies()).await?;
        return Err(Failure::Message(format!(
            "nothing was switched: {failure}{}",
            problems(own).await
        )));
    }
    let late = "this cluster is the primary now, but the old one does not follow it yet";
    wait_for(own, (FAILOVER_TIMEOUT, late), |journal| {
        journal.state.phase == LinkPhase::Primary
    })
    .await?;
    match state.is_peer_klamm {
        true if is_one_way => {
            println!("this cluster is the primary now, and the old one follows if it reaches it")
        }
        true => println!("this cluster is the primary now, and the old one is its standby"),
        false => {
            println!("this cluster is the primary now. Nothing keeps clients from using the Kafka cluster")
        }
    }
    Ok(())
}
