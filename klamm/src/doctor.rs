//! `klamm doctor`: finds problems of the broker on this machine, and suggests remedies.
//!
//! The command asks a running broker on its admin port (`admin/health`). If none is running, this checks for
//! anything that would prevent a start with the present settings.

use std::io::Write;
use std::path::Path;

use klamm_broker::config::{BrokerConfig, Values};
use klamm_broker::server::Bound;
use klamm_client::web;
use klamm_http::{Listener, parse_listeners};
use klamm_security::Secret;
use klamm_storage::sys::{Fs, RealFs};
use rustix::fs::{Access, access};
use serde::Deserialize;
use serde_json::json;

use crate::admin::{LISTENERS, role};
use crate::parts;
use crate::traces::Exporter;
use crate::written::{Container, Written, load};
use klamm_cli::{Failure, Format, Shown};

/// Arguments of `klamm doctor`.
#[derive(Debug, clap::Args)]
pub struct Doctor {
    #[command(flatten)]
    written: Written,
    #[command(flatten)]
    shown: Shown,
}

/// With less free space, a broker can start, but will soon have none left.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// With fewer descriptors, the broker runs out of them after some hundred connections or segments.
const FILES_MIN: u64 = 4096;

/// A problem, in the format of the admin port.
#[derive(Debug, Deserialize)]
struct Problem {
    name: String,
    problem: String,
    advice: String,
}

#[derive(Debug, Deserialize)]
struct Health {
    /// `broker` or `controller`.
    role: Option<String>,
    problems: Vec<Problem>,
}

/// The problems found so far.
#[derive(Default)]
struct Findings(Vec<Problem>);

impl Findings {
    fn add(&mut self, name: &str, problem: impl Into<String>, advice: &str) {
        self.0.push(Problem {
            name: name.to_owned(),
            problem: problem.into(),
            advice: advice.to_owned(),
        });
    }
}

/// Runs `klamm doctor`.
///
/// # Errors
/// If there is any problem, after printing it.
pub async fn run(arguments: Doctor) -> Result<(), Failure> {
    let mut findings = Findings::default();
    let container = Container::from_environment();
    let who = match load(&arguments.written, &container) {
        Err(errors) => {
            for line in errors.lines() {
                findings.add(
                    "Settings",
                    line,
                    "The node does not start before this is put right.",
                );
            }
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
            let role = role(loaded.config.cluster.is_broker);
            match ask(&loaded.config.values).await {
                Ok(Some(health)) => {
                    findings.0.extend(health.problems);
                    format!("A {} runs here.", health.role.as_deref().unwrap_or(role))
                }
                Ok(None) => {
                    findings.add(
                        "Login",
                        format!("The {role} that runs here has other users than these settings name."),
                        "Name its own settings, which have klamm.http.users: `klamm doctor FILE`.",
                    );
                    format!("A {role} runs here, and does not say how it is.")
                }
                Err(why) => match Failure::certificate_advice(&why) {
                    // A broker is running, so it is no problem that its ports are in use.
                    Some(advice) => {
                        findings.add(
                            "Certificate",
                            format!("The certificate of the admin port is not accepted: {why}."),
                            &format!("{advice}."),
                        );
                        format!("The admin port answers, but the {role} cannot be asked how it is.")
                    }
                    None => {
                        look_around(&loaded.config, container.is_one(), &mut findings);
                        format!(
                            "No {role} answers here: {why}. Start it, or name its settings: `klamm doctor FILE`."
                        )
                    }
                },
            }
        }
    };
    look_at_clock(&mut findings);
    show(&who, &findings.0, arguments.shown.format())?;
    match findings.0.len() {
        0 => Ok(()),
        1 => Err(Failure::Said("one problem".to_owned())),
        count => Err(Failure::Said(format!("{count} problems"))),
    }
}

fn show(who: &str, problems: &[Problem], format: Format) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    if format == Format::Json {
        let problems: Vec<_> = problems
            .iter()
            .map(|found| json!({ "name": found.name, "problem": found.problem, "advice": found.advice }))
            .collect();
        serde_json::to_writer_pretty(&mut out, &json!({ "broker": who, "problems": problems }))?;
        return writeln!(out);
    }
    writeln!(out, "{who}")?;
    for found in problems {
        writeln!(out, "\n{}\n  {}\n  {}", found.name, found.problem, found.advice)?;
    }
    if problems.is_empty() {
        writeln!(out, "Nothing is wrong.")?;
    }
    Ok(())
}

// ---- a running broker

/// Asks the broker for its health; `None` if it refuses the login.
async fn ask(values: &Values) -> Result<Option<Health>, String> {
    let listeners = parse_listeners(values.find(LISTENERS).0.unwrap_or_default())?;
    let listener = listeners.first().ok_or("its admin port is off")?;
    let users = ["klamm.admin.users", "klamm.http.users"].map(|name| values.find(name).0.unwrap_or_default());
    let users = users
        .into_iter()
        .find(|users| !users.trim().is_empty())
        .unwrap_or_default();
    let user = users
        .split(',')
        .next()
        .and_then(|user| user.trim().split_once(':'));
    let user = user.map(|(name, password)| (name.to_owned(), Secret::new(password)));
    let url = format!("{}/health", reachable(listener));
    let (status, answer) = web::send(user.as_ref(), "GET", &url, None).await?;
    if status == 401 {
        return Ok(None);
    }
    let health = serde_json::from_slice(&answer);
    health.map_err(|_| format!("what listens on {listener} is something else"))
}

/// The address of a listener for clients on this machine.
fn reachable(listener: &Listener) -> Listener {
    let mut listener = listener.clone();
    if listener.host.is_empty() {
        listener.host = "localhost".into();
    }
    listener
}

// ---- no running broker

fn look_around(config: &BrokerConfig, in_container: bool, findings: &mut Findings) {
    if let Err(problem) = parts::plan(config, in_container).and_then(|_| Exporter::plan(config)) {
        findings.add(
            "Settings",
            problem,
            "The node does not start before this is put right.",
        );
    }
    if let Err(error) = Bound::bind(config) {
        let advice = "If that is this node, its admin port is off or elsewhere; else `listeners` chooses another port.";
        findings.add("Listeners", format!("{error}."), advice);
    }
    for dir in &config.log_dirs {
        look_at_dir(dir, findings);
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

fn look_at_dir(dir: &Path, findings: &mut Findings) {
    // The broker creates missing directories, so check the nearest existing one.
    let Some(there) = dir.ancestors().map(nearest).find(|path| path.exists()) else {
        return;
    };
    if !there.is_dir() {
        let problem = format!("{} is no directory.", there.display());
        return findings.add("LogDir", problem, "`log.dirs` chooses another place.");
    }
    if let Err(error) = access(there, Access::WRITE_OK | Access::EXEC_OK) {
        findings.add(
            "LogDir",
            format!("This user may not write to {}: {error}.", there.display()),
            "Give the directory to the user that runs Klamm, or choose another with `log.dirs`.",
        );
    }
    if let Ok(space) = RealFs.space(there)
        && space.usable < FREE_BYTES_MIN
    {
        findings.add(
            "LogDir",
            format!(
                "The disk of {} has {} MiB left.",
                dir.display(),
                space.usable >> 20
            ),
            "Make room, or choose another disk with `log.dirs`.",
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

// ---- the machine

fn look_at_clock(findings: &mut Findings) {
    // SAFETY: this plain C structure may be all zeros; with no mode set, the call changes nothing.
    let state = unsafe {
        let mut clock: libc::timex = std::mem::zeroed();
        libc::adjtimex(&mut clock)
    };
    if state == libc::TIME_ERROR {
        findings.add(
            "Clock",
            "Nothing keeps the clock of this machine right.",
            "Run chrony or systemd-timesyncd: retention, timestamps and tokens go by the clock.",
        );
    }
}
