//! `klamm profile`: the addresses of clusters, by name.
//!
//! A profile is a set of values for the environment variables that the commands read anyway.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Subcommand};
use klamm_support::text;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::options::{bootstrap_in, client_settings, is_relative_file};
use crate::{Failure, FormatArgs, Table};

/// The arguments that give the address of a command's cluster.
const ADDRESS_ARGUMENTS: [&str; 3] = ["bootstrap", "server", "admin"];

/// Arguments of `klamm profile`.
#[derive(Debug, clap::Args)]
pub struct Profile {
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List profiles.
    List,
    /// Create or replace a profile.
    Set {
        /// Name of the profile.
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: String,
        #[command(flatten)]
        addresses: Addresses,
    },
    /// Set the default profile.
    Use {
        /// Name of the profile.
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no profile: connect to the broker on this machine.
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Delete a profile.
    Delete {
        /// Name of the profile.
        name: String,
    },
}

#[derive(Debug, clap::Args, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Addresses {
    /// HOST:PORT of a broker, or a comma-separated list.
    #[arg(long, visible_alias = "bootstrap-server", value_name = "HOST:PORT")]
    bootstrap: String,
    /// Client properties file for TLS and SASL. The profile stores only its path.
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// The Connect URL, for `klamm connector`.
    #[arg(long, value_name = "URL")]
    connect: Option<String>,
    /// The SQL server's URL, for `klamm sql`.
    #[arg(long, value_name = "URL")]
    sql: Option<String>,
    /// The admin ports, comma-separated, for `klamm top`.
    #[arg(long, value_name = "URL")]
    admin: Option<String>,
}

/// The user's file.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct Profiles {
    current: Option<String>,
    profiles: BTreeMap<String, Addresses>,
}

/// Runs `klamm profile`, and shows the profiles as they are then.
///
/// # Errors
/// If the profile does not exist, or the file cannot be read or written.
pub(crate) async fn run(arguments: Profile) -> Result<(), Failure> {
    let mut all = Profiles::read()?;
    let is_changed = !matches!(arguments.action, Action::List);
    match arguments.action {
        Action::List => {}
        Action::Set { name, mut addresses } => {
            // Others may read the file, and `profile list` shows it.
            let urls = [&addresses.connect, &addresses.sql, &addresses.admin];
            if urls
                .into_iter()
                .flatten()
                .chain([&addresses.bootstrap])
                .any(|url| url.contains('@'))
            {
                let message = "a profile stores no credentials, so its addresses must not contain NAME:PASSWORD@\n\
                            commands read them from KLAMM_HTTP_USER, KLAMM_ADMIN_USER or --command-config";
                return Err(Failure::Message(message.to_owned()));
            }
            if let Some(file) = &mut addresses.command_config {
                for (name, path) in client_settings(file)? {
                    if is_relative_file(&name, &path) && !file.with_file_name("").join(path.trim()).exists() {
                        eprintln!(
                            "warning: {name} is {path}, which is not found from the folder of {}; with an absolute \
                             path, the profile works in every folder",
                            file.display()
                        );
                    }
                }
                *file = std::path::absolute(&*file)?;
            }
            all.profiles.insert(name, addresses);
        }
        Action::Use { name, .. } => {
            name.as_deref().map(|name| all.get(name)).transpose()?;
            all.current = name;
        }
        Action::Delete { name } => {
            all.get(&name)?;
            all.profiles.remove(&name);
            all.current.take_if(|current| *current == name);
        }
    }
    if is_changed {
        all.write()?;
    }
    let mut table = Table::new(&[
        "profile",
        "current",
        "bootstrap",
        "command_config",
        "connect",
        "sql",
        "admin",
    ]);
    for (name, one) in &all.profiles {
        table.row([
            json!(name),
            json!(all.current.as_ref() == Some(name)),
            json!(one.bootstrap),
            json!(one.command_config.as_deref().map(Path::to_string_lossy)),
            json!(one.connect),
            json!(one.sql),
            json!(one.admin),
        ]);
    }
    Ok(table.show(arguments.output.format)?)
}

/// Gives `--profile` to a command that takes its cluster from the environment.
pub fn with_profile(command: clap::Command) -> clap::Command {
    let is_place = |argument: &Arg| {
        ADDRESS_ARGUMENTS.contains(&argument.get_id().as_str()) && argument.get_env().is_some()
    };
    if !command.get_arguments().any(is_place) {
        return command;
    }
    let help = "The connection profile to use; see `klamm profile`";
    let profile = Arg::new("profile").long("profile").value_name("NAME");
    command.arg(profile.env("KLAMM_PROFILE").global(true).help(help))
}

/// The environment variables that a command's profile stands for; `None` removes one. Empty if no profile applies.
///
/// The current profile does not apply to a command that names a cluster in another way, which would get its login.
/// The `bootstrap.servers` of a client's file is such a way: an option wins over a variable, and an address or a profile
/// over a file that is given in the same way.
///
/// # Errors
/// If the profile does not exist or lacks the address for this command, or the client's file cannot be read.
pub fn profile_variables(
    command: &clap::Command,
    arguments: &ArgMatches,
) -> Result<Vec<(&'static str, Option<OsString>)>, Failure> {
    if command
        .get_arguments()
        .all(|argument| argument.get_id() != "profile")
    {
        return Ok(Vec::new());
    }
    let source = |id: &str| {
        arguments
            .ids()
            .any(|known| known == id)
            .then(|| arguments.value_source(id))?
    };
    let place = ADDRESS_ARGUMENTS.into_iter().filter_map(source).max();
    let is_typed = place == Some(ValueSource::CommandLine);
    let is_placed = place > Some(ValueSource::DefaultValue) || std::env::var_os("KLAMM_BOOTSTRAP").is_some();
    let named = arguments.get_one::<String>("profile");
    let named = named.filter(|name| !name.is_empty() && (!is_typed || source("profile") == place));
    let typed_file =
        source("command_config").and_then(|_| arguments.get_one::<PathBuf>("command_config").cloned());
    let file = typed_file.or_else(|| std::env::var_os("KLAMM_COMMAND_CONFIG").map(PathBuf::from));
    let is_outranked = match source("command_config") {
        Some(ValueSource::CommandLine) => {
            is_typed || (named.is_some() && source("profile") == source("command_config"))
        }
        _ => is_placed || named.is_some(),
    };
    if let Some(file) = file.filter(|file| !is_outranked && !file.as_os_str().is_empty())
        && let Some(bootstrap) = bootstrap_in(&file)?
    {
        return Ok(vec![("KLAMM_BOOTSTRAP", Some(bootstrap.into()))]);
    }
    if named.is_none() && is_placed {
        return Ok(Vec::new());
    }
    let all = Profiles::read()?;
    let Some(name) = named.or(all.current.as_ref()) else {
        return Ok(Vec::new());
    };
    let one = all.get(name)?;
    let lacking = match command.get_name() {
        "connector" => one.connect.is_none().then_some("connect"),
        "sql" => one.sql.is_none().then_some("sql"),
        "top" => one.admin.is_none().then_some("admin"),
        _ => None,
    };
    if let Some(option) = lacking.filter(|_| !is_typed) {
        return Err(Failure::Message(format!(
            "profile {name} has no address for this command\n`klamm profile set` takes it as --{option}"
        )));
    }
    Ok(vec![
        ("KLAMM_BOOTSTRAP", Some(one.bootstrap.clone().into())),
        ("KLAMM_COMMAND_CONFIG", one.command_config.clone().map(Into::into)),
        ("KLAMM_CONNECT", one.connect.clone().map(Into::into)),
        ("KLAMM_SQL", one.sql.clone().map(Into::into)),
        ("KLAMM_ADMIN", one.admin.clone().map(Into::into)),
    ])
}

impl Profiles {
    fn file() -> Option<PathBuf> {
        let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let folder = set("XDG_CONFIG_HOME").map(PathBuf::from);
        let folder = folder.or_else(|| Some(Path::new(&set("HOME")?).join(".config")))?;
        Some(folder.join("klamm/profiles.json"))
    }

    fn read() -> Result<Profiles, Failure> {
        // Under `sudo` and in containers, HOME may name a folder that this user cannot look into.
        let Some(file) = Profiles::file().filter(|file| file.exists()) else {
            return Ok(Profiles::default());
        };
        let text = std::fs::File::open(&file).and_then(text::read);
        let all = text.and_then(|text| Ok(serde_json::from_str(&text)?));
        all.map_err(|error| Failure::Message(format!("{}: {error}", file.display())))
    }

    fn write(&self) -> Result<(), Failure> {
        let no_home = || Failure::Message("profiles need HOME or XDG_CONFIG_HOME".to_owned());
        let file = Profiles::file().ok_or_else(no_home)?;
        let write = || -> io::Result<()> {
            std::fs::create_dir_all(file.with_file_name(""))?;
            // Other commands never see half a file.
            let next = file.with_extension(std::process::id().to_string());
            std::fs::write(&next, serde_json::to_string_pretty(self)? + "\n")?;
            std::fs::rename(next, &file)
        };
        write().map_err(|error| Failure::Message(format!("cannot write {}: {error}", file.display())))
    }

    fn get(&self, name: &str) -> Result<&Addresses, Failure> {
        let unknown = || format!("there is no profile {name}\n`klamm profile list` lists the profiles");
        self.profiles.get(name).ok_or_else(|| Failure::Message(unknown()))
    }
}
