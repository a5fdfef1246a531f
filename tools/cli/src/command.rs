//! [`Command`]: the list of commands.

#[cfg(feature = "registry")]
use crate::schema;
#[cfg(feature = "sql")]
use crate::sql;
#[cfg(feature = "tables")]
use crate::table;
use crate::{
    ServedApi, acl, api_versions, bench, cluster, config, connector, consume, group, mirror, produce,
    profile, quota, run, storage, tls, top, topic, transaction, user,
};

/// A command with its arguments.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create, list, describe, alter, trim and delete topics.
    Topic(topic::Topic),
    /// Produce records to a topic, one per line of standard input.
    Produce(produce::Produce),
    /// Consume records from topics, and print them.
    Consume(consume::Consume),
    /// List and describe consumer groups, show their lag, reset their offsets, and delete them.
    Group(group::Group),
    /// List, describe and abort transactions, also hanging ones.
    Transaction(transaction::Transaction),
    /// Describe and alter dynamic configurations of topics, brokers and groups.
    Config(config::Config),
    /// Show problems, brokers, voters and disks; add, drain, balance and remove brokers.
    Cluster(cluster::Cluster),
    /// Monitor brokers, groups, topics and clients live, with problems first.
    Top(top::Top),
    /// Measure a cluster's throughput and latency.
    Bench(bench::Bench),
    /// Mirror another cluster's topics with the same offsets until the cutover, and optionally its ACLs and quotas.
    Mirror(mirror::Mirror),
    /// Show the backup's lag and the bucket's usage, or start a backup.
    Storage(storage::Storage),
    /// List the Iceberg tables of topics, and wait until one is up to date.
    #[cfg(feature = "tables")]
    Table(table::Table),
    /// Show the supported API versions of this binary, or of a running broker.
    ApiVersions(api_versions::ApiVersions),
    /// List, show, register, check and delete schemas.
    #[cfg(feature = "registry")]
    Schema(schema::Schema),
    /// List, describe, set, pause, restart and delete connectors.
    Connector(connector::Connector),
    /// Manage connection profiles for several clusters.
    Profile(profile::Profile),
    /// List, set and remove client quotas.
    Quota(quota::Quota),
    /// List, create and delete SCRAM users.
    User(user::User),
    /// List, create and delete ACLs.
    Acl(acl::Acl),
    /// Generate test certificates for TLS and mTLS.
    Tls(tls::Tls),
    /// Run SQL statements, in a shell or from a pipe.
    #[cfg(feature = "sql")]
    Sql(sql::Sql),
}

impl Command {
    /// Runs the command. `served` lists the APIs of the broker in the same binary.
    ///
    /// A future is compiled in the crate that polls it. The commands are polled here, where they are optimised for size.
    ///
    /// # Errors
    /// The error, and advice, one sentence per line.
    pub fn run(self, served: &[ServedApi]) -> Result<(), String> {
        match self {
            Command::Topic(arguments) => run(topic::run(arguments)),
            Command::Produce(arguments) => run(produce::run(arguments)),
            Command::Consume(arguments) => run(consume::run(arguments)),
            Command::Group(arguments) => run(group::run(arguments)),
            Command::Transaction(arguments) => run(transaction::run(arguments)),
            Command::Config(arguments) => run(config::run(arguments)),
            Command::Cluster(arguments) => run(cluster::run(arguments)),
            Command::Top(arguments) => run(top::run(arguments)),
            Command::Bench(arguments) => run(bench::run(arguments)),
            Command::Mirror(arguments) => run(mirror::run(arguments)),
            Command::Storage(arguments) => run(storage::run(arguments)),
            #[cfg(feature = "tables")]
            Command::Table(arguments) => run(table::run(arguments)),
            Command::ApiVersions(arguments) => run(api_versions::run(arguments, served)),
            #[cfg(feature = "registry")]
            Command::Schema(arguments) => run(schema::run(arguments)),
            Command::Connector(arguments) => run(connector::run(arguments)),
            Command::Profile(arguments) => run(profile::run(arguments)),
            Command::Quota(arguments) => run(quota::run(arguments)),
            Command::User(arguments) => run(user::run(arguments)),
            Command::Acl(arguments) => run(acl::run(arguments)),
            Command::Tls(arguments) => run(tls::run(arguments)),
            #[cfg(feature = "sql")]
            Command::Sql(arguments) => run(sql::run(arguments)),
        }
    }
}
