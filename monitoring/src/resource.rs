//! The resources of DescribeConfigs by which a broker tells its health. Each value is JSON.

use klamm_client::{Cluster, Error};
use klamm_protocol::Str;
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use serde::de::DeserializeOwned;

/// The type of the resource with a broker's findings. Its name is the broker's id.
pub const PROBLEMS_RESOURCE: i8 = 101;

/// The type of the resource with the causes of a group's lag. Its name is the group's id.
pub const LAG_CAUSES_RESOURCE: i8 = 102;

/// The entries of a resource; `None` if the broker refuses it.
pub(crate) async fn read_resource<T: DeserializeOwned>(
    cluster: &Cluster,
    broker: i32,
    resource_type: i8,
    resource_name: Str,
) -> Result<Option<Vec<(Str, T)>>, Error> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type,
            resource_name,
            configuration_keys: None,
        }],
        include_synonyms: false,
        include_documentation: false,
    };
    let result = cluster.call(broker, &request).await?.results.pop();
    Ok(result.filter(|result| result.error_code.is_none()).map(|result| {
        let entries = result.configs.into_iter();
        let entries =
            entries.filter_map(|entry| Some((entry.name, serde_json::from_str(&entry.value?).ok()?)));
        entries.collect()
    }))
}
