//! `klamm mirror --copy-acls` and `--copy-quotas`.
//!
//! A copy follows its source, also when that is deleted. Unlike a standby, the destination has users of its own, so an
//! entry that it had first never changes, and `lockout` checks new ACLs. The notes in `state` tell which entries are
//! copies. Without its note, a copy counts as the destination's own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use klamm_client::admin::ConfigResource;
use klamm_client::{Admin, Cluster, Error};
use klamm_mirror_decisions::{SecurityEntries, SecurityPlan, plan_security};
use klamm_protocol::Str;
use klamm_protocol::messages::backup::{BackupRequest, CREDENTIALS};
use klamm_protocol::standby::{CredentialsReport, decode_report};
use klamm_security::acl::{Acl, Permission, ResourceType};
use serde_json::json;

use super::lockout::{LockoutGuard, MirrorUser};
use crate::copy::exposure::{EXPOSED, ExposureCheck};
use crate::copy::output::{PrintedProblems, inform};
use crate::copy::security_entries::{change_acls, change_quotas, login_principal, read_acls, read_quotas};
use crate::copy::state::{MirrorState, OPENED_PREFIX, TOPIC, copied_prefix};
use crate::copy::warnings::{hidden_topics, listed};
use crate::findings::{Findings, MissingKind as Kind};

const ALLOW_EVERYONE: Str = Str::from_static("allow.everyone.if.no.acl.found");

/// The pause after a comparison, as a multiple of its duration. A cluster may have 100,000 ACLs.
const PAUSE_FACTOR: u32 = 10;

/// What is copied besides topics and offsets.
#[derive(Clone, Copy, Debug)]
pub struct SecurityScope {
    /// Whether ACLs are copied.
    pub copy_acls: bool,
    /// Whether quotas are copied.
    pub copy_quotas: bool,
}

/// Copies the ACLs and quotas that the command line asks for.
pub struct SecurityCopy {
    wanted: SecurityScope,
    source: Admin,
    source_id: Str,
    destination: Admin,
    /// The user by its login. [`SecurityCopy::mirror_user`] also finds out whether it is a super user.
    login: MirrorUser,
    confirmed_user: Option<MirrorUser>,
    /// The login at the source, which nobody needs after the migration.
    source_login: MirrorUser,
    /// Whether changes are only planned.
    pub is_dry_run: bool,
    /// Read before each comparison, as another process may have switched a topic.
    state: MirrorState,
    warnings: BTreeSet<String>,
    printed_warnings: PrintedProblems,
    /// Why the last comparison has left something out.
    problems: Vec<(Kind, String)>,
    due: Instant,
}

impl SecurityCopy {
    /// `settings` are those of the destination's client, and `source_settings` those of the source's.
    pub fn new(
        wanted: SecurityScope,
        source: &Cluster,
        destination: &Cluster,
        settings: &BTreeMap<String, String>,
        source_settings: &BTreeMap<String, String>,
    ) -> SecurityCopy {
        SecurityCopy {
            wanted,
            source: Admin::new(source.sibling()),
            source_id: source.metadata().cluster_id.clone().unwrap_or_default(),
            destination: Admin::new(destination.sibling()),
            login: user_of(settings),
            confirmed_user: None,
            source_login: user_of(source_settings),
            is_dry_run: false,
            state: MirrorState::silent(Admin::new(destination.sibling())),
            warnings: BTreeSet::new(),
            printed_warnings: PrintedProblems::default(),
            problems: Vec::new(),
            due: Instant::now(),
        }
    }

    /// Whether ACLs are among what is copied.
    pub fn copies_acls(&self) -> bool {
        self.wanted.copy_acls
    }

    /// Like [`SecurityCopy::copy`], but returns the last result if that is recent.
    pub async fn copy_if_due(&mut self, mirrors: impl Iterator<Item = &Str>) -> Vec<(Kind, String)> {
        match self.due <= Instant::now() {
            true => self.copy(mirrors).await,
            false => self.problems.clone(),
        }
    }

    /// Compares the clusters once, changes the destination, and prints new warnings. Returns why something that was asked
    /// for is not copied.
    pub async fn copy(&mut self, mirrors: impl Iterator<Item = &Str>) -> Vec<(Kind, String)> {
        let began = Instant::now();
        self.problems.clear();
        if self.wanted.copy_acls
            && let Err(problem) = self.copy_acls(&Vec::from_iter(mirrors.cloned())).await
        {
            self.problems
                .push((Kind::Acls, format!("ACLs are not copied: {problem}")));
        }
        if self.wanted.copy_quotas
            && let Err(problem) = self.copy_quotas().await
        {
            self.problems
                .push((Kind::Quotas, format!("quotas are not copied: {problem}")));
        }
        if self.state.has_failed() {
            self.warnings.insert(format!(
                "topic {TOPIC} cannot be read or written, so a later `klamm mirror` neither changes nor deletes the ACLs \
                 and quotas that this one has copied"
            ));
        }
        self.printed_warnings
            .print_new(std::mem::take(&mut self.warnings));
        self.due = Instant::now() + PAUSE_FACTOR * began.elapsed();
        self.problems.clone()
    }

    /// Finds the ACLs and quotas that the destination lacks, and that no option asks for.
    pub(crate) async fn check_entries(&self, findings: &mut Findings) {
        if !self.wanted.copy_acls {
            let is_exposed = ExposureCheck::new(false)
                .is_exposed(&self.source, &self.destination)
                .await;
            findings.missing(
                Kind::Acls,
                matches!(is_exposed, Ok(true)).then(|| EXPOSED.to_owned()),
            );
            let read = async |admin: &Admin| Ok(read_acls(admin).await?.unwrap_or_default());
            findings.missing(Kind::Acls, self.compare(read, "--copy-acls", "Describe").await);
        }
        if !self.wanted.copy_quotas {
            let read = async |admin: &Admin| read_quotas(admin).await;
            findings.missing(
                Kind::Quotas,
                self.compare(read, "--copy-quotas", "DescribeConfigs").await,
            );
        }
    }

    /// Finds the clients that work in the source, and would not work in the destination even with all ACLs.
    pub async fn check_logins(&self, findings: &mut Findings) {
        let read = async |admin: &Admin| {
            let users = admin
                .scram_users()
                .await?
                .into_iter()
                .map(|one| one.user.to_string());
            let others =
                users.filter(|name| self.source_login != MirrorUser::Principal(format!("User:{name}")));
            Ok(others.map(|name| (name, ())).collect())
        };
        findings.missing(
            Kind::Users,
            self.compare(read, "`klamm user set`", "Describe").await,
        );
        if matches!(sets_allow_everyone(&self.source).await, Ok(true))
            && matches!(sets_allow_everyone(&self.destination).await, Ok(false))
            && matches!(read_acls(&self.destination).await, Ok(Some(_)))
        {
            let note = format!(
                "only the source sets {ALLOW_EVERYONE}. If it is true there, clients that rely on it need ACLs"
            );
            findings.notes(Kind::Acls, [note]);
        }
    }

    /// A line if the destination lacks entries, which `remedy` adds, or if they cannot be read without `right`.
    async fn compare<T>(
        &self,
        read: impl AsyncFn(&Admin) -> Result<SecurityEntries<T>, Error>,
        remedy: &str,
        right: &str,
    ) -> Option<String> {
        let lacking = async {
            let mut wanted = read(&self.source).await.map_err(in_source)?;
            if !wanted.is_empty() {
                let present = read(&self.destination).await.map_err(in_destination)?;
                wanted.retain(|name, _| !present.contains_key(name));
            }
            Ok::<_, String>(wanted.into_keys())
        };
        match lacking.await {
            Ok(names) => listed(
                &format!("the destination lacks these. Add them with {remedy}"),
                names,
            ),
            Err(problem) => Some(format!(
                "they cannot be compared, which needs {right} on both clusters: {problem}"
            )),
        }
    }

    async fn copy_acls(&mut self, mirrors: &[Str]) -> Result<(), String> {
        let Some(mut wanted) = read_acls(&self.source).await.map_err(in_source)? else {
            // Earlier copies stay: a cluster that has started without its authorizer still has its ACLs.
            let line = "the source has no authorizer, so it has no ACLs to copy";
            self.warnings.insert(line.to_owned());
            return Ok(());
        };
        let Some(present) = read_acls(&self.destination).await.map_err(in_destination)? else {
            return Err("the destination has no authorizer. Start its brokers with authorizer.class.name and super.users".to_owned());
        };
        let user = self.mirror_user().await.map_err(in_destination)?;
        let is_of_user = |acl: &Acl| matches!(&user, MirrorUser::Principal(name) if **name == *acl.principal);
        let denies_user = |acl: &Acl| acl.permission == Permission::Deny && is_of_user(acl);
        let skipped = wanted
            .iter()
            .filter(|(name, acl)| denies_user(acl) && !present.contains_key(*name));
        self.warnings.extend(listed(
            "these would deny the user of this command, and are not copied",
            skipped.map(|(name, _)| name.clone()),
        ));
        wanted.retain(|_, acl| !denies_user(acl));
        let copied = self.noted_copies("acl").await?;
        let mut plan = plan_copies(&wanted, &present, &copied, is_of_user);
        if !plan.set.is_empty() {
            let guard = LockoutGuard {
                user: &user,
                own_acls: &own_entries(&present, &copied),
                own_topics: &self.own_topics().await?,
                mirrors,
                allows_everyone: self
                    .may_allow_everyone(&user, &present)
                    .await
                    .map_err(in_destination)?,
            };
            if let Some(objection) = guard.objection(present.values(), &plan.set) {
                return Err(objection);
            }
            let covered = guard.own_topics_under(&plan.set);
            self.warnings.extend(listed(
                "copied ACLs with a wildcard or a prefix also apply to these topics, which only the destination has",
                covered,
            ));
        }
        if self.is_dry_run {
            return Ok(());
        }
        self.prepare("acl", &mut plan, &present, &copied).await;
        change_acls(&self.destination, &plan)
            .await
            .map_err(in_destination)?;
        report_changes("ACLs", &plan);
        Ok(())
    }

    async fn copy_quotas(&mut self) -> Result<(), String> {
        let wanted = read_quotas(&self.source).await.map_err(in_source)?;
        let present = read_quotas(&self.destination).await.map_err(in_destination)?;
        let copied = self.noted_copies("quota").await?;
        let mut plan = plan_copies(&wanted, &present, &copied, |_| false);
        self.warnings.extend(listed(
            "these keep the values that they have in the destination",
            plan.kept.iter().cloned(),
        ));
        if self.is_dry_run {
            return Ok(());
        }
        self.prepare("quota", &mut plan, &present, &copied).await;
        change_quotas(&self.destination, &plan)
            .await
            .map_err(in_destination)?;
        report_changes("quotas", &plan);
        Ok(())
    }

    /// The hashes of the entries of one kind that were copied from this source.
    async fn noted_copies(&self, kind: &str) -> Result<BTreeSet<u64>, String> {
        // Another cluster at the same address lacks the entries, which would look like their deletion.
        let metadata = self.source.cluster().refresh(Some(&[]), false).await;
        if metadata
            .map_err(in_source)?
            .cluster_id
            .clone()
            .unwrap_or_default()
            != self.source_id
        {
            return Err(format!(
                "the cluster at --from is no longer cluster {}",
                self.source_id
            ));
        }
        self.state.load().await.map_err(in_destination)?;
        let prefix = copied_prefix(&self.source_id, kind);
        let keys = self.state.keys(&prefix);
        Ok(keys
            .iter()
            .filter_map(|key| key[prefix.len()..].parse().ok())
            .collect())
    }

    /// Notes which entries will be copies, and takes the deletions out of a plan after a switch.
    async fn prepare<T: Clone + PartialEq>(
        &mut self,
        kind: &str,
        plan: &mut SecurityPlan<T>,
        present: &SecurityEntries<T>,
        copied: &BTreeSet<u64>,
    ) {
        let prefix = copied_prefix(&self.source_id, kind);
        let added = plan
            .copied
            .difference(copied)
            .map(|hash| (hash, Some(json!(true))));
        let removed = copied.difference(&plan.copied).map(|hash| (hash, None));
        let notes = added
            .chain(removed)
            .map(|(hash, value)| (format!("{prefix}{hash}"), value));
        self.state.write(notes.collect()).await;
        // An application that has moved needs its copies, and its entries in the old cluster are likely to be cleaned up.
        if !plan.delete.is_empty() && !self.state.keys(OPENED_PREFIX).is_empty() {
            // The plan lists them in the order of `present`.
            let mut spared = std::mem::take(&mut plan.delete).into_iter().peekable();
            let names = present
                .iter()
                .filter(|(_, entry)| spared.next_if_eq(*entry).is_some());
            self.warnings.extend(listed(
                "these were deleted in the source, but stay in the destination, as applications have switched to it",
                names.map(|(name, _)| name.clone()),
            ));
        }
    }

    async fn mirror_user(&mut self) -> Result<MirrorUser, Error> {
        if let Some(user) = &self.confirmed_user {
            return Ok(user.clone());
        }
        let user = match is_super_user(&self.destination).await {
            Ok(true) => MirrorUser::Super,
            Err(error) if error.retriable() => return Err(error),
            Ok(false) | Err(_) => self.login.clone(),
        };
        Ok(self.confirmed_user.insert(user).clone())
    }

    /// Whether the destination may have `allow.everyone.if.no.acl.found=true`. Brokers hide the value, as Kafka's do.
    async fn may_allow_everyone(
        &self,
        user: &MirrorUser,
        present: &SecurityEntries<Acl>,
    ) -> Result<bool, Error> {
        if *user == MirrorUser::Super {
            return sets_allow_everyone(&self.destination).await;
        }
        // Other users notice it: they may use the cluster, or any topic, without an ACL. If an ACL for all topics is the
        // reason instead, every resource has an ACL, and the setting does not matter.
        let has_cluster_acl = present
            .values()
            .any(|acl| acl.resource_type == ResourceType::Cluster);
        Ok(!has_cluster_acl || hidden_topics(&self.destination).await.is_none())
    }

    /// The topics that only the destination has, without the internal ones.
    async fn own_topics(&self) -> Result<Vec<Str>, String> {
        let in_other = self.source.topics().await.map_err(in_source)?;
        let all = self
            .destination
            .topics()
            .await
            .map_err(in_destination)?
            .into_keys();
        Ok(all
            .filter(|name| !name.starts_with("__") && !in_other.contains_key(name))
            .collect())
    }
}

/// Plans the changes of one kind. All entries but the `copied` ones are the destination's own.
fn plan_copies<T: Clone + PartialEq>(
    wanted: &SecurityEntries<T>,
    present: &SecurityEntries<T>,
    copied: &BTreeSet<u64>,
    is_protected: impl Fn(&T) -> bool,
) -> SecurityPlan<T> {
    // A standby adopts an entry that both clusters have. Against an empty source, there is none to adopt.
    let own = plan_security(
        (&SecurityEntries::new(), present),
        (copied, &BTreeSet::new()),
        |_| false,
    )
    .own;
    plan_security((wanted, present), (copied, &own), is_protected)
}

/// The entries that are no copies.
fn own_entries<T: Clone + PartialEq>(present: &SecurityEntries<T>, copied: &BTreeSet<u64>) -> Vec<T> {
    // Against an empty source, the plan deletes all copies, in the order of `present`.
    let copies = plan_copies(&SecurityEntries::new(), present, copied, |_| false).delete;
    let mut copies = copies.iter().peekable();
    present
        .values()
        .filter(|entry| copies.next_if_eq(entry).is_none())
        .cloned()
        .collect()
}

fn report_changes<T>(kind: &str, plan: &SecurityPlan<T>) {
    match (plan.set.len(), plan.delete.len()) {
        (0, 0) => {}
        (set, 0) => inform(&format!("{kind}: {set} copied")),
        (set, deleted) => inform(&format!("{kind}: {set} copied, {deleted} deleted")),
    }
}

fn in_source(error: Error) -> String {
    format!("in the source, {error}")
}

fn in_destination(error: Error) -> String {
    format!("in the destination, {error}")
}

fn user_of(settings: &BTreeMap<String, String>) -> MirrorUser {
    let protocol = settings
        .get("security.protocol")
        .map(|text| text.trim().to_ascii_uppercase());
    let principal = match protocol.as_deref() {
        None | Some("PLAINTEXT") => Some("User:ANONYMOUS".to_owned()),
        Some("SSL") => None,
        Some(_) => login_principal(settings),
    };
    principal.map_or(MirrorUser::Unknown, MirrorUser::Principal)
}

/// Klamm tells its `super.users` only to one of them.
async fn is_super_user(admin: &Admin) -> Result<bool, Error> {
    let request = BackupRequest {
        step: CREDENTIALS,
        number: 0,
        lost: Vec::new(),
    };
    let response = admin.cluster().call_any(&request).await?;
    let what = || "listing super users".to_owned();
    Error::check(what, response.error_code, response.error_message.as_ref())?;
    let report: Option<CredentialsReport> = decode_report(response.report);
    Ok(report.is_some_and(|report| !report.super_users.is_empty()))
}

/// Whether a broker's settings have `allow.everyone.if.no.acl.found`, with any value.
async fn sets_allow_everyone(admin: &Admin) -> Result<bool, Error> {
    let metadata = admin.cluster().refresh(Some(&[]), false).await?;
    let Some(&broker) = metadata.brokers.keys().next() else {
        return Ok(false);
    };
    let entries = admin
        .configs(&ConfigResource::Broker(broker), Some(&[ALLOW_EVERYONE]), false)
        .await?;
    Ok(entries.iter().any(|entry| entry.name == ALLOW_EVERYONE))
}
