//! `klamm sql`: an SQL shell, which also runs statements from the command line or a pipe.
//!
//! The server keeps no sessions, so variables from SET and DEFINE are kept here, and sent with each request.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Request, Response, header};
use klamm_client::Admin;
use klamm_sql::{StatementKind, Variables};
use klamm_support::web;
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{CompletionType, Config, Editor};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout_at};

use super::report::in_words;
use super::sql_editor::{Completions, LIST_NAMES, in_script, with_error_marker};
use super::sql_table::RowTable;
use super::{Access, Failure, Format, FormatArgs, connect, sql_responses};

const LOCAL_SERVER: &str = "http://127.0.0.1:8088";

/// The media type for rows of a running query, one per line.
const LINES: &str = "application/vnd.ksqlapi.delimited.v1";

/// The first rows of a query are collected for this long, or up to this number, to find the widths of the columns.
const FIRST_ROWS_WITHIN: Duration = Duration::from_secs(1);
const FIRST_ROWS_MAX: usize = 1000;

/// How deep scripts may run each other.
const DEPTH_MAX: usize = 8;

/// How many statements the shell remembers.
const HISTORY_MAX: usize = 1000;

/// How long the prompt waits for the names to complete.
const NAMES_WITHIN: Duration = Duration::from_secs(5);

/// The shell's help text.
const HELP: &str = "Statements end with a semicolon, for example: SHOW TOPICS; SHOW STREAMS; SHOW FUNCTIONS;
Tab completes words. Ctrl-C discards an unfinished statement or cancels a query; exit or Ctrl-D quits.";

/// Arguments of `klamm sql`.
#[derive(Debug, clap::Args)]
pub struct Sql {
    /// The URL of the SQL server; port 8088 of 127.0.0.1 by default.
    #[arg(long, value_name = "URL", env = "KLAMM_SQL")]
    server: Option<String>,

    /// NAME:PASSWORD for basic authentication.
    #[arg(long, value_name = "USER", env = "KLAMM_HTTP_USER", hide_env_values = true)]
    user: Option<String>,

    /// An OAuth bearer token, instead of a password.
    #[arg(long, value_name = "TOKEN", env = "KLAMM_HTTP_TOKEN", hide_env_values = true)]
    token: Option<String>,

    #[command(flatten)]
    output: FormatArgs,

    /// A script to run. It stops at the first error.
    #[arg(long, short, value_name = "FILE", conflicts_with = "statements")]
    file: Option<String>,

    /// Statements to run. Without them, they are read from standard input, or a terminal gets an interactive shell.
    #[arg(value_name = "STATEMENTS")]
    statements: Option<String>,
}

/// Runs `klamm sql`.
///
/// # Errors
/// The first statement that fails. In a shell, errors are only printed.
pub(crate) async fn run(arguments: Sql) -> Result<(), Failure> {
    let server = arguments.server.as_deref().unwrap_or(LOCAL_SERVER);
    let is_web = |url: &hyper::Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.path() == "/";
    let url = server.trim_end_matches('/').parse().ok().filter(is_web);
    let url = url.ok_or_else(|| {
        Failure::Message("--server: http://HOST:PORT or https://HOST:PORT is expected".to_owned())
    })?;
    let password = arguments
        .user
        .map(|user| format!("Basic {}", BASE64.encode(user)));
    let mut session = Session {
        address: url.authority().map(ToString::to_string).unwrap_or_default(),
        client: web::Client::of(&url, None).map_err(Failure::Message)?,
        login: password.or(arguments.token.map(|token| format!("Bearer {}", token.trim()))),
        format: arguments.output.format,
        settings: Map::new(),
        variables: Variables::default(),
        depth: 0,
        has_noted_partial_run: false,
    };
    if let (None, Ok(bootstrap)) = (&arguments.server, std::env::var("KLAMM_BOOTSTRAP")) {
        session.check_cluster(&bootstrap).await?;
    }
    if let Some(file) = &arguments.file {
        return session.run_file(file).await;
    }
    let mut text = arguments.statements.unwrap_or_default();
    if text.is_empty() {
        if io::stdin().is_terminal() {
            return session.run_shell().await;
        }
        text = klamm_support::text::read(io::stdin())?;
    }
    session.run_all(&text).await
}

const PARTLY_RUN: &str = "\nthe statements before it stay in effect, and none after it was run";

struct Session {
    /// `HOST:PORT` of the server.
    address: String,
    client: web::Client,
    login: Option<String>,
    format: Format,
    settings: Map<String, Value>,
    variables: Variables,
    /// How many RUN SCRIPT statements are running.
    depth: usize,
    /// Whether an inner script has added [`PARTLY_RUN`] to the current error.
    has_noted_partial_run: bool,
}

/// The file with the statements of earlier shells.
fn history_file() -> Option<PathBuf> {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let state = set("XDG_STATE_HOME").map(PathBuf::from);
    let state = state.or_else(|| Some(Path::new(&set("HOME")?).join(".local/state")))?;
    let folder = state.join("klamm");
    std::fs::create_dir_all(&folder).ok()?;
    Some(folder.join("sql-history"))
}

impl Session {
    /// Runs the statements from a terminal. A statement may have several lines. The up arrow shows earlier ones, also of
    /// earlier shells.
    async fn run_shell(&mut self) -> Result<(), Failure> {
        let message =
            |error: ReadlineError| Failure::Message(format!("the terminal cannot be used: {error}"));
        let config = Config::builder().max_history_size(HISTORY_MAX).map_err(message)?;
        let config = config.completion_type(CompletionType::List).build();
        let mut editor: Editor<Completions, DefaultHistory> = Editor::with_config(config).map_err(message)?;
        editor.set_helper(Some(self.completions().await));
        let history_file = history_file();
        if let Some(path) = &history_file {
            // There is none yet.
            let _ = editor.load_history(path);
        }
        println!(
            "SQL at {}. Statements end with a semicolon; type help for more, or exit to quit.",
            self.address
        );
        let mut text = String::new();
        loop {
            match editor.readline(if text.is_empty() { "sql> " } else { "...> " }) {
                Ok(line) => text.extend([&line, "\n"]),
                // Drops an unfinished statement.
                Err(ReadlineError::Interrupted) => {
                    text.clear();
                    continue;
                }
                Err(ReadlineError::Eof) => return Ok(()),
                Err(error) => return Err(message(error)),
            }
            match text.trim().to_ascii_lowercase().as_str() {
                "exit" | "quit" => return Ok(()),
                "help" => {
                    println!("{HELP}");
                    text.clear();
                    continue;
                }
                _ => {}
            }
            let (statements, rest) = klamm_sql::split(&text);
            for statement in statements {
                if let Some(entry) = self.history_entry(statement) {
                    let _ = editor.add_history_entry(entry);
                }
                if let Some(path) = &history_file {
                    // Without a file, the shell only remembers its own statements.
                    let _ = editor.append_history(path);
                }
                if let Err(failure) = self.run(statement).await {
                    eprintln!("{}", failure.in_words());
                    break;
                }
                let statement_spans = klamm_sql::script(statement).unwrap_or_default();
                let upper = statement_spans
                    .first()
                    .map_or("", |statement_span| statement_span.text)
                    .to_ascii_uppercase();
                if ["CREATE", "ALTER", "DROP", "SHOW"]
                    .iter()
                    .any(|word| upper.starts_with(word))
                {
                    editor.set_helper(Some(self.completions().await));
                }
            }
            text = if klamm_sql::intent(rest, &self.variables) == Ok(StatementKind::Nothing) {
                String::new()
            } else {
                format!("{rest}\n")
            };
        }
    }

    /// Makes sure that the server belongs to the cluster that the user has named for all commands.
    async fn check_cluster(&self, bootstrap: &str) -> Result<(), Failure> {
        let info: Value = serde_json::from_slice(&self.request_bytes("/info", "").await?).unwrap_or_default();
        let command_config = std::env::var_os("KLAMM_COMMAND_CONFIG").map(PathBuf::from);
        let named = async {
            let cluster = connect(bootstrap, &Access { command_config }).await?;
            Ok::<_, Failure>(Admin::new(cluster).describe_cluster().await?.cluster_id)
        };
        let why = match named.await {
            Ok(id) if info["KsqlServerInfo"]["kafkaClusterId"] == id.as_str() => return Ok(()),
            Ok(_) => format!("SQL at {} belongs to another cluster", self.address),
            Err(failure) => failure.in_words(),
        };
        Err(Failure::Message(format!(
            "KLAMM_BOOTSTRAP is {bootstrap}, but {why}\nspecify its SQL server: --server http://HOST:PORT"
        )))
    }

    /// A statement as the history may keep it, without passwords.
    fn history_entry(&self, statement: &str) -> Option<String> {
        if let Ok(StatementKind::Variable(name, Some(value))) = klamm_sql::intent(statement, &self.variables)
            && klamm_security::redact::setting(&name, &value) != value
        {
            return None;
        }
        klamm_sql::without_secrets(statement)
    }

    /// The words to complete; only keywords if the server does not respond.
    async fn completions(&self) -> Completions {
        let responses = tokio::time::timeout(NAMES_WITHIN, self.request_bytes("/ksql", LIST_NAMES)).await;
        let responses = responses.ok().and_then(Result::ok).unwrap_or_default();
        Completions::new(&serde_json::from_slice(&responses).unwrap_or_default())
    }

    /// Runs the statements of a script up to its first mistake.
    async fn run_all(&mut self, text: &str) -> Result<(), Failure> {
        let statement_spans =
            klamm_sql::script(text).map_err(|error| Failure::Message(with_error_marker(&error, text)))?;
        self.has_noted_partial_run = false;
        let has_lines = text.trim_end().contains('\n');
        for (at, statement_span) in statement_spans.into_iter().enumerate() {
            self.run(statement_span.text).await.map_err(|failure| {
                let Failure::Message(mut message) = failure else {
                    return failure;
                };
                if has_lines {
                    message = in_script(&message, statement_span.line);
                }
                // Running the whole script again would repeat its INSERTs.
                if at > 0 && !std::mem::replace(&mut self.has_noted_partial_run, true) {
                    message += PARTLY_RUN;
                }
                Failure::Message(message)
            })?;
        }
        Ok(())
    }

    async fn run_file(&mut self, file: &str) -> Result<(), Failure> {
        let in_file = |message: String| Failure::Message(format!("{file}: {message}"));
        if self.depth == DEPTH_MAX {
            return Err(in_file(format!("scripts are nested more than {DEPTH_MAX} deep")));
        }
        let text = std::fs::File::open(file).and_then(klamm_support::text::read);
        let text = text.map_err(|error| in_file(error.to_string()))?;
        self.depth += 1;
        let ran = Box::pin(self.run_all(&text)).await;
        self.depth -= 1;
        ran.map_err(|failure| match failure {
            Failure::Message(message) => in_file(message),
            failure => failure,
        })
    }

    async fn run(&mut self, statement: &str) -> Result<(), Failure> {
        if let Some(file) = klamm_sql::script_file(statement, &self.variables) {
            return self.run_file(&file).await;
        }
        let intent = klamm_sql::intent(statement, &self.variables);
        match intent.map_err(|error| Failure::Message(with_error_marker(&error, statement)))? {
            StatementKind::Nothing => {}
            StatementKind::Property(name, value) => {
                if let Some(warning) =
                    klamm_sql::check_property(&name, value.as_deref()).map_err(Failure::Message)?
                {
                    eprintln!("warning: {warning}");
                }
                match value {
                    Some(value) => self.settings.insert(name, value.into()),
                    None => self.settings.remove(&name),
                };
            }
            StatementKind::Variable(name, Some(value)) => self.variables.define(&name, &value),
            StatementKind::Variable(name, None) => self.variables.undefine(&name),
            StatementKind::Select => self.select(statement).await?,
            StatementKind::Print => self.print(statement).await?,
            StatementKind::Other => {
                let responses = self.request_bytes("/ksql", statement).await?;
                let responses: Value = serde_json::from_slice(&responses).unwrap_or_default();
                if self.format == Format::Json {
                    println!("{responses:#}");
                } else {
                    responses
                        .as_array()
                        .into_iter()
                        .flatten()
                        .try_for_each(sql_responses::show)?;
                }
            }
        }
        Ok(())
    }

    /// Prints rows as they arrive, until the query ends or Ctrl-C is pressed.
    async fn select(&self, statement: &str) -> Result<(), Failure> {
        let mut body = self.send("/query-stream", statement).await?.into_body();
        let mut received = Vec::new();
        let mut rows = Vec::new();
        let mut table = RowTable::default();
        let mut warnings = Vec::new();
        let mut collecting_until = Some(Instant::now() + FIRST_ROWS_WITHIN);
        let ended = 'response: loop {
            let next = match collecting_until {
                Some(deadline) => timeout_at(deadline, next_chunk(&mut body)).await.ok(),
                None => Some(next_chunk(&mut body).await),
            };
            match next {
                None => collecting_until = None,
                Some(Ok(Some(data))) => received.extend(data),
                Some(ended) => break ended.map(drop),
            }
            while let Some(end) = received.iter().position(|&byte| byte == b'\n') {
                let text: Vec<u8> = received.drain(..=end).collect();
                let line: Value = serde_json::from_slice(&text).unwrap_or_default();
                if let Some(message) = line["message"].as_str() {
                    break 'response Err(Failure::Message(message.to_owned()));
                }
                if let Some(warning) = line["warning"].as_str() {
                    match line["isWaiting"] == true {
                        true => eprintln!("warning: {warning}"),
                        false => warnings.extend(warning.lines().map(str::to_owned)),
                    }
                } else if self.format == Format::Json {
                    io::stdout().write_all(&text)?;
                } else {
                    if let Some(types) = line["columnTypes"]
                        .as_array()
                        .filter(|_| is_push_query(statement))
                    {
                        table = RowTable::endless(types.iter().filter_map(Value::as_str));
                    }
                    rows.push(cells(&text));
                }
            }
            collecting_until.take_if(|_| rows.len() >= FIRST_ROWS_MAX);
            if collecting_until.is_none() {
                io::stdout().write_all(table.lines(&std::mem::take(&mut rows)).as_bytes())?;
            }
        };
        io::stdout().write_all(table.lines(&rows).as_bytes())?;
        for warning in warnings {
            eprintln!("warning: {warning}");
        }
        ended
    }

    /// Prints records as they arrive, until Ctrl-C is pressed.
    async fn print(&self, statement: &str) -> Result<(), Failure> {
        let mut body = self.send("/query", statement).await?.into_body();
        while let Some(data) = next_chunk(&mut body).await? {
            io::stdout().write_all(&data)?;
            io::stdout().flush()?;
        }
        Ok(())
    }

    async fn request_bytes(&self, path: &str, statement: &str) -> Result<Bytes, Failure> {
        let response = self.send(path, statement).await?.into_body().collect().await;
        let response =
            response.map_err(|error| Failure::Message(format!("the response was interrupted: {error}")))?;
        Ok(response.to_bytes())
    }

    /// Sends a statement; returns the response unless it is an error.
    async fn send(&self, path: &str, statement: &str) -> Result<Response<Incoming>, Failure> {
        let away = |error: &dyn std::fmt::Display| {
            let advice = Failure::certificate_advice(&error.to_string());
            let advice = advice.unwrap_or(
                "start a broker with `klamm`, or specify the SQL server: --server http://HOST:PORT",
            );
            Failure::Message(format!("no SQL at {}: {error}\n{advice}", self.address))
        };
        let variables: BTreeMap<_, _> = self.variables.iter().collect();
        let body = json!({
            "ksql": statement, "streamsProperties": self.settings, "sessionVariables": variables,
            "klammTombstones": self.format == Format::Table, "klammWarnings": true,
        });
        let mut request = Request::builder()
            .method(if path == "/info" { "GET" } else { "POST" })
            .uri(path)
            .header(header::CONTENT_TYPE, "application/json")
            .header(
                header::ACCEPT,
                if path == "/ksql" {
                    "application/json"
                } else {
                    LINES
                },
            );
        if let Some(login) = &self.login {
            request = request.header(header::AUTHORIZATION, login);
        }
        let request = request.body(Full::new(Bytes::from(body.to_string())));
        let request = request.map_err(|error| away(&error))?;
        let response = self.client.stream(request).await.map_err(|error| away(&error))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status();
        if status == hyper::StatusCode::UNAUTHORIZED {
            return Err(Failure::Message(format!(
                "SQL at {}: {}",
                self.address,
                Failure::HTTP_LOGIN
            )));
        }
        let error_body = response
            .into_body()
            .collect()
            .await
            .map_err(|error| away(&error))?;
        let error_body: Value = serde_json::from_slice(&error_body.to_bytes()).unwrap_or_default();
        let message = error_body["message"].as_str();
        Err(Failure::Message(message.map_or_else(
            || format!("the server responds with {status}"),
            |message| with_error_marker(message, statement),
        )))
    }
}

/// The next part of a response; `None` at its end, or when Ctrl-C is pressed.
async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, Failure> {
    let frame = tokio::select! {
        frame = body.frame() => frame,
        _ = tokio::signal::ctrl_c() => None,
    };
    let frame = frame.transpose();
    let frame = frame.map_err(|error| Failure::Message(format!("the response was interrupted: {error}")))?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

/// Whether a SELECT has an EMIT clause, which only a LIMIT can follow.
fn is_push_query(select: &str) -> bool {
    let words = select
        .trim_end_matches(|c: char| c == ';' || c.is_whitespace())
        .split_whitespace();
    words.rev().take(4).any(|word| word.eq_ignore_ascii_case("EMIT"))
}

/// The texts for a line of `/query-stream`: the names of the columns, a row, or the deletion of a row.
fn cells(line: &[u8]) -> Vec<String> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_slice(line).unwrap_or_default();
    let deleted = members.get("tombstone");
    let row = members
        .get("columnNames")
        .or(deleted)
        .map_or(line, |row| row.get().as_bytes());
    let cell = |value: &RawValue| match value.get() {
        "null" if deleted.is_some() => "<TOMBSTONE>".to_owned(),
        _ => exact_words(value),
    };
    let values: Vec<&RawValue> = serde_json::from_slice(row).unwrap_or_default();
    values.into_iter().map(cell).collect()
}

/// Like [`in_words`], but numbers keep their digits, which a DECIMAL would lose as a double.
fn exact_words(json: &RawValue) -> String {
    match serde_json::from_str::<Value>(json.get()) {
        Ok(Value::Array(items)) if !items.is_empty() => {
            let items: Vec<&RawValue> = serde_json::from_str(json.get()).unwrap_or_default();
            items.into_iter().map(exact_words).collect::<Vec<_>>().join(",")
        }
        // These are shown as the server wrote them, since an object may contain numbers too.
        Ok(Value::Number(_) | Value::Object(_)) | Err(_) => in_words(&json.get().into()),
        Ok(value) => in_words(&value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_columns_stand_above_their_values_and_deletions() {
        let lines = [
            json!({ "columnNames": ["K", "V"] }),
            json!(["long", 1]),
            json!({ "tombstone": ["a", null] }),
        ];
        let rows = lines.map(|line| cells(line.to_string().as_bytes()));
        assert_eq!(
            RowTable::default().lines(&rows),
            "K     V\nlong  1\na     <TOMBSTONE>\n"
        );
        assert_eq!(
            cells(br#"{"tombstone":[[1.10,{"n":12345678901234567.10}],null]}"#),
            [r#"1.10,{"n":12345678901234567.10}"#, "<TOMBSTONE>"]
        );
        assert_eq!(
            cells(br#"["a",12345678901234567.10]"#),
            ["a", "12345678901234567.10"]
        );
    }
}
