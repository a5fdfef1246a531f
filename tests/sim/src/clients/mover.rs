//! An operator who moves logs between the log directories of a broker, cancels such moves, and throttles them.

use klamm_protocol::Str;
use klamm_protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse,
};
use klamm_protocol::messages::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};

use super::{Client, Lost};

/// Runs until the calm phase.
pub async fn run(mut client: Client) {
    while !client.is_calm() {
        client.go_anywhere();
        let _ = match client.random(|random| random.chance(10)) {
            true => throttle(&mut client).await,
            false => move_one(&mut client).await,
        };
        client.pause(10, 1_000).await;
    }
}

/// Sends a log to a directory, which may be the one that it is in, and sometimes to another right after that.
async fn move_one(client: &mut Client) -> Result<(), Lost> {
    let described: DescribeLogDirsResponse = client.call(3, &DescribeLogDirsRequest { topics: None }).await?;
    let dirs = &described.results;
    let mut logs: Vec<(&Str, i32)> = Vec::new();
    for topic in dirs.iter().flat_map(|dir| &dir.topics) {
        logs.extend(
            topic
                .partitions
                .iter()
                .map(|one| (&topic.name, one.partition_index)),
        );
    }
    if logs.is_empty() {
        return Ok(());
    }
    let (topic, partition) = logs[client.random(|random| random.below(logs.len()))];
    loop {
        let path = dirs[client.random(|random| random.below(dirs.len()))]
            .log_dir
            .clone();
        client.note(format_args!("moves {topic}-{partition} to {path}"));
        let topics = vec![AlterReplicaLogDirTopic {
            name: topic.clone(),
            partitions: vec![partition],
        }];
        let request = AlterReplicaLogDirsRequest {
            dirs: vec![AlterReplicaLogDir { path, topics }],
        };
        client.call::<_, AlterReplicaLogDirsResponse>(2, &request).await?;
        if client.random(|random| random.chance(70)) {
            return Ok(());
        }
        client.pause(0, 20).await;
    }
}

/// Logs are small here: only a low rate makes their moves take several steps.
async fn throttle(client: &mut Client) -> Result<(), Lost> {
    let rate = [2_000, 20_000, 1_000_000][client.random(|random| random.below(3))];
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: 4,
            resource_name: Str::default(),
            configs: vec![AlterableConfig {
                name: "replica.alter.log.dirs.io.max.bytes.per.second".into(),
                config_operation: 0,
                value: Some(format!("{rate}").into()),
            }],
        }],
        validate_only: false,
    };
    let altered = client
        .call::<_, IncrementalAlterConfigsResponse>(1, &request)
        .await;
    altered.map(drop)
}
