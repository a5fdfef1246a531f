//! A connector's program as a child process: one line of JSON to it, one line back.

use std::collections::VecDeque;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// The worker's variable with the directory of programs. The REST interface can run no others.
const DIRECTORY: &str = "CONNECT_PROGRAM_PATH";

/// The variables that a program inherits. Others may hold the worker's secrets.
const INHERITED: [&str; 5] = ["PATH", "HOME", "LANG", "TZ", "TMPDIR"];

const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// Bounds on standard error: the length of a line, the lines in the log, and the lines in a status.
const LINE_BYTES_MAX: u64 = 1000;
const LINES_PER_SECOND_MAX: usize = 100;
const LAST_LINES: usize = 10;

/// The file of a program.
pub(crate) fn find(name: &str) -> Result<PathBuf, ConnectError> {
    let Some(directory) = std::env::var_os(DIRECTORY).filter(|directory| !directory.is_empty()) else {
        return Err(ConnectError::Config(format!(
            "this worker runs no programs: its variable {DIRECTORY} is not set"
        )));
    };
    let file = Path::new(&directory).join(name);
    if name.contains('/') || !file.is_file() {
        return Err(ConnectError::Config(format!(
            "there is no program {name} in {}",
            directory.display()
        )));
    }
    Ok(file)
}

#[derive(Deserialize)]
struct Outcome {
    error: Option<Fault>,
}

#[derive(Deserialize)]
struct Fault {
    kind: String,
    message: String,
}

/// The time limit for a response, and the setting that gives it.
#[derive(Clone, Copy)]
pub(crate) struct ResponseTimeout {
    pub time_limit: Duration,
    pub setting: &'static str,
}

/// A running program. Dropping it kills the program and its children.
pub(crate) struct Process {
    name: String,
    pub limit: ResponseTimeout,
    /// `None` once it was killed.
    child: Option<(Child, SemaphorePermit<'static>)>,
    requests: Sender,
    responses: BufReader<Receiver>,
    /// Logs standard error, and returns its last lines.
    logger: JoinSet<String>,
}

impl Process {
    /// Starts a program, which holds a permit of `free` until it is killed.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`] if there is no permit; [`ConnectError::Config`] if the system refuses the program.
    pub(crate) fn start(
        name: &str,
        command: Command,
        limit: ResponseTimeout,
        free: &'static Semaphore,
    ) -> Result<Process, ConnectError> {
        let permit = free.try_acquire().map_err(|_| {
            ConnectError::Unavailable(format!(
                "the program {name} has to wait: this worker runs as many programs as it may"
            ))
        })?;
        Process::spawn(name, command, limit, permit)
            .map_err(|error| ConnectError::Config(format!("the program {name} cannot be started: {error}")))
    }

    fn spawn(
        name: &str,
        mut command: Command,
        limit: ResponseTimeout,
        permit: SemaphorePermit<'static>,
    ) -> std::io::Result<Process> {
        let ((input, requests), (responses, output), (log, errors)) =
            (std::io::pipe()?, std::io::pipe()?, std::io::pipe()?);
        let inherited = INHERITED
            .iter()
            .filter_map(|name| Some((name, std::env::var_os(name)?)));
        command.env_clear().envs(inherited).process_group(0);
        let mut logger = JoinSet::new();
        logger.spawn(log_lines(name.to_owned(), Receiver::from_owned_fd(log.into())?));
        Ok(Process {
            name: name.to_owned(),
            limit,
            requests: Sender::from_owned_fd(requests.into())?,
            responses: BufReader::new(Receiver::from_owned_fd(responses.into())?),
            logger,
            child: Some((
                command.stdin(input).stdout(output).stderr(errors).spawn()?,
                permit,
            )),
        })
    }

    /// False once the program has ended or missed its time.
    pub(crate) fn is_usable(&self) -> bool {
        self.child.is_some()
    }

    /// Sends a request, and waits for the response.
    ///
    /// # Errors
    /// The program's own; [`ConnectError::Unavailable`] if it ends or is silent; [`ConnectError::Refused`] for an
    /// invalid response.
    pub(crate) async fn request<A: DeserializeOwned>(
        &mut self,
        request: &impl Serialize,
    ) -> Result<A, ConnectError> {
        let mut request =
            serde_json::to_vec(request).map_err(|error| ConnectError::Record(error.to_string()))?;
        request.push(b'\n');
        let mut line = Vec::new();
        let exchange = async {
            self.requests.write_all(&request).await?;
            (&mut self.responses)
                .take(RESPONSE_BYTES_MAX)
                .read_until(b'\n', &mut line)
                .await
        };
        let ResponseTimeout { time_limit, setting } = self.limit;
        let problem = match timeout(time_limit, exchange).await {
            Ok(_) if line.ends_with(b"\n") => return parse_response(&self.name, &line),
            Ok(_) if line.len() as u64 == RESPONSE_BYTES_MAX => {
                let name = &self.name;
                return Err(ConnectError::Refused(format!(
                    "the program {name} answers with more than {RESPONSE_BYTES_MAX} bytes"
                )));
            }
            Ok(_) => "has ended".to_owned(),
            Err(_) => format!("gives no answer within {time_limit:?} ({setting})"),
        };
        self.kill();
        let last_lines = match timeout(Duration::from_secs(1), self.logger.join_next()).await {
            Ok(Some(Ok(lines))) => lines,
            _ => String::new(),
        };
        Err(ConnectError::Unavailable(format!(
            "the program {} {problem}{last_lines}",
            self.name
        )))
    }

    fn kill(&mut self) {
        let Some((mut child, _permit)) = self.child.take() else {
            return;
        };
        // The id cannot belong to another process before `wait`. Errors mean that the program has ended.
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        let _ = child.kill();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || child.wait());
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn parse_response<A: DeserializeOwned>(name: &str, line: &[u8]) -> Result<A, ConnectError> {
    let invalid = |error: serde_json::Error| {
        let (error, line) = (error.to_string(), String::from_utf8_lossy(line.trim_ascii_end()));
        ConnectError::Refused(format!(
            "the program {name} gives an invalid answer ({error:.300}): {line:.200}"
        ))
    };
    let Some(Fault { kind, message }) = serde_json::from_slice::<Outcome>(line).map_err(invalid)?.error
    else {
        return serde_json::from_slice(line).map_err(invalid);
    };
    let message = format!(
        "the program {name} says: {}",
        klamm_connect_runtime::long_text::shortened(&message)
    );
    Err(match kind.as_str() {
        "config" => ConnectError::Config(message),
        "unavailable" => ConnectError::Unavailable(message),
        "record" => ConnectError::Record(message),
        _ => ConnectError::Refused(message),
    })
}

async fn log_lines(program: String, errors: Receiver) -> String {
    let mut errors = BufReader::new(errors);
    let (mut line, mut last) = (Vec::new(), VecDeque::new());
    let (mut since, mut count) = (Instant::now(), 0);
    while let Ok(1..) = (&mut errors)
        .take(LINE_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .await
    {
        let text = String::from_utf8_lossy(line.trim_ascii_end());
        if since.elapsed() >= Duration::from_secs(1) {
            (since, count) = (Instant::now(), 0);
        }
        count += 1;
        if count <= LINES_PER_SECOND_MAX {
            tracing::info!(program, "{text}");
        }
        if last.len() == LAST_LINES {
            last.pop_front();
        }
        last.push_back(format!("\n{text}"));
        line.clear();
    }
    last.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, within_ms: u64, free: &'static Semaphore) -> Result<Process, ConnectError> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        let limit = ResponseTimeout {
            time_limit: Duration::from_millis(within_ms),
            setting: "s",
        };
        Process::start("p", command, limit, free)
    }

    #[tokio::test]
    async fn a_program_waits_while_too_many_run() {
        static PROCESS_PERMITS: Semaphore = Semaphore::const_new(1);
        let mut silent = shell("read a; read b", 10, &PROCESS_PERMITS).unwrap();
        assert!(shell("read a", 10, &PROCESS_PERMITS).is_err_and(|error| error.is_passing()));
        silent.request::<serde_json::Value>(&1).await.unwrap_err();
        drop(shell("read a", 10, &PROCESS_PERMITS).unwrap());
        assert_eq!(PROCESS_PERMITS.available_permits(), 1);
    }

    #[tokio::test]
    async fn a_program_that_misbehaves_gets_an_error_that_says_how() {
        static PROCESS_PERMITS: Semaphore = Semaphore::const_new(1);
        for (script, within_ms, words, passes) in [
            ("exit 3", 60_000, "has ended", true),
            ("read a; read b", 10, "no answer within 10ms", true),
            ("read a; echo hello", 60_000, "): hello", false),
            ("cat /dev/zero", 60_000, "more than 16777216 bytes", false),
            (
                r#"read a; echo '{"error": {"kind": "unavailable", "message": "away"}}'"#,
                60_000,
                "says: away",
                true,
            ),
        ] {
            let mut process = shell(script, within_ms, &PROCESS_PERMITS).unwrap();
            let error = process.request::<serde_json::Value>(&1).await.unwrap_err();
            assert!(
                error.to_string().contains(words) && error.is_passing() == passes,
                "{script}: {error}"
            );
        }
    }
}
