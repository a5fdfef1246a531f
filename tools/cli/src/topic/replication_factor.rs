//! `klamm topic alter --replication-factor`: adds or removes replicas of one topic.
//!
//! The planner of `klamm_balance` chooses the brokers, by rack and load. It knows neither `min.insync.replicas` nor which
//! replicas are in sync, so this module checks its plan against both.

use std::time::Duration;

use klamm_balance::{Goal, Move};
use klamm_client::admin::{ConfigEntry, ConfigResource, ConfigSource};
use klamm_client::{Admin, TopicMetadata};
use klamm_protocol::Str;

use crate::{ExecuteArgs, Failure, Format, moves};

const MIN_INSYNC_REPLICAS: Str = Str::from_static("min.insync.replicas");

/// How often the result is checked, and the pause in between. A broker's metadata may lag behind the controller.
const CHECKS_MAX: usize = 25;
const CHECK_PAUSE: Duration = Duration::from_millis(200);

/// Shows the moves that give each partition `factor` replicas. With `--execute`, carries them out.
pub(crate) async fn change(
    admin: &Admin,
    name: &Str,
    factor: usize,
    confirm: &ExecuteArgs,
    format: Format,
) -> Result<(), Failure> {
    // An unknown topic must not wait for the moves of others.
    admin.topic(name).await?;
    let placement = moves::settled_placement(admin, confirm).await?;
    if admin.moving_topics().await?.contains(name) {
        return Err(Failure::Message(format!(
            "replicas of {name} are moving, and wait for a broker that is down: start it, or drain it if it is permanently lost"
        )));
    }
    let plan = moves::plan(admin, &placement, Goal::Replicas(name, factor)).await?;
    let min_insync = min_insync_replicas(admin, name, factor).await?;
    check_plan(&plan, &admin.topic(name).await?, min_insync).map_err(Failure::Message)?;
    moves::show(&plan, format)?;
    if plan.is_empty() {
        return Ok(());
    }
    if let Some(warning) = min_insync_warning(factor, min_insync) {
        eprintln!("klamm: {warning}");
    }
    if !confirm.execute {
        ExecuteArgs::print_dry_run_note("moved");
        return Ok(());
    }
    moves::carry_out(admin, &plan).await?;
    check_result(admin, name, factor).await
}

/// The topic's `min.insync.replicas` once it has `factor` replicas.
async fn min_insync_replicas(admin: &Admin, name: &Str, factor: usize) -> Result<usize, Failure> {
    let number = |entry: &ConfigEntry| entry.value.as_ref()?.parse().ok();
    let of_topic = admin
        .configs(&ConfigResource::Topic(name.clone()), None, false)
        .await?;
    let Some(entry) = of_topic.iter().find(|entry| entry.name == MIN_INSYNC_REPLICAS) else {
        return Ok(1);
    };
    // Klamm describes its computed default as set for all brokers, where Kafka's tools expect it. Only their settings tell.
    let of_brokers = admin.configs(&ConfigResource::AllBrokers, None, false).await;
    let is_computed = entry.source == ConfigSource::AllBrokers
        && of_brokers.is_ok_and(|entries| entries.iter().all(|entry| entry.name != MIN_INSYNC_REPLICAS));
    let value = match is_computed {
        true if factor == 2 => None,
        true if factor > 2 => Some(2),
        // Going down to a single copy has to be confirmed by a setting, also where the default would follow.
        _ => number(entry),
    };
    Ok(value.unwrap_or(1))
}

/// The command never changes `min.insync.replicas`, so it says when that no longer suits the factor.
fn min_insync_warning(factor: usize, min_insync: usize) -> Option<String> {
    let (effect, usual) = match (factor, min_insync) {
        (2.., _) if factor <= min_insync => ("fail while one replica is down", factor - 1),
        (3.., 1) => ("may be acknowledged with a single copy", 2),
        _ => return None,
    };
    Some(format!(
        "with {factor} replicas and min.insync.replicas={min_insync}, writes with acks=all {effect}; \
         `klamm topic alter` with --config min.insync.replicas={usual} changes that"
    ))
}

/// Refuses a plan that removes replicas which the topic's durability depends on.
fn check_plan(plan: &[Move], topic: &TopicMetadata, min_insync: usize) -> Result<(), String> {
    for one in plan
        .iter()
        .filter(|one| one.to.len() < one.partition.replicas.len())
    {
        let (name, factor) = (&one.partition.topic, one.to.len());
        // Older Kafka then refuses all writes with acks=all. Klamm and newer Kafka acknowledge them with fewer copies.
        if factor < min_insync {
            return Err(format!(
                "a replication factor of {factor} is below the min.insync.replicas of topic {name}, which is {min_insync}\n\
                 lower that first: `klamm topic alter {name} --config min.insync.replicas={factor}`"
            ));
        }
        let index = one.partition.index;
        if let Some(now) = topic.partitions.get(&index)
            && let Some(id) = lagging_survivor(one, &now.isr)
        {
            return Err(format!(
                "{name}-{index} would lose a replica that is in sync, and keep the one on broker {id}, which is not\n\
                 try again when `klamm topic describe {name}` shows broker {id} in sync"
            ));
        }
    }
    Ok(())
}

/// A replica that stays although it is out of sync, while one that is in sync is removed.
fn lagging_survivor(one: &Move, isr: &[i32]) -> Option<i32> {
    let removes_in_sync = isr.iter().any(|id| !one.to.contains(id));
    let mut kept = one.partition.replicas.iter().filter(|id| one.to.contains(id));
    kept.find(|id| removes_in_sync && !isr.contains(id)).copied()
}

/// Partitions may have been added or reassigned since the plan was made.
async fn check_result(admin: &Admin, name: &Str, factor: usize) -> Result<(), Failure> {
    for _ in 0..CHECKS_MAX {
        let topic = admin.topic(name).await?;
        if topic
            .partitions
            .values()
            .all(|partition| partition.replicas.len() == factor)
        {
            return Ok(());
        }
        tokio::time::sleep(CHECK_PAUSE).await;
    }
    Err(Failure::Message(format!(
        "not all partitions of {name} have {factor} replicas, as the topic has changed meanwhile: run the command again"
    )))
}

#[cfg(test)]
mod tests {
    use klamm_balance::Partition;

    use super::*;

    #[test]
    fn a_warning_comes_when_no_replica_may_fail_or_one_copy_of_three_is_enough() {
        assert!(
            min_insync_warning(2, 2)
                .unwrap()
                .contains("fail while one replica is down")
        );
        assert!(min_insync_warning(3, 1).unwrap().contains("a single copy"));
        for (factor, min_insync) in [(1, 1), (2, 1), (3, 2)] {
            assert_eq!(min_insync_warning(factor, min_insync), None);
        }
    }

    #[test]
    fn a_replica_in_sync_is_not_removed_in_favour_of_one_that_lags() {
        let one = Move {
            partition: Partition {
                topic: "t".into(),
                index: 0,
                replicas: vec![1, 2, 3],
                leader: 1,
                bytes: 0,
            },
            to: vec![1, 2],
            reason: "replicas",
        };
        assert_eq!(lagging_survivor(&one, &[1, 3]), Some(2));
        for isr in [&[1, 2, 3][..], &[1, 2], &[1]] {
            assert_eq!(lagging_survivor(&one, isr), None, "{isr:?}");
        }
    }
}
