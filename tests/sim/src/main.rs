//! `klamm-sim`: runs seeds of the simulator, each twice, and prints the command that repeats a failure.

use std::ops::Range;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use klamm_sim::checker::Counts;
use klamm_sim::run::{Options, Outcome, run};
use klamm_storage::bug::PlantedBug;

/// Run simulated brokers on one thread, from one seed each.
#[derive(Parser)]
struct Arguments {
    /// Run only this seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// A range of seeds, A..B without B.
    #[arg(long, value_parser = range, default_value = "0..100")]
    seeds: Range<u64>,
    /// Events in the phase with faults.
    #[arg(long, default_value_t = klamm_sim::run::STEPS)]
    steps: u64,
    /// Show every event.
    #[arg(long)]
    trace: bool,
    /// Run each seed once, without comparing traces.
    #[arg(long)]
    once: bool,
    /// Go on after a seed has failed.
    #[arg(long)]
    keep_going: bool,
    /// Print the hash of each seed's trace. Two commits with the same behaviour have the same hashes.
    #[arg(long)]
    hashes: bool,
    /// Run three to five nodes with replicated topics and transactions, instead of one broker.
    #[arg(long)]
    cluster: bool,
    /// Run three brokers with a share group.
    #[arg(long, conflicts_with = "cluster")]
    queue: bool,
    /// Run three brokers with classic, consumer and streams groups.
    #[arg(long, conflicts_with_all = ["cluster", "queue"])]
    groups: bool,
    /// Run three to five nodes with tiered topics, and a store that fails.
    #[arg(long, conflicts_with_all = ["cluster", "queue", "groups"])]
    tier: bool,
    /// Run three to five nodes with backups, and restore them.
    #[arg(long, conflicts_with_all = ["cluster", "queue", "groups", "tier"])]
    backup: bool,
    /// Run two clusters with the same id on one bucket, which loses objects.
    #[arg(long, conflicts_with_all = ["cluster", "queue", "groups", "tier", "backup"])]
    rivals: bool,
    /// Run a primary and its standby, which fail over and back.
    #[arg(long, conflicts_with_all = ["cluster", "queue", "groups", "tier", "backup", "rivals"])]
    standby: bool,
    /// Run one or three nodes with the default syncs, and cut the power of some or all of them.
    #[arg(long, conflicts_with_all = ["cluster", "queue", "groups", "tier", "backup", "rivals", "standby"])]
    power: bool,
    /// Run three to five nodes, which an operator restarts, wipes, removes and adds whenever the cluster's check allows it.
    #[arg(long, conflicts_with_all = ["cluster", "queue", "groups", "tier", "backup", "rivals", "standby", "power"])]
    turnover: bool,
    /// Run one to three nodes with the default settings, or one that grows to three, and cut the power of one at a time.
    #[arg(long, conflicts_with_all = ["cluster", "queue", "groups", "tier", "backup", "rivals", "standby", "power", "turnover"])]
    durability: bool,
    /// Give the broker a deliberate bug, and search for the first seed that finds it.
    #[arg(long, value_parser = bug)]
    bug: Option<PlantedBug>,
}

impl Arguments {
    fn run(&self, options: &Options) -> Outcome {
        match (self.cluster, self.queue) {
            (true, _) => klamm_sim::cluster::run(options),
            (_, true) => klamm_sim::queue::run(options),
            _ if self.groups => klamm_sim::groups::run(options),
            _ if self.power => klamm_sim::power::run(options),
            _ if self.turnover => klamm_sim::turnover::run(options),
            _ if self.durability => klamm_sim::durability::run(options),
            _ if self.tier => klamm_sim::tier::run(options),
            _ if self.backup => klamm_sim::backup::run(options),
            _ if self.rivals => klamm_sim::rivals::run(options),
            _ if self.standby => klamm_sim::standby::run(options),
            _ => run(options),
        }
    }

    /// The argument that chooses the clients.
    fn kind(&self) -> &'static str {
        match (self.cluster, self.queue) {
            (true, _) => " --cluster",
            (_, true) => " --queue",
            _ if self.groups => " --groups",
            _ if self.power => " --power",
            _ if self.turnover => " --turnover",
            _ if self.durability => " --durability",
            _ if self.tier => " --tier",
            _ if self.backup => " --backup",
            _ if self.rivals => " --rivals",
            _ if self.standby => " --standby",
            _ => "",
        }
    }
}

fn bug(name: &str) -> Result<PlantedBug, String> {
    let names = PlantedBug::ALL
        .iter()
        .map(|(name, _)| *name)
        .collect::<Vec<_>>()
        .join(", ");
    let found = PlantedBug::ALL.iter().copied().find(|(known, _)| *known == name);
    found.map(|(_, bug)| bug).ok_or(format!("one of {names}"))
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("two numbers with .. between them")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| error.to_string());
    Ok(number(from)?..number(to)?)
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.trace {
        // The broker's log, between the events. Without the time, which would be the real one.
        tracing_subscriber::fmt()
            .without_time()
            .with_ansi(false)
            .with_writer(std::io::stderr)
            .init();
    }
    let seeds = arguments
        .seed
        .map_or(arguments.seeds.clone(), |seed| seed..seed + 1);
    match arguments.bug {
        Some(bug) => hunt(bug, seeds, &arguments),
        None => campaign(seeds, &arguments),
    }
}

/// Runs all seeds; each must succeed, with the same trace twice.
fn campaign(seeds: Range<u64>, arguments: &Arguments) -> ExitCode {
    let started = Instant::now();
    let count = seeds.end - seeds.start;
    let mut counts = Counts::default();
    let (mut boots, mut failed) = (0, 0);
    for seed in seeds {
        let options = Options {
            seed,
            steps: arguments.steps,
            print: arguments.trace,
            bug: None,
        };
        let outcome = arguments.run(&options);
        if let Some(failure) = failure(&options, &outcome, arguments) {
            println!("seed {seed}: {failure}");
            println!("commit {}", commit());
            println!(
                "tests/sim/run --seed {seed} --steps {}{}",
                arguments.steps,
                arguments.kind()
            );
            failed += 1;
            if !arguments.keep_going {
                return ExitCode::FAILURE;
            }
        }
        if arguments.hashes {
            println!("seed {seed}: {:016x}", outcome.trace);
        }
        counts.add(&outcome.counts);
        boots += outcome.boots;
    }
    if failed > 0 {
        println!(
            "{failed} of {count} seeds fail in {:.1} s",
            started.elapsed().as_secs_f64()
        );
        return ExitCode::FAILURE;
    }
    let Counts {
        acked,
        read,
        read_nearby,
        commits,
        topic_changes,
        generations,
        transactions,
        accepted,
        dead_letters,
    } = counts;
    println!(
        "{count} seeds hold in {:.1} s: {acked} records acknowledged, {read} read and {read_nearby} of them from followers, {commits} offsets committed, \
         {topic_changes} topics created or deleted, {generations} assignments, {transactions} transactions, \
         {accepted} records accepted by a share group and {dead_letters} dead letters, {boots} starts of the broker",
        started.elapsed().as_secs_f64()
    );
    ExitCode::SUCCESS
}

/// Searches for the first seed that finds a deliberate bug.
fn hunt(bug: PlantedBug, seeds: Range<u64>, arguments: &Arguments) -> ExitCode {
    for (tried, seed) in (1..).zip(seeds) {
        let options = Options {
            seed,
            steps: arguments.steps,
            print: arguments.trace,
            bug: Some(bug),
        };
        if let Some(failure) = arguments.run(&options).failure {
            println!("{bug:?} is found after {tried} seeds: {failure}");
            return ExitCode::SUCCESS;
        }
    }
    println!("{bug:?} is not found");
    ExitCode::FAILURE
}

fn failure(options: &Options, outcome: &Outcome, arguments: &Arguments) -> Option<String> {
    if let Some(failure) = &outcome.failure {
        return Some(failure.clone());
    }
    let again = if arguments.once {
        return None;
    } else {
        arguments.run(&Options {
            print: false,
            ..*options
        })
    };
    let (first, second) = (outcome.trace, again.trace);
    (first != second).then(|| format!("two runs differ: traces {first:016x} and {second:016x}"))
}

fn commit() -> String {
    let asked = std::process::Command::new("git")
        .args(["describe", "--always", "--dirty"])
        .output();
    asked
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        .unwrap_or_default()
}
