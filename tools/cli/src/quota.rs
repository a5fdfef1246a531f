//! `klamm quota`: quotas of users, client ids and addresses.

use clap::Subcommand;
use klamm_protocol::messages::alter_client_quotas::{EntityData, OpData};
use klamm_protocol::messages::describe_client_quotas::EntryData;
use serde_json::json;

use super::{ClusterArgs, Failure, FormatArgs, Table, assignment};

/// Arguments of `klamm quota`.
#[derive(Debug, clap::Args)]
pub struct Quota {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List all quotas.
    List,
    /// Set quotas.
    Set {
        #[command(flatten)]
        entity_args: QuotaEntityArgs,
        /// producer_byte_rate and consumer_byte_rate in bytes per second, request_percentage in percent of a CPU core,
        /// controller_mutation_rate in partitions per second; for an IP address, connection_creation_rate in connections per second.
        #[arg(required = true, value_name = "QUOTA=VALUE", value_parser = quota)]
        quotas: Vec<(String, f64)>,
    },
    /// Remove quotas; all of them by default.
    Remove {
        #[command(flatten)]
        entity_args: QuotaEntityArgs,
        /// Names of quotas.
        quotas: Vec<String>,
    },
}

/// The entity. A user and a client id together mean this client id of this user.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct QuotaEntityArgs {
    /// A user; * for the default of all users.
    #[arg(long)]
    user: Option<String>,
    /// A client id; * for the default of all client ids.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// An IP address; * for the default of all addresses.
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["user", "client_id"])]
    ip: Option<String>,
}

/// Kafka's names for the parts of an entity, which are also the columns.
const PARTS: [&str; 3] = ["user", "client-id", "ip"];

/// Means the default in the output.
const DEFAULT: &str = "*";

fn quota(text: &str) -> Result<(String, f64), String> {
    let (name, value) = assignment(text)?;
    let value = value.parse().map_err(|_| format!("{value} is not a number"))?;
    Ok((name, value))
}

impl QuotaEntityArgs {
    fn entity(self) -> Vec<EntityData> {
        let parts = PARTS.into_iter().zip([self.user, self.client_id, self.ip]);
        let parts = parts.filter_map(|(kind, name)| {
            Some(EntityData {
                entity_type: kind.into(),
                entity_name: name.map(|name| (name != DEFAULT).then(|| name.into()))?,
            })
        });
        parts.collect()
    }
}

/// Whether the quotas belong to this entity.
pub(crate) fn belongs_to(entry: &EntryData, entity: &[EntityData]) -> bool {
    let has = |part: &EntityData| {
        let mut parts = entry.entity.iter();
        parts.any(|of| (&of.entity_type, &of.entity_name) == (&part.entity_type, &part.entity_name))
    };
    entry.entity.len() == entity.len() && entity.iter().all(has)
}

/// Runs `klamm quota`.
///
/// # Errors
/// If the cluster refuses the request.
pub(crate) async fn run(arguments: Quota) -> Result<(), Failure> {
    let admin = arguments.connection.admin().await?;
    match arguments.action {
        Action::List => {}
        Action::Set { entity_args, quotas } => {
            let set = |(name, value): (String, f64)| OpData {
                key: name.into(),
                value,
                remove: false,
            };
            let ops = quotas.into_iter().map(set).collect();
            admin.alter_quotas(entity_args.entity(), ops).await?;
        }
        Action::Remove { entity_args, quotas } => {
            let entity = entity_args.entity();
            let known = admin.quotas().await?;
            let known = known.into_iter().filter(|entry| belongs_to(entry, &entity));
            let mut keys: Vec<_> = known.flat_map(|entry| entry.values).map(|one| one.key).collect();
            keys.retain(|key| quotas.is_empty() || quotas.iter().any(|named| **named == **key));
            if keys.is_empty() {
                let message = "there is no such quota: `klamm quota list` lists them";
                return Err(Failure::Message(message.to_owned()));
            }
            let remove = |key| OpData {
                key,
                value: 0.0,
                remove: true,
            };
            let ops = keys.into_iter().map(remove).collect();
            admin.alter_quotas(entity, ops).await?;
        }
    }
    show(&admin.quotas().await?, &arguments.output)
}

fn show(quotas: &[EntryData], output: &FormatArgs) -> Result<(), Failure> {
    let mut table = Table::new(&["user", "client-id", "ip", "quota", "value"]);
    for entry in quotas {
        let part = |kind: &str| {
            let part = entry.entity.iter().find(|part| &*part.entity_type == kind);
            json!(part.map(|part| part.entity_name.as_deref().unwrap_or(DEFAULT)))
        };
        let [user, client_id, ip] = PARTS.map(part);
        for quota in &entry.values {
            let (name, value) = (json!(&*quota.key), json!(quota.value));
            table.row([user.clone(), client_id.clone(), ip.clone(), name, value]);
        }
    }
    Ok(table.show(output.format)?)
}
