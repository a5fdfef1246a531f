//! Copies users, ACLs, quotas and the settings of groups from the primary.

use std::collections::BTreeSet;

use klamm_client::{Admin, Error};
use klamm_mirror_decisions::{
    ClusterAccess, LinkError, LinkJournal, LinkPhase, LinkState, SecurityEntries, SecurityPlan, TaskMutex,
    backup_step, plan_security,
};
use klamm_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use klamm_protocol::messages::backup::CREDENTIALS;
use klamm_protocol::standby::{CredentialsReport, ReportedCredential};
use klamm_security::acl::{Acl, Permission};

use super::access::ClientAccess;
use super::group_settings::{self, GroupSetting};
use crate::copy::output::warn;
use crate::copy::security_entries::{
    CHANGES_AT_ONCE, QuotaEntry, change_acls, change_quotas, read_acls, read_quotas,
};
use crate::copy::warnings::listed;

/// The beginning of the warning about passwords that a primary could tell. No switch is possible meanwhile: the reversed link
/// would replace them with older ones.
pub const WITHHELD: &str =
    "the link's user is not in the primary's super.users, so the passwords of these users are not copied";

/// The users, ACLs and quotas of a cluster.
#[derive(Default)]
struct SecuritySnapshot {
    super_users: BTreeSet<String>,
    credentials: SecurityEntries<ReportedCredential>,
    /// The users whose credentials the cluster does not tell. Kafka never does, and Klamm only to a super user.
    unreadable_users: BTreeSet<String>,
    /// `None` without an authorizer.
    acls: Option<SecurityEntries<Acl>>,
    quotas: SecurityEntries<QuotaEntry>,
}

impl SecuritySnapshot {
    async fn read(access: &ClientAccess, is_klamm: bool) -> Result<SecuritySnapshot, LinkError> {
        let (admin, mut snapshot) = (Admin::new(access.cluster().await?), SecuritySnapshot::default());
        if is_klamm {
            let report: CredentialsReport =
                backup_step(access, None, (CREDENTIALS, 0), "listing users").await?;
            snapshot.super_users = report.super_users.iter().map(ToString::to_string).collect();
            let named = |one: ReportedCredential| (format!("user {} {}", one.mechanism, one.user), one);
            let (withheld, told): (Vec<_>, Vec<_>) = report
                .credentials
                .into_iter()
                .partition(|one| one.keys.is_empty());
            snapshot.credentials = told.into_iter().map(named).collect();
            snapshot.unreadable_users = withheld.iter().map(|one| one.user.to_string()).collect();
        } else {
            let users = admin.scram_users().await?;
            snapshot.unreadable_users = users.iter().map(|found| found.user.to_string()).collect();
        }
        snapshot.acls = read_acls(&admin).await?;
        snapshot.quotas = read_quotas(&admin).await?;
        Ok(snapshot)
    }
}

/// The changes that make the standby's entries like the primary's.
#[derive(PartialEq)]
pub struct SecurityChanges {
    users: SecurityPlan<ReportedCredential>,
    acls: SecurityPlan<Acl>,
    quotas: SecurityPlan<QuotaEntry>,
    groups: SecurityPlan<GroupSetting>,
}

fn has_changes<T>(plan: &SecurityPlan<T>) -> bool {
    !plan.set.is_empty() || !plan.delete.is_empty()
}

/// The hashes of the entries that are not among the standby's `own`.
fn hashes_without<T: Clone + PartialEq>(entries: &SecurityEntries<T>, own: &BTreeSet<u64>) -> BTreeSet<u64> {
    plan_security((entries, entries), (&BTreeSet::new(), own), |_| false).copied
}

/// Compares the users, ACLs and quotas of both clusters. The `protected` principals and the standby's super users keep theirs.
/// Adds a line to `warnings` about each kind of entry that is not copied. `was_failover` tells that a failover has made the
/// standby of an old primary.
pub(crate) async fn compare_security(
    primary: &ClientAccess,
    standby: &ClientAccess,
    journal: &TaskMutex<LinkJournal>,
    protected: &[String],
    was_failover: bool,
    warnings: &mut Vec<String>,
) -> Result<Option<SecurityChanges>, LinkError> {
    let is_klamm = journal.lock(standby).await.state.is_peer_klamm;
    let mut wanted = SecuritySnapshot::read(primary, is_klamm).await?;
    let wanted_groups = group_settings::read(primary).await;
    let mut journal = journal.lock(standby).await;
    let present = SecuritySnapshot::read(standby, true).await?;
    let is_protected =
        |name: &str| present.super_users.contains(name) || protected.iter().any(|one| one == name);
    let acls = match (wanted.acls.take(), &present.acls) {
        (Some(mut acls), Some(_)) => {
            acls.retain(|_, acl| acl.permission != Permission::Deny || !is_protected(&acl.principal));
            acls
        }
        (Some(acls), None) if !acls.is_empty() => {
            warnings.push("ACLs are not copied, as this cluster has no authorizer".to_owned());
            SecurityEntries::new()
        }
        // A primary that has started without its authorizer still has its ACLs.
        (_, present) => present.clone().unwrap_or_default(),
    };
    // The right to one group must not hold up the revocation of a user.
    let present_groups = group_settings::read(standby).await?;
    let wanted_groups = wanted_groups.unwrap_or_else(|error| {
        warnings.push(format!("the settings of groups are not copied: {error}"));
        present_groups.clone()
    });
    let known_own = match journal.state.notes.knows_origins {
        true => journal.state.own.clone(),
        false => BTreeSet::new(),
    };
    let present_acls = present.acls.clone().unwrap_or_default();
    let mut known_copied = journal.state.copied.clone();
    // The ACLs and quotas that an old primary has got after the cut would pass for its own, and return with a failback. Users
    // stay: a link that could not read their passwords has never copied them. Only the first comparison finds no note on that.
    let is_return = was_failover && journal.state.notes.lacks_passwords.is_none();
    if is_return {
        known_copied.extend(hashes_without(&present_acls, &journal.state.own));
        known_copied.extend(hashes_without(&present.quotas, &journal.state.own));
    }
    let known = (&known_copied, &known_own);
    // The primary has these users too, so they are not the standby's own. They stay as they are until it tells more.
    let unreadable = present
        .credentials
        .iter()
        .filter(|(_, one)| is_klamm && wanted.unreadable_users.contains(&*one.user));
    wanted
        .credentials
        .extend(unreadable.map(|(name, one)| (name.clone(), one.clone())));
    let users = plan_security((&wanted.credentials, &present.credentials), known, |one| {
        is_protected(&format!("User:{}", one.user))
    });
    let acls = plan_security((&acls, &present_acls), known, |acl| is_protected(&acl.principal));
    let quotas = plan_security((&wanted.quotas, &present.quotas), known, |_| false);
    let groups = plan_security((&wanted_groups, &present_groups), known, |_| false);
    let copied = &(&users.copied | &acls.copied) | &(&quotas.copied | &groups.copied);
    let own = &(&users.own | &acls.own) | &(&quotas.own | &groups.own);
    if is_return {
        for acl in &acls.delete {
            warn(&format!(
                "the new primary lacks this ACL, so it is deleted: {acl}"
            ));
        }
    }
    let mut notes = journal.state.notes.clone();
    notes.knows_origins = true;
    notes.lacks_passwords = Some(is_klamm && !wanted.unreadable_users.is_empty());
    if known != (&copied, &own) || notes != journal.state.notes {
        let state = LinkState {
            copied,
            own,
            notes,
            ..journal.state.clone()
        };
        journal.write(standby, state).await?;
    }
    let kept_users = users.kept.iter().filter_map(|name| present.credentials.get(name));
    let kept_users = BTreeSet::from_iter(kept_users.map(|one| one.user.to_string()));
    warnings.extend(listed(
        "these users keep the passwords that they have here",
        kept_users,
    ));
    warnings.extend(listed(
        "these keep the values that they have here",
        quotas.kept.iter().chain(&groups.kept).cloned(),
    ));
    for credential in present.credentials.values().filter(|_| !is_klamm) {
        wanted.unreadable_users.remove(&*credential.user);
    }
    let missing = match is_klamm {
        true => WITHHELD,
        false => "Kafka does not tell passwords, so set those of these users with `klamm user`",
    };
    let is_switch = matches!(journal.state.phase, LinkPhase::Switching { .. });
    match listed(missing, wanted.unreadable_users) {
        Some(line) if is_klamm && is_switch => return Err(LinkError::Failed(line)),
        line => warnings.extend(line),
    }
    let is_different =
        has_changes(&users) || has_changes(&acls) || has_changes(&quotas) || has_changes(&groups);
    Ok(is_different.then_some(SecurityChanges {
        users,
        acls,
        quotas,
        groups,
    }))
}

/// Returns a line about each setting that the standby refuses.
pub(crate) async fn change_security(
    standby: &ClientAccess,
    changes: &SecurityChanges,
) -> Result<Vec<String>, LinkError> {
    let admin = Admin::new(standby.cluster().await?);
    change_acls(&admin, &changes.acls).await?;
    change_users(standby, &changes.users).await?;
    change_quotas(&admin, &changes.quotas).await?;
    Ok(group_settings::change(&admin, &changes.groups).await?)
}

async fn change_users(
    standby: &ClientAccess,
    plan: &SecurityPlan<ReportedCredential>,
) -> Result<(), LinkError> {
    let deletions = plan
        .delete
        .chunks(CHANGES_AT_ONCE)
        .map(|some| AlterUserScramCredentialsRequest {
            deletions: Vec::from_iter(some.iter().map(|one| ScramCredentialDeletion {
                name: one.user.clone(),
                mechanism: one.mechanism,
            })),
            upsertions: Vec::new(),
        });
    let upsertions = plan
        .set
        .chunks(CHANGES_AT_ONCE)
        .map(|some| AlterUserScramCredentialsRequest {
            deletions: Vec::new(),
            upsertions: Vec::from_iter(some.iter().map(|one| ScramCredentialUpsertion {
                name: one.user.clone(),
                mechanism: one.mechanism,
                iterations: one.iterations.saturating_neg(),
                salt: one.salt.clone(),
                salted_password: one.keys.clone(),
            })),
        });
    for request in deletions.chain(upsertions) {
        for result in standby.call(None, &request).await?.results {
            let what = || format!("copying user {}", result.user);
            Error::check(what, result.error_code, result.error_message.as_ref())?;
        }
    }
    Ok(())
}
