//! Balancing: reads a cluster's placement, lets `plan` decide what moves, and executes that by ordinary reassignments.
//!
//! `klamm cluster`, the periodic balancing of a broker and the operator for Kubernetes use it. It is an admin client
//! and keeps no state: after an interruption the moves under way finish, and the next plan starts from there.

mod capacity;
mod execute;
mod placement;
mod plan;
mod reassignments;
mod wave;

use std::collections::{BTreeMap, BTreeSet};

pub use execute::{Progress, carry_out};
use klamm_client::admin::ConfigResource;
use klamm_client::{Admin, Error};
use klamm_protocol::Str;
use klamm_protocol::messages::describe_log_dirs::DescribeLogDirsResult;
pub use placement::{Broker, Move, Partition, Placement};
pub use plan::{Goal, plan, plan_with_racks};
pub use reassignments::{OngoingMove, cancel_moves, ongoing_moves};
pub use wave::first_wave;

/// The cluster-wide setting with the ids of the drained brokers.
pub const DRAINED: Str = Str::from_static("klamm.drained.brokers");

/// The log directories of each broker, by its id.
pub type LogDirs = BTreeMap<i32, Vec<DescribeLogDirsResult>>;

/// Reads where the replicas of a cluster are; `dirs` are its log directories.
///
/// # Errors
/// If a broker does not respond, or refuses the request.
pub async fn read_placement(admin: &Admin, dirs: &LogDirs) -> Result<Placement, Error> {
    // Read the drained brokers first: the metadata then has every partition that a broker got before it was drained.
    let mut placement = Placement {
        drained: drained(admin).await?,
        ..Placement::default()
    };
    let metadata = admin.cluster().refresh(None, false).await?;
    let sizes = sizes(dirs);
    for (name, topic) in &metadata.topics {
        for (index, partition) in &topic.partitions {
            let copies = partition
                .replicas
                .iter()
                .filter_map(|id| sizes.get(&(*id, &**name, *index)));
            placement.partitions.push(Partition {
                topic: name.clone(),
                index: *index,
                replicas: partition.replicas.clone(),
                leader: partition.leader,
                bytes: copies.max().copied().unwrap_or(0),
            });
        }
    }
    for (id, broker) in &metadata.brokers {
        let dirs = dirs.get(id).map_or(&[][..], Vec::as_slice);
        let details = match dirs.len() {
            0 | 1 => BTreeMap::new(),
            _ => admin.dir_details(*id).await.unwrap_or_default(),
        };
        let elsewhere = placement
            .partitions
            .iter()
            .filter(|one| !one.replicas.contains(id));
        let capacity_left = capacity::broker_capacity(dirs, &details, elsewhere.map(|one| one.bytes));
        let rack = broker.rack.clone();
        placement.brokers.insert(*id, Broker { rack, capacity_left });
    }
    Ok(placement)
}

/// The ids of the drained brokers.
async fn drained(admin: &Admin) -> Result<BTreeSet<i32>, Error> {
    let settings = admin
        .configs(&ConfigResource::AllBrokers, Some(&[DRAINED]), false)
        .await?;
    let lists = settings
        .iter()
        .filter(|entry| entry.name == DRAINED)
        .flat_map(|entry| &entry.value);
    let ids = lists.flat_map(|ids| ids.split(','));
    Ok(ids.filter_map(|id| id.trim().parse().ok()).collect())
}

/// The bytes of each replica, by broker, topic and partition.
fn sizes(dirs: &LogDirs) -> BTreeMap<(i32, &str, i32), u64> {
    let mut sizes = BTreeMap::new();
    for (broker, dirs) in dirs {
        for topic in dirs.iter().flat_map(|dir| &dir.topics) {
            for replica in &topic.partitions {
                sizes.insert(
                    (*broker, &*topic.name, replica.partition_index),
                    u64::try_from(replica.partition_size).unwrap_or(0),
                );
            }
        }
    }
    sizes
}
