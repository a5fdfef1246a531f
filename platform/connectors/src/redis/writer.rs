//! [`RedisWriter`]: sends the commands of a batch to their masters, follows redirects, and checks that a failover keeps them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::Batch;
use klamm_connect_runtime::data::Record;

use super::cluster::Redirect;
use super::errors::{refusal, unexpected_redirect};
use super::layout::{CommandBuilder, RedisType};
use super::resp::{Pipeline, Reply};
use super::servers::ServerPool;

/// Nodes that disagree about a slot redirect to each other.
const REDIRECTS_MAX: usize = 5;

/// How long one WAIT of [`ReplicaWait::AllConnected`] lasts, in milliseconds.
const WAIT_STEP_MS: i64 = 500;

/// The replicas that must have a batch before its offsets are committed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplicaWait {
    /// With sentinels or in a cluster, all that the master lists. A failover may promote any of them.
    AllConnected,
    /// `redis.wait.replicas` and `redis.wait.timeout`.
    Configured { count: i64, timeout_ms: i64 },
}

/// The servers, and how to write there.
pub(crate) struct RedisWriter {
    pub servers: ServerPool,
    pub layout: CommandBuilder,
    /// The prefix of the keys with the ids of written batches, if each is to be written once.
    pub logs: Option<String>,
    /// `redis.multiexec`.
    pub is_atomic: bool,
    pub replica_wait: ReplicaWait,
}

/// The commands for one master.
#[derive(Default)]
struct MasterWrite {
    pipeline: Pipeline,
    /// Only in a cluster.
    units: Vec<CommandUnit>,
}

/// A command or a transaction on one key, which a node runs or redirects as a whole.
struct CommandUnit {
    key: Vec<u8>,
    /// Its place in the pipeline.
    commands: Range<usize>,
}

/// Writes by the `HOST:PORT` of their masters.
type MasterWrites = BTreeMap<String, MasterWrite>;

impl RedisWriter {
    pub(crate) async fn put(
        &mut self,
        records: &[Record],
        batch: Option<&Batch>,
    ) -> Result<(), ConnectError> {
        let written = self.write(records, batch).await;
        // After a failover, or when slots have moved, other servers take the writes.
        if written.as_ref().is_err_and(ConnectError::is_passing) {
            self.servers.forget();
        }
        written
    }

    /// Sends the commands of the records to their masters, and waits until a failover would keep them.
    async fn write(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        self.servers.find().await?;
        let mut writes = self.writes_of(records, batch)?;
        let mut masters = BTreeSet::new();
        let mut has_moved_slots = false;
        // Each round sends the commands that the round before has had redirected.
        for _ in 0..=REDIRECTS_MAX {
            for (master, write) in std::mem::take(&mut writes) {
                let mut replies = self.servers.client(&master).await?.run(&write.pipeline).await?;
                has_moved_slots |= write.redirect(&master, &mut replies, &mut writes);
                self.check_replies(&master, replies)?;
                masters.insert(master);
            }
        }
        if !writes.is_empty() {
            return Err(ConnectError::Unavailable(
                "the nodes of the Redis cluster keep redirecting to each other".to_owned(),
            ));
        }
        for master in masters {
            self.wait_until_safe(&master).await?;
        }
        // The map of slots is out of date, so the next write looks it up again.
        if has_moved_slots {
            self.servers.forget();
        }
        Ok(())
    }

    /// Builds one pipeline for each master. With `redis.multiexec` it is one transaction, and with
    /// `redis.exactly.once` one script that skips a batch whose id Redis knows.
    fn writes_of(&self, records: &[Record], batch: Option<&Batch>) -> Result<MasterWrites, ConnectError> {
        // A script is a transaction by itself.
        let is_atomic = self.is_atomic && self.logs.is_none();
        let mut writes = MasterWrites::new();
        for record in records {
            let (key, commands) = self.layout.commands(record).map_err(ConnectError::Record)?;
            let MasterWrite { pipeline, units } = writes
                .entry(self.servers.master_of(&key)?.to_owned())
                .or_default();
            if is_atomic && pipeline.len() == 0 {
                pipeline.add([&b"MULTI"[..]]);
            }
            // No reader must find a hash between its deletion and its new fields.
            let is_guarded = !is_atomic && self.layout.redis_type == RedisType::Hash && commands.len() > 1;
            for unit in commands.chunks(if is_guarded { commands.len() } else { 1 }) {
                let first = pipeline.len();
                if is_guarded {
                    pipeline.add([&b"MULTI"[..]]);
                }
                for command in unit {
                    pipeline.add(command.iter().map(Vec::as_slice));
                }
                if is_guarded {
                    pipeline.add([&b"EXEC"[..]]);
                }
                if self.servers.is_cluster() {
                    units.push(CommandUnit {
                        key: key.clone(),
                        commands: first..pipeline.len(),
                    });
                }
            }
        }
        for MasterWrite { pipeline, units } in writes.values_mut() {
            if is_atomic {
                pipeline.add([&b"EXEC"[..]]);
            }
            if let (Some(logs), Some(batch)) = (&self.logs, batch) {
                debug_assert!(units.is_empty(), "a cluster gets no scripts");
                *pipeline = pipeline.once(
                    &format!("{logs}:{}:{}", batch.topic, batch.partition),
                    &batch.id(),
                )?;
            }
        }
        Ok(writes)
    }

    /// Fails if any reply is an error.
    fn check_replies(&self, master: &str, replies: Vec<Reply>) -> Result<(), ConnectError> {
        let is_record_error = |reason: &String| self.layout.redis_type.is_record_error(reason);
        // A record is at fault only if the server reports no failure of its own.
        match replies
            .into_iter()
            .filter_map(Result::err)
            .min_by_key(is_record_error)
        {
            None => Ok(()),
            Some(reason) if is_record_error(&reason) => {
                Err(ConnectError::Record(format!("Redis at {master} says: {reason}")))
            }
            Some(reason) => Err(unexpected_redirect(master, &reason)
                .filter(|_| !self.servers.is_cluster())
                .unwrap_or_else(|| refusal(master, &reason))),
        }
    }

    /// Waits until a failover would keep the writes to this master, and fails if one has begun.
    async fn wait_until_safe(&mut self, master: &str) -> Result<(), ConnectError> {
        if let ReplicaWait::Configured {
            count: count @ 1..,
            timeout_ms,
        } = self.replica_wait
        {
            let confirmed = self
                .wait(master, count, timeout_ms)
                .await?
                .map_err(|reason| refusal(master, &reason))?;
            if confirmed < count {
                return Err(ConnectError::Unavailable(format!(
                    "{confirmed} replicas of Redis at {master} confirm the records, and redis.wait.replicas is {count}"
                )));
            }
        }
        if !self.servers.has_failover() {
            return Ok(());
        }
        // The master drops a silent replica after its `repl-timeout`. Writing again meanwhile would only repeat records.
        loop {
            let replicas = self.servers.replica_count(master).await?;
            let mut is_replicated = true;
            if replicas > 0 && matches!(self.replica_wait, ReplicaWait::AllConnected) {
                match self.wait(master, replicas, WAIT_STEP_MS).await? {
                    Ok(confirmed) => is_replicated = confirmed >= replicas,
                    Err(reason) => self.servers.skip_if_forbidden("WAIT", master, &reason)?,
                }
            }
            // This comes last: a master no longer lists a replica that was promoted.
            self.servers.confirm_master(master, replicas).await?;
            if is_replicated {
                return Ok(());
            }
        }
    }

    /// Sends WAIT. The inner result has the number of replicas with this connection's writes, or the server's error.
    async fn wait(
        &mut self,
        master: &str,
        count: i64,
        timeout_ms: i64,
    ) -> Result<Result<i64, String>, ConnectError> {
        let client = self.servers.client(master).await?;
        let reply = client
            .request(&["WAIT", &count.to_string(), &timeout_ms.to_string()])
            .await?;
        Ok(reply.map(|confirmed| confirmed.text().parse().unwrap_or(0)))
    }
}

impl MasterWrite {
    /// Adds the units that `master` has redirected to `next`, and clears their errors. Returns whether a slot has moved.
    ///
    /// All later units of a key follow its first redirected one, so that its last value stays the last.
    fn redirect(&self, master: &str, replies: &mut [Reply], next: &mut MasterWrites) -> bool {
        debug_assert_eq!(replies.len(), self.pipeline.len(), "each command has a reply");
        let mut redirects: BTreeMap<&[u8], Redirect> = BTreeMap::new();
        for unit in &self.units {
            let replies = &mut replies[unit.commands.clone()];
            if let Some(redirect) = replies
                .iter()
                .find_map(|reply| Redirect::parse(reply.as_ref().err()?, master))
            {
                redirects.entry(&unit.key).or_insert(redirect);
            }
            let Some(redirect) = redirects.get(&unit.key[..]) else {
                continue;
            };
            replies.fill(Ok(Default::default()));
            let MasterWrite { pipeline, units } = next.entry(redirect.host_port.clone()).or_default();
            if redirect.is_ask {
                pipeline.add([&b"ASKING"[..]]);
            }
            let first = pipeline.len();
            pipeline.copy_from(&self.pipeline, unit.commands.clone());
            units.push(CommandUnit {
                key: unit.key.clone(),
                commands: first..pipeline.len(),
            });
        }
        redirects.values().any(|redirect| !redirect.is_ask)
    }
}
