//! The text of `klamm --help`: examples first, and then the commands by purpose. clap has no groups of commands, so this
//! module writes the template. It leaves the commands as they are, for completions and manual pages.

use std::collections::BTreeMap;
use std::fmt::Write;

use clap::Command;

/// Commands with one purpose. A binary that was built without a platform part lacks some of them.
struct CommandGroup {
    title: &'static str,
    commands: &'static [&'static str],
}

const GROUPS: &[CommandGroup] = &[
    CommandGroup {
        title: "Topics and messages",
        commands: &["topic", "produce", "consume", "group", "transaction", "schema"],
    },
    CommandGroup {
        title: "Pipelines",
        commands: &["connector", "sql", "table"],
    },
    CommandGroup {
        title: "Running a cluster",
        commands: &["dev", "cluster", "config", "top", "doctor", "bench"],
    },
    CommandGroup {
        title: "Security and quotas",
        commands: &["user", "acl", "quota", "tls"],
    },
    CommandGroup {
        title: "Backup and recovery",
        commands: &["storage", "restore", "standby", "lost"],
    },
    CommandGroup {
        title: "Moving from Kafka",
        commands: &["mirror", "take-over", "give-back"],
    },
    CommandGroup {
        title: "Servers without a broker",
        commands: &["registry", "connect", "sql-server", "proxy", "operator"],
    },
    CommandGroup {
        title: "This program",
        commands: &[
            "profile",
            "settings",
            "api-versions",
            "version",
            "completions",
            "man-pages",
        ],
    },
];

struct Example {
    line: &'static str,
    purpose: &'static str,
}

/// They need no platform part, so every build has them.
const EXAMPLES: &[Example] = &[
    Example {
        line: "klamm",
        purpose: "start a broker on port 9092",
    },
    Example {
        line: "klamm server.properties",
        purpose: "start a broker with Kafka's settings",
    },
    Example {
        line: "klamm topic create orders",
        purpose: "create a topic",
    },
    Example {
        line: "echo hello | klamm produce orders",
        purpose: "write a message",
    },
    Example {
        line: "klamm consume orders --from-beginning",
        purpose: "read all messages",
    },
    Example {
        line: "klamm topic list --bootstrap kafka:9092",
        purpose: "use another cluster",
    },
    Example {
        line: "klamm topic --help",
        purpose: "explain a command",
    },
];

const BROKER_TEXT: &str = "Without a command, klamm is the broker. It listens on port 9092, keeps its data in ./klamm-data and \
    creates topics when clients ask for them. Settings have Kafka's names; later ones win: FILE, KAFKA_* environment \
    variables (as in Kafka's container image: KAFKA_LOG_DIRS is log.dirs), --override.";

/// Gives `klamm` its help.
pub(crate) fn with_grouped_commands(klamm: Command) -> Command {
    let header = *klamm.get_styles().get_header();
    let width = EXAMPLES
        .iter()
        .map(|example| example.line.len())
        .max()
        .unwrap_or(0);
    let examples = EXAMPLES
        .iter()
        .map(|Example { line, purpose }| format!("  {line:width$}  # {purpose}\n"));
    let (examples, commands) = (String::from_iter(examples), command_list(&klamm));
    klamm.after_help(BROKER_TEXT).help_template(format!(
        "{{about-with-newline}}\n\
         {header}Examples:{header:#}\n{examples}\n\
         {{usage-heading}} {{usage}}\n\n\
         {header}Commands:{header:#}\n{commands}\n\
         {header}Arguments:{header:#}\n{{positionals}}\n\n\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    ))
}

/// Gives `klamm` the description for its manual page, which uses no template. Each example is a paragraph there.
pub(crate) fn for_manual_page(klamm: Command) -> Command {
    let examples = EXAMPLES
        .iter()
        .map(|Example { line, purpose }| format!("\n\nTo {purpose}: {line}"));
    let description = format!("{BROKER_TEXT}{}", String::from_iter(examples));
    klamm.long_about(description).after_help(None::<&str>)
}

/// The commands under their titles.
///
/// Scripts find the commands as in any help of clap: they are indented by two spaces, between `Commands:` and the next
/// empty line. So a title is indented by one space, and the line between two groups has a space too.
fn command_list(klamm: &Command) -> String {
    // clap aligns the descriptions and wraps them for the terminal. It adds `help` at the end.
    let mut list = Command::new("klamm").help_template("{subcommands}");
    let mut titles = BTreeMap::new();
    for group in GROUPS {
        let mut title = Some(group.title);
        for &name in group.commands {
            if let Some(command) = klamm.find_subcommand(name) {
                list = list
                    .subcommand(Command::new(name).about(command.get_about().cloned().unwrap_or_default()));
                titles.extend(title.take().map(|title| (name, title)));
            }
        }
    }
    let literal = klamm.get_styles().get_literal();
    let mut text = String::new();
    for line in list.render_help().to_string().lines() {
        // The name is empty in the further lines of a description.
        let entry = line.strip_prefix("  ").unwrap_or(line);
        let (name, description) = entry.split_at(entry.find(' ').unwrap_or(entry.len()));
        if let Some(title) = titles.get(name) {
            let gap = if text.is_empty() { "" } else { " \n" };
            let _ = writeln!(text, "{gap} {title}");
        }
        let _ = writeln!(text, "  {literal}{name}{literal:#}{description}");
    }
    text
}
