//! The node on a file system in memory, with crashes, damage and full disks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use klamm_storage::io_queue;
use klamm_storage::sys::memory::{Fault, MemoryFs};
use klamm_storage::sys::{self, Fs, Mode, RealFs};

use super::*;
use crate::api_error::ApiError;
use crate::image::ConfigResource;
use crate::random::Random;
use crate::request::{ConfigEdit, ConfigEdits};
use crate::request::{ControllerResponse, NewTopic};
use crate::tests::{AnyConfig, any_request, register, seeds};

const DIR: &str = "/data";

fn options(seed: u64) -> MetadataOptions {
    MetadataOptions {
        dir: PathBuf::from(DIR),
        log_dirs: vec![PathBuf::from(DIR)],
        node_id: BrokerId(1),
        voters: Vec::new(),
        address: None,
        directory_id: Uuid([9; 16]),
        cluster_id: None,
        features: Vec::new(),
        rules: Arc::new(AnyConfig),
        defaults: TopicDefaults {
            partitions: 1,
            replication_factor: 1,
        },
        session_ms: 1_500,
        seed,
        now_ms: 1_000,
    }
}

fn open(fs: &MemoryFs, seed: u64) -> Result<MetadataNode, OpenError> {
    MetadataNode::open(&fs.shared(), options(seed))
}

/// The error when the node does not open.
fn api_error(fs: &Arc<dyn Fs>, options: MetadataOptions) -> String {
    match MetadataNode::open(fs, options) {
        Ok(_) => panic!("it opened"),
        Err(error) => error.to_string(),
    }
}

/// Runs jobs until none is left; returns the node's output on the way.
fn run_jobs(fs: &MemoryFs, node: &mut MetadataNode) -> MetadataOutput {
    let mut outputs = MetadataOutput::default();
    loop {
        let output = node.drain();
        outputs.responses.extend(output.responses);
        outputs.published.extend(output.published);
        outputs.failure = outputs.failure.or(output.failure);
        if output.jobs.is_empty() {
            return outputs;
        }
        for done in io_queue::run(&fs.shared(), output.jobs) {
            node.on_io_done(done);
        }
    }
}

fn create(name: &str) -> ControllerRequest {
    ControllerRequest::CreateTopics {
        topics: vec![NewTopic {
            name: name.into(),
            partitions: 1,
            replication_factor: 1,
            ..NewTopic::default()
        }],
        validate_only: false,
    }
}

fn names(image: &MetadataImage) -> Vec<String> {
    image.topics().map(|topic| topic.name.to_string()).collect()
}

/// A node with a broker and a topic.
fn with_topic(fs: &MemoryFs) -> MetadataNode {
    let mut node = open(fs, 1).expect("nothing is wrong");
    node.request(1, register(1, -1), 0);
    node.request(2, create("t"), 0);
    assert_eq!(run_jobs(fs, &mut node).responses.len(), 2);
    node
}

#[test]
fn an_opened_node_has_a_cluster_and_keeps_it() {
    let fs = MemoryFs::new();
    let node = with_topic(&fs);
    let image = Arc::clone(node.image());
    assert_eq!(image.cluster_id.len(), 22);
    let fs = fs.power_cut(1);
    let node = open(&fs, 2).expect("everything was synced");
    assert_eq!(*node.image(), image);
    assert_eq!(names(node.image()), ["t"]);
}

#[test]
fn the_operator_may_name_the_cluster_but_not_rename_it() {
    let fs = MemoryFs::new();
    let named = |id: &str| MetadataOptions {
        cluster_id: Some(id.into()),
        ..options(1)
    };
    let node = MetadataNode::open(&fs.shared(), named("mine")).expect("nothing is wrong");
    assert_eq!(node.image().cluster_id, "mine");
    drop(node);
    assert!(
        api_error(&fs.shared(), named("other"))
            .contains("belongs to cluster mine, but this is cluster other")
    );
}

#[test]
fn a_directory_with_another_identity_is_refused() {
    let fs = MemoryFs::new();
    drop(with_topic(&fs));
    let other_node = MetadataOptions {
        node_id: BrokerId(2),
        ..options(1)
    };
    assert!(api_error(&fs.shared(), other_node).contains("belongs to node 1, but this is node 2"));
    let other_directory = MetadataOptions {
        directory_id: Uuid([8; 16]),
        ..options(1)
    };
    assert!(api_error(&fs.shared(), other_directory).contains("belongs to directory"));
    open(&fs, 2).expect("refusing changes nothing");
}

#[test]
fn a_directory_of_kafka_is_refused_with_advice() {
    let fs = MemoryFs::new();
    fs.create_dir(Path::new("/data/__cluster_metadata-0")).unwrap();
    fs.create_dir(Path::new("/data/t-0")).unwrap();
    let outputs = api_error(&fs.shared(), options(1));
    assert!(
        outputs.contains("/data is the data directory of a Kafka. `klamm take-over /data` tells"),
        "{outputs}"
    );
}

#[test]
fn partitions_without_metadata_are_refused() {
    let fs = MemoryFs::new();
    fs.create_dir(Path::new("/other/t-0")).unwrap();
    let log_dirs = vec![PathBuf::from(DIR), PathBuf::from("/other")];
    let outputs = api_error(
        &fs.shared(),
        MetadataOptions {
            log_dirs: log_dirs.clone(),
            ..options(1)
        },
    );
    assert!(
        outputs.contains("/other holds partitions, but there is no metadata log in /data/klamm-metadata"),
        "{outputs}"
    );
    assert!(!fs.exists(Path::new("/data/klamm-metadata")).unwrap());
}

#[test]
fn a_metadata_log_that_lost_something_is_refused() {
    let path = |name: &str| Path::new("/data/klamm-metadata").join(name);
    let log = path("00000000000000000000.log");
    let world = || {
        let fs = MemoryFs::new();
        drop(with_topic(&fs));
        // The second start records that all of this was durable.
        drop(open(&fs, 2).expect("nothing is wrong"));
        fs
    };
    let fs = world();
    fs.remove(&path("quorum-state")).unwrap();
    assert!(api_error(&fs.shared(), options(3)).contains("quorum-state is missing"));
    let fs = world();
    fs.open(&log, Mode::Write).unwrap().set_len(70).unwrap();
    let outputs = api_error(&fs.shared(), options(3));
    assert!(
        outputs.contains("its log ends at entry 0") || outputs.contains("which was durable, is damaged"),
        "{outputs}"
    );
    for bit in [8 * 30, 8 * 100] {
        let fs = world();
        fs.flip_bit(&log, bit).unwrap();
        api_error(&fs.shared(), options(3));
    }
    let fs = world();
    fs.flip_bit(&path("quorum-state"), 8 * 70).unwrap();
    assert!(api_error(&fs.shared(), options(3)).contains("quorum-state: CRC"));
}

/// Repeats the seed's requests until the disk stops. Remembers every response with the image at that time.
fn work(fs: &MemoryFs, seed: u64) -> Option<Arc<MetadataImage>> {
    let mut random = Random::new(seed);
    let mut node = open(fs, random.draw()).ok()?;
    let mut promised = Arc::clone(node.image());
    for token in 0..12 {
        let request = any_request(&mut random, node.image());
        node.request(token, request, 0);
        if random.below(2) == 0 {
            let outputs = run_jobs(fs, &mut node);
            if outputs.failure.is_some() {
                break;
            }
            promised = Arc::clone(node.image());
        }
    }
    Some(promised)
}

#[test]
fn a_crash_at_any_call_loses_nothing_that_was_acknowledged() {
    let mut crashes = BTreeMap::new();
    for seed in seeds(6) {
        for call in 0.. {
            let fs = MemoryFs::new();
            fs.create_dir(Path::new(DIR)).unwrap();
            fs.sync_dir(Path::new("/")).unwrap();
            let torn = usize::try_from(call % 97).unwrap();
            fs.fail_call(fs.calls() + call, Fault::Stop { torn });
            let promised = work(&fs, seed);
            let stopped = fs.is_stopped();
            fs.clear_fault();
            let fs = if call % 2 == 0 {
                fs.kill()
            } else {
                fs.power_cut(call)
            };
            let node = open(&fs, seed + 1_000).unwrap_or_else(|e| panic!("seed {seed}, call {call}: {e}"));
            if let Some(promised) = promised {
                assert_eq!(
                    promised.cluster_id,
                    node.image().cluster_id,
                    "seed {seed}, call {call}"
                );
                assert!(
                    node.image().next_producer_id >= promised.next_producer_id,
                    "seed {seed}, call {call}: producer ids would be given out twice"
                );
            }
            let again = Arc::clone(node.image());
            drop(node);
            let node = open(&fs.power_cut(call), seed + 2_000).expect("a start leaves everything synced");
            assert_eq!(*node.image(), again, "seed {seed}, call {call}");
            if !stopped {
                break;
            }
            *crashes.entry(seed).or_insert(0) += 1;
        }
    }
    assert!(crashes.values().all(|count| *count > 30), "{crashes:?}");
}

#[test]
fn a_full_disk_delays_responses_until_there_is_space() {
    let fs = MemoryFs::new();
    let mut node = with_topic(&fs);
    fs.set_capacity(0);
    for (token, name) in [(3, "u"), (4, "v")] {
        node.request(token, create(name), 0);
        assert!(run_jobs(&fs, &mut node).responses.is_empty());
    }
    node.tick();
    let outputs = run_jobs(&fs, &mut node);
    assert!(outputs.responses.is_empty() && outputs.failure.is_none());
    fs.set_capacity(u64::MAX);
    node.tick();
    let outputs = run_jobs(&fs, &mut node);
    assert_eq!(
        outputs
            .responses
            .iter()
            .map(|(token, _)| *token)
            .collect::<Vec<_>>(),
        [3, 4]
    );
    assert_eq!(names(node.image()), ["t", "u", "v"]);
    node.request(5, create("w"), 0);
    assert_eq!(run_jobs(&fs, &mut node).responses.len(), 1);
    let node = open(&fs.power_cut(1), 2).expect("everything is in order again");
    assert_eq!(names(node.image()), ["t", "u", "v", "w"]);
}

#[test]
fn a_failing_disk_ends_the_node_and_fails_all_waiting_requests() {
    let fs = MemoryFs::new();
    let mut node = with_topic(&fs);
    fs.fail_call(fs.calls(), Fault::Io);
    node.request(3, create("u"), 0);
    let outputs = run_jobs(&fs, &mut node);
    assert!(
        outputs
            .failure
            .is_some_and(|failure| failure.to_string().starts_with("metadata log:"))
    );
    let failed = |responses: &[(u64, ControllerResponse)]| {
        responses
            .iter()
            .all(|(_, r)| matches!(r, ControllerResponse::Refused(ApiError { code, .. }) if code.0 == -1))
    };
    assert!(outputs.responses.len() == 1 && failed(&outputs.responses));
    node.request(4, create("v"), 0);
    let outputs = run_jobs(&fs, &mut node);
    assert!(outputs.responses.len() == 1 && failed(&outputs.responses) && outputs.failure.is_none());
}

#[test]
fn a_disk_that_fails_under_a_small_file_is_not_tried_again() {
    let fs = MemoryFs::new();
    let mut node = with_topic(&fs);
    fs.fail_call(fs.calls(), Fault::Stop { torn: 0 });
    // `quorum-state` is due to be written again.
    (0..=STATE_TICKS).for_each(|_| node.tick());
    let outputs = run_jobs(&fs, &mut node);
    assert!(outputs.failure.is_some());
    node.tick();
    assert!(node.drain().jobs.is_empty());
}

#[test]
fn a_long_log_is_replaced_by_a_snapshot() {
    let fs = MemoryFs::new();
    let mut node = with_topic(&fs);
    let epoch = node.image().broker(BrokerId(1)).expect("it is registered").epoch;
    for token in 0..SNAPSHOT_AFTER {
        let request = ControllerRequest::AllocateProducerIds {
            broker_id: BrokerId(1),
            broker_epoch: epoch,
        };
        node.request(token, request, 0);
    }
    run_jobs(&fs, &mut node);
    let image = Arc::clone(node.image());
    assert_eq!(
        image.next_producer_id,
        1_000 * i64::try_from(SNAPSHOT_AFTER).unwrap()
    );
    drop(node);
    let snapshot = Path::new("/data/klamm-metadata/image");
    drop(open(&fs, 2).expect("nothing is wrong"));
    assert!(fs.exists(snapshot).unwrap());
    let fs = fs.power_cut(1);
    let mut node = open(&fs, 3).expect("nothing is wrong");
    assert_eq!(*node.image(), image);
    node.request(1, create("u"), 0);
    run_jobs(&fs, &mut node);
    let node = open(&fs.power_cut(2), 4).expect("nothing is wrong");
    assert_eq!(names(node.image()), ["t", "u"]);
}

#[test]
fn few_large_entries_are_replaced_by_a_snapshot_too() {
    let fs = MemoryFs::new();
    let mut node = with_topic(&fs);
    let snapshot = Path::new("/data/klamm-metadata/image");
    for token in 0..40 {
        let value = format!("{token}{}", "x".repeat(32_000));
        let edits = vec![ConfigEdits {
            resource: ConfigResource::Topic("t".into()),
            edit: ConfigEdit::Replace(vec![("name".into(), Some(value.into()))]),
        }];
        let validate_only = false;
        node.request(token, ControllerRequest::AlterConfigs { edits, validate_only }, 0);
        run_jobs(&fs, &mut node);
        assert_eq!(fs.exists(snapshot).unwrap(), token >= 32, "{token}");
    }
}

#[test]
fn a_node_that_is_alone_frees_its_entries_when_nothing_changes() {
    let fs = MemoryFs::new();
    let mut node = with_topic(&fs);
    assert!(!node.state_machine.quorum.entries_from(0).is_empty());
    for _ in 0..300 {
        node.tick();
        run_jobs(&fs, &mut node);
    }
    assert!(node.state_machine.quorum.entries_from(0).is_empty());
    node.request(1, create("u"), 0);
    run_jobs(&fs, &mut node);
    assert_eq!(names(open(&fs.power_cut(1), 2).unwrap().image()), ["t", "u"]);
}

#[test]
fn a_flipped_bit_beside_the_log_takes_no_metadata_away() {
    let epochs = Path::new("/data/klamm-metadata/leader-epoch-checkpoint");
    let world = || {
        let fs = MemoryFs::new();
        let mut node = with_topic(&fs);
        let epoch = node.image().broker(BrokerId(1)).expect("it is registered").epoch;
        for token in 0..SNAPSHOT_AFTER {
            let request = ControllerRequest::AllocateProducerIds {
                broker_id: BrokerId(1),
                broker_epoch: epoch,
            };
            node.request(token, request, 0);
        }
        run_jobs(&fs, &mut node);
        // After the snapshot, and beyond the committed index in `quorum-state`.
        node.request(1, create("u"), 0);
        run_jobs(&fs, &mut node);
        fs.kill()
    };
    let len = sys::read_all(&world(), epochs, 1_000).expect("it is there").len();
    for bit in 0..8 * len {
        let fs = world();
        assert!(fs.exists(Path::new("/data/klamm-metadata/image")).unwrap());
        fs.flip_bit(epochs, bit).unwrap();
        if let Ok(node) = open(&fs, 2) {
            assert_eq!(names(node.image()), ["t", "u"], "bit {bit}");
        }
    }
}

#[test]
fn the_node_works_on_the_real_file_system() {
    let dir = tempfile::tempdir().unwrap();
    let fs: Arc<dyn Fs> = Arc::new(RealFs);
    let on_disk = |seed| MetadataOptions {
        dir: dir.path().to_owned(),
        log_dirs: vec![dir.path().to_owned()],
        ..options(seed)
    };
    let first = MetadataNode::open(&fs, on_disk(1)).expect("nothing is wrong");
    let image = Arc::clone(first.image());
    drop(first);
    let second = MetadataNode::open(&fs, on_disk(2)).expect("nothing is wrong");
    assert_eq!(*second.image(), image);
}

#[test]
fn files_that_are_removed_under_the_node_are_written_again() {
    let dir = Path::new("/data/klamm-metadata");
    for (suffix, is_emptied) in [
        (".log", false),
        (".log", true),
        ("image", false),
        ("state", false),
        ("", false),
    ] {
        let fs = MemoryFs::new();
        let mut node = with_topic(&fs);
        // The second round meets the snapshot of the first.
        for (suffix, topic) in [(".log", "u"), (suffix, "v")] {
            for (name, _) in fs.list_names(dir).unwrap() {
                match name.ends_with(suffix) {
                    true if is_emptied => drop(fs.open(&dir.join(name), Mode::Truncate).unwrap()),
                    true => fs.remove(&dir.join(name)).unwrap(),
                    false => {}
                }
            }
            for _ in 0..2 * CHECK_TICKS {
                node.tick();
                assert!(run_jobs(&fs, &mut node).failure.is_none(), "{suffix}");
            }
            assert!(node.restore.is_none(), "{suffix}");
            node.request(3, create(topic), 0);
            assert_eq!(run_jobs(&fs, &mut node).responses.len(), 1, "{suffix}");
        }
        let node = open(&fs.power_cut(1), 2).unwrap_or_else(|error| panic!("{suffix}: {error}"));
        assert_eq!(names(node.image()), ["t", "u", "v"], "{suffix}");
    }
}

#[test]
fn a_node_that_stops_looks_for_removed_files_first() {
    let fs = MemoryFs::new();
    let mut node = with_topic(&fs);
    fs.remove(Path::new("/data/klamm-metadata/00000000000000000000.log"))
        .unwrap();
    node.request(3, create("u"), 0);
    run_jobs(&fs, &mut node);
    node.resign();
    run_jobs(&fs, &mut node);
    assert_eq!(names(open(&fs.kill(), 2).unwrap().image()), ["t", "u"]);
}
