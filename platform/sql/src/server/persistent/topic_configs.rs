//! [`TopicConfigs`]: reads and changes the settings of a query's topics.
//!
//! A query has to know the limits and the retention of its topics, but its owner needs only READ and WRITE. So it reads
//! the settings with the server's rights, and changes them with the owner's.

use std::sync::Arc;

use klamm_client::admin::{ConfigChange, ConfigEntry, ConfigResource};
use klamm_client::{Admin, Cluster, ConnectionPool, Error};
use klamm_protocol::{ErrorCode, Str};

use crate::server::services::QueryServices;

#[derive(Clone)]
pub(crate) struct TopicConfigs {
    server: Admin,
    owner: Admin,
    /// Other queries share the pool only while this reference exists.
    _server_pool: Arc<ConnectionPool>,
}

impl TopicConfigs {
    /// `cluster` has the rights of the query's owner.
    pub(crate) async fn connect(services: &QueryServices, cluster: &Cluster) -> Result<TopicConfigs, Error> {
        let server_pool = services.server_pool();
        let server = match services.account {
            Some(_) => Cluster::connect_through(&server_pool).await?,
            None => cluster.clone(),
        };
        Ok(TopicConfigs {
            server: Admin::new(server),
            owner: Admin::new(cluster.clone()),
            _server_pool: server_pool,
        })
    }

    /// Returns no entries if the server may not read them, which can happen to a separate `klamm sql-server`.
    pub(crate) async fn read(&self, topic: &Str, names: &[Str]) -> Result<Vec<ConfigEntry>, Error> {
        let resource = ConfigResource::Topic(topic.clone());
        match self.server.configs(&resource, Some(names), false).await {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => Ok(Vec::new()),
            entries => entries,
        }
    }

    pub(crate) async fn alter(&self, topic: &Str, changes: &[ConfigChange]) -> Result<(), Error> {
        let resource = ConfigResource::Topic(topic.clone());
        self.owner.alter_configs(&resource, changes).await
    }
}

pub(crate) fn value_of<'a>(entries: &'a [ConfigEntry], name: &str) -> Option<&'a str> {
    let entry = entries.iter().find(|entry| entry.name.as_str() == name)?;
    entry.value.as_ref().map(Str::as_str)
}
