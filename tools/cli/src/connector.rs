//! `klamm connector`: connectors, by the REST interface of Klamm's or Kafka's Connect.

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Subcommand;
use klamm_client::Admin;
use klamm_security::{Secret, redact};
use klamm_support::web;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::{
    Access, ExecuteArgs, Failure, Format, FormatArgs, Report, Table, connect, connector_file, show_results,
};

const LOCAL_SERVER: &str = "http://127.0.0.1:8083";

const CLASS_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.');

/// A request that fails after a time in this range has reached a slow server, and not a missing one.
const SLOW: Range<Duration> = Duration::from_secs(5)..Duration::from_secs(40);

/// Arguments of `klamm connector`.
#[derive(Debug, clap::Args)]
pub struct Connector {
    /// The URL of Connect's REST API; port 8083 of 127.0.0.1 by default.
    #[arg(long, global = true, value_name = "URL", env = "KLAMM_CONNECT")]
    server: Option<String>,
    /// NAME:PASSWORD for basic authentication.
    #[arg(
        long,
        global = true,
        value_name = "USER",
        env = "KLAMM_HTTP_USER",
        hide_env_values = true
    )]
    user: Option<String>,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List connectors with their states.
    List,
    /// Describe a connector: its tasks, their errors, and its configuration without secrets.
    Describe(ConnectorName),
    /// Create a connector, or replace its configuration.
    Set {
        #[command(flatten)]
        named: ConnectorName,
        /// The configuration, in a .json, .yaml or .properties file; standard input by default.
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Pause a connector.
    Pause(ConnectorName),
    /// Stop a connector and its tasks. It keeps its configuration and offsets.
    Stop(ConnectorName),
    /// Resume a connector that is paused or stopped.
    Resume(ConnectorName),
    /// Restart a connector and its tasks.
    Restart {
        #[command(flatten)]
        named: ConnectorName,
        /// Restart only the connector or tasks that have failed.
        #[arg(long)]
        failed: bool,
    },
    /// Delete a connector (dry run without --execute).
    Delete {
        #[command(flatten)]
        named: ConnectorName,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
    /// List the installed connector plugins.
    Plugins,
}

#[derive(Debug, clap::Args)]
struct ConnectorName {
    /// Name of the connector.
    #[arg(value_name = "CONNECTOR", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
}

/// Runs `klamm connector`.
///
/// # Errors
/// If the server refuses the request.
pub(crate) async fn run(arguments: Connector) -> Result<(), Failure> {
    let url = arguments.server.as_deref().unwrap_or(LOCAL_SERVER);
    let server = Server::new(url, arguments.user.as_deref());
    if let (None, Ok(bootstrap)) = (&arguments.server, std::env::var("KLAMM_BOOTSTRAP")) {
        server.check_cluster(&bootstrap).await?;
    }
    let format = arguments.output.format;
    let (named, method, rest, result) = match arguments.action {
        Action::List => {
            let all = server.request("GET", "/connectors?expand=status", None).await?;
            let all = all.as_object().into_iter().flatten();
            return Ok(summary(all.map(|(_, one)| &one["status"])).show(format)?);
        }
        Action::Describe(named) => return Ok(describe(&server, &named.name).await?.show(format)?),
        Action::Plugins => {
            let mut table = Table::new(&["class", "type", "version"]);
            let plugins = server.request("GET", "/connector-plugins", None).await?;
            for plugin in plugins.as_array().into_iter().flatten() {
                table.row(["class", "type", "version"].map(|name| plugin[name].clone()));
            }
            return Ok(table.show(format)?);
        }
        Action::Set { named, file } => {
            let settings = connector_file::read(file.as_deref(), &named.name)?;
            server.set(&named.name, &settings).await?;
            server.print_warnings(&named.name, settings).await;
            return done(named, "set", format);
        }
        Action::Delete { named, confirm } if !confirm.execute => {
            summary([&server.request("GET", &path(&named.name, "/status"), None).await?]).show(format)?;
            ExecuteArgs::print_dry_run_note("deleted");
            return Ok(());
        }
        Action::Delete { named, .. } => (named, "DELETE", String::new(), "deleted"),
        Action::Pause(named) => (named, "PUT", "/pause".to_owned(), "pausing"),
        Action::Stop(named) => (named, "PUT", "/stop".to_owned(), "stopping"),
        Action::Resume(named) => (named, "PUT", "/resume".to_owned(), "resuming"),
        Action::Restart { named, failed } => {
            let rest = format!("/restart?includeTasks=true&onlyFailed={failed}");
            (named, "POST", rest, "restarting")
        }
    };
    server.request(method, &path(&named.name, &rest), None).await?;
    done(named, result, format)
}

fn done(named: ConnectorName, result: &'static str, format: Format) -> Result<(), Failure> {
    show_results(
        &["connector", "result"],
        [(named.name.into(), Ok(result))],
        format,
    )
}

fn summary<'a>(statuses: impl IntoIterator<Item = &'a Value>) -> Table {
    let mut table = Table::new(&["connector", "type", "state", "tasks", "running", "failed"]);
    for status in statuses {
        let tasks = status["tasks"].as_array().map(Vec::as_slice).unwrap_or_default();
        let count = |state: &str| json!(tasks.iter().filter(|task| task["state"] == state).count());
        table.row([
            status["name"].clone(),
            status["type"].clone(),
            status["connector"]["state"].clone(),
            json!(tasks.len()),
            count("RUNNING"),
            count("FAILED"),
        ]);
    }
    table
}

async fn describe(server: &Server, name: &str) -> Result<Report, Failure> {
    let status = server.request("GET", &path(name, "/status"), None).await?;
    let mut report = Report::default();
    report.fact("connector", name);
    report.fact("type", status["type"].clone());
    report.fact("state", status["connector"]["state"].clone());
    report.fact("trace", status["connector"]["trace"].clone());
    let mut tasks = Table::new(&["task", "state", "worker", "trace"]);
    for task in status["tasks"].as_array().into_iter().flatten() {
        tasks.row(["id", "state", "worker_id", "trace"].map(|name| task[name].clone()));
    }
    report.table("tasks", tasks);
    let mut settings = Table::new(&["setting", "value"]);
    let config = server.request("GET", &path(name, "/config"), None).await?;
    for (name, value) in config.as_object().into_iter().flatten() {
        let value = redact::setting(name, value.as_str().unwrap_or_default());
        settings.row([json!(name), json!(value)]);
    }
    report.table("settings", settings);
    server.print_warnings(name, config).await;
    Ok(report)
}

fn path(name: &str, rest: &str) -> String {
    format!(
        "/connectors/{}{rest}",
        utf8_percent_encode(name, NON_ALPHANUMERIC)
    )
}

/// A worker of Connect.
pub(crate) struct Server {
    url: String,
    user: Option<(String, Secret)>,
}

impl Server {
    /// `user` is NAME:PASSWORD.
    pub(crate) fn new(url: &str, user: Option<&str>) -> Server {
        let scheme = if url.contains("://") { "" } else { "http://" };
        let user = user.map(|user| user.split_once(':').unwrap_or((user, "")));
        Server {
            url: format!("{scheme}{}", url.trim_end_matches('/')),
            user: user.map(|(name, password)| (name.to_owned(), Secret::new(password))),
        }
    }

    /// Creates a connector, or replaces its settings.
    pub(crate) async fn set(&self, name: &str, settings: &Value) -> Result<(), Failure> {
        self.request("PUT", &path(name, "/config"), Some(settings))
            .await
            .map(drop)
    }

    /// Prints what the worker has to say about settings that it takes, such as those that have no effect.
    async fn print_warnings(&self, name: &str, mut settings: Value) {
        let Some(class) = settings["connector.class"].as_str() else {
            return;
        };
        let class = utf8_percent_encode(class.trim(), CLASS_ESCAPES);
        let path = format!("/connector-plugins/{class}/config/validate");
        settings["name"] = name.into();
        // A user who may only read a connector may not validate settings, and the command has done its work.
        let validated = self
            .request("PUT", &path, Some(&settings))
            .await
            .unwrap_or_default();
        let warnings = validated["warnings"].as_array().into_iter().flatten();
        for warning in warnings.filter_map(Value::as_str) {
            eprintln!("warning: {warning}");
        }
    }

    /// Makes sure that the server belongs to the cluster that the user has named for all commands.
    async fn check_cluster(&self, bootstrap: &str) -> Result<(), Failure> {
        let own = self.request("GET", "/", None).await?;
        let command_config = std::env::var_os("KLAMM_COMMAND_CONFIG").map(PathBuf::from);
        let named = Admin::new(connect(bootstrap, &Access { command_config }).await?);
        if own["kafka_cluster_id"] == named.describe_cluster().await?.cluster_id.as_str() {
            return Ok(());
        }
        Err(Failure::Message(format!(
            "Connect at {} does not belong to the cluster at {bootstrap}\nspecify its Connect URL: --server URL",
            self.url
        )))
    }

    async fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, Failure> {
        let (url, body) = (&self.url, body.map(Value::to_string));
        let (whole, began) = (format!("{url}{path}"), Instant::now());
        let send = || web::send(self.user.as_ref(), method, &whole, body.as_deref());
        let mut response = send().await;
        // The first request waits for a worker that creates its topics. These methods may be repeated.
        while response.is_err() && matches!(method, "GET" | "PUT") && SLOW.contains(&began.elapsed()) {
            tokio::time::sleep(Duration::from_secs(1)).await;
            response = send().await;
        }
        let (status, response) = response.map_err(|why| {
            let advice = "start a broker with `klamm`, or specify the Connect URL: --server URL";
            let advice = Failure::certificate_advice(&why).unwrap_or(advice);
            Failure::Message(format!("no response from Connect at {url}: {why}\n{advice}"))
        })?;
        let json: Value = serde_json::from_slice(&response).unwrap_or_default();
        Err(Failure::Message(match (status, json["message"].as_str()) {
            (200..=299, _) if response.is_empty() || !json.is_null() => return Ok(json),
            (401, _) => format!("Connect at {url}: {}", Failure::HTTP_LOGIN),
            (_, Some(message)) => message.to_owned(),
            (_, None) => format!("the server at {url} is not Connect (status {status})"),
        }))
    }
}
