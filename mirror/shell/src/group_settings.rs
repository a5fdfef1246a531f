//! Reads and changes the settings of groups. They decide where a share group begins, and whether it gets aborted records.

use klamm_client::admin::{ConfigChange, ConfigResource};
use klamm_client::{Admin, Error};
use klamm_mirror_decisions::{ClusterAccess, LinkError, SecurityEntries, SecurityPlan};
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use klamm_protocol::messages::list_config_resources::ListConfigResourcesRequest;
use klamm_protocol::{ErrorCode, Str};

use super::access::ClientAccess;

/// The type of the resource, and the source of a value that was set on it.
const GROUP: i8 = 32;
const SET_ON_GROUP: i8 = 8;

/// The most groups in one request.
const GROUPS_AT_ONCE: usize = 100;

/// One setting of one group.
#[derive(Clone, PartialEq)]
pub(crate) struct GroupSetting {
    group: Str,
    name: Str,
    value: Str,
}

/// The settings that groups have of their own. Kafka lists such groups since 4.1.
pub(crate) async fn read(access: &ClientAccess) -> Result<SecurityEntries<GroupSetting>, LinkError> {
    let (resource_types, mut settings) = (vec![GROUP], SecurityEntries::new());
    let listed = match access
        .call(None, &ListConfigResourcesRequest { resource_types })
        .await
    {
        Err(LinkError::Unsupported(_)) => return Ok(settings),
        response => response?,
    };
    Error::check(
        || "listing the groups with settings".to_owned(),
        listed.error_code,
        None,
    )?;
    for some in listed.config_resources.chunks(GROUPS_AT_ONCE) {
        let resources = some.iter().map(|one| DescribeConfigsResource {
            resource_type: GROUP,
            resource_name: one.resource_name.clone(),
            configuration_keys: None,
        });
        let request = DescribeConfigsRequest {
            resources: resources.collect(),
            ..DescribeConfigsRequest::default()
        };
        for result in access.call(None, &request).await?.results {
            let group = result.resource_name;
            let what = || format!("reading the settings of group {group}");
            Error::check(what, result.error_code, result.error_message.as_ref())?;
            for config in (result.configs.into_iter()).filter(|config| config.config_source == SET_ON_GROUP) {
                let (group, name, value) = (group.clone(), config.name, config.value.unwrap_or_default());
                settings.insert(
                    format!("setting {name} of group {group}"),
                    GroupSetting { group, name, value },
                );
            }
        }
    }
    Ok(settings)
}

/// Returns a line about each setting that the standby refuses. One that needs another setting follows the next time.
pub(crate) async fn change(standby: &Admin, plan: &SecurityPlan<GroupSetting>) -> Result<Vec<String>, Error> {
    let unset = plan
        .delete
        .iter()
        .cloned()
        .map(|one| (one.group, ConfigChange::Unset(one.name)));
    let set = plan
        .set
        .iter()
        .cloned()
        .map(|one| (one.group, ConfigChange::Set(one.name, one.value)));
    let mut refusals = Vec::new();
    for (group, change) in unset.chain(set) {
        match standby
            .alter_configs(&ConfigResource::Group(group), &[change])
            .await
        {
            Err(error)
                if matches!(
                    error.code(),
                    Some(ErrorCode::INVALID_CONFIG | ErrorCode::INVALID_REQUEST)
                ) =>
            {
                refusals.push(format!("a setting is not copied: {error}"));
            }
            result => result?,
        }
    }
    Ok(refusals)
}
