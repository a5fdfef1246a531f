//! `klamm standby drill`. The command makes its request, and the link carries it out.

use std::time::{Duration, Instant};

use klamm_mirror_decisions::{
    LinkJournal, drill_refusal, plan_after_drill, plan_log_ends, request_drill, request_drill_end,
};
use klamm_mirror_shell::access::ClientAccess;

use super::failover::absent_partitions;
use super::status::{link_journal, link_progress};
use crate::timestamps::iso;
use crate::{ExecuteArgs, Failure};

/// How long the command waits for the link, and its pause between two reads of the journal.
const TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum DrillAction {
    /// Open the standby at its latest recovery point for test clients. It copies nothing until the drill ends.
    Start(ExecuteArgs),
    /// Discard what the test clients have written, and follow the primary again.
    End(ExecuteArgs),
}

pub(crate) async fn run_action(own: &ClientAccess, action: DrillAction) -> Result<(), Failure> {
    let journal = link_journal(own).await?;
    if journal.state.phase.is_primary() {
        return Err(Failure::Message(
            "this cluster is the primary: name the standby with --bootstrap".to_owned(),
        ));
    }
    match action {
        DrillAction::Start(arguments) => start_drill(own, &journal, arguments.execute).await,
        DrillAction::End(arguments) => end_drill(own, &journal, arguments.execute).await,
    }
}

/// Fails during a drill, for the commands that need mirrors.
pub(crate) async fn check_no_drill(own: &ClientAccess) -> Result<(), Failure> {
    let journal = LinkJournal::read(own).await?;
    match journal.is_some_and(|journal| journal.has_drill() && journal.state.cluster_id == own.cluster_id) {
        true => Err(Failure::Message(
            "a drill runs in this cluster: `klamm standby drill end` ends it".to_owned(),
        )),
        false => Ok(()),
    }
}

async fn start_drill(own: &ClientAccess, journal: &LinkJournal, execute: bool) -> Result<(), Failure> {
    let plan = match plan_after_drill(journal) {
        Some(plan) => plan,
        None => plan_log_ends(own, &journal.state, &journal.state.notes.absent, false).await?,
    };
    if let Some(refusal) = drill_refusal(&plan) {
        return Err(Failure::Message(format!("no drill is possible: {refusal}")));
    }
    eprintln!(
        "klamm: every client that reaches this cluster becomes a test client, and the drill's end deletes its records"
    );
    if let Some(line) = absent_partitions(&plan.absent) {
        eprintln!("klamm: {line}. They open as they are, as in a failover");
    }
    let cut_time = |journal: &LinkJournal| iso(journal.state.cut.as_ref().map_or(0, |cut| cut.at_ms));
    if !execute {
        println!(
            "this cluster would open for test clients at the cut of {}, and stop copying",
            cut_time(journal)
        );
        ExecuteArgs::print_dry_run_note("changed");
        return Ok(());
    }
    let requested = request_drill(own).await?;
    let journal = await_link(own, &requested, |journal| {
        journal.is_drill_open() || !journal.has_drill()
    })
    .await?;
    if !journal.has_drill() {
        let reason = journal
            .state
            .failure
            .as_deref()
            .unwrap_or("another command has ended it");
        return Err(Failure::Message(format!("there is no drill: {reason}")));
    }
    println!(
        "this cluster is open for test clients, at the cut of {}",
        cut_time(&journal)
    );
    eprintln!(
        "klamm: the primary's later records are not protected until `klamm standby drill end --execute`"
    );
    Ok(())
}

async fn end_drill(own: &ClientAccess, journal: &LinkJournal, execute: bool) -> Result<(), Failure> {
    if !journal.has_drill() {
        return Err(Failure::Message("no drill runs in this cluster".to_owned()));
    }
    if !execute {
        println!(
            "all records, offsets and topics that clients have added since the drill began would be deleted"
        );
        ExecuteArgs::print_dry_run_note("changed");
        return Ok(());
    }
    let requested = request_drill_end(own).await?;
    await_link(own, &requested, |journal| !journal.has_drill()).await?;
    println!("the drill has ended, and its writes are discarded");
    Ok(())
}

async fn await_link(
    own: &ClientAccess,
    requested: &LinkJournal,
    is_done: impl Fn(&LinkJournal) -> bool,
) -> Result<LinkJournal, Failure> {
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        // The journal's leader may change meanwhile.
        if let Ok(Some(journal)) = LinkJournal::read(own).await
            && journal.end >= requested.end
            && is_done(&journal)
        {
            return Ok(journal);
        }
        tokio::time::sleep(PAUSE).await;
    }
    let mut lines = vec!["the link has not finished, and goes on: `klamm standby` shows it".to_owned()];
    lines.extend(link_progress(own).await?.unwrap_or_default().problems);
    Err(Failure::Message(lines.join("\n")))
}
