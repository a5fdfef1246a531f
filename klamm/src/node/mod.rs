//! `klamm` without a subcommand: runs the broker, from reading its settings to its end.

pub(crate) mod balance;
pub(crate) mod formation;
pub(crate) mod summary;

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use klamm_broker::ControlPlane;
use klamm_broker::config::{BrokerConfig, Values};
use klamm_broker::loggers::Loggers;
use klamm_broker::server::{self, ApplyLoggers, BoundListeners, Server};
use klamm_cli::StopSignals;
use klamm_storage::log_dir::set_aside;
use klamm_storage::sys::{Fs, RealFs};
use klamm_support::clock::unix_ms;

use crate::admin::health::unapplied_secrets;
use crate::commands::{handover, restore};
use crate::parts;
use crate::process::audit::{AuditLog, AuditTopic};
use crate::process::logging::{LogFormat, start_logging};
use crate::process::traces::Exporter;
use crate::process::{memory, memory_limit};
use crate::settings::load::{Container, SettingsArgs, load};

/// The stack of a thread; only the used part takes memory. The schema registry compares schemas by recursion, and its
/// limits assume this size.
const STACK_BYTES: usize = 2 << 20;

/// How long the threads may keep running after the broker has stopped.
const SHUTDOWN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// Arguments of `klamm` without a command.
#[derive(Debug, clap::Args)]
pub(crate) struct BrokerArgs {
    #[command(flatten)]
    pub settings: SettingsArgs,

    /// The format of log lines. The environment variable KLAMM_LOG sets the level: error, warn, info (the
    /// default), debug or trace, also for a module alone, as in info,klamm_storage=debug.
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t = LogFormat::Text)]
    log_format: LogFormat,
}

/// Why the broker has stopped, if it has not failed.
enum ExitReason {
    /// A signal has stopped it.
    Stopped,
    /// The broker has to restart in order to rejoin its cluster.
    Restart,
}

/// Runs the broker until a signal stops it.
///
/// # Errors
/// Why it cannot start, one sentence per line.
pub(crate) fn run(arguments: &BrokerArgs) -> Result<(), String> {
    match run_once(arguments)? {
        ExitReason::Stopped => Ok(()),
        ExitReason::Restart => Err(format!(
            "cannot restart ({}): restart this node manually",
            restart_process()
        )),
    }
}

/// Replaces this process by a new one with the same id and arguments. Returns only if that fails.
fn restart_process() -> std::io::Error {
    match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}

fn run_once(arguments: &BrokerArgs) -> Result<ExitReason, String> {
    memory::limit_heaps();
    crate::commands::dev::supervision::watch_supervisor();
    let log = start_logging(arguments.log_format)?;
    let container = Container::from_environment();
    let loaded = load(&arguments.settings, &container)?;
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    for notice in &loaded.notices {
        tracing::info!("{notice}");
    }
    let mut config = loaded.config;
    config.reserve_topics(connect_topics());
    // Dropped last, so that it records everything that the broker did.
    let _audit_log = audit_log(&config.values)?;
    let memory_bytes = config.values.find(klamm_support::memory::SETTING).0;
    memory_limit::apply(
        memory_bytes.and_then(|bytes| bytes.parse().ok()).unwrap_or(0),
        None,
    );
    let mut planned = parts::plan(&config, container.is_own_image())?;
    if let Some(limit) = crate::process::descriptors::raise_limit() {
        planned.share_connections(|wanted| config.share_descriptors(limit, wanted));
    }
    if config.shards == 0 {
        config.shards = klamm_broker::server::default_shards();
    }
    restore::before_start(&config)?;
    set_aside::carry_out(&RealFs, &config.metadata_log_dir, &config.log_dirs)
        .map_err(|error| error.to_string())?;
    if container.takes_over {
        handover::take_over_at_start(&config)?;
    }
    formation::check(&config)?;
    let config = Arc::new(config);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(server::worker_threads())
        .max_blocking_threads(server::blocking_threads(&config))
        .thread_keep_alive(memory::THREAD_KEEP_ALIVE)
        .on_thread_park(memory::trim_thread_cache)
        .thread_stack_size(STACK_BYTES)
        .thread_name("klamm")
        .enable_io()
        .enable_time()
        .build()
        .map_err(|error| format!("cannot start threads: {error}"))?;
    let ended = runtime.block_on(serve(config, planned, container.is_own_image(), log));
    // The broker is closed and synced by now. A client's query that is still running must not delay the exit.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    ended
}

/// The names that the environment gives to the topics of the Connect worker in this process.
fn connect_topics() -> Vec<String> {
    let name = |kind| std::env::var(format!("CONNECT_{kind}_STORAGE_TOPIC")).ok();
    ["CONFIG", "OFFSET", "STATUS"]
        .into_iter()
        .filter_map(name)
        .collect()
}

/// Opens the audit log, if one is configured.
fn audit_log(values: &Values) -> Result<Option<AuditLog>, String> {
    let set = |name| values.find(name).0.filter(|value| !value.is_empty());
    let Some(path) = set("klamm.audit.file") else {
        return Ok(None);
    };
    let bytes_max = set("klamm.audit.file.bytes").and_then(|bytes| bytes.parse().ok());
    let log = AuditLog::open(Path::new(path), bytes_max.unwrap_or(u64::MAX));
    log.map(Some)
        .map_err(|error| format!("klamm.audit.file: {path} cannot be written: {error}"))
}

async fn serve(
    config: Arc<BrokerConfig>,
    planned: parts::PartsPlan,
    in_container: bool,
    (loggers, apply_loggers): (Loggers, ApplyLoggers),
) -> Result<ExitReason, String> {
    let mut signals = StopSignals::listen().map_err(|error| format!("cannot listen for signals: {error}"))?;
    let exporter = Exporter::plan(&config)?;
    let bucket = crate::bucket::open(&config)?;
    if config.tier.backs_up && config.cluster.is_broker && bucket.is_none() {
        return Err("klamm.storage.backup needs a bucket in klamm.storage.url".to_owned());
    }
    let bound = BoundListeners::bind(&config).map_err(|error| error.to_string())?;
    let fs: Arc<dyn Fs> = Arc::new(RealFs);
    tracing::info!("klamm {}", crate::version::VERSION_AND_BUILD);
    for dir in &config.log_dirs {
        tracing::info!("data directory {}", dir.display());
    }
    let incarnation = Some(server::secret_incarnation());
    let mut state_machines = ControlPlane::open_as(&fs, (*config).clone(), seed(), incarnation, unix_ms())
        .map_err(|error| error.to_string())?;
    state_machines.node.set_loggers(loggers);
    restore::warn_of_missing_settings(&config, state_machines.node.image());
    if let Some(bucket) = bucket {
        state_machines.node.set_bucket(bucket);
    }
    let server = Server::start(bound, state_machines, fs, Arc::clone(&config), apply_loggers)
        .map_err(|error| error.to_string())?;
    for (name, address) in server.addresses() {
        tracing::info!("listening on {name}://{address}");
    }
    let topic = config.values.find("klamm.audit.topic").0;
    let audit_topic = topic
        .filter(|topic| !topic.is_empty() && config.cluster.is_broker)
        .map(|topic| AuditTopic::start(topic.into(), parts::client_options(&server.pipe(), "klamm-audit")));
    let last_export = exporter.map(|exporter| exporter.start(server.spans(), seed));
    let parts = planned.start(&server).await;
    summary::log(&config, server.addresses(), &parts.admin_port);
    if in_container {
        // Testcontainers waits for one of these texts from Kafka's log before it lets a test connect.
        let id = config.node_id;
        tracing::info!(
            "ready: Transitioning from RECOVERY to RUNNING; Kafka Server started; [KafkaServer id={id}] started"
        );
    }
    tokio::spawn(memory::give_back(server.own_threads()));
    tokio::spawn(unapplied_secrets::watch(server.observer(), Arc::clone(&config)));
    if config.cluster.is_broker && !config.cluster.voters.is_empty() {
        tokio::spawn(balance::keep(
            server.observer(),
            parts::client_options(&server.pipe(), "klamm-balance"),
        ));
    }
    tokio::select! {
        () = signals.next() => {}
        why = server.failed() => {
            let gives_way = set_aside::is_ordered(&RealFs, &config.metadata_log_dir);
            return if gives_way { Ok(ExitReason::Restart) } else { Err(why) };
        }
    }
    let refused = server.refused_requests();
    if !refused.is_empty() {
        let reported: Vec<String> = refused
            .iter()
            .map(|(api, count)| format!("{api} {count}"))
            .collect();
        tracing::info!("requests that are not supported: {}", reported.join(", "));
    }
    tracing::info!("stopping; a second signal stops at once");
    let stop = async {
        parts.stop().await;
        if let Some(audit_topic) = audit_topic {
            audit_topic.stop().await;
        }
        let stopped = server.stop().await;
        if let Some(last_export) = last_export {
            last_export.await;
        }
        stopped
    };
    tokio::select! {
        result = stop => {
            tracing::info!("stopped");
            result.map(|()| ExitReason::Stopped)
        }
        () = signals.again() => {
            tracing::warn!("stopped at once; the next start recovers the logs");
            std::process::exit(130);
        }
    }
}

/// A random seed for ids and timeouts. The operating system seeds the standard library's hasher.
pub(crate) fn seed() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    std::hash::RandomState::new().build_hasher().finish()
}
