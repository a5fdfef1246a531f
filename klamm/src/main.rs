//! The binary: parses the command line, and runs a command.
//!
//! `settings` reads the file, environment and command line, and `written` combines them. `broker` runs the
//! broker, `admin` serves its metrics and health, `parts` starts the platform parts, `doctor` finds problems,
//! `handover` takes over Kafka's data directory, `memory` returns unused memory, `operator` runs clusters on
//! Kubernetes, `print` shows settings, `cli` has the commands for running clusters, and `mistyped` suggests
//! corrections for invalid command lines. `klamm_broker::config` defines the settings.

mod admin;
mod audit;
mod balance;
mod broker;
mod cli;
mod doctor;
mod handover;
mod logging;
mod memory;
mod mistyped;
#[cfg(feature = "operator")]
mod operator;
mod parts;
mod print;
mod settings;
mod signals;
mod traces;
mod written;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use self::broker::Run;

/// A Kafka-compatible broker in one binary.
///
/// Without arguments it listens on port 9092, keeps its data in ./klamm-data and creates topics when clients
/// ask for them. Settings have Kafka's names; later ones win: FILE, KAFKA_* environment variables (as in Kafka's
/// container image: KAFKA_LOG_DIRS is log.dirs), --override.
#[derive(Debug, Parser)]
#[command(name = "klamm", version, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,

    #[command(flatten)]
    run: Run,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create, list, describe, alter and delete topics.
    Topic(cli::topic::Topic),
    /// Write lines of standard input to a topic.
    Produce(cli::produce::Produce),
    /// Read topics to standard output.
    Consume(cli::consume::Consume),
    /// List and describe consumer groups, reset their offsets, and delete them.
    Group(cli::group::Group),
    /// Show and change configurations of topics, brokers and groups while they run.
    Config(cli::config::Config),
    /// Show brokers and their directories.
    Cluster(cli::cluster::Cluster),
    /// Show the activity of brokers, groups, topics and clients, regularly updated, with problems first.
    Top(cli::top::Top),
    /// Measure how many records a cluster takes, and how long they need.
    Bench(cli::bench::Bench),
    /// Find problems of the broker on this machine, and what to do about them.
    Doctor(doctor::Doctor),
    /// Take over the data directory of a stopped Kafka, without a copy.
    TakeOver(handover::Handover),
    /// Give a data directory back to Kafka.
    GiveBack(handover::Handover),
    /// Follow the topics of a running cluster, with the same offsets, until a switch.
    Mirror(cli::mirror::Mirror),
    /// Show the supported API versions of this binary, or of a running broker.
    ApiVersions(cli::api_versions::ApiVersions),
    /// List, show, register, check and delete schemas.
    #[cfg(feature = "registry")]
    Schema(cli::schema::Schema),
    /// Show, set and remove quotas.
    Quota(cli::quota::Quota),
    /// Show SCRAM users, and set their passwords.
    User(cli::user::User),
    /// Show and change access rules.
    Acl(cli::acl::Acl),
    /// Make certificates for trying TLS out.
    Tls(cli::tls::Tls),
    /// Run the schema registry alone, beside any Kafka.
    #[cfg(feature = "registry")]
    Registry(parts::Alone),
    /// Run SQL statements, in a shell or from a pipe.
    #[cfg(feature = "sql")]
    Sql(cli::sql::Sql),
    /// Run streaming SQL alone, beside any Kafka.
    #[cfg(feature = "sql")]
    SqlServer(parts::WithState),
    /// Run a worker of Connect alone, beside any Kafka.
    #[cfg(feature = "connect")]
    Connect(parts::Alone),
    /// Run clusters on Kubernetes as custom resources declare them.
    #[cfg(feature = "operator")]
    Operator(operator::Operator),
    /// Print a script that completes command lines in a shell.
    Completions {
        /// Name of the shell.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Show this binary's version.
    Version,
    /// Show the settings with their descriptions.
    Settings {
        /// Only settings whose name contains this.
        #[arg(value_name = "PART")]
        part: Option<String>,
        /// Settings of topics, instead of the broker's.
        #[arg(long)]
        topic: bool,
    },
}

fn main() -> ExitCode {
    memory::keep_out_of_core_dumps();
    let cli = Cli::try_parse().unwrap_or_else(|error| mistyped::refuse(&error));
    let result = match cli.command {
        Some(Command::Topic(arguments)) => cli::run(cli::topic::run(arguments)),
        Some(Command::Produce(arguments)) => cli::run(cli::produce::run(arguments)),
        Some(Command::Consume(arguments)) => cli::run(cli::consume::run(arguments)),
        Some(Command::Group(arguments)) => cli::run(cli::group::run(arguments)),
        Some(Command::Config(arguments)) => cli::run(cli::config::run(arguments)),
        Some(Command::Cluster(arguments)) => cli::run(cli::cluster::run(arguments)),
        Some(Command::Top(arguments)) => cli::run(cli::top::run(arguments)),
        Some(Command::Bench(arguments)) => cli::run(cli::bench::run(arguments)),
        Some(Command::Doctor(arguments)) => cli::run(doctor::run(arguments)),
        Some(Command::TakeOver(arguments)) => handover::take_over(&arguments),
        Some(Command::GiveBack(arguments)) => handover::give_back(&arguments),
        Some(Command::Mirror(arguments)) => cli::run(cli::mirror::run(arguments)),
        Some(Command::ApiVersions(arguments)) => cli::run(cli::api_versions::run(arguments)),
        Some(Command::Quota(arguments)) => cli::run(cli::quota::run(arguments)),
        Some(Command::User(arguments)) => cli::run(cli::user::run(arguments)),
        Some(Command::Acl(arguments)) => cli::run(cli::acl::run(arguments)),
        Some(Command::Tls(arguments)) => cli::run(cli::tls::run(arguments)),
        #[cfg(feature = "registry")]
        Some(Command::Schema(arguments)) => cli::run(cli::schema::run(arguments)),
        #[cfg(feature = "registry")]
        Some(Command::Registry(arguments)) => cli::run(parts::run_alone(&parts::REGISTRY, arguments)),
        #[cfg(feature = "sql")]
        Some(Command::Sql(arguments)) => cli::run(cli::sql::run(arguments)),
        #[cfg(feature = "sql")]
        Some(Command::SqlServer(arguments)) => cli::run(parts::run_alone(&parts::SQL, arguments.into())),
        #[cfg(feature = "connect")]
        Some(Command::Connect(arguments)) => cli::run(parts::run_alone(&parts::CONNECT, arguments)),
        #[cfg(feature = "operator")]
        Some(Command::Operator(arguments)) => cli::run(operator::run(arguments)),
        Some(Command::Completions { shell }) => print::completions(shell, &mut Cli::command()),
        Some(Command::Version) => {
            println!("klamm {}", env!("CARGO_PKG_VERSION"));
            Ok(())
        }
        Some(Command::Settings { part, topic }) => print::settings(part.as_deref().unwrap_or(""), topic),
        None => match cli.run.written.file.as_deref().and_then(mistyped::missing_file) {
            Some(problem) => Err(problem),
            None => broker::run(&cli.run),
        },
    };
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
