//! What the brokers allow this client to do (KIP-430). Asking takes no right to read the ACLs.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::Str;
use klamm_protocol::messages::describe_cluster::DescribeClusterRequest;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_security::acl::Operation;

use super::Admin;
use crate::Error;
use crate::connection::ConnectionError;

/// The operations that a client may perform on one resource: a bit for the number of each. The default has none.
#[derive(Clone, Copy, Debug, Default)]
pub struct AuthorizedOperations(i32);

impl AuthorizedOperations {
    /// Whether the client may perform this one.
    pub fn contains(self, operation: Operation) -> bool {
        self.0 & (1 << operation.number()) != 0
    }
}

impl Admin {
    /// This client's rights to the cluster. Brokers tell none to a client without DESCRIBE, and none before Kafka 2.8.
    ///
    /// # Errors
    /// If the cluster does not respond.
    pub async fn cluster_operations(&self) -> Result<AuthorizedOperations, Error> {
        let request = DescribeClusterRequest {
            include_cluster_authorized_operations: true,
            ..Default::default()
        };
        match self.cluster.call_any(&request).await {
            Ok(response) => Ok(AuthorizedOperations(response.cluster_authorized_operations)),
            Err(Error::Connection {
                reason: ConnectionError::NotServed { .. },
                ..
            }) => Ok(AuthorizedOperations::default()),
            Err(error) => Err(error),
        }
    }

    /// This client's rights to the topics with these names, which need not exist.
    ///
    /// # Errors
    /// If the cluster does not respond.
    pub async fn topic_operations(
        &self,
        topics: &BTreeSet<&str>,
    ) -> Result<BTreeMap<String, AuthorizedOperations>, Error> {
        // A longer name would make the whole request invalid.
        let topics = Vec::from_iter(
            topics
                .iter()
                .filter(|name| i16::try_from(name.len()).is_ok())
                .map(|name| MetadataRequestTopic {
                    name: Some(Str::from(*name)),
                    ..Default::default()
                }),
        );
        let request = MetadataRequest {
            topics: Some(topics),
            allow_auto_topic_creation: false,
            include_topic_authorized_operations: true,
            ..Default::default()
        };
        let response = self.cluster.call_any(&request).await?;
        let rights = response.topics.into_iter().filter_map(|topic| {
            let operations = AuthorizedOperations(topic.topic_authorized_operations);
            Some((topic.name?.to_string(), operations))
        });
        Ok(rights.collect())
    }
}
