//! Suggests the intended command line for an invalid one.

use std::ffi::OsString;
use std::path::Path;

use clap::{Command, CommandFactory};
use klamm_broker::config::table;

use crate::{Cli, parts};

/// Commands that start other servers. `klamm` without a command is the broker.
const STARTS: &[&str] = &["start", "serve", "server", "run", "broker"];

/// Ends the process with the message for a command line that clap refuses.
pub(crate) fn refuse(error: &clap::Error) -> ! {
    let arguments = arguments(std::env::args_os());
    if !error.use_stderr() {
        error.exit()
    }
    if let Some(response) = other_broker(&arguments) {
        eprintln!("klamm: {response}");
        std::process::exit(2);
    }
    // `klamm topics --list` is parsed as a settings file `topics` with an unknown option.
    if let Some(command) = arguments.first().and_then(|first| command_like(first)) {
        let _ = error.print();
        eprintln!("\ndid you mean the command `klamm {command}`?");
        std::process::exit(2);
    }
    error.exit()
}

/// The message for a command that this binary was built without, also after `help`. A file with such a name has settings.
pub(crate) fn missing_part() -> Option<String> {
    let arguments = arguments(std::env::args_os());
    let command = arguments.iter().find(|word| *word != "help")?;
    parts::missing_command(command).filter(|_| !Path::new(command).is_file())
}

/// The message for a settings file that does not exist and has the name of a command rather than of a file.
pub(crate) fn missing_file(file: &Path) -> Option<String> {
    let word = file.to_str().filter(|word| !word.contains(['.', '/']))?;
    if file.exists() {
        return None;
    }
    if let Some(response) = other_broker(&arguments(std::env::args_os())) {
        return Some(response);
    }
    let advice = match command_like(word) {
        Some(command) => format!("did you mean the command `klamm {command}`?"),
        None => "`klamm --help` lists the commands; `klamm` alone starts the broker".to_owned(),
    };
    Some(format!("there is no command or file {word}\n{advice}"))
}

fn arguments(all: impl Iterator<Item = OsString>) -> Vec<String> {
    all.skip(1)
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect()
}

/// The message for arguments in the style of other servers, such as `start --port 9093`.
fn other_broker(arguments: &[String]) -> Option<String> {
    let meant = translated(arguments);
    // The options of --cluster already choose ports and directories.
    let is_one_of_several = meant.iter().any(|word| word.starts_with("--cluster"));
    let is_valid = || {
        let words = std::iter::once("klamm").chain(meant.iter().map(String::as_str));
        Cli::command().try_get_matches_from(words).is_ok()
    };
    (meant != arguments && !is_one_of_several && is_valid()).then(|| {
        let (typed, meant) = (as_typed(arguments), as_typed(&meant));
        format!("there is no `{typed}`: to start the broker like that, type `{meant}`")
    })
}

/// Replaces the options of other servers with Klamm's equivalents.
fn translated(arguments: &[String]) -> Vec<String> {
    let mut rest = arguments.iter().map(String::as_str).peekable();
    let mut words = Vec::new();
    rest.next_if(|first| STARTS.contains(first));
    while let Some(argument) = rest.next() {
        let (option, value) = match argument.split_once('=') {
            Some((option, value)) => (option, Some(value)),
            None => (argument, None),
        };
        let setting = match option {
            "-c" | "--config" | "--config-file" => None,
            "-p" | "--port" => Some("listeners=PLAINTEXT://:".to_owned()),
            "-d" | "--data" | "--data-dir" | "--dir" => Some("log.dirs=".to_owned()),
            other => {
                let name = other.strip_prefix("--").map(|name| name.replace('-', "."));
                let Some(name) = name.filter(|name| table::broker_setting(name).is_some()) else {
                    words.push(argument.to_owned());
                    continue;
                };
                Some(format!("{name}="))
            }
        };
        let value = value.or_else(|| rest.next());
        match setting {
            None => words.push(value.unwrap_or("FILE").to_owned()),
            Some(setting) => {
                let value = value.unwrap_or("VALUE");
                words.extend(["--override".to_owned(), format!("{setting}{value}")]);
            }
        }
    }
    words
}

/// Formats the arguments as a command line for a shell.
fn as_typed(arguments: &[String]) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_=:/.,+@%".contains(&byte);
    let mut line = "klamm".to_owned();
    for argument in arguments {
        line.push(' ');
        if !argument.is_empty() && argument.bytes().all(is_plain) {
            line.push_str(argument);
        } else {
            line.push_str(&format!("'{}'", argument.replace('\'', r"'\''")));
        }
    }
    line
}

/// The command whose name is closest to `word`, unless `word` is a command or resembles none.
fn command_like(word: &str) -> Option<String> {
    /// Below this Jaro similarity, clap makes no suggestion either.
    const SIMILARITY_MIN: f64 = 0.7;
    // These characters occur in file names, but in no command.
    if word.contains(['.', '/']) {
        return None;
    }
    let commands = Cli::command();
    let names = commands.get_subcommands().map(Command::get_name);
    let alike = names.map(|name| (strsim::jaro(word, name), name));
    let (likeness, name) = alike.max_by(|left, right| left.0.total_cmp(&right.0))?;
    (likeness >= SIMILARITY_MIN && name != word).then(|| name.to_owned())
}
