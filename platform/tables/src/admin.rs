//! [`Admin`]: the tables of a cluster for the command line, by Kafka's protocol alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use klamm_client::admin::{ConfigResource, TimeSpec};
use klamm_client::{Cluster, Consumer, Error};
use klamm_protocol::standby::STANDBY;
use klamm_protocol::{CollectMap, Str};

use crate::restored::ORIGIN_SETTING;
use crate::status_log::{
    self, SETTING, STATUS_TOPIC, StatusLog, TableSpec, TableStatus, Topics, VERSION_SETTING,
};

const POLL: Duration = Duration::from_millis(200);

/// How long a refusal must persist before it counts. The status topic may still have one from before a restart.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The result of [`Admin::erase`].
#[derive(Clone, Debug)]
pub struct ErasureReport {
    /// The table, whose files have no deleted rows any more.
    pub table: TableStatus,
    /// The earlier tables of topics with its name, which were left as they are.
    pub earlier: Vec<TableStatus>,
}

/// Lists tables, and waits for them. It needs the rights to read [`STATUS_TOPIC`], and to write it for anything but a list.
pub struct Admin {
    cluster: Cluster,
    status_log: StatusLog,
    consumer: Consumer,
    /// The id of each topic.
    ids: BTreeMap<Str, String>,
}

impl Admin {
    /// The tables of this cluster.
    pub fn new(cluster: Cluster) -> Admin {
        Admin {
            consumer: status_log::consumer(&cluster),
            cluster,
            status_log: StatusLog::default(),
            ids: BTreeMap::new(),
        }
    }

    /// All tables, with their lag at this moment.
    ///
    /// # Errors
    /// If the cluster does not respond, or refuses.
    pub async fn list(&mut self) -> Result<Vec<TableStatus>, Error> {
        let topics = self.refresh(None).await?;
        let mut tables = self
            .status_log
            .listed(&topics, &|name| self.ids.get(name).cloned());
        for table in tables.iter_mut().filter(|table| !table.offsets.is_empty()) {
            if let Some(spec) = topics.wanted.iter().find(|spec| spec.folder == table.folder)
                && let Ok(ends) = self.ends(spec).await
            {
                table.lag = status_log::distance(&table.offsets, &ends);
            }
        }
        if !tables.is_empty() && self.is_standby().await {
            tables.iter_mut().for_each(|table| table.is_paused = true);
        }
        Ok(tables)
    }

    async fn is_standby(&self) -> bool {
        self.has_setting(STANDBY, "true").await
    }

    /// Whether all brokers have this setting, as far as the user may see that.
    async fn has_setting(&self, setting: &'static str, value: &str) -> bool {
        let (admin, name) = (
            klamm_client::Admin::new(self.cluster.clone()),
            [Str::from_static(setting)],
        );
        let described = admin
            .configs(&ConfigResource::AllBrokers, Some(&name), false)
            .await;
        (described.iter().flatten())
            .any(|entry| *entry.name == *setting && entry.value.as_deref() == Some(value))
    }

    /// Requests a commit, and returns once the topic's table has all records that were written before. That waits for
    /// transactions which were open then. It also returns a table that [is stopped](TableStatus::is_stopped). The inner
    /// error says why the table lacks records.
    ///
    /// # Errors
    /// If the cluster does not respond, or refuses.
    pub async fn sync(
        &mut self,
        topic: &Str,
        within: Duration,
    ) -> Result<Result<TableStatus, String>, Error> {
        let began = Instant::now();
        let admin = klamm_client::Admin::new(self.cluster.clone());
        admin.topic(topic).await?;
        let is_mirror = admin.is_mirror(topic).await?;
        let (mut ends, mut requested_at, mut knows_role) = (None, None, false);
        loop {
            let mut topics = self.refresh(Some(topic)).await?;
            let Some(spec) = topics.wanted.pop() else {
                // A setting that was just changed may not have reached the broker that responds.
                if began.elapsed() < 5 * POLL {
                    tokio::time::sleep(POLL).await;
                    continue;
                }
                return Ok(Err(format!(
                    "the topic {topic} has no table: set {SETTING}=append or upsert for it"
                )));
            };
            let ends: &Vec<i64> = match &mut ends {
                Some(ends) => ends,
                none => none.insert(self.ends(&spec).await?),
            };
            let status = self
                .status_log
                .latest(&spec.folder)
                .cloned()
                .unwrap_or_else(|| TableStatus::of(&spec));
            let lag = status_log::distance(&status.offsets, ends);
            // An older status may be that of a process that has ended, or of files that are gone.
            let is_fresh = requested_at.is_some_and(|requested_at| status.synced_request > requested_at);
            if is_fresh && ((lag == 0 && status.state() == "running") || status.state() == "stopped") {
                return Ok(Ok(TableStatus { lag, ..status }));
            }
            let is_late = !is_fresh && (is_mirror || began.elapsed() >= within.min(10 * POLL));
            if is_late && !std::mem::replace(&mut knows_role, true) && self.is_standby().await {
                return Ok(Err(format!(
                    "the table of {topic} is paused until a failover, as the cluster is a standby"
                )));
            }
            if began.elapsed()
                >= if status.is_refused {
                    within.min(TIMEOUT)
                } else {
                    within
                }
            {
                let is_held = self.has_setting("klamm.standby.confirmed", "false").await
                    && !self.has_setting("klamm.standby.assumed", "true").await;
                let why = status.error.unwrap_or_else(|| match lag {
                    _ if is_held => {
                        "the cluster is not confirmed as the primary: see `klamm standby`".to_owned()
                    }
                    0 if status.is_rebuilding => "it is still being written again".to_owned(),
                    0 => "its writer has not answered yet".to_owned(),
                    _ => format!("it lacks {lag} offsets. A transaction may be open"),
                });
                return Ok(Err(format!("the table of {topic} is not up to date: {why}")));
            }
            if !topics.has_board {
                tokio::time::sleep(POLL / 4).await;
            } else if requested_at.is_some() {
                self.read(POLL).await?;
            } else {
                requested_at = Some(self.status_log.next);
                status_log::publish(
                    &status_log::producer(&self.cluster),
                    format!("{}@sync", spec.folder),
                    serde_json::to_string(ends).ok(),
                )
                .await?;
            }
        }
    }

    /// Syncs a table, rewrites its files that have deleted rows, and deletes all snapshots but the current one. The inner
    /// error says why that has not happened in time; the writer then goes on with it.
    ///
    /// # Errors
    /// If the cluster does not respond, or refuses.
    pub async fn erase(
        &mut self,
        topic: &Str,
        within: Duration,
    ) -> Result<Result<ErasureReport, String>, Error> {
        let erased = self.request(topic, "erase", within, |table| table.erased_request);
        let table = match erased.await? {
            Ok(table) => table,
            Err(why) => {
                return Ok(Err(format!(
                    "the table of {topic} may still have deleted rows: {why}"
                )));
            }
        };
        let folders = BTreeSet::from_iter(self.status_log.relatives(&table).map(|(_, other)| &other.folder));
        let earlier = folders
            .into_iter()
            .filter_map(|folder| self.status_log.latest(folder));
        let earlier = earlier.cloned().collect();
        Ok(Ok(ErasureReport { table, earlier }))
    }

    /// Syncs a table, ends its alarms about the rows that it has then, and lets it go on if it has stopped. The inner error
    /// says why that has not happened in time.
    ///
    /// # Errors
    /// If the cluster does not respond, or refuses.
    pub async fn accept_differences(
        &mut self,
        topic: &Str,
        within: Duration,
    ) -> Result<Result<TableStatus, String>, Error> {
        let began = Instant::now();
        match self
            .request(topic, "accept", within, |table| table.accepted_request)
            .await?
        {
            Ok(_) => self.sync(topic, within.saturating_sub(began.elapsed())).await,
            failed => Ok(failed),
        }
    }

    /// Syncs a table, sends its writer a request, and waits until `last_done` has passed that request's offset.
    async fn request(
        &mut self,
        topic: &Str,
        kind: &str,
        within: Duration,
        last_done: fn(&TableStatus) -> i64,
    ) -> Result<Result<TableStatus, String>, Error> {
        let began = Instant::now();
        let mut table = match self.sync(topic, within).await? {
            Ok(table) => table,
            failed => return Ok(failed),
        };
        let (key, requested_at) = (format!("{}@{kind}", table.folder), self.status_log.next);
        status_log::publish(&status_log::producer(&self.cluster), key, Some("{}".to_owned())).await?;
        while last_done(&table) <= requested_at {
            if began.elapsed() >= within {
                let why = table
                    .error
                    .unwrap_or_else(|| "its writer has not finished".to_owned());
                return Ok(Err(why));
            }
            self.read(POLL).await?;
            table = self.status_log.latest(&table.folder).cloned().unwrap_or(table);
        }
        Ok(Ok(table))
    }

    /// Takes the tables of deleted topics with this name out of the catalog, and returns whether there were any. Their
    /// files stay.
    ///
    /// # Errors
    /// If the cluster does not respond, or refuses.
    pub async fn forget(&mut self, topic: &Str) -> Result<bool, Error> {
        // A topic that the user may not describe looks like a deleted one. Keep its statuses: their owner epochs are
        // needed to fence old writers.
        match klamm_client::Admin::new(self.cluster.clone()).topic(topic).await {
            Ok(_) | Err(Error::NoTopic { .. }) => {}
            Err(refusal) => return Err(refusal),
        }
        self.refresh(Some(topic)).await?;
        let keys = self
            .status_log
            .keys_of(topic, self.ids.get(topic).map(String::as_str));
        for key in &keys {
            status_log::publish(&status_log::producer(&self.cluster), key.clone(), None).await?;
        }
        Ok(!keys.is_empty())
    }

    async fn ends(&self, spec: &TableSpec) -> Result<Vec<i64>, Error> {
        status_log::offsets(&self.cluster, &spec.topic, spec.partitions, TimeSpec::Latest).await
    }

    /// Reads the status topic to its end, and the settings of one topic or of all.
    async fn refresh(&mut self, only: Option<&Str>) -> Result<Topics, Error> {
        let admin = klamm_client::Admin::new(self.cluster.clone());
        // Describe the status topic by name. A list of all topics would omit it for a user who lacks the right, whereas
        // this returns the authorization error.
        let has_board = match admin.topic(&STATUS_TOPIC.into()).await {
            Err(Error::NoTopic { .. }) => false,
            found => found.map(|_| true)?,
        };
        let end = if has_board {
            status_log::end(&self.cluster).await?
        } else {
            0
        };
        while self.status_log.next < end {
            self.read(POLL).await?;
        }
        let metadata = self
            .cluster
            .refresh(only.map(std::slice::from_ref), false)
            .await?;
        let is_asked = |name: &Str| only.is_none_or(|only| only == name);
        let existing = metadata
            .topics
            .iter()
            .filter(|(name, topic)| is_asked(name) && !topic.partitions.is_empty());
        self.ids = existing
            .map(|(name, topic)| (name.clone(), topic.id.to_string()))
            .collect_map();
        let (cluster_id, mut specs) = (metadata.cluster_id.clone().unwrap_or_default(), Vec::new());
        for (name, entries) in admin.topic_configs(self.ids.keys()).await? {
            let entries = if only.is_some() {
                entries?
            } else {
                entries.unwrap_or_default()
            };
            let value = |setting: &str| {
                entries
                    .iter()
                    .find(|entry| *entry.name == *setting)?
                    .value
                    .as_deref()
            };
            let (Some(topic), Some(mode)) = (metadata.topics.get(&name), value(SETTING)) else {
                continue;
            };
            let found = TableSpec::of(
                &cluster_id,
                (&name, topic.id.to_string()),
                mode,
                value(VERSION_SETTING),
            );
            let found = found.map(|found| found.with_origin(value(ORIGIN_SETTING)));
            specs.extend(found.map(|found| TableSpec {
                partitions: topic.partitions.len(),
                writer: topic.partitions.get(&0).map_or(-1, |first| first.leader),
                ..found
            }));
        }
        Ok(Topics {
            cluster_id,
            wanted: specs,
            has_board,
        })
    }

    async fn read(&mut self, within: Duration) -> Result<(), Error> {
        for record in self.consumer.poll(within).await? {
            self.status_log.apply(
                record.offset,
                record.key.as_deref().unwrap_or_default(),
                record.value.as_deref(),
            );
        }
        self.status_log.next = self
            .consumer
            .positions()
            .get(&status_log::topic_partition())
            .copied()
            .unwrap_or(0);
        Ok(())
    }
}
