//! What consumer groups read, for `SHOW TOPICS EXTENDED` and `DESCRIBE ... EXTENDED`.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::admin::TimeSpec;
use klamm_client::{Admin, Error};
use klamm_protocol::{CollectMap, Str};
use serde_json::{Value, json};

/// For each topic, how many of its partitions are assigned to members, and in how many groups. ksqlDB calls the first
/// number consumers.
pub(crate) async fn by_topic(admin: &Admin) -> Result<BTreeMap<Str, (usize, usize)>, Error> {
    let mut counts: BTreeMap<Str, (usize, usize)> = BTreeMap::new();
    for listed in admin.groups().await? {
        let members = match admin.group(&listed.group).await {
            Ok(group) => group.map(|group| group.members).unwrap_or_default(),
            // The right to list all groups does not include the right to describe them.
            Err(error) if error.code().is_some() => continue,
            Err(error) => return Err(error),
        };
        let mut topics = BTreeSet::new();
        for (topic, assigned) in members.iter().flat_map(|member| &member.partitions) {
            let (partitions, groups) = counts.entry(topic.clone()).or_default();
            *partitions += assigned.len();
            *groups += usize::from(topics.insert(topic));
        }
    }
    Ok(counts)
}

/// The committed offsets of a query's group, beside the start and the end of each partition.
pub(crate) async fn offset_summary(admin: &Admin, group: &Str) -> Result<Value, Error> {
    let committed = admin.committed(group).await?;
    let all = |spec| {
        committed
            .keys()
            .map(|topic_partition| (topic_partition.clone(), spec))
            .collect_map()
    };
    let starts = admin.offsets(&all(TimeSpec::Earliest)).await?;
    let ends = admin.offsets(&all(TimeSpec::Latest)).await?;
    let mut topics: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for (topic_partition, committed) in &committed {
        let [start, end] = [&starts, &ends].map(|found| {
            found
                .get(topic_partition)
                .and_then(|found| found.offset)
                .unwrap_or(0)
        });
        topics.entry(&topic_partition.0).or_default().push(json!({
            "partition": topic_partition.1,
            "logStartOffset": start,
            "logEndOffset": end,
            "consumerOffset": committed.offset,
        }));
    }
    let topics = topics
        .into_iter()
        .map(|(topic, offsets)| json!({ "kafkaTopic": topic, "offsets": offsets }));
    Ok(json!({ "groupId": &**group, "topicSummaries": Value::from_iter(topics) }))
}
