//! Data directories like Kafka's, made here record by record, on a file system that can crash at any call.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use klamm_consensus::random::Random;
use klamm_consensus::{ConfigResource, MetadataImage, MetadataNode};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::stored::kraft::{
    AbortTransactionRecord, AccessControlEntryRecord, BeginTransactionRecord, ClientQuotaRecord,
    ConfigRecord, DelegationTokenRecord, EndTransactionRecord, EntityData, FeatureLevelRecord,
    PartitionChangeRecord, PartitionRecord, ProducerIdsRecord, RegisterBrokerRecord, TopicRecord,
    UserScramCredentialRecord,
};
use klamm_protocol::{Message, Uuid};
use klamm_storage::log_dir::{self, KAFKA_METADATA_DIR};
use klamm_storage::sys::memory::{Fault, MemoryFs};
use klamm_storage::sys::{self, Fs};

use crate::files::{self, ReadError};
use crate::give_back::options;
use crate::kraft::{KraftMetadata, encode};
use crate::{GiveBack, TakeError, TakeOver};

const DIR: &str = "/data";
const NODE: i32 = 3;
const ORDERS: Uuid = Uuid([7; 16]);
const DIRECTORY: Uuid = Uuid([9; 16]);
/// A second log directory, with partition 1.
const OTHER_DIR: &str = "/other";
const OTHER_DIRECTORY: Uuid = Uuid([10; 16]);

/// Klamm's rules, for these tests: one setting is unknown.
fn check(_: &ConfigResource, name: &str, _: &str) -> Result<(), String> {
    match name {
        "strange" => Err("there is no such setting".to_owned()),
        _ => Ok(()),
    }
}

/// Writes a file; a relative path is in the directory with the metadata.
fn put(fs: &MemoryFs, path: &str, content: impl Into<Bytes>) {
    let path = Path::new(DIR).join(path);
    fs.create_dir(path.parent().unwrap()).unwrap();
    sys::replace(fs, &path, content.into()).unwrap();
}

/// Writes the metadata log: a batch for each record, in epoch 2.
fn write_log(fs: &MemoryFs, records: &[Bytes]) {
    let mut log = Vec::new();
    for (offset, record) in (0..).zip(records) {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.at(offset, 2).append(1, None, Some(record));
        log.extend_from_slice(&batch.finish().to_bytes());
    }
    put(fs, "__cluster_metadata-0/00000000000000000000.log", log);
}

/// Encodes a record in the latest version that has all of its fields.
fn latest<M: Message>(record: &M) -> Bytes {
    encode(record, M::SCHEMA.versions.max)
}

fn broker(broker_id: i32) -> Bytes {
    latest(&RegisterBrokerRecord {
        broker_id,
        broker_epoch: 1,
        ..RegisterBrokerRecord::default()
    })
}

fn feature(name: &str, feature_level: i16) -> Bytes {
    latest(&FeatureLevelRecord {
        name: name.into(),
        feature_level,
    })
}

fn config(resource_type: i8, resource_name: &str, name: &str) -> Bytes {
    latest(&ConfigRecord {
        resource_type,
        resource_name: resource_name.into(),
        name: name.into(),
        value: Some("1".into()),
    })
}

fn partition(partition_id: i32, replicas: &[i32]) -> Bytes {
    latest(&PartitionRecord {
        partition_id,
        topic_id: ORDERS,
        replicas: replicas.to_vec(),
        isr: replicas.to_vec(),
        leader: NODE,
        leader_epoch: 4,
        partition_epoch: 5,
        directories: vec![[DIRECTORY, OTHER_DIRECTORY][usize::from(partition_id == 1)]; replicas.len()],
        ..PartitionRecord::default()
    })
}

fn topic(topic_id: Uuid, name: &str) -> Bytes {
    latest(&TopicRecord {
        name: name.into(),
        topic_id,
    })
}

/// One record of each kind.
fn everything() -> Vec<Bytes> {
    let aborted = topic(Uuid([8; 16]), "aborted");
    vec![
        feature("metadata.version", 33),
        feature("transaction.version", 2),
        feature("share.version", 1),
        broker(NODE),
        latest(&BeginTransactionRecord::default()),
        topic(ORDERS, "orders"),
        partition(0, &[NODE]),
        partition(1, &[NODE]),
        latest(&EndTransactionRecord {}),
        latest(&BeginTransactionRecord::default()),
        aborted,
        latest(&AbortTransactionRecord::default()),
        config(2, "orders", "retention.ms"),
        config(2, "orders", "strange"),
        config(4, "", "log.retention.ms"),
        config(64, "something", "interval.ms"),
        latest(&AccessControlEntryRecord {
            id: Uuid([1; 16]),
            resource_type: 2,
            resource_name: "orders".into(),
            pattern_type: 3,
            principal: "User:a".into(),
            host: "*".into(),
            operation: 3,
            permission_type: 3,
        }),
        latest(&UserScramCredentialRecord {
            name: "a".into(),
            mechanism: 1,
            salt: Bytes::from_static(b"salt"),
            stored_key: Bytes::from_static(b"stored"),
            server_key: Bytes::from_static(b"server"),
            iterations: 4096,
        }),
        latest(&ClientQuotaRecord {
            entity: vec![EntityData {
                entity_type: "user".into(),
                entity_name: None,
            }],
            key: "producer_byte_rate".into(),
            value: 1e6,
            remove: false,
        }),
        latest(&DelegationTokenRecord {
            token_id: "t".into(),
            owner: "User:a".into(),
            requester: "User:a".into(),
            issue_timestamp: 1,
            max_timestamp: 3,
            expiration_timestamp: 2,
            ..DelegationTokenRecord::default()
        }),
        latest(&ProducerIdsRecord {
            broker_id: NODE,
            broker_epoch: 1,
            next_producer_id: 3000,
        }),
        // The state after a clean stop.
        latest(&PartitionChangeRecord {
            partition_id: 1,
            topic_id: ORDERS,
            isr: Some(Vec::new()),
            leader: -1,
            eligible_leader_replicas: Some(vec![NODE]),
            ..PartitionChangeRecord::default()
        }),
    ]
}

/// The directory of a Kafka that was stopped cleanly.
fn kafkas(records: &[Bytes]) -> MemoryFs {
    let fs = MemoryFs::new();
    for (path, id) in [(DIR, DIRECTORY), (OTHER_DIR, OTHER_DIRECTORY)] {
        let meta = format!("#\nversion=1\ncluster.id=mine\nnode.id={NODE}\ndirectory.id={id}\n");
        put(&fs, &format!("{path}/meta.properties"), meta);
        let marker = "{\"version\":0,\"brokerEpoch\":1}";
        put(&fs, &format!("{path}/.kafka_cleanshutdown"), marker);
    }
    let metadata = format!("version: 0\ntopic_id: {ORDERS}");
    put(&fs, &format!("{OTHER_DIR}/orders-1/partition.metadata"), metadata);
    put(
        &fs,
        "orders-0/partition.metadata",
        format!("version: 0\ntopic_id: {ORDERS}"),
    );
    put(&fs, "cleaner-offset-checkpoint", "0\n2\norders 0 5\ngone 0 7\n");
    write_log(&fs, records);
    fs.sync_all(Path::new(DIR)).unwrap();
    fs.sync_dir(Path::new("/")).unwrap();
    fs
}

fn plan(fs: &MemoryFs) -> Result<TakeOver, TakeError> {
    let features = vec![("transaction.version".into(), 2)];
    let others = [PathBuf::from(OTHER_DIR)];
    TakeOver::plan(fs, Path::new(DIR), &others, &check, features, &mut Random::new(1))
}

fn give_back(fs: &MemoryFs) -> Result<GiveBack, crate::GiveError> {
    let (path, others) = (Path::new(DIR), [PathBuf::from(OTHER_DIR)]);
    GiveBack::plan(&fs.shared(), path, &others, &check, &mut Random::new(2), 1_000)
}

/// The metadata that Klamm starts with.
fn image(fs: &MemoryFs) -> Arc<MetadataImage> {
    let options = options(Path::new(DIR), NODE, DIRECTORY, &mut Random::new(3), 1_000);
    let node = MetadataNode::open(&fs.shared(), options).expect("it is Klamm's");
    Arc::clone(node.image())
}

fn kraft(fs: &MemoryFs) -> Result<KraftMetadata, ReadError> {
    files::read(fs, &Path::new(DIR).join(KAFKA_METADATA_DIR))
}

fn is_kafkas(fs: &MemoryFs) -> bool {
    log_dir::is_kafkas(fs, Path::new(DIR)).unwrap()
}

#[test]
fn what_kafka_knows_comes_along() {
    let fs = kafkas(&everything());
    let plan = plan(&fs).unwrap();
    let found = &plan.found;
    assert_eq!(
        (
            found.topics,
            found.partitions,
            found.users,
            found.acls,
            found.quotas,
            found.tokens
        ),
        (1, 2, 1, 1, 1, 1)
    );
    assert_eq!(
        found.left,
        [
            "setting strange of topic orders: there is no such setting",
            "setting interval.ms of something, a resource of type 64: Klamm has no such thing",
        ]
    );
    plan.carry_out(&fs).unwrap();
    let fs = fs.power_cut(1);
    let may_have_gaps = Path::new(DIR).join("orders-0/compacted");
    assert!(fs.exists(&may_have_gaps).unwrap(), "Kafka has compacted it");
    let image = image(&fs);
    assert_eq!(&*image.cluster_id, "mine");
    assert_eq!(
        image
            .features
            .iter()
            .map(|(name, level)| (&**name, *level))
            .collect::<Vec<_>>(),
        [("transaction.version", 2)]
    );
    let orders = image.topic_by_name("orders").expect("it is there");
    assert_eq!((image.topic_count(), orders.id.0), (1, ORDERS));
    let epochs = orders
        .partitions
        .iter()
        .map(|p| (p.leader_epoch, p.partition_epoch));
    assert_eq!(
        epochs.collect::<Vec<_>>(),
        [(4, 5), (5, 6)],
        "the second one has lost its leader"
    );
    let configs = image
        .configs(&ConfigResource::Topic("orders".into()))
        .expect("it has one");
    assert_eq!(
        configs.keys().map(|name| &**name).collect::<Vec<_>>(),
        ["retention.ms"]
    );
    assert!(image.configs(&ConfigResource::Broker(None)).is_some());
    assert_eq!(image.next_producer_id, 3000);
    let security = &image.security;
    let counts = (
        security.acls.iter().count(),
        security.scram_users().count(),
        security.tokens().count(),
    );
    assert_eq!(counts, (1, 1, 1));
    assert_eq!(security.quotas.iter().count(), 1);
}

#[test]
fn what_klamm_knows_goes_back_with_what_it_never_had() {
    let fs = kafkas(&everything());
    let before = kraft(&fs).unwrap();
    plan(&fs).unwrap().carry_out(&fs).unwrap();
    let fs = fs.kill();
    let sql_state = Path::new(DIR).join(crate::SQL_STATE_DIR);
    fs.create_dir(&sql_state).unwrap();
    let mark = Path::new(DIR).join(crate::PROXY_MARK);
    sys::replace(&fs, &mark, Bytes::new()).unwrap();
    give_back(&fs).unwrap().carry_out(&fs).unwrap();
    let fs = fs.power_cut(1);
    assert!(!fs.exists(&sql_state).unwrap(), "Kafka would not start");
    assert!(!fs.exists(&mark).unwrap());
    assert!(is_kafkas(&fs));
    let after = kraft(&fs).unwrap();
    assert!(after.epoch > before.epoch && after.end_offset >= before.end_offset);
    assert_eq!(after.features, before.features);
    assert_eq!(after.configs, before.configs);
    assert_eq!((&after.acls, &after.scram), (&before.acls, &before.scram));
    assert_eq!((&after.quotas, &after.tokens), (&before.quotas, &before.tokens));
    assert_eq!(after.next_producer_id, before.next_producer_id);
    assert_eq!(
        after.brokers[&NODE].broker_epoch, 1,
        "the epoch of the last clean shutdown"
    );
    let partitions = |kraft: &KraftMetadata| -> Vec<(i32, i32, Vec<Uuid>)> {
        let partitions = kraft.topics[&ORDERS].partitions.values();
        let told = partitions.map(|p| (p.leader_epoch, p.partition_epoch, p.directories.clone()));
        told.collect()
    };
    assert_eq!(partitions(&after), partitions(&before));
    assert_eq!(after.brokers[&NODE].log_dirs, [DIRECTORY, OTHER_DIRECTORY]);
    plan(&fs).expect("and it can be taken over again");
}

#[test]
fn a_cluster_that_comes_back_has_its_claim_on_the_bucket() {
    use klamm_consensus::BackupChanged;
    use klamm_storage::tier::OwnerEpoch;

    let fs = kafkas(&everything());
    plan(&fs).unwrap().carry_out(&fs).unwrap();
    let mut before = MetadataImage::clone(&image(&fs));
    before.backups.change(&BackupChanged {
        change: 9,
        begun: 3,
        claim: vec![OwnerEpoch::default()],
        ..BackupChanged::default()
    });
    let fs = kafkas(&everything());
    crate::bucket_claim::write(&fs, Path::new(DIR), crate::bucket_claim::encode(&before)).unwrap();
    plan(&fs).unwrap().carry_out(&fs).unwrap();
    assert!(!fs.exists(&Path::new(DIR).join("klamm.bucket-claim")).unwrap());
    give_back(&fs).unwrap().carry_out(&fs).unwrap();
    let fs = fs.power_cut(1);
    plan(&fs).unwrap().carry_out(&fs).unwrap();
    assert_eq!(image(&fs).backups, before.backups);

    let other = kafkas(&everything());
    put(&other, "klamm.bucket-claim", "theirs\n");
    let left = plan(&other).unwrap().found.left;
    assert!(left.iter().any(|line| line.contains("klamm storage take-over")));
}

/// Repeats some work with a crash at each file system call in turn, and checks the files after each.
fn stop_everywhere(prepared: impl Fn() -> MemoryFs, work: impl Fn(&MemoryFs), look: impl Fn(&MemoryFs, u64)) {
    let mut stops = 0;
    for call in 0.. {
        let fs = prepared();
        let torn = usize::try_from(call % 97).unwrap();
        fs.fail_call(fs.calls() + call, Fault::Stop { torn });
        work(&fs);
        let stopped = fs.is_stopped();
        fs.clear_fault();
        let fs = if call % 2 == 0 {
            fs.kill()
        } else {
            fs.power_cut(call)
        };
        look(&fs, call);
        if !stopped {
            break;
        }
        stops += 1;
    }
    assert!(stops > 20, "{stops}");
}

#[test]
fn a_crash_anywhere_leaves_it_kafkas_or_klamms() {
    let before = kraft(&kafkas(&everything())).unwrap();
    let is_whole = |fs: &MemoryFs, call: u64| {
        if is_kafkas(fs) {
            let now = kraft(fs).unwrap_or_else(|error| panic!("call {call}: {error}"));
            assert_eq!(
                (&now.configs, &now.acls),
                (&before.configs, &before.acls),
                "call {call}"
            );
            assert!(plan(fs).is_ok(), "call {call}");
        } else {
            assert_eq!(image(fs).topic_count(), 1, "call {call}");
        }
    };
    let take = |fs: &MemoryFs| drop(plan(fs).map(|plan| plan.carry_out(fs)));
    let give = |fs: &MemoryFs| drop(give_back(fs).map(|plan| plan.carry_out(fs)));
    stop_everywhere(|| kafkas(&everything()), take, is_whole);
    let klamms = || {
        let fs = kafkas(&everything());
        take(&fs);
        fs.sync_all(Path::new(DIR)).unwrap();
        fs.kill()
    };
    stop_everywhere(klamms, give, is_whole);
}

#[test]
fn what_cannot_be_taken_over_is_told_with_the_way_there_is() {
    let with = |more: &[Bytes]| {
        let mut records = everything();
        records.extend_from_slice(more);
        kafkas(&records)
    };
    let refusal = |fs: &MemoryFs| match plan(fs) {
        Ok(_) => panic!("it would be taken over"),
        Err(error) => error.to_string(),
    };
    let remote = latest(&ConfigRecord {
        resource_type: 2,
        resource_name: "orders".into(),
        name: "remote.storage.enable".into(),
        value: Some("true".into()),
    });
    let old = with(&[]);
    put(&old, "orders-0/00000000000000000000.log", vec![1; 40]);
    let killed = |fs: MemoryFs| {
        fs.remove(&Path::new(DIR).join(".kafka_cleanshutdown")).unwrap();
        fs
    };
    let zookeeper = with(&[]);
    put(&zookeeper, "meta.properties", "version=0\nbroker.id=3\n");
    let taken = with(&[]);
    plan(&taken).unwrap().carry_out(&taken).unwrap();
    let unknown = Bytes::from_static(&[1, 99, 0]);
    for (fs, reported) in [
        (with(&[broker(4)]), "brokers {3, 4}"),
        (
            with(&[partition(2, &[NODE, 4])]),
            "partition 2 of topic orders has replicas on nodes [3, 4]",
        ),
        (with(&[feature("metadata.version", 34)]), "take a newer Klamm"),
        (with(&[unknown]), "type 99 in version 0 is newer than Klamm knows"),
        (with(&[remote]), "remote.storage.enable=false"),
        (old, "a format of before Kafka 0.11"),
        (killed(with(&[])), "did not stop in order"),
        (killed(with(&[broker(4)])), "brokers {3, 4}"),
        (zookeeper, "ZooKeeper"),
        (taken, "is Klamm's already"),
        (MemoryFs::new(), "not the data directory of a Kafka"),
    ] {
        let message = refusal(&fs);
        assert!(message.contains(reported), "{message}");
    }
}

/// A partition that is left out would be a new, empty one.
#[test]
fn no_log_directory_is_left_out() {
    let fs = kafkas(&everything());
    let alone = |fs: &MemoryFs, others: &[PathBuf]| {
        let (path, mut random) = (Path::new(DIR), Random::new(1));
        let plan = TakeOver::plan(fs, path, others, &check, Vec::new(), &mut random);
        plan.err().expect("it is refused").to_string()
    };
    assert!(alone(&fs, &[]).contains("partition 1 of topic orders is in another log directory"));
    let strange = [PathBuf::from("/strange")];
    put(
        &fs,
        "/strange/meta.properties",
        "version=1\ncluster.id=mine\nnode.id=8\n",
    );
    assert!(alone(&fs, &strange).contains("/strange is not a log directory of node 3"));

    plan(&fs).unwrap().carry_out(&fs).unwrap();
    let fs = fs.kill();
    let back = GiveBack::plan(
        &fs.shared(),
        Path::new(DIR),
        &[],
        &check,
        &mut Random::new(2),
        1_000,
    );
    let refusal = back.err().expect("it is refused").to_string();
    assert!(
        refusal.contains("partition 1 of topic orders has no log here"),
        "{refusal}"
    );
}
