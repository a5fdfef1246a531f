//! `klamm sql`: an SQL shell, which also runs statements from the command line or a pipe.
//!
//! The server keeps no sessions, so variables from SET and DEFINE are kept here, and sent with each request.

use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper::{Request, Response, header};
use hyper_util::rt::TokioIo;
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{CompletionType, Config, Editor};
use serde_json::{Map, Value, json};
use tokio::net::TcpStream;

use super::sheet::in_words;
use super::sql_editor::{LIST_NAMES, Words, pointing};
use super::{Failure, Format, Shown, Table};

/// The media type for rows of a running query, one per line.
const LINES: &str = "application/vnd.ksqlapi.delimited.v1";

/// Columns of streamed rows are padded to the widest value so far, up to this width.
const WIDTH_MAX: usize = 40;

/// How many statements the shell remembers.
const REMEMBERED_MAX: usize = 1000;

/// How long the prompt waits for the names to complete.
const NAMES_WITHIN: Duration = Duration::from_secs(5);

/// The shell's help text.
const HELP: &str = "Statements end with a semicolon, for example: SHOW TOPICS; SHOW STREAMS; SHOW FUNCTIONS;
Tab completes words. Ctrl-C drops an unfinished statement and ends a query; exit or Ctrl-D ends the shell.";

/// Arguments of `klamm sql`.
#[derive(Debug, clap::Args)]
pub struct Sql {
    /// The address of the SQL server.
    #[arg(
        long,
        value_name = "URL",
        env = "KLAMM_SQL",
        default_value = "http://127.0.0.1:8088"
    )]
    server: String,

    /// NAME:PASSWORD, if the server requires a login.
    #[arg(long, value_name = "USER", env = "KLAMM_HTTP_USER", hide_env_values = true)]
    user: Option<String>,

    #[command(flatten)]
    shown: Shown,

    /// Statements to run. Without them, a terminal gets a shell, and other standard input is read to its end.
    #[arg(value_name = "STATEMENTS")]
    statements: Option<String>,
}

/// Runs `klamm sql`.
///
/// # Errors
/// The first statement that fails. In a shell, errors are only printed.
pub async fn run(arguments: Sql) -> Result<(), Failure> {
    let place = arguments.server.trim_end_matches('/').strip_prefix("http://");
    let place = place.ok_or_else(|| {
        Failure::Said("--server: http://HOST:PORT is expected; this command has no TLS".to_owned())
    })?;
    let mut session = Session {
        place: place.to_owned(),
        login: arguments
            .user
            .map(|user| format!("Basic {}", BASE64.encode(user))),
        format: arguments.shown.format,
        settings: Map::new(),
        variables: Map::new(),
    };
    let mut text = arguments.statements.unwrap_or_default();
    if text.is_empty() {
        if io::stdin().is_terminal() {
            return session.talk().await;
        }
        io::stdin().read_to_string(&mut text)?;
    }
    let (statements, rest) = klamm_sql::split(&text);
    let last = (!rest.is_empty()).then(|| format!("{rest};"));
    for statement in statements.into_iter().chain(last.as_deref()) {
        session.run(statement).await?;
    }
    Ok(())
}

struct Session {
    /// `HOST:PORT` of the server.
    place: String,
    login: Option<String>,
    format: Format,
    settings: Map<String, Value>,
    variables: Map<String, Value>,
}

/// Parses `'name' = 'value'`, without the quotes.
fn assigned(text: &str) -> Option<(String, Value)> {
    let bare = |text: &str| text.trim().trim_matches(['\'', '`', '"']).to_owned();
    let (name, value) = text.split_once('=')?;
    Some((bare(name), bare(value).into()))
}

/// The file with the statements of earlier shells.
fn remembered() -> Option<PathBuf> {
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
    async fn talk(&mut self) -> Result<(), Failure> {
        let said = |error: ReadlineError| Failure::Said(format!("the terminal cannot be used: {error}"));
        let config = Config::builder().max_history_size(REMEMBERED_MAX).map_err(said)?;
        let config = config.completion_type(CompletionType::List).build();
        let mut editor: Editor<Words, DefaultHistory> = Editor::with_config(config).map_err(said)?;
        editor.set_helper(Some(self.words().await));
        let remembered = remembered();
        if let Some(path) = &remembered {
            // There is none yet.
            let _ = editor.load_history(path);
        }
        println!(
            "SQL at {}. Statements end with a semicolon; help explains more, exit ends the shell.",
            self.place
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
                Err(error) => return Err(said(error)),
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
                let _ = editor.add_history_entry(statement);
                if let Some(path) = &remembered {
                    // Without a file, the shell only remembers its own statements.
                    let _ = editor.append_history(path);
                }
                if let Err(failure) = self.run(statement).await {
                    eprintln!("{}", failure.in_words());
                    break;
                }
                let upper = statement.to_ascii_uppercase();
                if ["CREATE", "ALTER", "DROP", "SHOW"]
                    .iter()
                    .any(|word| upper.starts_with(word))
                {
                    editor.set_helper(Some(self.words().await));
                }
            }
            text = if rest.is_empty() {
                String::new()
            } else {
                format!("{rest}\n")
            };
        }
    }

    /// The words to complete; only keywords if the server does not answer.
    async fn words(&self) -> Words {
        let answers = tokio::time::timeout(NAMES_WITHIN, self.ask("/ksql", LIST_NAMES)).await;
        let answers = answers.ok().and_then(Result::ok).unwrap_or_default();
        Words::new(&serde_json::from_slice(&answers).unwrap_or_default())
    }

    async fn run(&mut self, statement: &str) -> Result<(), Failure> {
        let bare = statement.trim_end_matches(';').trim();
        let (first, rest) = bare.split_once(char::is_whitespace).unwrap_or((bare, ""));
        let unquoted = rest.trim().trim_matches(['\'', '"']);
        match first.to_ascii_uppercase().as_str() {
            "" => {}
            "SET" => self.settings.extend(assigned(rest)),
            "DEFINE" => self.variables.extend(assigned(rest)),
            "UNSET" => drop(self.settings.remove(unquoted)),
            "UNDEFINE" => drop(self.variables.remove(unquoted)),
            "SELECT" => self.select(statement).await?,
            "PRINT" => self.print(statement).await?,
            _ => {
                let answers = self.ask("/ksql", statement).await?;
                let answers: Value = serde_json::from_slice(&answers).unwrap_or_default();
                if self.format == Format::Json {
                    println!("{answers:#}");
                } else {
                    answers.as_array().into_iter().flatten().try_for_each(show)?;
                }
            }
        }
        Ok(())
    }

    /// Prints rows as they arrive, until the query ends or Ctrl-C is pressed.
    async fn select(&self, statement: &str) -> Result<(), Failure> {
        let mut body = self.send("/query-stream", statement).await?.into_body();
        let (mut received, mut widths) = (Vec::new(), Vec::new());
        while let Some(data) = arrived(&mut body).await? {
            received.extend(data);
            while let Some(end) = received.iter().position(|&byte| byte == b'\n') {
                let line: Vec<u8> = received.drain(..=end).collect();
                let line: Value = serde_json::from_slice(&line).unwrap_or_default();
                if let Some(message) = line["message"].as_str() {
                    return Err(Failure::Said(message.to_owned()));
                }
                if self.format == Format::Json {
                    println!("{line}");
                } else {
                    let row = line["columnNames"].as_array().or(line.as_array());
                    println!("{}", aligned(row.into_iter().flatten(), &mut widths));
                }
                io::stdout().flush()?;
            }
        }
        Ok(())
    }

    /// Prints records as they arrive, until Ctrl-C is pressed.
    async fn print(&self, statement: &str) -> Result<(), Failure> {
        let mut body = self.send("/query", statement).await?.into_body();
        while let Some(data) = arrived(&mut body).await? {
            io::stdout().write_all(&data)?;
            io::stdout().flush()?;
        }
        Ok(())
    }

    async fn ask(&self, path: &str, statement: &str) -> Result<Bytes, Failure> {
        let answer = self.send(path, statement).await?.into_body().collect().await;
        let answer = answer.map_err(|error| Failure::Said(format!("the answer breaks off: {error}")))?;
        Ok(answer.to_bytes())
    }

    /// Sends a statement; returns the answer unless it is an error.
    async fn send(&self, path: &str, statement: &str) -> Result<Response<Incoming>, Failure> {
        let away = |error: &dyn std::fmt::Display| {
            Failure::Said(format!(
                "no SQL at {}: {error}\nstart a broker with `klamm`, or say where it is: --server http://HOST:PORT",
                self.place
            ))
        };
        let stream = TcpStream::connect(&self.place)
            .await
            .map_err(|error| away(&error))?;
        let (mut sender, connection) = handshake(TokioIo::new(stream))
            .await
            .map_err(|error| away(&error))?;
        tokio::spawn(connection);
        let body = json!({
            "ksql": statement, "streamsProperties": self.settings, "sessionVariables": self.variables,
        });
        let mut request = Request::post(path)
            .header(header::HOST, &self.place)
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
        let answer = sender.send_request(request).await.map_err(|error| away(&error))?;
        if answer.status().is_success() {
            return Ok(answer);
        }
        let status = answer.status();
        if status == hyper::StatusCode::UNAUTHORIZED {
            return Err(Failure::Said(format!(
                "SQL at {}: {}",
                self.place,
                Failure::HTTP_LOGIN
            )));
        }
        let said = answer.into_body().collect().await.map_err(|error| away(&error))?;
        let said: Value = serde_json::from_slice(&said.to_bytes()).unwrap_or_default();
        let message = said["message"].as_str();
        Err(Failure::Said(message.map_or_else(
            || format!("the server answers {status}"),
            |message| pointing(message, statement),
        )))
    }
}

/// The next part of an answer; `None` at its end, or when Ctrl-C is pressed.
async fn arrived(body: &mut Incoming) -> Result<Option<Bytes>, Failure> {
    let frame = tokio::select! {
        frame = body.frame() => frame,
        _ = tokio::signal::ctrl_c() => None,
    };
    let frame = frame.transpose();
    let frame = frame.map_err(|error| Failure::Said(format!("the answer breaks off: {error}")))?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

/// Formats a streamed row: columns are as wide as the widest value so far.
fn aligned<'a>(row: impl Iterator<Item = &'a Value>, widths: &mut Vec<usize>) -> String {
    let mut line = String::new();
    for (at, value) in row.enumerate() {
        let value = in_words(value);
        if widths.len() == at {
            widths.push(0);
        }
        widths[at] = widths[at].max(value.chars().count()).min(WIDTH_MAX);
        line.push_str(&format!("{value:<width$}  ", width = widths[at]));
    }
    line.trim_end().to_owned()
}

/// Prints an answer: a message, or a table.
fn show(answer: &Value) -> io::Result<()> {
    if let Some(message) = answer["commandStatus"]["message"].as_str() {
        println!("{message}");
        return Ok(());
    }
    if let Some(query) = answer.get("queryDescription") {
        return show_query(query);
    }
    if let Some(queries) = answer["queryDescriptions"].as_array() {
        return queries.iter().try_for_each(show_query);
    }
    if let Some(sources) = answer["sourceDescriptions"].as_array() {
        return sources.iter().try_for_each(|source| {
            println!("\n{}", in_words(&source["name"]));
            show_list(&source["fields"], &["name", "schema", "type"])
        });
    }
    let described = &answer["sourceDescription"];
    let lists = described.as_object().or(answer.as_object()).into_iter().flatten();
    let mut lists = lists.filter_map(|(_, value)| value.as_array());
    let Some(list) = lists.find(|list| list.iter().any(Value::is_object)) else {
        println!("none");
        return Ok(());
    };
    let first = list.iter().find_map(Value::as_object).into_iter().flatten();
    let names: Vec<_> = first.map(|(name, _)| name.as_str()).collect();
    show_list(&json!(list), &names)
}

/// Prints some members of each object in a list.
fn show_list(list: &Value, names: &[&str]) -> io::Result<()> {
    // Composite values are shown by their type.
    let cell = |value: &Value| match value["type"].as_str() {
        Some(kind) => json!(kind),
        None => value.clone(),
    };
    let rows = list.as_array().into_iter().flatten();
    let rows = rows.map(|row| names.iter().map(|name| cell(&row[name])).collect());
    Table::of(names.iter().map(ToString::to_string).collect(), rows.collect()).show(Format::Table)
}

/// Prints the answer to EXPLAIN.
fn show_query(query: &Value) -> io::Result<()> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    println!("{}", query["executionPlan"].as_str().unwrap_or_default());
    show_list(&query["fields"], &["name", "schema", "type"])?;
    let records = &query.get("sample").unwrap_or(query)["records"];
    if let Some(sample) = query.get("sample") {
        println!();
        let names = list(&sample["columnNames"]).iter().map(in_words).collect();
        Table::of(names, list(&sample["rows"]).iter().map(list).collect()).show(Format::Table)?;
        println!(
            "\n{} records read, {} rows; nothing was written",
            records["read"], records["written"]
        );
    } else if let Some(state) = query["state"].as_str() {
        println!("\n{} on this node: {state}", in_words(&query["id"]));
        show_list(
            &query["tasks"],
            &["task", "state", "lag", "memoryBytes", "diskBytes"],
        )?;
        println!(
            "\n{} records read ({}/s), {} written ({}/s), {} restored",
            records["read"],
            records["readPerSecond"],
            records["written"],
            records["writtenPerSecond"],
            records["restored"]
        );
    }
    if records["lastFault"].is_string() {
        println!(
            "faults: {}; the last in {}",
            records["faults"],
            in_words(&records["lastFault"])
        );
    }
    for error in list(&query["queryErrors"]) {
        println!("error: {}", in_words(&error["errorMessage"]));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_are_taken_out_of_their_quotes() {
        let pair = |name: &str, value: &str| Some((name.to_owned(), json!(value)));
        assert_eq!(
            assigned("'auto.offset.reset' = 'earliest'"),
            pair("auto.offset.reset", "earliest")
        );
        assert_eq!(assigned("topic='a=b'"), pair("topic", "a=b"));
        assert_eq!(assigned("nothing"), None);
    }
}
