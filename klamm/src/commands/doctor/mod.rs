//! `klamm doctor`: finds problems of the broker on this machine, and suggests remedies.
//!
//! It checks the configuration, in the same way whether or not a broker runs. Then it checks the present state: it
//! queries a running broker on its admin port (`admin/health`), or checks the ports if no broker responds. With a FILE,
//! problems of the state are only notes, so that the exit code depends on that file alone. The notes also say whom the
//! file keeps out (`access`).

mod access;
mod admin_port;
mod bundle;

use std::io::Write;
use std::path::Path;

use axum::response::IntoResponse;
use klamm_broker::config::{BrokerConfig, Values};
use klamm_broker::server::{BindError, BoundListeners};
use klamm_cli::{Failure, Format, FormatArgs};
use klamm_consensus::stored_image;
use klamm_http::{HttpServer, PlatformService};
use klamm_monitoring::health::{Finding, HealthList};
use klamm_storage::sys::{Fs, RealFs};
use klamm_support::web;
use rustix::fs::Access;
use serde::Deserialize;
use serde_json::json;

use crate::admin::{LISTENERS, role};
use crate::parts;
use crate::process::traces::Exporter;
use crate::settings::load::{Container, SettingsArgs, load};

/// Arguments of `klamm doctor`.
#[derive(Debug, clap::Args)]
pub(crate) struct Doctor {
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(flatten)]
    bundle_args: bundle::BundleArgs,
}

/// With less free space, a broker can start, but will soon have none left.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// With fewer descriptors, the broker runs out of them after some hundred connections or segments.
const FILES_MIN: u64 = 4096;

/// The settings of the HTTP ports.
const HTTP_PORTS: [&str; 6] = [
    LISTENERS,
    "klamm.registry.listeners",
    "klamm.connect.listeners",
    "klamm.sql.listeners",
    "klamm.proxy.listeners",
    "klamm.proxy.strimzi.listeners",
];

const NO_START: &str = "The node does not start until this is fixed.";
const NO_PORT: &str = "The node runs without this port until this is fixed.";

#[derive(Debug, Deserialize)]
struct Health {
    /// `broker` or `controller`.
    role: Option<String>,
    #[serde(flatten)]
    findings: HealthList,
}

/// The problems found so far. Those of the settings and the machine come before any node runs, so the table of problems lacks them.
#[derive(Default)]
struct DoctorFindings(Vec<Finding>);

impl DoctorFindings {
    fn add(&mut self, name: &str, problem: impl Into<String>, advice: &str) {
        self.0.push(Finding {
            name: name.to_owned(),
            description: problem.into(),
            advice: advice.to_owned(),
            ..Finding::default()
        });
    }
}

/// Runs `klamm doctor`.
///
/// # Errors
/// If there is any problem, after printing it.
pub(crate) async fn run(arguments: Doctor) -> Result<(), Failure> {
    if let Some(archive) = &arguments.bundle_args.bundle {
        let format = arguments.output.format();
        return arguments
            .bundle_args
            .write(archive, &arguments.settings, format)
            .await;
    }
    let (mut findings, mut state) = (DoctorFindings::default(), DoctorFindings::default());
    let container = Container::from_environment();
    let who = match load(&arguments.settings, &container) {
        Err(errors) => {
            errors
                .lines()
                .for_each(|line| findings.add("Settings", line, NO_START));
            "No node can start with these settings.".to_owned()
        }
        Ok(loaded) => {
            for warning in &loaded.warnings {
                findings.add(
                    "Settings",
                    warning,
                    "`klamm settings NAME` shows what a setting means.",
                );
            }
            check(&loaded.config, container.is_own_image(), &mut findings).await;
            if arguments.settings.file.is_some() {
                for (consequence, remedy) in access::consequences(&loaded.config, container.is_own_image()) {
                    state.add("Access", consequence, remedy);
                }
            }
            check_state(&loaded.config, &mut state).await
        }
    };
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    check_clock(&mut state);
    if arguments.settings.file.is_none() {
        findings
            .0
            .extend(state.0.extract_if(.., |finding| finding.fails_checks()));
    }
    show(&who, &findings.0, &state.0, arguments.output.format())?;
    match findings.0.len() {
        0 => Ok(()),
        1 => Err(Failure::Message("one problem".to_owned())),
        count => Err(Failure::Message(format!("{count} problems"))),
    }
}

fn show(who: &str, problems: &[Finding], notes: &[Finding], format: Format) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    if format == Format::Json {
        let all = json!({ "broker": who, "problems": problems, "notes": notes });
        serde_json::to_writer_pretty(&mut out, &all)?;
        return writeln!(out);
    }
    let in_words = |found: &Finding| {
        let silence = found
            .silenced_until_ms
            .map(|until_ms| format!(" (silenced until {})", klamm_cli::iso(until_ms)));
        format!(
            "\n{}{}\n  {}\n  {}\n",
            found.name,
            silence.unwrap_or_default(),
            found.description,
            found.advice
        )
    };
    write!(
        out,
        "{who}\n{}",
        problems.iter().map(in_words).collect::<String>()
    )?;
    match (problems.is_empty(), notes.is_empty()) {
        (true, true) => writeln!(out, "Nothing is wrong.")?,
        (true, false) => writeln!(out, "Nothing is wrong with the settings.")?,
        (false, _) => {}
    }
    if !notes.is_empty() {
        let notes: String = notes.iter().map(in_words).collect();
        write!(
            out,
            "\nCurrent state, which does not affect the exit code:\n{notes}"
        )?;
    }
    Ok(())
}

// ---- the configuration

async fn check(config: &BrokerConfig, in_container: bool, findings: &mut DoctorFindings) {
    if let Err(problem) = parts::plan(config, in_container).and_then(|_| Exporter::plan(config)) {
        findings.add("Settings", problem, NO_START);
    }
    let needs_authorizer = || {
        stored_image(&RealFs, &config.metadata_log_dir).is_some_and(|image| image.security.needs_authorizer())
    };
    if config.security.exposes(true) && needs_authorizer() {
        let problem = "The data is protected by ACLs, and the settings have no authorizer.class.name. To open it to every client \
                       on purpose, set klamm.acls.ignore=true.";
        findings.add("Settings", problem, NO_START);
    }
    check_bucket(config, findings).await;
    // The check binds free ports, so that it can test keys and hosts while a broker holds the configured ones.
    let mut trial = config.clone();
    let mut ports = Vec::new();
    for listener in trial
        .listeners
        .iter_mut()
        .chain(&mut trial.cluster.controller_listeners)
    {
        ports.push((
            "listeners",
            listener.host.clone(),
            std::mem::take(&mut listener.port),
        ));
    }
    if let Err(error) = BoundListeners::bind(&trial) {
        findings.add("Listeners", format!("{error}."), NO_START);
    }
    let set = |name| config.values.find(name).0.filter(|value| !value.is_empty());
    // A controller has only the admin port.
    for name in HTTP_PORTS
        .into_iter()
        .filter(|name| config.cluster.is_broker || *name == LISTENERS)
    {
        #[cfg(feature = "proxy")]
        if parts::is_port_withheld(config, name) {
            continue;
        }
        let mut settings = parts::port_listeners::read(config, name, in_container).unwrap_or_default();
        for listener in &mut settings.listeners {
            ports.push((name, listener.host.clone(), std::mem::take(&mut listener.port)));
        }
        let empty = PlatformService::new("doctor", axum::Router::new(), |status, _| status.into_response());
        match HttpServer::open(settings, empty).await {
            Ok(opened) => opened.stop().await,
            Err(error) => findings.add("Listeners", format!("{name}: {error}."), NO_PORT),
        }
    }
    check_ports(&ports, findings);
    for dir in &config.log_dirs {
        check_dir(dir, findings);
    }
    if let Some(file) = set("klamm.audit.file").map(Path::new) {
        let there = if file.exists() {
            file
        } else {
            nearest(file.parent().unwrap_or(file))
        };
        if let Err(error) = rustix::fs::access(there, Access::WRITE_OK) {
            let problem = format!("klamm.audit.file: {} cannot be written: {error}.", file.display());
            findings.add("Settings", problem, NO_START);
        }
    }
}

/// Finds two listeners, each with its setting, host and port, that want the same address.
fn check_ports(ports: &[(&str, String, u16)], findings: &mut DoctorFindings) {
    let is_everywhere = |host: &str| matches!(host, "" | "0.0.0.0" | "::");
    let plain = |host: &str| host.to_ascii_lowercase().replace("localhost", "127.0.0.1");
    for (index, (name, host, port)) in ports.iter().enumerate().filter(|(_, (.., port))| *port != 0) {
        let collides = |(_, other, same): &&(&str, String, u16)| {
            same == port && (is_everywhere(host) || is_everywhere(other) || plain(host) == plain(other))
        };
        if let Some((first, ..)) = ports[..index].iter().find(collides) {
            findings.add(
                "Listeners",
                format!("{name} has port {port}, and so has {first}."),
                NO_PORT,
            );
        }
    }
}

fn check_dir(dir: &Path, findings: &mut DoctorFindings) {
    let Some(there) = existing(dir) else { return };
    if !there.is_dir() {
        let problem = format!("{} is not a directory.", there.display());
        return findings.add("LogDir", problem, "`log.dirs` chooses another directory.");
    }
    if let Err(error) = rustix::fs::access(there, Access::WRITE_OK | Access::EXEC_OK) {
        findings.add(
            "LogDir",
            format!("This user may not write to {}: {error}.", there.display()),
            "Give the directory to the user that runs Klamm, or choose another with `log.dirs`.",
        );
    }
}

/// The broker creates missing directories, so the nearest existing one counts.
fn existing(dir: &Path) -> Option<&Path> {
    dir.ancestors().map(nearest).find(|path| path.exists())
}

// ---- the present state

/// Checks the present state. Returns a sentence that says whether a node is running here.
async fn check_state(config: &BrokerConfig, findings: &mut DoctorFindings) -> String {
    let role = role(config.cluster.is_broker);
    let why = match fetch_health(&config.values).await {
        Ok(Some(health)) => {
            findings.0.extend(health.findings.into_all());
            return format!("A {} runs here.", health.role.as_deref().unwrap_or(role));
        }
        Ok(None) => {
            findings.add(
                "Login",
                format!("The {role} that runs here has other users than these settings name."),
                "Name its own settings, which have klamm.metrics.users: `klamm doctor FILE`. Or set KLAMM_ADMIN_USER=NAME:PASSWORD.",
            );
            return format!("A {role} runs here, but does not report its health.");
        }
        Err(why) => why,
    };
    // A broker is running, so it is no problem that its ports are in use.
    if let Some(advice) = Failure::certificate_advice(&why) {
        findings.add(
            "Certificate",
            format!("The certificate of the admin port is not accepted: {why}."),
            &format!("{advice}."),
        );
        return format!("The admin port responds, but the health of the {role} cannot be read.");
    }
    check_start(config, findings);
    format!(
        "No {role} responds here: {why}. Start it. If it runs with other settings, name those: `klamm doctor FILE`."
    )
}

/// Requests the broker's health; `None` if it refuses the login.
async fn fetch_health(values: &Values) -> Result<Option<Health>, String> {
    let listener = admin_port::address(values)?;
    let user = admin_port::login(
        values,
        &["klamm.metrics.users", "klamm.admin.users", "klamm.http.users"],
    );
    let url = format!("{listener}/health");
    let (status, response) = web::send(user.as_ref(), "GET", &url, None).await?;
    if status == 401 {
        return Ok(None);
    }
    let health = serde_json::from_slice(&response);
    health.map_err(|_| format!("what listens on {listener} is something else"))
}

/// Checks for problems that a broker would meet if it started now.
fn check_start(config: &BrokerConfig, findings: &mut DoctorFindings) {
    if let Err(error @ (BindError::InUse { .. } | BindError::NoPermission { .. })) =
        BoundListeners::bind(config)
    {
        let advice = "If that is this node, its admin port is off or elsewhere; else `listeners` chooses another port.";
        findings.add("Listeners", format!("{error}."), advice);
    }
    for dir in &config.log_dirs {
        check_free_space(dir, findings);
    }
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    if let Some(limit) = limit.filter(|limit| *limit < FILES_MIN) {
        findings.add(
            "FewDescriptors",
            format!("The process may have {limit} open files and connections."),
            "Raise the hard limit of open files: ulimit -Hn, LimitNOFILE of systemd, --ulimit of containers.",
        );
    }
}

fn check_free_space(dir: &Path, findings: &mut DoctorFindings) {
    if let Some(there) = existing(dir)
        && let Ok(space) = RealFs.space(there)
        && space.usable < FREE_BYTES_MIN
    {
        findings.add(
            "LogDir",
            format!(
                "The disk of {} has {} MiB left.",
                dir.display(),
                space.usable >> 20
            ),
            "Free up disk space, or choose another disk with `log.dirs`.",
        );
    }
}

/// The parent of a relative name is the working directory, whose path is empty here.
fn nearest(path: &Path) -> &Path {
    if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    }
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn check_clock(findings: &mut DoctorFindings) {
    // SAFETY: this plain C structure may be all zeros; with no mode set, the call changes nothing.
    let state = unsafe {
        let mut clock: libc::timex = std::mem::zeroed();
        libc::adjtimex(&mut clock)
    };
    if state == libc::TIME_ERROR {
        findings.add(
            "Clock",
            "The clock of this machine is not synchronised.",
            "Run chrony or systemd-timesyncd: retention, timestamps and tokens depend on the clock.",
        );
    }
}

/// Writes, reads, lists and deletes an object in the bucket of the tier.
async fn check_bucket(config: &BrokerConfig, findings: &mut DoctorFindings) {
    let bucket = match crate::bucket::open(config) {
        Ok(Some(bucket)) => bucket,
        Ok(None) => return,
        Err(problem) => return findings.add("Settings", problem, NO_START),
    };
    let trial = move || klamm_storage::tier::probe_bucket(&*bucket, crate::node::seed());
    let tried = tokio::task::spawn_blocking(trial).await;
    if let Err(problem) = tried.unwrap_or_else(|error| Err(error.to_string())) {
        findings.add(
            "Bucket",
            format!("klamm.storage.url: {problem}"),
            "The bucket has to exist, and the access key needs the rights to put, get, list and delete its objects.",
        );
    }
}
