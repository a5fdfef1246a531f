//! What Klamm knows of a log directory, and DescribeLogDirs has no fields for.
//!
//! A request whose only topic is [`DIR_DETAILS`] gets that topic in each directory, with one partition:
//!
//! | field | content |
//! |---|---|
//! | `partition_index` | [`DirDetails::file_system`] |
//! | `offset_lag` | [`DirDetails::stray_logs`] |
//! | `partition_size` | [`DirDetails::stray_bytes`] |

use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::messages::describe_log_dirs::{DescribableLogDirTopic, DescribeLogDirsRequest};

use super::Admin;
use crate::Error;

/// No real topic can have this name, so other brokers list nothing for it.
pub const DIR_DETAILS: Str = Str::from_static("klamm/details");

/// The details of one log directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct DirDetails {
    /// A broker's directories on one file system have the same number.
    pub file_system: i32,
    /// Its folders whose names end in `-stray`.
    pub stray_logs: i64,
    /// Their size.
    pub stray_bytes: i64,
}

impl Admin {
    /// The details of a broker's log directories, by their paths. Kafka has none.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn dir_details(&self, broker: i32) -> Result<BTreeMap<Str, DirDetails>, Error> {
        let topic = DescribableLogDirTopic {
            topic: DIR_DETAILS,
            partitions: Vec::new(),
        };
        let request = DescribeLogDirsRequest {
            topics: Some(vec![topic]),
        };
        let response = self.cluster.call(broker, &request).await?;
        let details = response.results.into_iter().filter_map(|dir| {
            let topic = dir.topics.iter().find(|topic| topic.name == DIR_DETAILS)?;
            let fields = topic.partitions.first()?;
            let details = DirDetails {
                file_system: fields.partition_index,
                stray_logs: fields.offset_lag,
                stray_bytes: fields.partition_size,
            };
            Some((dir.log_dir, details))
        });
        Ok(details.collect())
    }
}
