//! One quota, which stands for the users, ACLs and quotas that a link copies.

use klamm_mirror_decisions::{ClusterAccess, LinkError};
use klamm_protocol::messages::alter_client_quotas::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use klamm_protocol::messages::describe_client_quotas::DescribeClientQuotasRequest;

use super::access::SimAccess;
use super::bank::checked;

pub(super) async fn has_quota(access: &SimAccess) -> Result<bool, LinkError> {
    let response = access.call(None, &DescribeClientQuotasRequest::default()).await?;
    checked(response.error_code, "DescribeClientQuotas")?;
    Ok(response.entries.is_some_and(|entries| !entries.is_empty()))
}

/// Creates the quota, or removes it.
pub(super) async fn set_quota(access: &SimAccess, exists: bool) -> Result<(), LinkError> {
    let entry = EntryData {
        entity: vec![EntityData {
            entity_type: "user".into(),
            entity_name: Some("shop".into()),
        }],
        ops: vec![OpData {
            key: "producer_byte_rate".into(),
            value: 1e6,
            remove: !exists,
        }],
    };
    let request = AlterClientQuotasRequest {
        entries: vec![entry],
        validate_only: false,
    };
    checked(
        access.call(None, &request).await?.entries[0].error_code,
        "AlterClientQuotas",
    )
}
