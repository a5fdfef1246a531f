//! Names what a topic had outside itself, and does not get back: ACLs, schemas, and the brokers' defaults. They concern other
//! topics too, so a restore leaves them to the user.

use std::collections::{BTreeMap, BTreeSet};

use klamm_cli::Failure;
use klamm_client::admin::ConfigResource;
use klamm_mirror_shell::copy::reader::read_to_end;
use klamm_mirror_shell::copy::warnings::listed;
use klamm_mirror_shell::findings::{Findings, MissingKind};
use klamm_protocol::ErrorCode;
use klamm_protocol::record::INFLATE_LIMIT_BYTES;
use klamm_restore::Backup;
use klamm_security::acl::{PatternType, ResourceType};
use serde_json::Value;

use super::{TargetCluster, TopicPlan, to_failure};
use crate::commands::restore::schema_ids;

/// The beginnings of the brokers' settings that decide which records a topic accepts and keeps.
const TOPIC_DEFAULTS: [&str; 4] = ["log.", "message.max.bytes", "min.insync.replicas", "compression."];

pub(crate) fn check(
    target: &TargetCluster,
    backup: &Backup,
    plans: &[TopicPlan<'_>],
    findings: &mut Findings,
) -> Result<(), Failure> {
    check_acls(target, backup, plans, findings);
    check_defaults(target, backup, findings);
    let own = plans
        .iter()
        .flat_map(|plan| ["key", "value"].map(|part| format!("{}-{part}", plan.topic.original.name)));
    let own = BTreeSet::from_iter(own);
    let mut needed = schemas_of_backup(backup)?;
    needed.0.retain(|(subject, _), _| own.contains(subject));
    if needed.0.is_empty() {
        return Ok(());
    }
    // Schemas that the user cannot see count as missing.
    let mut present = SchemaIds::default();
    let partition = (schema_ids::TOPIC.into(), 0);
    let _ = target
        .runtime
        .block_on(read_to_end(target.admin.cluster(), &partition, 0, |record| {
            present.apply(record.key.as_deref(), record.value.as_deref());
            true
        }));
    let lacking = (needed.0.iter()).filter(|(version, id)| present.0.get(*version) != Some(*id));
    let lacking = BTreeSet::from_iter(lacking.map(|((subject, _), _)| subject.clone()));
    let sentence =
        "the records need the schemas of these subjects under their old ids, and those are not restored";
    findings.notes(MissingKind::Schemas, listed(sentence, lacking));
    Ok(())
}

/// The ids in a registry's topic, by subject and version.
#[derive(Default)]
struct SchemaIds(BTreeMap<(String, i64), i64>);

impl SchemaIds {
    fn apply(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) {
        let json =
            |bytes: Option<&[u8]>| serde_json::from_slice(bytes.unwrap_or_default()).unwrap_or(Value::Null);
        let key = json(key);
        if let Some(version) = key["subject"]
            .as_str()
            .map(str::to_owned)
            .zip(key["version"].as_i64())
        {
            match json(value)["id"].as_i64() {
                Some(id) => self.0.insert(version, id),
                None => self.0.remove(&version),
            };
        }
    }
}

fn applies(is_prefix: bool, resource: &str, topic: &str) -> bool {
    match is_prefix {
        true => topic.starts_with(resource),
        false => resource == topic || resource == "*",
    }
}

fn check_acls(target: &TargetCluster, backup: &Backup, plans: &[TopicPlan<'_>], findings: &mut Findings) {
    if !backup.needs_authorizer() {
        return;
    }
    let (present, verdict) = match target.runtime.block_on(target.admin.acls()) {
        Ok(present) => (present, "are missing"),
        Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => {
            let line = "ACLs have protected the backup's topics, and this cluster has no authorizer: every client could read \
                        them. Start its brokers with authorizer.class.name and super.users";
            findings.missing(MissingKind::Acls, [line.to_owned()]);
            (Vec::new(), "are missing")
        }
        Err(_) => (
            Vec::new(),
            "may be missing, as the cluster does not list its ACLs",
        ),
    };
    for TopicPlan { topic, .. } in plans {
        let present = Vec::from_iter(present.iter().filter(|acl| {
            acl.resource_type == ResourceType::Topic
                && applies(acl.pattern == PatternType::Prefixed, &acl.name, &topic.name)
        }));
        let old = backup.acls().filter(|acl| {
            let is_prefix = acl.pattern_type == PatternType::Prefixed as i8;
            acl.resource_type == ResourceType::Topic as i8
                && applies(is_prefix, &acl.resource_name, &topic.original.name)
        });
        let lacking = old.filter(|old| {
            !present.iter().any(|acl| {
                (&*acl.principal, &*acl.host) == (&*old.principal, &*old.host)
                    && (acl.operation as i8, acl.permission as i8) == (old.operation, old.permission)
            })
        });
        let principals = BTreeSet::from_iter(lacking.map(|acl| acl.principal.to_string()));
        if let Some(line) = listed(
            &format!("for {}, ACLs of these principals {verdict}", topic.name),
            principals,
        ) {
            findings.notes(MissingKind::Acls, [line]);
        }
    }
}

fn check_defaults(target: &TargetCluster, backup: &Backup, findings: &mut Findings) {
    let present = target
        .runtime
        .block_on(target.admin.configs(&ConfigResource::AllBrokers, None, false));
    let present = present.unwrap_or_default();
    let old = backup
        .broker_defaults()
        .filter(|old| TOPIC_DEFAULTS.iter().any(|prefix| old.name.starts_with(prefix)));
    let lacking = old.filter(|old| {
        !present
            .iter()
            .any(|entry| entry.name == old.name && entry.value == old.value)
    });
    let lacking = lacking.filter_map(|old| Some(format!("{}={}", old.name, old.value.as_ref()?)));
    if let Some(line) = listed(
        "the backup's brokers had these defaults for topics, which are not restored",
        lacking,
    ) {
        findings.notes(MissingKind::Settings, [line]);
    }
}

fn schemas_of_backup(backup: &Backup) -> Result<SchemaIds, Failure> {
    let mut schemas = SchemaIds::default();
    for topic in backup
        .topics
        .iter()
        .filter(|topic| topic.name == schema_ids::TOPIC)
    {
        for log in backup.logs_of(topic).map_err(to_failure)? {
            let mut records = backup.records_of(topic, log, log.start);
            while let Some(batches) = records.read().map_err(to_failure)? {
                let records = batches
                    .iter()
                    .flat_map(|batch| batch.records(INFLATE_LIMIT_BYTES))
                    .flatten();
                for record in records.flatten() {
                    schemas.apply(record.key.as_deref(), record.value.as_deref());
                }
            }
        }
    }
    Ok(schemas)
}
