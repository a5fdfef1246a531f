//! Reads and changes the ACLs and quotas of a cluster, for `klamm mirror` and for the link of a standby.
//!
//! [`klamm_mirror_decisions::plan_security`] decides what changes. Both callers store the hashes of the entries' names, so the
//! names must stay as they are.

use std::collections::BTreeMap;

use klamm_client::{Admin, Error};
use klamm_mirror_decisions::{SecurityEntries, SecurityPlan};
use klamm_protocol::ErrorCode;
use klamm_protocol::messages::alter_client_quotas::{EntityData, OpData};
use klamm_security::JaasEntry;
use klamm_security::acl::{Acl, Permission};

/// The most changes in one request.
pub(crate) const CHANGES_AT_ONCE: usize = 100;

/// One limit of one entity.
#[derive(Clone, PartialEq)]
pub(crate) struct QuotaEntry {
    entity: Vec<EntityData>,
    op: OpData,
}

/// The principal of the login in a client's settings, if it has a user's name.
pub(crate) fn login_principal(settings: &BTreeMap<String, String>) -> Option<String> {
    let entry = (settings.get("sasl.jaas.config")).and_then(|text| JaasEntry::parse(text).ok());
    let name = entry.and_then(|entry| Some(entry.option("username")?.reveal().to_owned()));
    let name = name.or_else(|| settings.get("sasl.username").cloned())?;
    Some(format!("User:{}", name.trim()))
}

/// All ACLs; `None` if the cluster has no authorizer.
pub async fn read_acls(admin: &Admin) -> Result<Option<SecurityEntries<Acl>>, Error> {
    match admin.acls().await {
        Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => Ok(None),
        acls => Ok(Some(
            acls?.into_iter().map(|acl| (format!("ACL {acl}"), acl)).collect(),
        )),
    }
}

pub(crate) async fn read_quotas(admin: &Admin) -> Result<SecurityEntries<QuotaEntry>, Error> {
    let mut quotas = SecurityEntries::new();
    for mut entry in admin.quotas().await? {
        entry
            .entity
            .sort_by(|one, other| one.entity_type.cmp(&other.entity_type));
        let entity = Vec::from_iter(entry.entity.into_iter().map(|part| EntityData {
            entity_type: part.entity_type,
            entity_name: part.entity_name,
        }));
        let parts = entity.iter().map(|part| match &part.entity_name {
            Some(name) => format!("{}={name}", part.entity_type),
            None => format!("any {}", part.entity_type),
        });
        let name = Vec::from_iter(parts).join(", ");
        for limit in entry.values {
            let (key, value, entity) = (limit.key, limit.value, entity.clone());
            let name = format!("quota {key} of {name}");
            let op = OpData {
                key,
                value,
                remove: false,
            };
            quotas.insert(name, QuotaEntry { entity, op });
        }
    }
    Ok(quotas)
}

/// The order never allows more than the old rules or the new ones do.
pub(crate) async fn change_acls(admin: &Admin, plan: &SecurityPlan<Acl>) -> Result<(), Error> {
    let split = |acls: Vec<Acl>| -> (Vec<Acl>, Vec<Acl>) {
        acls.into_iter()
            .partition(|acl| acl.permission == Permission::Deny)
    };
    let ((new_denials, new_grants), (old_denials, old_grants)) =
        (split(plan.set.clone()), split(plan.delete.clone()));
    for (acls, is_new) in [
        (new_denials, true),
        (old_grants, false),
        (new_grants, true),
        (old_denials, false),
    ] {
        for some in acls.chunks(CHANGES_AT_ONCE) {
            match is_new {
                true => admin.create_acls(some).await?,
                false => _ = admin.delete_acls(some).await?,
            }
        }
    }
    Ok(())
}

pub(crate) async fn change_quotas(admin: &Admin, plan: &SecurityPlan<QuotaEntry>) -> Result<(), Error> {
    for (entries, remove) in [(&plan.set, false), (&plan.delete, true)] {
        for entry in entries {
            let op = OpData {
                remove,
                ..entry.op.clone()
            };
            admin.alter_quotas(entry.entity.clone(), vec![op]).await?;
        }
    }
    Ok(())
}
