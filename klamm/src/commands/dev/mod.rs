//! `klamm dev`: a throw-away cluster, for development and tests.
//!
//! This process only supervises. Each `node` is an ordinary broker in a process of its own, so that a test can kill
//! it, and has its data in the temporary `directory`. `klamm_cli::Seed` fills the cluster.

mod directory;
mod node;
pub(crate) mod supervision;

use std::io::{self, Write};
use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::time::Duration;

use klamm_cli::{Failure, Format, FormatArgs, Seed, StopSignals};
use klamm_client::{Admin, Cluster, Error, Options};
use klamm_support::web;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use self::directory::Directory;
use self::node::Node;

/// How long a node may take to respond after its start.
const START_MAX: Duration = Duration::from_secs(120);

/// The first and the longest pause between two probes of a starting node.
const PROBE_INTERVAL: Duration = Duration::from_millis(2);
const PROBE_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// How often the parent process and the nodes are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Arguments of `klamm dev`.
#[derive(Debug, clap::Args)]
pub(crate) struct Dev {
    /// The number of brokers.
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// A YAML or JSON file with initial topics, schemas, records, groups, connectors and SQL.
    #[arg(long, value_name = "FILE")]
    seed: Option<PathBuf>,
    /// Override a setting on all brokers; may be repeated.
    #[arg(long = "override", value_name = "NAME=VALUE", value_parser = node::setting)]
    overrides: Vec<String>,
    /// Read `kill NODE`, `stop NODE` and `start NODE` from standard input, one per line, and exit when it closes.
    #[arg(long)]
    control: bool,
    #[command(flatten)]
    output: FormatArgs,
}

/// Runs the cluster until a signal comes, or the parent process ends.
///
/// # Errors
/// If the seed is wrong, or a node does not start.
pub(crate) async fn run(arguments: Dev) -> Result<(), Failure> {
    let parent = parent_id();
    let mut signals = StopSignals::listen()?;
    // The kernel's signal for this comes when the parent's thread ends, which may be long before its process does.
    let orphaned = async {
        while parent_id() == parent {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        ended = serve(&arguments) => ended,
        () = signals.next() => Ok(()),
        () = orphaned => Ok(()),
    }
}

async fn serve(arguments: &Dev) -> Result<(), Failure> {
    let seed = arguments.seed.as_deref().map(Seed::read).transpose()?;
    // Declared before the nodes, so that it is removed after their end.
    let directory = Directory::create()?;
    let programs = seed.as_ref().and_then(Seed::programs);
    let mut nodes = Node::plan(arguments.nodes, directory.path(), &arguments.overrides, programs)?;
    for node in &mut nodes {
        node.start()?;
    }
    for index in 0..nodes.len() {
        wait_for(&mut nodes, index).await?;
    }
    if let Some(seed) = &seed {
        let first = &nodes[0];
        seed.plant(first.bootstrap(), first.url("connect"), first.url("sql"))
            .await?;
    }
    let format = arguments.output.format();
    show(&nodes, &directory, format)?;
    if arguments.control {
        return serve_control_input(&mut nodes, format).await;
    }
    while nodes.iter().any(Node::is_started) {
        sleep(POLL_INTERVAL).await;
        for problem in nodes.iter_mut().filter_map(|node| node.check().err()) {
            eprintln!("klamm: {}", problem.in_words());
        }
    }
    Err(Failure::Message("no node is left".to_owned()))
}

/// Waits until a node serves clients.
async fn wait_for(nodes: &mut [Node], index: usize) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        nodes.iter_mut().try_for_each(Node::check)?;
        let why = match ask(nodes, &nodes[index]).await {
            Ok(()) => return Ok(()),
            Err(why) => why.in_words(),
        };
        if began.elapsed() > START_MAX {
            return Err(Failure::Message(format!(
                "node {} does not respond: {why}",
                index + 1
            )));
        }
        sleep((began.elapsed() / 20).clamp(PROBE_INTERVAL, PROBE_INTERVAL_MAX)).await;
    }
}

/// Probes each port of a node once.
async fn ask(nodes: &[Node], node: &Node) -> Result<(), Failure> {
    for url in node.open_urls() {
        // Any status will do, and no part begins its work for a path that it does not have.
        let response = web::send(None, "GET", &format!("{url}/health/live"), None).await;
        response.map_err(|why| Failure::Message(format!("{url}: {why}")))?;
    }
    let started = nodes.iter().filter(|node| node.is_started()).count();
    if 2 * started <= nodes.len() {
        // Without a majority there is no controller. The node joins when enough others are started.
        return Ok(());
    }
    let options = Options {
        bootstrap: node.bootstrap(),
        retry_timeout: Duration::ZERO,
        ..Default::default()
    };
    let cluster = Cluster::connect(options).await?;
    let brokers = &cluster.metadata().brokers;
    let is_missing = |node: &&Node| node.is_started() && !brokers.contains_key(&node.id());
    if let Some(missing) = nodes.iter().find(is_missing) {
        return Err(Failure::Message(format!("node {} has not joined", missing.id())));
    }
    // The first group would have to wait for the offsets topic, and clients back off for long before they retry. While
    // a node is down, a coordinator may have to wait for it.
    if started == nodes.len() {
        match Admin::new(cluster).committed(&"klamm-dev".into()).await {
            // The user's settings may have access rules.
            Ok(_) | Err(Error::Refused { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn show(nodes: &[Node], directory: &Directory, format: Format) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if format == Format::Json {
        let mut all = nodes[0].addresses();
        all["directory"] = json!(directory.path().to_string_lossy());
        all["nodes"] = nodes.iter().map(Node::describe).collect();
        return writeln!(out, "{all}");
    }
    let bootstrap: Vec<String> = nodes.iter().map(Node::bootstrap).collect();
    let bootstrap = bootstrap.join(",");
    writeln!(out, "bootstrap  {bootstrap}")?;
    for (part, url) in nodes[0].urls() {
        writeln!(out, "{part:<9}  {url}")?;
    }
    for node in nodes.iter().filter(|_| nodes.len() > 1) {
        let urls = String::from_iter(node.urls().map(|(part, url)| format!(", {part} {url}")));
        writeln!(
            out,
            "node {}     process {}{urls}",
            node.id(),
            node.describe()["pid"]
        )?;
    }
    write!(
        out,
        "\nFor commands in another terminal:\n  export KLAMM_BOOTSTRAP={bootstrap}"
    )?;
    for (part, variable) in [("connect", "CONNECT"), ("sql", "SQL"), ("console", "ADMIN")] {
        if let Some(url) = nodes[0].url(part) {
            write!(out, " KLAMM_{variable}={url}")?;
        }
    }
    let data = directory.path().display();
    writeln!(out, "\nCtrl-C stops it, and deletes its data in {data}.")
}

/// Executes the commands on standard input, and prints one line in response to each.
async fn serve_control_input(nodes: &mut [Node], format: Format) -> Result<(), Failure> {
    let (sender, mut lines) = mpsc::channel(1);
    // Reading from a terminal cannot be cancelled.
    std::thread::spawn(move || {
        let mut input = io::stdin().lines().map_while(Result::ok);
        input.try_for_each(|line| sender.blocking_send(line))
    });
    while let Some(line) = lines.recv().await {
        let response = match (carry_out(nodes, &line).await, format) {
            (Ok(node), Format::Json) => node.to_string(),
            (Ok(_), Format::Table) => "done".to_owned(),
            (Err(failure), Format::Json) => json!({ "error": failure.in_words() }).to_string(),
            (Err(failure), Format::Table) => failure.in_words(),
        };
        writeln!(io::stdout(), "{response}")?;
    }
    Ok(())
}

async fn carry_out(nodes: &mut [Node], line: &str) -> Result<Value, Failure> {
    let count = nodes.len();
    let wrong = || {
        Failure::Message(format!(
            "kill, stop or start is expected, and a node from 1 to {count}"
        ))
    };
    let (verb, id) = line.trim().split_once(' ').ok_or_else(wrong)?;
    let index = nodes.iter().position(|node| id.trim().parse() == Ok(node.id()));
    let index = index.ok_or_else(wrong)?;
    for node in &mut *nodes {
        // The user may have ended a node by its process id.
        let _ = node.check();
    }
    match verb {
        "kill" => nodes[index].end(Signal::KILL).await?,
        "stop" => nodes[index].end(Signal::TERM).await?,
        "start" => {
            nodes[index].start()?;
            wait_for(nodes, index).await?;
        }
        _ => return Err(wrong()),
    }
    Ok(nodes[index].describe())
}
