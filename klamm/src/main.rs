//! The binary: parses the command line, and runs a command.
//!
//! `node` runs the broker with its `settings` and its `bucket`, `admin` serves its health and metrics, and `parts` starts the
//! platform's parts. `process` has the log and the limits of the process. `commands` has the commands that work on a node's
//! files, and `klamm_cli` those for a running cluster.

mod admin;
mod bucket;
mod commands;
mod node;
mod parts;
mod primary_hold;
mod process;
mod settings;
mod version;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use klamm_broker::codec::SERVED;
use klamm_cli::ServedApi;

use self::commands::{dev, doctor, handover, help, print, restore, suggestions};
use self::process::memory;
use self::version::VERSION_AND_BUILD;
use crate::commands::recover::Recover;
use crate::node::BrokerArgs;

/// A Kafka-compatible broker in one binary.
#[derive(Debug, Parser)]
#[command(name = "klamm", version = VERSION_AND_BUILD, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,

    #[command(flatten)]
    run: BrokerArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a temporary development cluster with all services, on free ports.
    Dev(dev::Dev),
    #[command(flatten)]
    Tool(klamm_cli::Command),
    /// Run a standby cluster for disaster recovery: replicate, fail over and fail back.
    Standby(klamm_cli::StandbyArgs),
    /// List, read and restore the records that a broker has moved to klamm-lost.
    Lost(klamm_cli::LostArgs),
    /// Diagnose the broker on this machine, and suggest fixes.
    Doctor(doctor::Doctor),
    /// Migrate a stopped Kafka broker's data directory to Klamm, in place.
    TakeOver(handover::Handover),
    /// Migrate a data directory back to Kafka, in place.
    GiveBack(handover::Handover),
    /// Restore a node or a single topic from a backup.
    Restore(restore::Restore),
    /// Run a standalone schema registry for any Kafka cluster.
    #[cfg(feature = "registry")]
    Registry(parts::StandaloneArgs),
    /// Run a standalone streaming SQL server for any Kafka cluster.
    #[cfg(feature = "sql")]
    SqlServer(parts::StatefulArgs),
    /// Run a separate Connect worker for any Kafka cluster.
    #[cfg(feature = "connect")]
    Connect(parts::StandaloneArgs),
    /// Run a standalone REST proxy for any Kafka cluster.
    #[cfg(feature = "proxy")]
    Proxy(parts::standalone_proxy::ProxyArgs),
    /// Run the Kubernetes operator.
    #[cfg(feature = "operator")]
    Operator(commands::operator::Operator),
    /// Generate a shell completion script.
    Completions {
        /// Name of the shell.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Generate a man page for each command.
    ManPages {
        /// The output directory, such as /usr/local/share/man/man1.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Show this binary's version.
    Version,
    /// Show the settings with their descriptions.
    Settings {
        /// Only settings whose name contains this.
        #[arg(value_name = "PART")]
        part: Option<String>,
        /// Show topic settings instead of broker settings.
        #[arg(long)]
        topic: bool,
    },
}

fn main() -> ExitCode {
    memory::keep_out_of_core_dumps();
    if let Some(result) = klamm_cli::run_script(std::env::args_os()) {
        return exit_code(result);
    }
    if let Some(problem) = suggestions::missing_part() {
        return exit_code(Err(problem));
    }
    let matches = match parse() {
        Ok(matches) => matches,
        Err(failure) => return exit_code(Err(failure.in_words())),
    };
    if let Some(recover) = Recover::of(&matches) {
        return exit_code(recover.run());
    }
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| suggestions::refuse(&error));
    let result = match cli.command {
        Some(Command::Dev(arguments)) => klamm_cli::run(dev::run(arguments)),
        Some(Command::Tool(command)) => command.run(&served_apis()),
        Some(Command::Standby(arguments)) => arguments.run(),
        Some(Command::Lost(arguments)) => arguments.run(),
        Some(Command::Doctor(arguments)) => klamm_cli::run(doctor::run(arguments)),
        Some(Command::TakeOver(arguments)) => handover::take_over(&arguments),
        Some(Command::GiveBack(arguments)) => handover::give_back(&arguments),
        Some(Command::Restore(arguments)) => restore::run(arguments),
        #[cfg(feature = "registry")]
        Some(Command::Registry(arguments)) => {
            klamm_cli::run(parts::run_standalone(&parts::REGISTRY, arguments))
        }
        #[cfg(feature = "sql")]
        Some(Command::SqlServer(arguments)) => {
            klamm_cli::run(parts::run_standalone(&parts::SQL, arguments.into()))
        }
        #[cfg(feature = "connect")]
        Some(Command::Connect(arguments)) => {
            klamm_cli::run(parts::run_standalone(&parts::CONNECT, arguments))
        }
        #[cfg(feature = "proxy")]
        Some(Command::Proxy(arguments)) => klamm_cli::run(parts::standalone_proxy::run(arguments)),
        #[cfg(feature = "operator")]
        Some(Command::Operator(arguments)) => klamm_cli::run(commands::operator::run(arguments)),
        Some(Command::Completions { shell }) => print::completions(shell, &mut commands()),
        Some(Command::ManPages { directory }) => {
            print::man_pages(help::for_manual_page(commands()), &directory)
        }
        Some(Command::Version) => {
            println!("klamm {VERSION_AND_BUILD}");
            Ok(())
        }
        Some(Command::Settings { part, topic }) => print::settings(part.as_deref().unwrap_or(""), topic),
        None => match cli
            .run
            .settings
            .file
            .as_deref()
            .and_then(suggestions::missing_file)
        {
            Some(problem) => Err(problem),
            None => node::run(&cli.run),
        },
    };
    exit_code(result)
}

/// All commands with their arguments. Only client commands take a profile: a server must not switch clusters when the
/// user selects another profile.
fn commands() -> clap::Command {
    let klamm = help::with_grouped_commands(Cli::command());
    Recover::add_to(klamm).mut_subcommands(|command| {
        let name = command.get_name();
        match klamm_cli::Command::has_subcommand(name) || matches!(name, "standby" | "lost") {
            true => klamm_cli::with_profile(command),
            false => command,
        }
    })
}

/// Parses the command line, with the addresses of its profile.
fn parse() -> Result<clap::ArgMatches, klamm_cli::Failure> {
    let read = |all: &mut clap::Command| {
        let matches = all.try_get_matches_from_mut(std::env::args_os());
        matches.unwrap_or_else(|error| suggestions::refuse(&error))
    };
    let mut all = commands();
    let mut matches = read(&mut all);
    if let Some((name, arguments)) = matches.subcommand()
        && let Some(command) = all.find_subcommand(name)
    {
        let variables = klamm_cli::profile_variables(command, arguments)?;
        for (name, value) in &variables {
            // SAFETY: the process has no other thread yet.
            unsafe {
                match value {
                    Some(value) => std::env::set_var(name, value),
                    None => std::env::remove_var(name),
                }
            }
        }
        if !variables.is_empty() {
            matches = read(&mut commands());
        }
    }
    Ok(matches)
}

fn exit_code(result: Result<(), String>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            for line in problem.lines() {
                eprintln!("klamm: {line}");
            }
            ExitCode::FAILURE
        }
    }
}

fn served_apis() -> Vec<ServedApi> {
    let apis = SERVED.iter().map(|row| ServedApi {
        key: row.key,
        min: row.min,
        max: row.max,
    });
    apis.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn help_section(title: &str) -> String {
        let help = commands().render_long_help().to_string();
        let (_, rest) = help.split_once(&format!("\n{title}:\n")).unwrap();
        rest.split_once("\n\n").unwrap().0.to_owned()
    }

    /// A command that is in none of the groups in `help.rs` is missing from the list.
    #[test]
    fn the_help_lists_every_command_once_in_a_group() {
        let section = help_section("Commands");
        let entries = section
            .lines()
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let mut listed = Vec::from_iter(entries.filter(|name| !name.is_empty()));
        let klamm = commands();
        let mut all = Vec::from_iter(
            klamm
                .get_subcommands()
                .map(clap::Command::get_name)
                .chain(["help"]),
        );
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
        assert!(section.starts_with(" Topics and messages\n  topic "), "{section}");
    }

    #[test]
    fn each_example_in_the_help_is_a_valid_command_line() {
        let section = help_section("Examples");
        assert!(section.lines().count() > 1, "{section}");
        for line in section.lines() {
            let (typed, _) = line.split_once('#').unwrap();
            let words = typed.split_whitespace().skip_while(|word| *word != "klamm");
            if let Err(error) = commands().try_get_matches_from(words) {
                assert_eq!(error.kind(), clap::error::ErrorKind::DisplayHelp, "{line}");
            }
        }
    }
}
