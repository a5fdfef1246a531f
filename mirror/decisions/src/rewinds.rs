//! Waits until the replicas have carried out a rewind.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::messages::backup::REPLICAS;
use klamm_protocol::standby::ReplicasReport;
use klamm_protocol::{ErrorCode, Str};

use crate::access::{ClusterAccess, LinkError, backup_step, check, leader_of};

/// Fails if an in-sync replica of these topics goes beyond its partition's end. A partition that is not listed ends at 0.
pub(crate) async fn check_truncated(
    cluster: &impl ClusterAccess,
    ends: &BTreeMap<Str, Vec<i64>>,
) -> Result<(), LinkError> {
    let metadata = cluster.metadata(None).await?;
    let (mut asked, mut found) = (BTreeSet::new(), BTreeMap::new());
    let reason = Str::from_static("a replica has not set its records aside yet");
    for (name, ends) in ends {
        let Some(topic) = metadata.topics.get(name) else {
            continue;
        };
        for (at, (&partition, state)) in topic.partitions.iter().enumerate() {
            leader_of(&metadata, &(name.clone(), partition))?;
            for &broker in &state.isr {
                if asked.insert(broker) {
                    let what = format!("broker {broker}");
                    let report: ReplicasReport =
                        backup_step(cluster, Some(broker), (REPLICAS, 0), &what).await?;
                    let replicas = report.replicas.iter();
                    found.extend(replicas.map(|one| ((one.topic_id, one.partition, broker), one.end)));
                }
                let end = ends.get(at).copied().unwrap_or(0);
                if (found.get(&(topic.id, partition, broker))).is_none_or(|own| *own > end) {
                    let what = || format!("{name}-{partition}");
                    return check(what, ErrorCode::REQUEST_TIMED_OUT, Some(&reason));
                }
            }
        }
    }
    Ok(())
}
