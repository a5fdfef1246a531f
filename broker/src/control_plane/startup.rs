//! The start of a broker: opens its log directories and the metadata log. Jobs open the partitions' logs later, while
//! the broker already serves requests.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use klamm_consensus::{
    ConfigResource, FirstVoter, MetadataFollower, MetadataImage, MetadataNode, MetadataOptions,
    RETIRED_DIRECTORIES, TopicDefaults,
};
use klamm_protocol::Str;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_storage::log_dir::mounts::KnownMounts;
use klamm_storage::log_dir::moves::{InterruptedMoves, finish_moves};
use klamm_storage::log_dir::{Checkpoint, DirIdentity, LogDir, LogDirError, check_links};
use klamm_storage::sys::Fs;

use crate::base::random::{Random, uuid};
use crate::config::BrokerConfig;
use crate::config::features::first_levels;
use crate::connection::old_clients::OldClients;
use crate::context::Context;
use crate::control_plane::attached::AttachedShards;
use crate::control_plane::isolation::IsolationProbe;
use crate::control_plane::registration::{Registration, UNPROTECTED};
use crate::control_plane::requests::PendingRequests;
use crate::control_plane::shard::Shard;
use crate::control_plane::state_machines::StateMachines;
use crate::control_plane::{ControlPlane, JoinState};
use crate::coordinator::Coordinators;
use crate::job::{CheckpointEntry, LogName};
use crate::log_dirs::{DiscoveredLog, Disk, LogDirs, NO_SPACE, SpaceState};
use crate::metadata::cluster::{ControllerChannel, is_alone};
use crate::metadata::internal_topics::AutoCreation;
use crate::metadata::known_voters::KnownVoters;
use crate::metadata::rules::SettingRules;
use crate::quorum::{Member, Quorum};
use crate::replica::Replicas;
use crate::share::SharePartitionManager;
use crate::state_memory::MemoryLedger;
use crate::telemetry::Telemetry;
use crate::{IoQueueId, Now, Sharding};

/// Why a broker cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A log directory cannot be used.
    #[error(transparent)]
    LogDir(#[from] LogDirError),
    /// No log directory can be used. This is the error of the last one.
    #[error("data directory {path} cannot be used: {error}{}", advice(error))]
    NoLogDir {
        /// The directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The metadata log cannot be opened.
    #[error("the metadata log cannot be opened: {0}")]
    Metadata(#[from] klamm_consensus::OpenError),
    /// The voters in the metadata log differ from those in the settings.
    #[error(
        "{path} belongs to a cluster whose controllers are {known}, and controller.quorum.voters names {named}: name the \
         same, or another directory in log.dirs. A broker that has run alone becomes the first of several with \
         klamm.cluster.grow=true; one of several goes on alone only after `klamm cluster recover`"
    )]
    OtherVoters {
        /// The directory of the metadata log.
        path: PathBuf,
        /// The voters in the metadata log.
        known: String,
        /// The voters in the settings.
        named: String,
    },
    /// The data needs an authorizer, and the settings have none.
    #[error("{UNPROTECTED}")]
    Unprotected,
    /// The directory belongs to another cluster.
    #[error(
        "{path} belongs to cluster {theirs} by its meta.properties, and this node to {ours}: name another directory in \
         log.dirs"
    )]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster in its `meta.properties`.
        theirs: String,
        /// The cluster of the metadata log.
        ours: String,
    },
}

/// Advice for a directory that cannot be used.
fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::InvalidInput => "",
        io::ErrorKind::PermissionDenied => ". Let this user write there, or name another in log.dirs",
        io::ErrorKind::ReadOnlyFilesystem => {
            ". Mount the disk for writing, or name another directory in log.dirs"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            ". Make room, or name another disk in log.dirs"
        }
        _ => ". Name another in log.dirs",
    }
}

type CheckpointEntries = BTreeMap<LogName, CheckpointEntry>;

impl ControlPlane {
    /// Opens the log directories and the metadata log. A node that is the only voter has already elected itself. The
    /// first effects follow the first event.
    ///
    /// This blocks on the disk. `seed` determines all random numbers; `unix_ms` is the current time.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn open(
        fs: &Arc<dyn Fs>,
        config: BrokerConfig,
        seed: u64,
        unix_ms: i64,
    ) -> Result<StateMachines, StartError> {
        ControlPlane::open_as(fs, config, seed, None, unix_ms)
    }

    /// Like [`ControlPlane::open`], with an incarnation id that does not follow from the seed.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn open_as(
        fs: &Arc<dyn Fs>,
        config: BrokerConfig,
        seed: u64,
        incarnation: Option<klamm_protocol::Uuid>,
        unix_ms: i64,
    ) -> Result<StateMachines, StartError> {
        let mut random = Random::new(seed);
        let mut disks = Vec::new();
        let mut found: BTreeMap<LogName, DiscoveredLog> = BTreeMap::new();
        let mut doubles: BTreeMap<LogName, Vec<DiscoveredLog>> = BTreeMap::new();
        let mut unusable = Vec::new();
        let mut opened = Vec::new();
        let mounts = KnownMounts::read(&**fs, &config.metadata_log_dir);
        for path in &config.log_dirs {
            let fresh = identity(&config, &mut random);
            match (mounts.check(&**fs, path)).and_then(|()| LogDir::open(fs, path, &fresh)) {
                dir @ (Ok(_) | Err(LogDirError::Io { .. })) => opened.push((path, dir)),
                Err(other) => return Err(other.into()),
            }
        }
        let moves = finish_moves(&Vec::from_iter(opened.iter().flat_map(|(_, dir)| dir)));
        for ((path, dir), io_queue) in opened.into_iter().zip((0..).map(IoQueueId::of_log_dir)) {
            let (mut disk, logs) = open_disk(dir, &config, io_queue, path, &moves, &mut unusable)?;
            disk.device = fs.device(path);
            for log in logs {
                disk.found(&log.log);
                let name = (log.log.topic.clone(), log.log.partition);
                if let Some(other) = found.insert(name.clone(), log) {
                    doubles.entry(name).or_default().push(other);
                }
            }
            disks.push(disk);
        }
        let all = found.values().chain(doubles.values().flatten());
        check_links(&**fs, &Vec::from_iter(all.map(|found| &found.log)))?;
        let in_use = |disk: &Disk| disk.dir.clone();
        let dirs: Vec<Arc<LogDir>> = disks.iter().filter_map(in_use).collect();
        for (name, doubles) in &mut doubles {
            for log in doubles.iter_mut().chain(found.get_mut(name)) {
                (log.topic_id, log.replaced_at) = origin(&dirs, log).unwrap_or_default();
            }
        }
        if dirs.is_empty()
            && let Some((path, error)) = unusable.pop()
        {
            return Err(StartError::NoLogDir { path, error });
        }
        if let Some(at) = unusable
            .iter()
            .position(|(path, _)| path.starts_with(&config.metadata_log_dir))
        {
            let (path, error) = unusable.swap_remove(at);
            return Err(StartError::NoLogDir { path, error });
        }
        for (path, error) in &unusable {
            tracing::error!(path = %path.display(), %error, "going on without this log directory");
        }
        let (metadata_dir, directory_id) =
            match dirs.iter().find(|dir| *dir.path() == *config.metadata_log_dir) {
                Some(dir) => (None, dir.identity().directory_id),
                None => {
                    let dir = LogDir::open(fs, &config.metadata_log_dir, &identity(&config, &mut random))?;
                    let id = dir.identity().directory_id;
                    (Some(dir), id)
                }
            };
        let alone = config.cluster.is_alone();
        let voters = config.cluster.voters.iter().filter(|_| !alone);
        let voters: Vec<FirstVoter> = voters
            .map(|voter| FirstVoter {
                node_id: BrokerId(voter.id),
                host: voter.host.as_str().into(),
                port: voter.port,
            })
            .collect();
        let memory = MemoryLedger::from_config(&config);
        let known_voters = (!config.cluster.votes).then(|| KnownVoters::read(&**fs, &config));
        let remembered = known_voters.as_ref().map(KnownVoters::peers).unwrap_or_default();
        let member = if config.cluster.votes {
            Member::voter(MetadataNode::open(
                fs,
                MetadataOptions {
                    dir: config.metadata_log_dir.clone(),
                    log_dirs: config.log_dirs.clone(),
                    node_id: BrokerId(config.node_id),
                    voters,
                    address: own_address(&config),
                    directory_id,
                    cluster_id: config.cluster_id.as_deref().map(Str::from),
                    features: first_levels(&config.values).expect("checked with the settings"),
                    rules: Arc::new(SettingRules::new(&config, &memory)),
                    defaults: TopicDefaults {
                        partitions: config.num_partitions,
                        replication_factor: config.default_replication_factor,
                    },
                    session_ms: config.cluster.session_ms,
                    seed: random.next(),
                    now_ms: unix_ms,
                },
            )?)
        } else {
            let mut voters = Vec::from_iter(voters.into_iter().map(|voter| voter.node_id));
            let later = Vec::from_iter(
                remembered
                    .iter()
                    .map(|peer| peer.id)
                    .filter(|id| !voters.contains(id)),
            );
            voters.extend(later);
            let timeout_ms = config.timeouts.quorum_fetch_ms.unwrap_or(0);
            Member::follower(MetadataFollower::new(voters).with_timeout_ms(timeout_ms))
        };
        let image = member.image().clone();
        if config.security.exposes(image.security.needs_authorizer()) {
            return Err(StartError::Unprotected);
        }
        check_voters(&config, &image)?;
        check_own_number(&config, &image)?;
        for dir in &dirs {
            let ours = &image.cluster_id;
            match &dir.identity().cluster_id {
                Some(theirs) if !ours.is_empty() && **theirs != **ours => {
                    let (path, theirs, ours) = (dir.path().to_owned(), theirs.clone(), ours.to_string());
                    return Err(StartError::OtherCluster { path, theirs, ours });
                }
                _ => {}
            }
        }
        mounts.update(&**fs, &config.log_dirs, |path| {
            dirs.iter().any(|dir| dir.path() == path)
        });
        let registration = Registration::new(incarnation.unwrap_or_else(|| uuid(&mut random)));
        let dirs = LogDirs::new(disks, found, doubles, moves, metadata_dir);
        let now = Now {
            elapsed_ms: 0,
            unix_ms,
        };
        let coordinators = Coordinators::new(&config, &memory, random.next());
        let config = Arc::new(config);
        let mut cx = Context::new(
            now,
            Arc::clone(&config),
            Arc::clone(&image),
            Random::new(random.next()),
        );
        cx.addresses.remembered = remembered;
        let (controller, index) = (ControllerChannel::new(member.controller()), member.index());
        let quorum = Quorum::new(cx, member, known_voters);
        let sharding = Sharding::new(config.shards);
        let mut control_plane = ControlPlane {
            replicas: Replicas::new(dirs, &config, &memory, sharding),
            shares: SharePartitionManager::new(&memory),
            memory: super::memory::NodeMemory::new(memory.clone()),
            backups: None,
            link_cuts: Default::default(),
            attached: None,
            cx: Context::new(now, config, image, random),
            controller,
            coordinators,
            auto_creation: AutoCreation::default(),
            unreachable: Default::default(),
            held: Default::default(),
            stuck_producers: Default::default(),
            telemetry: Telemetry::default(),
            old_clients: OldClients::default(),
            connections: BTreeMap::new(),
            requests: PendingRequests::default(),
            registration,
            first_users: Default::default(),
            isolation: IsolationProbe::default(),
            key_check: None,
            tick_ms: 0,
            stage: JoinState::Learning,
            draining_since_ms: None,
            stop_by_ms: None,
            has_resigned: false,
        };
        control_plane.cx.metadata_index = index;
        // A single node has all metadata. Beside other brokers, even the only voter opens its logs once it has registered: until then, the
        // metadata names it as the leader of partitions whose newest records it may have lost.
        if is_alone(&control_plane.cx) || !control_plane.cx.config.cluster.is_broker {
            control_plane.stage = JoinState::Following;
            control_plane.follow_from_start();
        } else {
            // It needs its latest keys to reach the other nodes, and to accept them.
            control_plane.cx.adopt_dynamic_settings();
        }
        control_plane.catch_up();
        let shards = sharding
            .all()
            .map(|id| Shard::new(&mut control_plane.cx, &memory, id, sharding));
        control_plane.attached = Some(AttachedShards::new(shards.collect()));
        Ok(StateMachines {
            node: control_plane,
            quorum,
        })
    }

    /// Applies the metadata that the node starts with.
    pub(super) fn follow_from_start(&mut self) {
        self.cx.adopt_dynamic_settings();
        let image = self.cx.image.clone();
        if let Some(own) = image.broker(self.cx.broker()) {
            self.replicas.dirs_mut().expect(&own.directory_ids);
        }
        for topic in image.topics() {
            self.coordinators
                .on_topic_exists(&mut self.cx, &self.replicas, topic);
        }
        self.replicas.begin(&mut self.cx);
        self.dispatch_all();
    }
}

/// The address at which other nodes reach this node's controller.
fn own_address(config: &BrokerConfig) -> Option<(Str, u16)> {
    let mut voters = config.cluster.voters.iter();
    let own = voters.find(|voter| voter.id == config.node_id)?;
    Some((own.host.as_str().into(), own.port))
}

/// Refuses the directory of another node. A shorter `--cluster` gives the nodes behind the gap other ids, and with those the
/// directories of their neighbours. Voters that swap their addresses all stay in the settings.
fn check_own_number(config: &BrokerConfig, image: &MetadataImage) -> Result<(), StartError> {
    let is_named = |id: BrokerId| config.cluster.voters.iter().any(|voter| voter.id == id.0);
    let own = own_address(config);
    let mut voters = image.voters.iter();
    let holder = voters.find(|voter| own == Some((voter.host.clone(), voter.port)));
    let Some(holder) = holder.filter(|holder| holder.node_id.0 != config.node_id) else {
        return Ok(());
    };
    if image.voters.iter().all(|voter| is_named(voter.node_id)) {
        return Ok(());
    }
    let reason = format!(
        "it belongs to node {}, but {}:{} is the address of node {}. A node keeps its id for good: leave the \
         addresses of removed nodes in --cluster, so that the others keep their positions",
        config.node_id, holder.host, holder.port, holder.node_id
    );
    Err(StartError::NoLogDir {
        path: config.metadata_log_dir.clone(),
        error: io::Error::new(io::ErrorKind::InvalidInput, reason),
    })
}

/// Refuses to start if a single node was made one of several, or the other way round: it would not know the other
/// voters, or would decide without them. With `klamm.cluster.grow`, or after a recovery, a single node may become one
/// of several: the others then join its quorum. In a cluster, the voters in the metadata count, and the settings name
/// those that may become voters.
fn check_voters(config: &BrokerConfig, image: &MetadataImage) -> Result<(), StartError> {
    let known: BTreeSet<i32> = image.voters.iter().map(|voter| voter.node_id.0).collect();
    let named: BTreeSet<i32> = match config.cluster.is_alone() {
        true => [config.node_id].into(),
        false => config.cluster.voters.iter().map(|voter| voter.id).collect(),
    };
    let of_all = image.configs(&ConfigResource::Broker(None));
    let was_recovered = of_all.is_some_and(|configs| configs.contains_key(RETIRED_DIRECTORIES));
    let may_grow = config.cluster.may_grow || was_recovered;
    if known.is_empty() || known == named || (may_grow && known.is_subset(&named)) {
        return Ok(());
    }
    if known.len() > 1 && named.len() > 1 {
        tracing::warn!(
            ?known,
            ?named,
            "controller.quorum.voters names others than those that vote"
        );
        return Ok(());
    }
    let list = |ids: BTreeSet<i32>| {
        let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
        ids.join(", ")
    };
    Err(StartError::OtherVoters {
        path: config.metadata_log_dir.clone(),
        known: list(known),
        named: list(named),
    })
}

fn identity(config: &BrokerConfig, random: &mut Random) -> DirIdentity {
    DirIdentity {
        node_id: BrokerId(config.node_id),
        cluster_id: config.cluster_id.clone(),
        directory_id: uuid(random),
    }
}

/// Reads the checkpoints of a log directory and lists its logs. Skips one whose disk gives errors.
fn open_disk(
    dir: Result<LogDir, LogDirError>,
    config: &BrokerConfig,
    io_queue: IoQueueId,
    path: &std::path::Path,
    moves: &InterruptedMoves,
    unusable: &mut Vec<(PathBuf, io::Error)>,
) -> Result<(Disk, Vec<DiscoveredLog>), StartError> {
    let opened = dir.and_then(|dir| {
        let io = |error| LogDirError::Io {
            path: path.to_owned(),
            error,
        };
        let points = read_points(&dir).map_err(io)?;
        let logs = dir.logs().map_err(io)?;
        let reserve = config.log.reserve_bytes;
        let held = if dir.holds_reserve(reserve) { reserve } else { 0 };
        let space_state = if dir.take_reserve(held, reserve).map_err(io)? {
            SpaceState::Enough { held: true }
        } else {
            // Starting needs some disk space itself. If enough is left, half of the reserve stays for deletions.
            dir.reduce_reserve(0).map_err(io)?;
            let halves = u8::from(dir.take_reserve(0, reserve / 2).map_err(io)?);
            SpaceState::Low { halves }
        };
        Ok((dir, points, logs, space_state))
    });
    match opened {
        Ok((dir, points, logs, space_state)) => {
            let mut names: BTreeSet<LogName> = logs
                .iter()
                .map(|log| (log.topic.clone(), log.partition))
                .collect();
            let in_transit: BTreeSet<LogName> = moves
                .unfinished
                .iter()
                .filter(|log| log.path.parent() == Some(path))
                .map(|log| (log.topic.clone(), log.partition))
                .filter(|name| points.contains_key(name) && !names.contains(name))
                .collect();
            names.extend(in_transit.iter().cloned());
            let found = logs.into_iter().map(|log| DiscoveredLog {
                io_queue,
                log,
                topic_id: None,
                replaced_at: None,
            });
            let found = found.collect();
            let mut disk = Disk::new(io_queue, path.to_owned(), Some(dir), points, &names);
            disk.space_state = space_state;
            disk.in_transit = in_transit;
            if !space_state.has_space() {
                tracing::error!(dir = %path.display(), "{NO_SPACE}");
            }
            Ok((disk, found))
        }
        Err(LogDirError::Io { path: at, error }) => {
            unusable.push((at, error));
            Ok((
                Disk::new(
                    io_queue,
                    path.to_owned(),
                    None,
                    CheckpointEntries::new(),
                    &BTreeSet::new(),
                ),
                Vec::new(),
            ))
        }
        Err(other) => Err(other.into()),
    }
}

/// The topic that a log says it belongs to, and when it has replaced another log.
fn origin(dirs: &[Arc<LogDir>], found: &DiscoveredLog) -> Option<(Option<TopicId>, Option<u64>)> {
    let dir = dirs.iter().find(|dir| found.log.path.starts_with(dir.path()))?;
    let read = || io::Result::Ok(Some((dir.topic_id(&found.log)?, dir.replacement(&found.log)?)));
    read().unwrap_or_else(|error| {
        tracing::warn!(path = %found.log.path.display(), %error, "cannot tell to which topic a log belongs");
        None
    })
}

fn read_points(dir: &LogDir) -> io::Result<CheckpointEntries> {
    let mut points = CheckpointEntries::new();
    for (name, offset) in dir.read_checkpoint(Checkpoint::RecoveryPoint)? {
        points.entry(name).or_default().recovery_point = offset;
    }
    for (name, offset) in dir.read_checkpoint(Checkpoint::LogStart)? {
        points.entry(name).or_default().log_start_offset = offset;
    }
    for (name, offset) in dir.read_checkpoint(Checkpoint::Replication)? {
        points.entry(name).or_default().high_watermark = offset;
    }
    for (name, offset) in dir.read_checkpoint(Checkpoint::Cleaner)? {
        points.entry(name).or_default().compacted_to = offset;
    }
    for (name, tag) in dir.read_checkpoint(Checkpoint::Topic)? {
        points.entry(name).or_default().topic = tag;
    }
    // Earlier releases leave this file as it is, so it may name deleted logs.
    for (name, offset) in dir.read_acknowledged_ends()? {
        points
            .entry(name)
            .and_modify(|entry| entry.acknowledged_end = offset);
    }
    Ok(points)
}
