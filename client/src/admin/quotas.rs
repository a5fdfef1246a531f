//! Quotas of users, client ids and addresses.

use klamm_protocol::messages::alter_client_quotas::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use klamm_protocol::messages::describe_client_quotas::{self, DescribeClientQuotasRequest};

use super::Admin;
use crate::Error;

impl Admin {
    /// All quotas, by entity.
    ///
    /// # Errors
    /// If the cluster refuses the request.
    pub async fn quotas(&self) -> Result<Vec<describe_client_quotas::EntryData>, Error> {
        let response = self
            .cluster
            .call_any(&DescribeClientQuotasRequest::default())
            .await?;
        let what = || "listing quotas".to_owned();
        Error::check(what, response.error_code, response.error_message.as_ref())?;
        Ok(response.entries.unwrap_or_default())
    }

    /// Sets some quotas of one entity and removes others; all of them or none.
    ///
    /// # Errors
    /// If the cluster refuses the request.
    pub async fn alter_quotas(&self, entity: Vec<EntityData>, ops: Vec<OpData>) -> Result<(), Error> {
        let request = AlterClientQuotasRequest {
            entries: vec![EntryData { entity, ops }],
            validate_only: false,
        };
        let response = self.cluster.call_any(&request).await?;
        let what = || "changing quotas".to_owned();
        response
            .entries
            .iter()
            .try_for_each(|entry| Error::check(what, entry.error_code, entry.error_message.as_ref()))
    }
}
