//! The runs of [`cluster`](crate::cluster) with backups to a store that fails. The bucket is copied at random moments.
//! After the run, copies are restored as other clusters, whose auditors check the cut; then those clusters go on
//! writing.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use klamm_consensus::FirstVoter;
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::backup::{self, BackupRequest, BackupResponse};
use klamm_restore::{Backup, NewCluster, NewNode, RestoreError};
use klamm_storage::backup::{BackupName, Manifest};
use klamm_storage::tier::memory::MemoryBucket;

use crate::clients::{Client, ledger, replicated, table};
use crate::cluster::{self, find_all, prepare};
use crate::run::{Options, Outcome, Run};
use crate::settings::Layout;
use crate::store::Store;
use crate::tier;
use crate::world::SharedWorld;

const SETTINGS: [(&str, &str); 3] = [
    ("klamm.storage.backup", "true"),
    ("klamm.storage.upload.interval.ms", "300"),
    ("klamm.storage.backup.retention.ms", "1500"),
];

/// The events for which a restored cluster takes new records.
const NEW_STEPS: u64 = 2_000;

/// What was acknowledged before a `klamm storage sync`.
#[derive(Clone)]
struct SyncedState {
    transactions: BTreeSet<u64>,
    ends: BTreeMap<i32, i64>,
}

/// The bucket at some moment, and the promise of the last sync before that.
#[derive(Clone)]
struct BucketSnapshot {
    objects: BTreeMap<String, Bytes>,
    promise: SyncedState,
}

#[derive(Default)]
struct History {
    promise: Option<SyncedState>,
    moments: Vec<BucketSnapshot>,
}

/// Runs a seed. Every second one has tiered topics.
pub fn run(options: &Options) -> Outcome {
    let layout = &Layout::ALL[options.seed as usize % Layout::ALL.len()];
    let (is_tiered, syncs) = (options.seed % 2 == 1, options.seed / 2 % 2 == 1);
    cluster::play_on(layout, options, syncs, |run, steps| {
        run.accidents = None;
        equip(
            run,
            layout,
            Store {
                is_faulty: true,
                ..Store::default()
            },
        );
        if !prepare(run, |client| Box::pin(create(client, is_tiered))) {
            return;
        }
        let history = Rc::new(RefCell::new(History::default()));
        run.spawn("syncer", |client| Box::pin(keep_syncing(client, history.clone())));
        run.spawn("copier", |client| Box::pin(keep_copying(client, history.clone())));
        cluster::all(run, steps);
        let moments = std::mem::take(&mut history.borrow_mut().moments);
        if let Err(broken) = check(run, options, &moments) {
            run.shared.borrow().checker.fail(broken);
        }
    })
}

fn equip(run: &mut Run, layout: &Layout, store: Store) {
    run.shared.borrow().store = Some(store);
    for host in &mut run.hosts {
        host.configure_member(layout, run.is_durable, &SETTINGS);
    }
}

/// Segments are short, so that logs are backed up in many parts, and get tiers of the backup's own.
async fn create(mut client: Client, is_tiered: bool) {
    let configs = if is_tiered {
        &tier::TIERED[..]
    } else {
        &[("segment.ms", "300")]
    };
    replicated::create_topic(&mut client, replicated::TOPIC, replicated::PARTITIONS, configs).await;
    replicated::create_topic(&mut client, ledger::LEDGER, ledger::PARTITIONS, configs).await;
    if client.random(|random| random.chance(60)) {
        let short = [configs, &[("retention.ms", "5000")]].concat();
        replicated::create_topic(&mut client, replicated::SHORT, 1, &short).await;
    }
    table::create(&mut client).await;
    replicated::create(client).await;
}

/// Asks the broker that makes the backups.
pub(crate) async fn ask(client: &mut Client, step: i8) -> Option<BackupResponse> {
    client.go_anywhere();
    let any: BackupResponse = client.call(0, &BackupRequest::default()).await.ok()?;
    client.go_to(usize::try_from(any.coordinator_id).ok()?);
    let response: BackupResponse = client
        .call(
            0,
            &BackupRequest {
                step,
                ..BackupRequest::default()
            },
        )
        .await
        .ok()?;
    client.note(format_args!(
        "backup {}: {:?}",
        response.finished, response.error_message
    ));
    (response.error_code == ErrorCode::NONE).then_some(response)
}

/// As `klamm storage sync`.
async fn sync(client: &mut Client, history: &RefCell<History>) {
    let promise = {
        let world = client.shared().borrow();
        SyncedState {
            transactions: world.checker.ledger.confirmed(),
            ends: world.checker.replicated.acknowledged_ends(),
        }
    };
    let mut wanted: Option<BackupResponse> = None;
    loop {
        let step = wanted.as_ref().map_or(backup::SYNC, |_| backup::DESCRIBE);
        match (ask(client, step).await, &wanted) {
            (Some(state), None) => wanted = Some(state),
            (Some(state), Some(then)) if state.coordinator_epoch != then.coordinator_epoch => wanted = None,
            (Some(state), Some(then)) if state.finished > then.begun => break,
            _ => {}
        }
        client.pause(50, 200).await;
    }
    history.borrow_mut().promise = Some(promise);
    copy(client, history);
}

fn copy(client: &Client, history: &RefCell<History>) {
    let (mut history, world) = (history.borrow_mut(), client.shared().borrow());
    if let (Some(promise), Some(store)) = (history.promise.clone(), &world.store) {
        let objects = store.bucket.contents().objects.clone();
        history.moments.push(BucketSnapshot { objects, promise });
    }
}

async fn keep_syncing(mut client: Client, history: Rc<RefCell<History>>) {
    while !client.is_calm() {
        sync(&mut client, &history).await;
        client.pause(0, 3_000).await;
    }
}

async fn keep_copying(client: Client, history: Rc<RefCell<History>>) {
    while !client.is_calm() {
        client.pause(0, 1_000).await;
        copy(&client, &history);
    }
}

/// The bucket after a sync in the calm phase.
fn last_moment(run: &mut Run) -> Result<BucketSnapshot, String> {
    let history = Rc::new(RefCell::new(History::default()));
    let own = history.clone();
    let syncer = run.spawn("last-syncer", |mut client| {
        Box::pin(async move { sync(&mut client, &own).await })
    });
    let deadline_us = run.shared.borrow().now_us + 120_000_000;
    while !run.is_done(syncer) && run.shared.borrow().now_us < deadline_us && run.step() {}
    let last = history.borrow_mut().moments.pop();
    last.ok_or_else(|| "nothing broke any more, and yet there is no backup".to_owned())
}

fn check(run: &mut Run, options: &Options, moments: &[BucketSnapshot]) -> Result<(), String> {
    if run.shared.borrow().checker.failure().is_some() {
        return Ok(());
    }
    let last = last_moment(run)?;
    for moment in moments.iter().chain([&last]) {
        read_offline(run, moment)?;
    }
    let at = run.shared.borrow().random.below(moments.len() + 1);
    let mut restored = restore(run, options, moments.get(at).unwrap_or(&last))?;
    // Its own backup has tiers with objects of both clusters.
    if options.seed.is_multiple_of(3) {
        let last = last_moment(&mut restored)?;
        restore(&restored, options, &last)?;
    }
    Ok(())
}

/// The newest backup of the run's cluster that leaves no partition out.
fn open(run: &Run, moment: &BucketSnapshot) -> Result<(Arc<MemoryBucket>, Backup), String> {
    let bucket = Arc::new(MemoryBucket::default());
    bucket.contents().objects = moment.objects.clone();
    let mut nodes = run.hosts.iter().filter_map(|host| host.node());
    let cluster_id = nodes.next().ok_or("no node runs")?.image().cluster_id.clone();
    let names = BackupName::list(&*bucket).map_err(|error| error.to_string())?;
    let is_whole =
        |name: &BackupName| Manifest::read(&*bucket, name).map_or(true, |read| read.left_out.is_empty());
    let name = names
        .into_iter()
        .rfind(|name| *name.cluster_id == *cluster_id && is_whole(name));
    let backup = Backup::open(bucket.clone(), name.ok_or("there is no backup after a sync")?);
    Ok((
        bucket,
        backup
            .and_then(Backup::read_decisions)
            .map_err(|error| error.to_string())?,
    ))
}

/// Every object has to be there, and the transactions whole. This is much quicker than a cluster.
fn read_offline(run: &Run, moment: &BucketSnapshot) -> Result<(), String> {
    let (_, backup) = open(run, moment)?;
    let describe_error = |error: RestoreError| format!("{}: {error}", backup.name);
    let mut entries = BTreeMap::new();
    for topic in &backup.topics {
        for log in backup.logs_of(topic).map_err(describe_error)? {
            let (mut records, mut batches) = (backup.records_of(topic, log, log.start), Vec::new());
            while let Some(read) = records.read().map_err(describe_error)? {
                batches.extend(read);
            }
            if topic.name == ledger::LEDGER {
                entries.insert(log.partition, ledger::committed_entries(&batches));
            }
        }
    }
    let mut ledger = run
        .shared
        .borrow()
        .checker
        .ledger
        .restored(&moment.promise.transactions);
    ledger
        .audit(&entries)
        .map_err(|broken| format!("{}: {broken}", backup.name))
}

/// Restores a cluster of any layout, audits it, lets it write, and audits it again.
fn restore(original: &Run, options: &Options, moment: &BucketSnapshot) -> Result<Run, String> {
    let (bucket, backup) = open(original, moment)?;
    let shared = {
        let mut old = original.shared.borrow();
        let shared = SharedWorld::new(old.random.draw(), options.print);
        let mut new = shared.borrow();
        (new.seed, new.now_us, new.clock_skew_ms) = (old.seed, old.now_us, old.clock_skew_ms);
        new.checker.ledger = old.checker.ledger.restored(&moment.promise.transactions);
        new.checker.replicated = old.checker.replicated.restored(&moment.promise.ends);
        new.note(format_args!("restores {}", backup.name));
        drop(new);
        shared
    };
    let at = shared.borrow().random.below(Layout::ALL.len());
    let layout = &Layout::ALL[at];
    let downloads = shared.borrow().random.chance(20);
    let mut run = cluster::begin(layout, false, &shared);
    equip(
        &mut run,
        layout,
        Store {
            bucket: bucket.clone(),
            ..Store::default()
        },
    );
    write_disks(&mut run, layout, &backup, downloads).map_err(|error| format!("{}: {error}", backup.name))?;
    for is_first in [true, false] {
        shared.borrow().calm = is_first;
        let writers = [
            run.spawn("ledger-0", |client| Box::pin(ledger::write(client, "ledger-0"))),
            run.spawn("ledger-1", |client| Box::pin(ledger::write(client, "ledger-1"))),
            run.spawn("idempotent", |client| Box::pin(replicated::write(client, true))),
        ];
        if is_first || (0..NEW_STEPS).all(|_| run.step()) {
            find_all(&mut run, &writers, |client| Box::pin(cluster::audit(client)));
        }
        if let Some(broken) = shared.borrow().checker.failure() {
            return Err(format!("restored from {}: {broken}", backup.name));
        }
    }
    let now = bucket.contents().objects.clone();
    match moment
        .objects
        .iter()
        .find(|(name, content)| now.get(*name) != Some(*content))
    {
        Some((name, _)) => Err(format!(
            "the cluster restored from {} has changed {name}",
            backup.name
        )),
        None => Ok(run),
    }
}

fn write_disks(run: &mut Run, layout: &Layout, backup: &Backup, downloads: bool) -> Result<(), RestoreError> {
    let voters = run.hosts[0]
        .settings()
        .cluster
        .voters
        .iter()
        .map(|voter| FirstVoter {
            node_id: BrokerId(voter.id),
            host: voter.host.as_str().into(),
            port: voter.port,
        });
    let mut voters: Vec<FirstVoter> = voters.collect();
    voters.sort_by_key(|voter| voter.node_id);
    let cluster = NewCluster {
        nonce: run.shared.borrow().random.draw(),
        voters,
        brokers: (0..).take(layout.brokers).collect(),
        download_bytes: if downloads { u64::MAX } else { 0 },
    };
    for host in &mut run.hosts {
        let config = host.settings();
        let node = NewNode {
            id: BrokerId(config.node_id),
            log_dirs: config.log_dirs.clone(),
            metadata_dir: config.metadata_log_dir.clone(),
            threads: 1,
        };
        node.restore(&host.disk().shared(), backup, &cluster)?;
    }
    Ok(())
}
