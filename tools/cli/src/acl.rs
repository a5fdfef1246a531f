//! `klamm acl`: access rules.

use clap::Subcommand;
use klamm_client::Admin;
use klamm_security::acl::{Acl as Rule, CLUSTER, Operation, PatternType, Permission, ResourceType};
use serde_json::json;

use super::{ClusterArgs, Failure, Format, FormatArgs, Table};

/// Arguments of `klamm acl`.
#[derive(Debug, clap::Args)]
pub struct Acl {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List all ACLs.
    List,
    /// Add an ACL that allows operations on a resource.
    Allow(AclArgs),
    /// Add an ACL that denies operations. It takes precedence over all ACLs that allow them.
    Deny(AclArgs),
    /// Delete the ACLs that `allow` or `deny` created with the same arguments.
    Delete {
        #[command(flatten)]
        acl: AclArgs,
        /// Delete DENY ACLs, instead of ALLOW ACLs.
        #[arg(long)]
        deny: bool,
    },
}

#[derive(Debug, clap::Args)]
struct AclArgs {
    /// A user's name, * for everyone, or a principal such as Group:ops.
    principal: String,
    /// Comma-separated operations, such as read,write or all.
    #[arg(value_delimiter = ',', required = true, value_parser = operation)]
    operations: Vec<Operation>,
    #[command(flatten)]
    resource: AclResourceArgs,
    /// Match resource names by prefix (pattern type PREFIXED).
    #[arg(long)]
    prefix: bool,
    /// Only from this address or range, as in 10.0.0.0/8.
    #[arg(long, default_value = "*")]
    host: String,
}

/// The resource.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct AclResourceArgs {
    /// A topic; * for all.
    #[arg(long)]
    topic: Option<String>,
    /// A consumer group; * for all.
    #[arg(long)]
    group: Option<String>,
    /// A transactional id; * for all.
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// The cluster.
    #[arg(long)]
    cluster: bool,
}

fn operation(text: &str) -> Result<Operation, String> {
    Operation::from_name(text).ok_or_else(|| {
        let all = Operation::ALL
            .iter()
            .map(|one| one.name().to_ascii_lowercase())
            .collect::<Vec<_>>();
        format!("expected one of {}", all.join(", "))
    })
}

impl AclArgs {
    fn rules(self, permission: Permission) -> Vec<Rule> {
        let (resource_type, name) = match (
            self.resource.topic,
            self.resource.group,
            self.resource.transactional_id,
        ) {
            (Some(topic), ..) => (ResourceType::Topic, topic),
            (_, Some(group), _) => (ResourceType::Group, group),
            (_, _, Some(id)) => (ResourceType::TransactionalId, id),
            _ => (ResourceType::Cluster, CLUSTER.to_owned()),
        };
        let principal = match self.principal.contains(':') {
            true => self.principal,
            false => format!("User:{}", self.principal),
        };
        let rule = |operation| Rule {
            resource_type,
            pattern: if self.prefix {
                PatternType::Prefixed
            } else {
                PatternType::Literal
            },
            name: name.as_str().into(),
            principal: principal.as_str().into(),
            host: self.host.as_str().into(),
            operation,
            permission,
        };
        self.operations.iter().copied().map(rule).collect()
    }
}

/// Runs `klamm acl`.
///
/// # Errors
/// If the cluster refuses the request.
pub(crate) async fn run(arguments: Acl) -> Result<(), Failure> {
    let admin = arguments.connection.admin().await?;
    let format = arguments.output.format;
    match arguments.action {
        Action::List => show(&admin.acls().await?, format),
        Action::Allow(acl) => create(&admin, &acl.rules(Permission::Allow), format).await,
        Action::Deny(acl) => create(&admin, &acl.rules(Permission::Deny), format).await,
        Action::Delete { acl, deny } => {
            let rules = acl.rules(if deny { Permission::Deny } else { Permission::Allow });
            match admin.delete_acls(&rules).await? {
                0 => Err(Failure::Message(
                    "there is no such ACL: `klamm acl list` lists them".to_owned(),
                )),
                _ => show(&rules, format),
            }
        }
    }
}

async fn create(admin: &Admin, rules: &[Rule], format: Format) -> Result<(), Failure> {
    for rule in rules {
        rule.check_wildcard()
            .map_err(|error| Failure::Message(error.to_string()))?;
    }
    admin.create_acls(rules).await?;
    show(rules, format)
}

fn show(rules: &[Rule], format: Format) -> Result<(), Failure> {
    let mut table = Table::new(&[
        "permission",
        "principal",
        "operation",
        "resource",
        "pattern",
        "name",
        "host",
    ]);
    for rule in rules {
        table.row([
            json!(rule.permission.name().to_ascii_lowercase()),
            json!(&*rule.principal),
            json!(rule.operation.name().to_ascii_lowercase()),
            json!(rule.resource_type.name().to_ascii_lowercase()),
            json!(rule.pattern.name().to_ascii_lowercase()),
            json!(&*rule.name),
            json!(&*rule.host),
        ]);
    }
    Ok(table.show(format)?)
}
