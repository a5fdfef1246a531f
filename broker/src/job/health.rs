//! The node's health as resources of DescribeConfigs, so that commands need no admin port and no second login.
//!
//! The broker only checks the rights and passes the query on. The binary judges, in `klamm/src/admin`.

use klamm_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
};
use klamm_protocol::{ErrorCode, Str};

use crate::codec::Response;

/// What a client asks about the health of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthQuery {
    /// The problems of the broker with this id.
    Problems(Str),
    /// Why this group is behind.
    LagCauses(Str),
}

impl HealthQuery {
    /// The type of resource for [`HealthQuery::Problems`]. Kafka's numbers are powers of two.
    pub const PROBLEMS: i8 = 101;
    /// The type of resource for [`HealthQuery::LagCauses`].
    pub const LAG_CAUSES: i8 = 102;

    /// The query of a request that has no other resource.
    pub(crate) fn of(request: &DescribeConfigsRequest) -> Option<HealthQuery> {
        let [resource] = &request.resources[..] else {
            return None;
        };
        let name = Str::from(resource.resource_name.to_string());
        match resource.resource_type {
            HealthQuery::PROBLEMS => Some(HealthQuery::Problems(name)),
            HealthQuery::LAG_CAUSES => Some(HealthQuery::LagCauses(name)),
            _ => None,
        }
    }

    /// The response with these names and values. Without any, it is that of a broker that lacks the resource.
    pub(crate) fn respond(self, entries: Option<Vec<(String, String)>>) -> Response {
        let (resource_type, resource_name) = match self {
            HealthQuery::Problems(name) => (HealthQuery::PROBLEMS, name),
            HealthQuery::LagCauses(name) => (HealthQuery::LAG_CAUSES, name),
        };
        let error_code = entries
            .as_ref()
            .map_or(ErrorCode::INVALID_REQUEST, |_| ErrorCode::NONE);
        let configs = entries.into_iter().flatten();
        let configs = configs.map(|(name, value)| DescribeConfigsResourceResult {
            name: name.into(),
            value: Some(value.into()),
            read_only: true,
            ..Default::default()
        });
        let result = DescribeConfigsResult {
            error_code,
            error_message: Some(Str::default()),
            resource_type,
            resource_name,
            configs: configs.collect(),
        };
        let response = DescribeConfigsResponse {
            results: vec![result],
            ..DescribeConfigsResponse::default()
        };
        response.into()
    }
}
