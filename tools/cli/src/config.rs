//! `klamm config`: configurations of topics, brokers and groups, changed while they are in use.

use clap::Subcommand;
use klamm_client::Admin;
use klamm_client::admin::{ConfigChange, ConfigEntry, ConfigResource};
use klamm_protocol::Str;
use serde_json::json;

use super::{ClusterArgs, Failure, Format, FormatArgs, Table, assignment};

/// Arguments of `klamm config`.
#[derive(Debug, clap::Args)]
pub struct Config {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show configurations and their sources.
    Get {
        #[command(flatten)]
        target: ConfigResourceArgs,
        /// Names of configurations; all by default.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Only the overrides that are set on this resource.
        #[arg(long)]
        own: bool,
    },
    /// Set configurations atomically.
    Set {
        #[command(flatten)]
        target: ConfigResourceArgs,
        /// The configurations to set.
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = assignment)]
        configs: Vec<(String, String)>,
    },
    /// Delete configuration overrides, so that the defaults apply.
    Unset {
        #[command(flatten)]
        target: ConfigResourceArgs,
        /// Names of configurations.
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
}

/// The resource.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct ConfigResourceArgs {
    /// A topic.
    #[arg(long)]
    topic: Option<String>,
    /// One broker.
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// The cluster-wide default for brokers.
    #[arg(long)]
    all_brokers: bool,
    /// A group.
    #[arg(long)]
    group: Option<String>,
    /// One broker's log levels, by logger: FATAL, ERROR, WARN, INFO, DEBUG or TRACE. They last until the broker restarts.
    #[arg(long, value_name = "ID")]
    loggers: Option<i32>,
    /// A client metrics subscription (KIP-714). It exists while one of its configurations is set.
    #[arg(long, value_name = "NAME")]
    client_metrics: Option<String>,
}

impl ConfigResourceArgs {
    fn resource(self) -> ConfigResource {
        match self {
            ConfigResourceArgs {
                topic: Some(topic), ..
            } => ConfigResource::Topic(topic.into()),
            ConfigResourceArgs { broker: Some(id), .. } => ConfigResource::Broker(id),
            ConfigResourceArgs {
                group: Some(group), ..
            } => ConfigResource::Group(group.into()),
            ConfigResourceArgs {
                loggers: Some(id), ..
            } => ConfigResource::Loggers(id),
            ConfigResourceArgs {
                client_metrics: Some(name),
                ..
            } => ConfigResource::ClientMetrics(name.into()),
            _ => ConfigResource::AllBrokers,
        }
    }
}

/// Runs `klamm config`.
///
/// # Errors
/// If the cluster refuses the request.
pub(crate) async fn run(arguments: Config) -> Result<(), Failure> {
    let admin = arguments.connection.admin().await?;
    let format = arguments.output.format;
    let (resource, changes) = match arguments.action {
        Action::Get { target, names, own } => {
            let names: Vec<Str> = names.into_iter().map(Str::from).collect();
            let requested = (!names.is_empty()).then_some(&*names);
            let resource = target.resource();
            let mut entries = admin.configs(&resource, requested, false).await?;
            // Brokers leave unknown names out of the response.
            let unknown = names
                .iter()
                .find(|name| !own && entries.iter().all(|entry| entry.name != **name));
            if let Some(name) = unknown.filter(|_| !matches!(resource, ConfigResource::AllBrokers)) {
                let meant = with_synonym(&admin, &resource, name).await;
                let hint = meant.map_or_else(String::new, |meant| format!("; did you mean {meant}?"));
                return Err(Failure::Message(format!(
                    "there is no configuration {name} here{hint}\n`klamm config get` without a name shows all of them"
                )));
            }
            entries.retain(|entry| !own || entry.source.is_set_for(&resource));
            return show(entries, format);
        }
        Action::Set { target, configs } => {
            let set = |(name, value): (String, String)| ConfigChange::Set(name.into(), value.into());
            (
                target.resource(),
                configs.into_iter().map(set).collect::<Vec<_>>(),
            )
        }
        Action::Unset { target, names } => {
            let unset = |name: String| ConfigChange::Unset(name.into());
            (target.resource(), names.into_iter().map(unset).collect())
        }
    };
    admin.alter_configs(&resource, &changes).await?;
    // The effective value may differ from the one that was set: a broker's own value overrides that for all brokers.
    let names: Vec<Str> = changes
        .into_iter()
        .map(|change| match change {
            ConfigChange::Set(name, _) | ConfigChange::Unset(name) => name,
            ConfigChange::Append(name, _) | ConfigChange::Subtract(name, _) => name,
        })
        .collect();
    show(admin.configs(&resource, Some(&names), false).await?, format)
}

/// The resource's configuration that takes its value from a broker's setting of this name. Brokers report only the
/// synonyms that have a value, so the name also counts without `log.`, and with another unit.
async fn with_synonym(admin: &Admin, resource: &ConfigResource, name: &str) -> Option<Str> {
    fn without_unit(name: &str) -> &str {
        let mut units = [".ms", ".minutes", ".hours"].into_iter();
        units.find_map(|unit| name.strip_suffix(unit)).unwrap_or(name)
    }
    let stems = [name, name.strip_prefix("log.").unwrap_or(name)].map(without_unit);
    let is_meant = |entry: &ConfigEntry| stems.contains(&without_unit(&entry.name));
    let mut all = admin.configs_with_synonyms(resource).await.ok()?.into_iter();
    let (entry, _) = all.find(|(entry, synonyms)| is_meant(entry) || synonyms.iter().any(is_meant))?;
    Some(entry.name)
}

fn show(mut entries: Vec<ConfigEntry>, format: Format) -> Result<(), Failure> {
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    let mut table = Table::new(&["name", "value", "from"]);
    for entry in entries {
        let value = if entry.is_sensitive {
            json!("(not told)")
        } else {
            json!(entry.value.as_deref())
        };
        table.row([json!(&*entry.name), value, json!(entry.source.name())]);
    }
    Ok(table.show(format)?)
}
