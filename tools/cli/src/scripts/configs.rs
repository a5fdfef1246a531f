//! `kafka-configs`: what `klamm config`, `klamm quota` and `klamm user` do.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::ArgGroup;
use klamm_client::Admin;
use klamm_client::admin::{ConfigChange, ConfigResource, ConfigSource, NewPassword};
use klamm_protocol::messages::alter_client_quotas::{EntityData, OpData};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::Secret;
use klamm_security::sasl::{ITERATIONS, ITERATIONS_MAX, ITERATIONS_MIN, Mechanism, ScramHash};
use klamm_support::java::java_double;

use super::java::joined;
use super::server::{Properties, Server};
use crate::{Failure, quota};

/// The name that `aliases` gives to `--entity-default`.
const DEFAULT: &str = "<default>";

const TYPES: [&str; 8] = [
    "topics",
    "brokers",
    "broker-loggers",
    "groups",
    "client-metrics",
    "users",
    "clients",
    "ips",
];

/// The types that have quotas, each with its name in requests and in the output.
const QUOTA_TYPES: [(&str, &str, &str); 3] = [
    ("users", "user", "user-principal"),
    ("clients", "client-id", "client-id"),
    ("ips", "ip", "ip"),
];

/// Arguments of `kafka-configs`.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = ArgGroup::new("action").required(true).args(["describe", "alter"]))]
#[command(group = ArgGroup::new("change").multiple(true).args(["add_config", "add_config_file", "delete_config"]))]
#[command(group = ArgGroup::new("named").multiple(true).conflicts_with_all(["entity_type", "entity_name"])
    .args(["topic", "broker", "broker_logger", "group", "client_metrics", "user", "client", "ip"]))]
pub(crate) struct Configs {
    #[command(flatten)]
    server: Server,
    /// Show configurations.
    #[arg(long, conflicts_with = "change")]
    describe: bool,
    /// Also show static and default configurations.
    #[arg(long)]
    all: bool,
    /// Change configurations.
    #[arg(long, requires = "change")]
    alter: bool,
    /// The configurations to set, comma-separated. Put a value with commas in square brackets.
    #[arg(long, value_name = "NAME=VALUE,...")]
    add_config: Option<String>,
    /// A properties file with the configurations to set.
    #[arg(long, value_name = "FILE", conflicts_with = "add_config")]
    add_config_file: Option<PathBuf>,
    /// Names of configurations.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    delete_config: Vec<String>,
    /// The type of the entity; twice for a client id of a user.
    #[arg(long, value_name = "TYPE", value_parser = TYPES)]
    entity_type: Vec<String>,
    /// Its name. --entity-default in its place means the default for all of the type.
    #[arg(long, value_name = "NAME")]
    entity_name: Vec<String>,
    /// A topic.
    #[arg(long)]
    topic: Option<String>,
    /// A broker; --broker-defaults for all.
    #[arg(long, value_name = "ID")]
    broker: Option<String>,
    /// A broker's log levels.
    #[arg(long, value_name = "ID")]
    broker_logger: Option<String>,
    /// A group.
    #[arg(long)]
    group: Option<String>,
    /// A subscription to client metrics.
    #[arg(long, value_name = "NAME")]
    client_metrics: Option<String>,
    /// A user; --user-defaults for all.
    #[arg(long)]
    user: Option<String>,
    /// A client id; --client-defaults for all.
    #[arg(long, value_name = "ID")]
    client: Option<String>,
    /// An address; --ip-defaults for all.
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
}

/// One part of an entity: a type, and a name unless all of the type are meant.
type EntityComponent<'a> = (&'a str, Option<&'a str>);

impl Configs {
    /// Runs `kafka-configs`.
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let parts = self.entity()?;
        let added = self.add_config.as_deref().map(pairs).transpose()?;
        let added = Properties::read(self.add_config_file.as_deref(), &added.unwrap_or_default())?;
        let deleted: Vec<&str> = self.delete_config.iter().map(|name| name.trim()).collect();
        let admin = self.server.admin().await?;
        let (kind, name) = parts[0];
        let has_quotas = QUOTA_TYPES.iter().any(|(own, ..)| *own == kind);
        let Some(name) = name.filter(|_| self.alter) else {
            return match has_quotas {
                true => describe_quotas_and_users(&admin, &parts).await,
                false => self.describe(&admin, kind, name).await,
            };
        };
        let mut names = added.0.keys().map(String::as_str).chain(deleted.iter().copied());
        if !has_quotas {
            let set = added
                .0
                .iter()
                .map(|(name, value)| ConfigChange::Set(name.as_str().into(), value.as_str().into()));
            let unset = deleted.iter().map(|name| ConfigChange::Unset((*name).into()));
            admin
                .alter_configs(&resource(kind, name)?, &set.chain(unset).collect::<Vec<_>>())
                .await?;
        } else if parts.len() == 1
            && kind == "users"
            && name != DEFAULT
            && names.any(|name| scram(name).is_ok())
        {
            alter_user(&admin, &name.into(), &added, &deleted).await?;
        } else {
            alter_quotas(&admin, &parts, &added, &deleted).await?;
        }
        match name {
            DEFAULT => writeln!(
                io::stdout(),
                "Completed updating default config for {kind} in the cluster."
            )?,
            _ => writeln!(
                io::stdout(),
                "Completed updating config for {} {name}.",
                singular(kind)
            )?,
        }
        Ok(())
    }

    /// At least one part. With `--alter`, each has a name.
    fn entity(&self) -> Result<Vec<EntityComponent<'_>>, Failure> {
        let own_options = [
            &self.topic,
            &self.broker,
            &self.broker_logger,
            &self.group,
            &self.client_metrics,
            &self.user,
            &self.client,
            &self.ip,
        ];
        let named = TYPES.into_iter().zip(own_options.map(Option::as_deref));
        let typed = self.entity_type.iter().enumerate();
        let typed = typed.map(|(at, kind)| (kind.as_str(), self.entity_name.get(at).map(String::as_str)));
        let parts: Vec<EntityComponent> = named.filter(|(_, name)| name.is_some()).chain(typed).collect();
        let problem = match parts[..] {
            [] => "name an entity, as with --entity-type topics --entity-name NAME",
            _ if self.entity_name.len() > self.entity_type.len() => "each name needs an --entity-type",
            _ if parts.iter().any(|(_, name)| *name == Some("")) => "the name of the entity is empty",
            _ if self.alter && parts.iter().any(|(_, name)| name.is_none()) => {
                "--alter needs --entity-name or --entity-default for each --entity-type"
            }
            [_] | [("users", _), ("clients", _)] | [("clients", _), ("users", _)] => return Ok(parts),
            _ => "only the entity types users and clients can be combined",
        };
        Err(Failure::Message(problem.to_owned()))
    }

    async fn describe(&self, admin: &Admin, kind: &str, name: Option<&str>) -> Result<(), Failure> {
        let names: Vec<String> = match (kind, name) {
            (_, Some(name)) => vec![name.to_owned()],
            ("topics", None) => admin.topics().await?.keys().map(Str::to_string).collect(),
            ("groups", None) => admin
                .groups()
                .await?
                .iter()
                .map(|one| one.group.to_string())
                .collect(),
            ("brokers", None) => {
                let metadata = admin.cluster().metadata();
                metadata
                    .brokers
                    .keys()
                    .map(i32::to_string)
                    .chain([DEFAULT.to_owned()])
                    .collect()
            }
            _ => {
                return Err(Failure::Message(format!(
                    "--entity-type {kind} needs --entity-name"
                )));
            }
        };
        for name in names {
            let resource = resource(kind, &name)?;
            let mut entries = match admin.configs_with_synonyms(&resource).await {
                Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
                    writeln!(
                        io::stdout(),
                        "The topic '{name}' doesn't exist and doesn't have dynamic config."
                    )?;
                    continue;
                }
                entries => entries?,
            };
            let is_own = |source: ConfigSource| match source {
                ConfigSource::AllBrokers => resource == ConfigResource::AllBrokers,
                ConfigSource::Broker => matches!(resource, ConfigResource::Broker(_)),
                source => source.is_own(),
            };
            entries.retain(|(entry, _)| self.all || is_own(entry.source));
            entries.sort_by(|a, b| a.0.name.cmp(&b.0.name));
            match (&*name, if self.all { "All" } else { "Dynamic" }) {
                (DEFAULT, _) => writeln!(io::stdout(), "Default configs for {kind} in the cluster are:")?,
                (_, which) => writeln!(io::stdout(), "{which} configs for {} {name} are:", singular(kind))?,
            }
            let pair =
                |name: &Str, value: &Option<Str>| format!("{name}={}", value.as_deref().unwrap_or("null"));
            for (entry, synonyms) in entries {
                let synonyms = synonyms.iter();
                let synonyms =
                    synonyms.map(|one| format!("{}:{}", java_name(one.source), pair(&one.name, &one.value)));
                let (own, synonyms) = (pair(&entry.name, &entry.value), joined(synonyms, ", "));
                writeln!(
                    io::stdout(),
                    "  {own} sensitive={} synonyms={{{synonyms}}}",
                    entry.is_sensitive
                )?;
            }
        }
        Ok(())
    }
}

fn resource(kind: &str, name: &str) -> Result<ConfigResource, Failure> {
    let id = || {
        name.parse()
            .map_err(|_| Failure::Message(format!("{name} is not a broker id")))
    };
    Ok(match (kind, name) {
        ("brokers", DEFAULT) => ConfigResource::AllBrokers,
        (_, DEFAULT) => {
            return Err(Failure::Message(format!(
                "{kind} have no default entity: name one"
            )));
        }
        ("topics", _) => ConfigResource::Topic(name.into()),
        ("brokers", _) => ConfigResource::Broker(id()?),
        ("broker-loggers", _) => ConfigResource::Loggers(id()?),
        ("groups", _) => ConfigResource::Group(name.into()),
        _ => ConfigResource::ClientMetrics(name.into()),
    })
}

/// The entity in requests about quotas. A part without a name counts as the default.
fn quota_entity(parts: &[EntityComponent]) -> Vec<EntityData> {
    let part = |(kind, on_the_wire, _): (&str, &str, &str)| {
        let (_, name) = parts.iter().find(|(own, _)| *own == kind)?;
        Some(EntityData {
            entity_type: on_the_wire.into(),
            entity_name: name.filter(|name| *name != DEFAULT).map(Str::from),
        })
    };
    QUOTA_TYPES.into_iter().filter_map(part).collect()
}

async fn alter_quotas(
    admin: &Admin,
    parts: &[EntityComponent<'_>],
    added: &Properties,
    deleted: &[&str],
) -> Result<(), Failure> {
    let entity = quota_entity(parts);
    let mut ops = Vec::new();
    for (name, value) in &added.0 {
        // The value is not repeated: it may be a password for an entity that can have none.
        let wrong = |_| Failure::Message(format!("{name} is not a quota with a numeric value"));
        ops.push(OpData {
            key: name.as_str().into(),
            value: value.trim().parse().map_err(wrong)?,
            remove: false,
        });
    }
    for name in deleted {
        let all = admin.quotas().await?;
        let mut own = all
            .iter()
            .filter(|entry| quota::belongs_to(entry, &entity))
            .flat_map(|entry| &entry.values);
        if !own.any(|quota| &*quota.key == *name) {
            return Err(Failure::Message(format!("the entity has no quota {name}")));
        }
        ops.push(OpData {
            key: (*name).into(),
            value: 0.0,
            remove: true,
        });
    }
    Ok(admin.alter_quotas(entity, ops).await?)
}

async fn alter_user(admin: &Admin, user: &Str, added: &Properties, deleted: &[&str]) -> Result<(), Failure> {
    let deleted: Vec<ScramHash> = deleted.iter().map(|name| scram(name)).collect::<Result<_, _>>()?;
    let mut new = Vec::new();
    for (name, value) in &added.0 {
        let hash = scram(name)?;
        let (iterations, password) = credential(value)?;
        new.push(NewPassword {
            hash,
            iterations,
            password,
        });
    }
    Ok(admin.change_passwords(user, &deleted, &new).await?)
}

fn scram(name: &str) -> Result<ScramHash, Failure> {
    match Mechanism::from_name(name) {
        Some(Mechanism::Scram(hash)) => Ok(hash),
        _ => Err(Failure::Message(format!(
            "{name} cannot be changed together with a password"
        ))),
    }
}

/// Reads `[iterations=NUMBER,]password=TEXT`.
fn credential(text: &str) -> Result<(u32, Secret), Failure> {
    let (iterations, rest) = match text
        .strip_prefix("iterations=")
        .and_then(|rest| rest.split_once(','))
    {
        Some((number, rest)) if number != "-1" => (number.parse().ok(), rest),
        Some((_, rest)) => (Some(ITERATIONS), rest),
        None => (Some(ITERATIONS), text),
    };
    match (iterations, rest.strip_prefix("password=")) {
        (Some(iterations @ ITERATIONS_MIN..=ITERATIONS_MAX), Some(password)) if !password.is_empty() => {
            Ok((iterations, Secret::new(password.to_owned())))
        }
        _ => Err(Failure::Message(format!(
            "a credential is [password=TEXT] or [iterations=NUMBER,password=TEXT], with {ITERATIONS_MIN} to \
             {ITERATIONS_MAX} iterations"
        ))),
    }
}

async fn describe_quotas_and_users(admin: &Admin, parts: &[EntityComponent<'_>]) -> Result<(), Failure> {
    for mut entry in admin.quotas().await? {
        let mut words = Vec::new();
        for (kind, on_the_wire, word) in QUOTA_TYPES {
            let requested = parts.iter().find(|(own, _)| *own == kind);
            let found = entry.entity.iter().find(|part| &*part.entity_type == on_the_wire);
            let Some(((_, requested), found)) = requested.zip(found) else {
                continue;
            };
            let name = found.entity_name.as_deref();
            if requested.is_none_or(|requested| requested == name.unwrap_or(DEFAULT)) {
                words.push(name.map_or(format!("the default {word}"), |name| format!("{word} '{name}'")));
            }
        }
        if words.len() == parts.len() && words.len() == entry.entity.len() {
            entry.values.sort_by(|a, b| a.key.cmp(&b.key));
            let values = entry
                .values
                .iter()
                .map(|one| format!("{}={}", one.key, java_double(one.value)));
            writeln!(
                io::stdout(),
                "Quota configs for {} are {}",
                words.join(", "),
                joined(values, ", ")
            )?;
        }
    }
    let [("users", requested)] = parts else {
        return Ok(());
    };
    for user in admin.scram_users().await? {
        let mechanisms = user.credential_infos.iter().filter_map(|info| {
            let mechanism = Mechanism::Scram(ScramHash::from_number(info.mechanism)?);
            Some(format!("{mechanism}=iterations={}", info.iterations))
        });
        if requested.is_none_or(|requested| requested == &*user.user) {
            let (name, mechanisms) = (&user.user, joined(mechanisms, ", "));
            writeln!(
                io::stdout(),
                "SCRAM credential configs for user-principal '{name}' are {mechanisms}"
            )?;
        }
    }
    Ok(())
}

/// Reads `a=1,b=[2,3]`.
fn pairs(text: &str) -> Result<Vec<(String, String)>, Failure> {
    let mut is_inside = false;
    let is_between = |letter| {
        is_inside = (is_inside || letter == '[') && letter != ']';
        letter == ',' && !is_inside
    };
    let pair = |text: &str| {
        let (name, value) = text.split_once('=')?;
        let value = value.trim();
        let inner = match value.strip_prefix('[') {
            Some(opened) => opened.strip_suffix(']')?,
            None => value,
        };
        Some((name.trim().to_owned(), inner.trim().to_owned()))
    };
    let pairs = text
        .trim_end_matches(',')
        .split(is_between)
        .map(pair)
        .collect::<Option<_>>();
    let expected =
        "--add-config takes a comma-separated list of NAME=VALUE; put a value with commas in square brackets";
    pairs.ok_or_else(|| Failure::Message(expected.to_owned()))
}

fn singular(kind: &str) -> &str {
    kind.strip_suffix('s').unwrap_or(kind)
}

fn java_name(source: ConfigSource) -> &'static str {
    match source {
        ConfigSource::Topic => "DYNAMIC_TOPIC_CONFIG",
        ConfigSource::Broker => "DYNAMIC_BROKER_CONFIG",
        ConfigSource::AllBrokers => "DYNAMIC_DEFAULT_BROKER_CONFIG",
        ConfigSource::File => "STATIC_BROKER_CONFIG",
        ConfigSource::Default => "DEFAULT_CONFIG",
        ConfigSource::Group => "DYNAMIC_GROUP_CONFIG",
        ConfigSource::Logger => "DYNAMIC_BROKER_LOGGER_CONFIG",
        ConfigSource::ClientMetrics => "DYNAMIC_CLIENT_METRICS_CONFIG",
        ConfigSource::Other => "UNKNOWN",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_in_square_brackets_belong_to_the_value() {
        let read = |text| pairs(text).map(|pairs| joined(pairs.iter().map(|(a, b)| format!("{a}:{b}")), " "));
        assert_eq!(read("a = 1, b=[x=2,3],c=,").unwrap(), "a:1 b:x=2,3 c:");
        for wrong in ["", "a", "a=1,2", "a=[1,b=2"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
