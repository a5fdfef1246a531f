//! `klamm standby failover`, `switch` and `sync`. A command only makes its request, and the link carries it out. So it goes
//! on if the command is interrupted.

use std::time::{Duration, Instant};

use klamm_client::clock::unix_ms;
use klamm_standby::{
    FailoverPlan, LinkJournal, LinkPhase, LinkState, MirrorProgress, plan_after_drill, plan_failover,
    request_takeover,
};
use serde_json::json;

use super::access::ClientAccess;
use super::security::lacks_passwords;
use super::status::{link_journal, link_progress};
use crate::mirror::warnings::listed;
use crate::timestamps::iso;
use crate::{ExecuteArgs, Failure, Format, Report, Table};

/// The pause between two looks at the journal.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a command waits for a failover that has begun.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);

/// A primary that has responded within this many seconds counts as alive.
const ALIVE_SECONDS: f64 = 3.0;

/// The link's problems, one in a line.
async fn problems(own: &ClientAccess) -> String {
    let progress = link_progress(own).await.ok().flatten().unwrap_or_default();
    progress.problems.iter().map(|line| format!("\n{line}")).collect()
}

/// Waits for a state of the link. `late` says what a timeout means.
async fn wait_for(
    own: &ClientAccess,
    (timeout, late): (Duration, &str),
    is_reached: impl Fn(&LinkState) -> bool,
) -> Result<LinkState, Failure> {
    let began = Instant::now();
    while began.elapsed() < timeout {
        // The journal's leader may change meanwhile.
        if let Ok(Some(journal)) = LinkJournal::read(own).await
            && is_reached(&journal.state)
        {
            return Ok(journal.state.clone());
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(Failure::Said(format!("{late}{}", problems(own).await)))
}

async fn standby_journal(own: &ClientAccess) -> Result<LinkJournal, Failure> {
    let journal = link_journal(own).await?;
    match journal.state.phase.is_primary() {
        true => Err(Failure::Said(
            "this cluster is the primary: name the standby with --bootstrap".to_owned(),
        )),
        false => Ok(journal),
    }
}

/// Waits for a cut with all that the primary has acknowledged so far.
pub async fn sync(own: &ClientAccess, timeout: Duration) -> Result<(), Failure> {
    // A cut has the time of the standby's broker, whose clock may differ from this one.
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
    let is_newer = |state: &LinkState| state.cut.as_ref().is_some_and(|cut| Some(cut.at_ms) > since_ms);
    let wait = (
        timeout.saturating_sub(began.elapsed()),
        "no newer cut is complete yet",
    );
    wait_for(own, wait, |state| is_newer(state) || state.phase.is_primary()).await?;
    standby_journal(own).await?;
    println!("a failover would keep all that the primary had when this command began");
    Ok(())
}

/// Shows what a failover loses. Fails if none is possible.
async fn show_losses(
    own: &ClientAccess,
    journal: &LinkJournal,
    keeps_all: bool,
    format: Format,
) -> Result<(), Failure> {
    let state = &journal.state;
    let plan = match plan_after_drill(journal) {
        Some(plan) => {
            eprintln!(
                "klamm: a failover ends the drill first, and discards all that its clients have written"
            );
            plan
        }
        None => plan_failover(own, state, keeps_all).await?,
    };
    let progress = link_progress(own).await?;
    if let Some(refusal) = &plan.refusal {
        return Err(Failure::Said(format!(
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
    let mut report = Report::default();
    let is_whole = plan.incomplete.is_empty() && plan.replaced.is_empty();
    report.fact("consistent", plan.handover.is_cut && is_whole);
    report.fact("loses_records_after", iso(kept_ms));
    report.fact("last_contact", iso(progress.contact_ms.max(kept_ms)));
    report.fact("known_records_not_copied", progress.lag_records);
    // Markers and gaps have offsets too, and only reading the logs would tell them from records.
    report.fact("offsets_to_set_aside", plan.set_aside.values().sum::<i64>());
    let mut table = Table::new(&["topic", "offsets_to_set_aside"]);
    (plan.set_aside.iter()).for_each(|(topic, offsets)| table.row([json!(topic), json!(offsets)]));
    if !table.is_empty() || format == Format::Json {
        report.table("topics", table);
    }
    report.show(format)?;
    caveats(state, plan.handover.is_cut, &progress).for_each(|line| eprintln!("klamm: {line}"));
    print_findings(&plan, &progress);
    let replaced = "these topics will be empty or missing, as the primary has deleted them and created them anew after the cut";
    if let Some(line) = listed(replaced, plan.replaced.clone()) {
        eprintln!("klamm: {line}");
    }
    if !plan.incomplete.is_empty() {
        let partitions = plan.incomplete.join(", ");
        eprintln!("klamm: these partitions lack records of the cut, which were deleted since: {partitions}");
    }
    Ok(())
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
    let lines = problems.chain(progress.warnings.clone());
    (lines.chain(listed(tables, plan.partial_tables.clone()))).for_each(|line| eprintln!("klamm: {line}"));
}

/// Makes the standby the primary, at its last complete cut.
pub async fn failover(
    own: &ClientAccess,
    keeps_all: bool,
    execute: bool,
    format: Format,
) -> Result<(), Failure> {
    let journal = standby_journal(own).await?;
    let state = &journal.state;
    if state.phase.copies() || state.phase == LinkPhase::Resuming {
        show_losses(own, &journal, keeps_all, format).await?;
    }
    if !execute {
        ExecuteArgs::print_dry_run_note("changed");
        return Ok(());
    }
    request_takeover(own, LinkPhase::Planning { keeps_all }).await?;
    let wait = (
        FAILOVER_TIMEOUT,
        "the failover is not finished, and goes on: `klamm standby` shows it",
    );
    let state = wait_for(own, wait, |state| {
        state.phase.is_primary() || state.failure.is_some()
    })
    .await?;
    if let Some(failure) = state.failure {
        return Err(Failure::Said(format!("there was no failover: {failure}")));
    }
    eprintln!("klamm: this cluster is the primary now");
    if state.is_peer_klamm {
        eprintln!(
            "klamm: the old one becomes its standby once it is reached. Until then, keep clients away from it"
        );
    }
    Ok(())
}

/// Swaps the roles of the clusters, without losing a record.
pub async fn switch(own: &ClientAccess, timeout: Duration, execute: bool) -> Result<(), Failure> {
    let journal = standby_journal(own).await?;
    let state = &journal.state;
    // The link plans again, and reports what keeps it from that.
    let plan = plan_failover(own, state, true).await.unwrap_or_default();
    let progress = link_progress(own).await?.unwrap_or_default();
    print_findings(&plan, &progress);
    if lacks_passwords(&journal, &progress) {
        let reason = "the link's user is not in the primary's super.users, so passwords are not copied";
        return Err(Failure::Said(format!("nothing was switched: {reason}")));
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
    let has_ended = |state: &LinkState| state.phase.is_primary() || state.failure.is_some();
    let state = wait_for(own, (timeout.saturating_add(FAILOVER_TIMEOUT), late), has_ended).await?;
    if let Some(failure) = state.failure {
        let late = format!(
            "nothing was switched: {failure}\nthe primary may be read-only until the link reaches it"
        );
        wait_for(own, (100 * PAUSE, &late), |state| state.phase.copies()).await?;
        return Err(Failure::Said(format!(
            "nothing was switched: {failure}{}",
            problems(own).await
        )));
    }
    let late = "this cluster is the primary now, but the old one does not follow it yet";
    wait_for(own, (FAILOVER_TIMEOUT, late), |state| {
        state.phase == LinkPhase::Primary
    })
    .await?;
    match state.is_peer_klamm {
        true => println!("this cluster is the primary now, and the old one is its standby"),
        false => {
            println!("this cluster is the primary now. Nothing keeps clients from using the Kafka cluster")
        }
    }
    Ok(())
}
