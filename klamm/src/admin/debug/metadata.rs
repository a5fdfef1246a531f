//! The metadata image as text, with one line for each item, so that the images of two nodes can be compared with `diff`.
//!
//! Each field is named here, and never printed through `Debug`: the image also has credentials, tokens, the brokers' secret
//! incarnation ids, and dynamic passwords.

use std::fmt::{self, Display, Formatter};

use klamm_broker::config::setting::SettingType;
use klamm_broker::config::table;
use klamm_consensus::{Broker, ConfigResource, MetadataImage, PartitionState};
use klamm_security::acl::ResourceType;
use klamm_security::quota::EntityName;
use klamm_security::redact;
use klamm_security::sasl::Mechanism;

pub(super) struct MetadataText<'a> {
    pub image: &'a MetadataImage,
    /// Whether the caller may read the settings of a topic or a group.
    pub sees_settings: &'a dyn Fn(ResourceType, &str) -> bool,
}

impl Display for MetadataText<'_> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let image = self.image;
        writeln!(
            out,
            "cluster {} next_producer_id={}",
            image.cluster_id, image.next_producer_id
        )?;
        for (name, level) in image.features.iter() {
            writeln!(out, "feature {name} level={level}")?;
        }
        for voter in image.voters.iter() {
            writeln!(
                out,
                "voter {} address={}:{} directory={} learner={}",
                voter.node_id, voter.host, voter.port, voter.directory_id, voter.is_learner
            )?;
        }
        for broker in image.brokers() {
            write_broker(out, broker)?;
        }
        for topic in image.topics() {
            writeln!(out, "topic {} id={}", topic.name, topic.id)?;
            for (index, partition) in topic.partitions.iter().enumerate() {
                write!(out, "partition {}-{index}", topic.name)?;
                write_partition(out, partition)?;
            }
        }
        self.write_settings(out)?;
        self.write_security(out)
    }
}

impl MetadataText<'_> {
    /// Each node reports the dynamic settings of brokers with its own.
    fn write_settings(&self, out: &mut Formatter<'_>) -> fmt::Result {
        for (resource, settings) in self.image.configured() {
            let (kind, rows, is_visible) = match resource {
                ConfigResource::Topic(name) => (
                    "topic",
                    table::TOPIC,
                    (self.sees_settings)(ResourceType::Topic, name),
                ),
                ConfigResource::Group(name) => (
                    "group",
                    table::GROUP,
                    (self.sees_settings)(ResourceType::Group, name),
                ),
                ConfigResource::ClientMetrics(_) => ("client-metrics", table::CLIENT_METRICS, true),
                ConfigResource::Broker(_) => continue,
            };
            let owner = resource.name();
            let owner = owner.escape_debug();
            if !is_visible {
                writeln!(out, "setting {kind} {owner} {}", redact::HIDDEN)?;
                continue;
            }
            for (name, value) in settings.iter() {
                let is_public = rows
                    .iter()
                    .any(|row| *row.name == **name && row.kind != SettingType::Password);
                let value = if is_public {
                    redact::setting(name, value)
                } else {
                    redact::HIDDEN.into()
                };
                writeln!(out, "setting {kind} {owner} {name}={}", value.escape_debug())?;
            }
        }
        Ok(())
    }

    fn write_security(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let security = &self.image.security;
        for (user, hash, _) in security.scram_users() {
            writeln!(
                out,
                "user {} mechanism={}",
                user.escape_debug(),
                Mechanism::Scram(hash).name()
            )?;
        }
        for acl in security.acls.iter() {
            writeln!(out, "acl {}", acl.to_string().escape_debug())?;
        }
        for (entity, key, value) in security.quotas.iter() {
            write!(out, "quota")?;
            for (kind, name) in [
                ("user", &entity.user),
                ("client-id", &entity.client_id),
                ("ip", &entity.ip),
            ] {
                match name {
                    Some(EntityName::Named(name)) => write!(out, " {kind}={}", name.escape_debug())?,
                    Some(EntityName::Default) => write!(out, " {kind}=<default>")?,
                    None => {}
                }
            }
            writeln!(out, " {}={value}", key.name())?;
        }
        writeln!(out, "delegation-tokens count={}", security.tokens().count())
    }
}

fn write_broker(out: &mut Formatter<'_>, broker: &Broker) -> fmt::Result {
    let endpoints = broker.endpoints.iter();
    let endpoints = endpoints.map(|one| format!("{}://{}:{}", one.name, one.host, one.port));
    writeln!(
        out,
        "broker {} epoch={} fenced={} stopping={} rack={} listeners={} log_dirs={} directories={} failed={} full={}",
        broker.id,
        broker.epoch,
        broker.fenced,
        broker.stopping,
        broker.rack.as_deref().unwrap_or_default(),
        joined(endpoints),
        joined(&broker.log_paths),
        joined(&broker.directory_ids),
        joined(&broker.lost_directory_ids),
        joined(&broker.full_directory_ids),
    )
}

/// Leaves out the fields that are empty for most partitions.
fn write_partition(out: &mut Formatter<'_>, partition: &PartitionState) -> fmt::Result {
    write!(
        out,
        " leader={} leader_epoch={} partition_epoch={} replicas={} isr={}",
        partition.leader,
        partition.leader_epoch,
        partition.partition_epoch,
        joined(&partition.replicas),
        joined(&partition.isr),
    )?;
    let rare_fields = [
        ("elr", joined(partition.elr())),
        ("adding", joined(partition.adding())),
        ("removing", joined(partition.removing())),
        ("last_leader", joined(partition.last_leader())),
        ("unclean_epoch", joined(partition.unclean_epoch())),
        ("recovering", joined(partition.is_recovering.then_some(true))),
    ];
    for (name, value) in rare_fields.iter().filter(|(_, value)| !value.is_empty()) {
        write!(out, " {name}={value}")?;
    }
    writeln!(out)
}

pub(super) fn joined(items: impl IntoIterator<Item: Display>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(",")
}
