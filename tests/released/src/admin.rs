//! The admin client. Frozen: see the crate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_client::admin::{
    Committed, ConfigChange, ConfigEntry, ConfigSource, Found, GroupDescription, GroupListing, GroupMember,
    NewTopic, Resource, SharePosition, Target, TimeSpec,
};
use klamm_client::{Admin, Cluster, Error, TopicMetadata};
use klamm_protocol::Str;

type ByPartition<T> = BTreeMap<(Str, i32), T>;
type Outcomes = Vec<(Str, Result<(), Error>)>;

pub async fn topics(admin: &Admin, name: Str) -> Result<Outcomes, Error> {
    let topic = NewTopic {
        name: name.clone(),
        partitions: Some(1_i32),
        replication_factor: Some(1_i16),
        assignment: vec![vec![1_i32]],
        configs: vec![(Str::from_static("retention.ms"), Str::from_static("-1"))],
    };
    let _: Outcomes = admin.create_topics(&[topic], false).await?;
    let _: BTreeMap<Str, Arc<TopicMetadata>> = admin.topics().await?;
    let _: TopicMetadata = admin.topic(&name).await?;
    admin.create_partitions(&name, 2).await?;
    let _: (i64, bool) = (
        admin.delete_records(&name, 0, 10).await?,
        admin.is_mirror(&name).await?,
    );
    admin
        .move_replicas(&name, &BTreeMap::from([(0, vec![1])]))
        .await?;
    let _: BTreeSet<Str> = admin.moving_topics().await?;
    admin.elect_preferred(vec![(name.clone(), 0)]).await?;
    admin.delete_topics(&[name]).await
}

pub async fn offsets(admin: &Admin, place: (Str, i32), target: Target) -> Result<ByPartition<i64>, Error> {
    let time = match target {
        Target::Time(time) => time,
        Target::Offset(offset) => TimeSpec::Since(offset),
    };
    for Found { offset, timestamp_ms } in admin
        .offsets(&BTreeMap::from([(place.clone(), time)]))
        .await?
        .into_values()
    {
        let _: (Option<i64>, i64) = (offset, timestamp_ms);
    }
    let places = admin.still_there(BTreeSet::from([place])).await?;
    admin.targets(&places, Target::Time(TimeSpec::Latest)).await
}

pub async fn groups(admin: &Admin, offsets: &ByPartition<i64>) -> Result<(), Error> {
    for GroupListing {
        group,
        protocol_type,
        state,
        kind,
    } in admin.groups().await?
    {
        let member = GroupMember {
            member: group.clone(),
            instance: None,
            client_id: group.clone(),
            host: group.clone(),
            partitions: BTreeMap::from([(group.clone(), vec![0_i32])]),
        };
        let _: GroupDescription = admin.group(&group).await?.unwrap_or(GroupDescription {
            group: group.clone(),
            state,
            kind,
            protocol_type,
            assignor: Str::from_static("range"),
            coordinator: 1_i32,
            members: vec![member],
        });
        let mut committed: ByPartition<Committed> = admin.committed(&group).await?;
        committed.extend(admin.committed_by(&group, true).await?);
        committed.insert(
            (group.clone(), 0),
            Committed {
                offset: 0_i64,
                leader_epoch: 0_i32,
                metadata: group.clone(),
            },
        );
        admin.commit_whole(&group, &committed).await?;
        admin.commit(&group, offsets).await?;
        admin.begin_share_group(&group, offsets).await?;
        for SharePosition { start_offset, lag } in admin.share_positions(&group).await?.into_values() {
            let _: (i64, Option<i64>) = (start_offset, lag);
        }
        admin.delete_group(&group).await?;
    }
    Ok(())
}

pub async fn configs(admin: &Admin, resource: Resource, change: ConfigChange) -> Result<(), Error> {
    let _: (Option<&Str>, Option<&i32>) = match &resource {
        Resource::Topic(name) | Resource::Group(name) | Resource::ClientMetrics(name) => (Some(name), None),
        Resource::Broker(id) | Resource::Loggers(id) => (None, Some(id)),
        Resource::AllBrokers => (None, None),
    };
    let name: &Str = match &change {
        ConfigChange::Set(name, _)
        | ConfigChange::Append(name, _)
        | ConfigChange::Subtract(name, _)
        | ConfigChange::Unset(name) => name,
    };
    for entry in admin
        .configs(&resource, Some(std::slice::from_ref(name)), true)
        .await?
    {
        let ConfigEntry {
            name,
            value,
            source,
            is_read_only,
            is_sensitive,
            documentation,
        } = entry;
        let _: (Str, [Option<Str>; 2], [bool; 2]) =
            (name, [value, documentation], [is_read_only, is_sensitive]);
        let _: &str = match source {
            ConfigSource::Topic | ConfigSource::Broker | ConfigSource::AllBrokers | ConfigSource::Group => {
                source.name()
            }
            ConfigSource::File | ConfigSource::Default if source.is_own() => "own",
            ConfigSource::File | ConfigSource::Default => "given",
            ConfigSource::Logger | ConfigSource::ClientMetrics | ConfigSource::Other => "other",
        };
    }
    let _: BTreeMap<Str, Result<Vec<ConfigEntry>, Error>> = admin.topic_configs([name].into_iter()).await?;
    admin.alter_configs(&resource, &[change]).await
}

pub async fn cluster(cluster: Cluster) -> Result<usize, Error> {
    let admin = Admin::new(cluster);
    let _: &Cluster = admin.cluster();
    let _: Str = admin.describe_cluster().await?.cluster_id;
    let _: [usize; 6] = [
        admin.quorum().await?.iter().len(),
        admin.log_dirs().await?.len(),
        admin.old_clients().await?.len(),
        admin.api_versions().await?.api_keys.len(),
        admin.scram_users().await?.len(),
        admin.quotas().await?.len(),
    ];
    admin.add_voter(4).await?;
    admin.remove_voter(4).await?;
    admin.unregister_broker(4).await?;
    admin.alter_quotas(Vec::new(), Vec::new()).await?;
    let rules = admin.acls().await?;
    admin.create_acls(&rules).await?;
    admin.delete_acls(&rules).await
}
