//! The operations of the REST interface. Any worker can run them for any connector: reads use the shared state, and
//! changes are written to the topics that all workers read.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::Admin;
use klamm_client::producer::ProducerRecord;
use klamm_http::{Account, WorkKind, WorkStatus, redact};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str};
use klamm_support::clock::{unix_ms, unix_us};
use serde_json::{Value as Json, json};

use super::accounts::{self, TaskAccount};
use super::producer_config::TopicGroups;
use super::sink::group;
use super::state::{ClusterState, OWNER, TargetState, WorkUnit, without_owner};
use super::{Worker, owner};
use crate::ConnectError;
use crate::connector::{SIGNAL, SourceOffsets};
use crate::convert::Codec;
use crate::names::{ConfigFinding, SupportLevel, USE_KAFKA_CONNECT};
use crate::plugins::{Direction, Plugin};
use crate::settings::{self, RawConfig};
use crate::transform::Transforms;

/// How many signals may wait for a connector.
const SIGNALS_MAX: usize = 100;

/// The settings of a connector, as JSON. They are one record, and so are those of each task, which have a little more. By
/// default a topic takes 1 MiB.
const SETTINGS_BYTES_MAX: usize = 1_000_000;

/// How long a check of new settings waits for the other system.
const SERVER_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Why an operation failed, with the HTTP status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RestError {
    /// The HTTP status.
    pub status: u16,
    /// A message for the user.
    pub message: String,
}

impl RestError {
    /// A failure with this status.
    pub(crate) fn new(status: u16, message: impl Into<String>) -> RestError {
        RestError {
            status,
            message: redact::message(&message.into()).into_owned(),
        }
    }

    pub(crate) fn unknown(name: &str) -> RestError {
        RestError::new(404, format!("Connector {name} not found"))
    }
}

/// Puts the stored secrets back into settings that the console or the command line has shown without them.
fn restore_secrets(raw_config: &mut RawConfig, stored: Option<&RawConfig>) -> Result<(), RestError> {
    for (name, value) in raw_config
        .iter_mut()
        .filter(|(_, value)| value.contains(redact::HIDDEN))
    {
        match stored.and_then(|stored| stored.get(name)) {
            Some(stored) if redact::setting(name, stored) == *value => value.clone_from(stored),
            _ if redact::setting(name, &value.replace(redact::HIDDEN, "x")) == *value => {
                let message = format!(
                    "{name} has {} in place of a secret: write the secret itself",
                    redact::HIDDEN
                );
                return Err(RestError::new(400, message));
            }
            // The text is no secret, such as the replacement of a masked field.
            _ => {}
        }
    }
    Ok(())
}

impl From<ConnectError> for RestError {
    fn from(error: ConnectError) -> RestError {
        match error {
            ConnectError::Config(message) => RestError::new(400, message),
            ConnectError::Kafka(error) if error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE) => {
                RestError::new(
                    400,
                    format!("This is more than max.message.bytes of Connect's topic allows: {error}"),
                )
            }
            other if other.is_passing() => RestError::new(503, other.to_string()),
            other => RestError::new(500, other.to_string()),
        }
    }
}

impl From<klamm_client::Error> for RestError {
    fn from(error: klamm_client::Error) -> RestError {
        ConnectError::from(error).into()
    }
}

impl Worker {
    /// The names of all connectors.
    pub(crate) fn names(&self) -> Vec<String> {
        self.shared
            .state()
            .connectors()
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// A connector's name, settings, tasks and type.
    ///
    /// # Errors
    /// 404.
    pub(crate) fn info(&self, name: &str) -> Result<Json, RestError> {
        let state = self.shared.state();
        let connector = state.connector(name).ok_or_else(|| RestError::unknown(name))?;
        let task = |task| json!({"connector": name, "task": task});
        Ok(json!({
            "name": name,
            "config": without_owner(&connector.settings),
            "tasks": (0..connector.tasks.len()).map(task).collect::<Vec<_>>(),
            "type": self.direction(&connector.settings, &state).map_or("unknown", Direction::name),
        }))
    }

    /// The settings of a connector.
    ///
    /// # Errors
    /// 404.
    pub(crate) fn settings(&self, name: &str) -> Result<RawConfig, RestError> {
        self.stored(name).map(|raw_config| without_owner(&raw_config))
    }

    /// Whether a connector exists that this user may not see.
    pub(crate) fn hides(&self, name: &str, account: &Account) -> bool {
        self.stored(name)
            .is_ok_and(|raw_config| !owner::is_owned_by(account, &raw_config))
    }

    /// The settings of a connector with its owner.
    fn stored(&self, name: &str) -> Result<RawConfig, RestError> {
        let state = self.shared.state();
        let connector = state.connector(name).ok_or_else(|| RestError::unknown(name))?;
        Ok(connector.settings.clone())
    }

    /// The settings of its tasks.
    ///
    /// # Errors
    /// 404.
    pub(crate) fn tasks(&self, name: &str) -> Result<Json, RestError> {
        let state = self.shared.state();
        let connector = state.connector(name).ok_or_else(|| RestError::unknown(name))?;
        let task = |(task, settings): (usize, &RawConfig)| json!({"id": {"connector": name, "task": task}, "config": without_owner(settings)});
        Ok(connector.tasks.iter().enumerate().map(task).collect())
    }

    /// The status of a connector and its tasks.
    ///
    /// # Errors
    /// 404.
    pub(crate) fn status(&self, name: &str) -> Result<Json, RestError> {
        // Java's workers serve settings that this one does not.
        let is_read_only = self.shared.is_read_only();
        let accounts = self.shared.accounts_of(name);
        let state = self.shared.state();
        let connector = state.connector(name).ok_or_else(|| RestError::unknown(name))?;
        let task = |task| task_status(&state, name, task, &accounts);
        let mut own = status(&state, &WorkUnit::Connector(name.to_owned()));
        // Kafka's clients show no text in a status other than `trace`.
        let trace = own["trace"].as_str().map(str::to_owned);
        let mut lines = Vec::from_iter(trace);
        if !is_read_only {
            lines.extend(self.warnings(&without_owner(&connector.settings)));
        }
        if !lines.is_empty() {
            own["trace"] = lines.join("\n").into();
        }
        let mut status = json!({
            "name": name,
            "connector": own,
            "tasks": (0..connector.tasks.len()).map(task).collect::<Vec<_>>(),
            "type": self.direction(&connector.settings, &state).map_or("unknown", Direction::name),
        });
        if (self.shared.owner(&connector.settings))
            .is_ok_and(|owner| owner.is_some_and(|owner| owner.is_anonymous()))
        {
            status["needs_owner"] = true.into();
        }
        Ok(status)
    }

    /// Warnings about the settings that a stored connector ignores.
    fn warnings(&self, raw_config: &RawConfig) -> Vec<String> {
        let plugin = raw_config
            .get("connector.class")
            .and_then(|class| self.plugins.find(class));
        let findings = plugin.into_iter().flat_map(|plugin| plugin.review(raw_config));
        findings
            .filter(|found| matches!(found.verdict, SupportLevel::Unknown | SupportLevel::Refused))
            .map(|found| format!("Warning: {found}"))
            .collect()
    }

    /// All connectors of the cluster, for metrics and health.
    pub(crate) fn work(&self) -> Vec<WorkStatus> {
        let state = self.shared.state();
        let is =
            |unit: &WorkUnit, wanted: &str| state.status(unit).is_some_and(|status| status.state == wanted);
        let work = state.connectors().map(|(name, connector)| {
            let tasks = || (0..connector.tasks.len()).map(|task| WorkUnit::Task(name.clone(), task));
            WorkStatus {
                kind: WorkKind::Connector,
                name: name.clone(),
                running: tasks().filter(|task| is(task, "RUNNING")).count(),
                has_failed: tasks()
                    .chain([WorkUnit::Connector(name.clone())])
                    .any(|unit| is(&unit, "FAILED")),
            }
        });
        work.collect()
    }

    /// The status of one task.
    ///
    /// # Errors
    /// 404.
    pub(crate) fn task_status(&self, name: &str, task: usize) -> Result<Json, RestError> {
        let accounts = self.shared.accounts_of(name);
        let state = self.shared.state();
        let connector = state.connector(name).ok_or_else(|| RestError::unknown(name))?;
        if task >= connector.tasks.len() {
            return Err(RestError::new(
                404,
                format!("No status found for task {name}-{task}"),
            ));
        }
        Ok(task_status(&state, name, task, &accounts))
    }

    /// The topics that a connector has used.
    ///
    /// # Errors
    /// 404.
    pub(crate) fn topics(&self, name: &str) -> Result<Json, RestError> {
        let state = self.shared.state();
        state.connector(name).ok_or_else(|| RestError::unknown(name))?;
        let topics: Vec<&String> = state.topics(name).collect();
        Ok(json!({name: {"topics": topics}}))
    }

    /// Clears the list of topics that a connector has used.
    ///
    /// # Errors
    /// 404, and those of writing.
    pub(crate) async fn reset_topics(&self, name: &str) -> Result<(), RestError> {
        let tombstones = self.topic_tombstones(name);
        self.info(name)?;
        Ok(self
            .shared
            .write_and_read_back(&self.shared.options.statuses.name, tombstones)
            .await?)
    }

    fn topic_tombstones(&self, name: &str) -> Vec<(String, Option<Json>)> {
        let state = self.shared.state();
        let key = |topic| (format!("status-topic-{topic}:connector-{name}"), None);
        state.topics(name).map(key).collect()
    }

    /// Checks settings without contacting the other system; returns the response of the REST interface.
    ///
    /// # Errors
    /// 404 if there is no such connector class.
    pub(crate) fn validate(&self, class: &str, raw_config: &RawConfig) -> Result<Json, RestError> {
        let plugin = self.plugins.find(class);
        let plugin = plugin.ok_or_else(|| {
            RestError::new(
                404,
                format!("Unknown connector plugin {class}. {USE_KAFKA_CONNECT}"),
            )
        })?;
        let mut response = settings::validation(
            plugin.class,
            plugin.tables,
            raw_config,
            &self.faults(plugin, raw_config),
        );
        let remarks = plugin
            .review(raw_config)
            .into_iter()
            .filter(|found| !found.refuses());
        let remarks: Vec<String> = remarks.map(|found| found.to_string()).collect();
        if !remarks.is_empty() {
            response["warnings"] = remarks.into();
        }
        Ok(response)
    }

    /// Errors that the tables of settings cannot find.
    fn faults(&self, plugin: &Plugin, raw_config: &RawConfig) -> BTreeMap<String, Vec<String>> {
        let mut faults: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for found in plugin
            .review(raw_config)
            .into_iter()
            .filter(ConfigFinding::refuses)
        {
            faults
                .entry(found.name.clone())
                .or_default()
                .push(found.to_string());
        }
        let mut note = |name: &str, result: Result<(), ConnectError>| {
            if let Err(error) = result {
                faults
                    .entry(name.to_owned())
                    .or_insert_with(|| vec![error.to_string()]);
            }
        };
        for role in ["key.converter", "value.converter"] {
            if raw_config.get(role).is_some_and(|class| !class.trim().is_empty()) {
                note(role, Codec::from_config(raw_config, role).map(drop));
            }
        }
        note("transforms", Transforms::from_config(raw_config).map(drop));
        note(
            "topic.creation.groups",
            TopicGroups::from_config(raw_config).map(drop),
        );
        faults
    }

    /// Creates a connector, or changes its settings; returns whether it is new.
    ///
    /// # Errors
    /// 400 if the settings are invalid, 409 if it exists but should be new, and those of writing.
    pub(crate) async fn configure(
        &self,
        name: &str,
        raw_config: RawConfig,
        only_new: Option<TargetState>,
    ) -> Result<bool, RestError> {
        self.configure_as(None, name, raw_config, only_new).await
    }

    /// Like [`Worker::configure`], on behalf of a user, who owns the connector if it is new. A change keeps the owner,
    /// so it adds no rights, unless the owner was deleted.
    pub(crate) async fn configure_as(
        &self,
        account: Option<&Account>,
        name: &str,
        mut raw_config: RawConfig,
        only_new: Option<TargetState>,
    ) -> Result<bool, RestError> {
        if raw_config.contains_key(OWNER) {
            return Err(RestError::new(
                400,
                format!("{OWNER} cannot be set: the login decides who owns a connector"),
            ));
        }
        if name.trim().is_empty() || name.contains(['/', '\n']) {
            return Err(RestError::new(
                400,
                format!("{name:?} is no name for a connector"),
            ));
        }
        match raw_config.get("name") {
            Some(other) if other != name => {
                return Err(RestError::new(
                    400,
                    format!(
                        "Connector name configuration ({other}) doesn't match connector name in the URL ({name})"
                    ),
                ));
            }
            _ => drop(raw_config.insert("name".to_owned(), name.to_owned())),
        }
        let class = raw_config.get("connector.class").cloned().unwrap_or_default();
        let Some(plugin) = self.plugins.find(&class) else {
            let there: Vec<&str> = self.plugins.iter().map(|plugin| plugin.class).collect();
            return Err(RestError::new(
                400,
                format!(
                    "Failed to find any class that implements Connector and which name matches {class:?}, available connectors are: {}. {USE_KAFKA_CONNECT}",
                    there.join(", ")
                ),
            ));
        };
        let before = self.stored(name).ok();
        let readable = before
            .as_ref()
            .filter(|before| account.is_none_or(|account| owner::is_owned_by(account, before)));
        restore_secrets(&mut raw_config, readable)?;
        self.check(plugin, &raw_config)?;
        let is_new = before.is_none();
        let is_foreign = account
            .zip(before.as_ref())
            .is_some_and(|(account, before)| !owner::is_owned_by(account, before));
        if is_foreign || (only_new.is_some() && !is_new) {
            return Err(RestError::new(409, format!("Connector {name} already exists")));
        }
        self.check_plan(plugin, &raw_config).await?;
        // A connector that is created as stopped may yet get the offsets of one that has run elsewhere.
        if is_new && only_new != Some(TargetState::Stopped) {
            self.check_server(plugin, name, &raw_config).await?;
        }
        let old_owner = before.as_ref().and_then(|before| self.shared.owner(before).ok()?);
        let is_orphan = old_owner.is_some_and(|owner| owner.is_anonymous() || owner.check_login().is_err());
        let owner = before
            .and_then(|mut before| before.remove(OWNER))
            .filter(|_| !is_orphan);
        // The owner's groups and address may have changed.
        let account = account
            .filter(|account| is_new || is_orphan || owner.as_ref().is_some_and(|owner| account.is(owner)));
        raw_config.extend(
            account
                .map(Account::stored)
                .or(owner)
                .map(|owner| (OWNER.to_owned(), owner)),
        );
        let mut records = Vec::new();
        if let Some(target) = only_new.filter(|&target| target != TargetState::Started) {
            records.push((format!("target-state-{name}"), Some(target.to_json())));
        }
        let stored = json!({"properties": raw_config});
        if stored.to_string().len() > SETTINGS_BYTES_MAX {
            let message = format!("The settings of a connector may have {SETTINGS_BYTES_MAX} bytes");
            return Err(RestError::new(400, message));
        }
        records.push((format!("connector-{name}"), Some(stored)));
        self.shared
            .write_and_read_back(&self.shared.options.settings.name, records)
            .await?;
        Ok(is_new)
    }

    /// Rejects settings that the class finds wrong when it plans its tasks. Other errors are left to the connector's status.
    async fn check_plan(&self, plugin: &Plugin, raw_config: &RawConfig) -> Result<(), RestError> {
        let settings = plugin.admit(&self.shared.resolved(raw_config)?)?;
        let tasks_max = settings.count("tasks.max").max(1);
        match tokio::time::timeout(SERVER_CHECK_TIMEOUT, (plugin.plan)(settings, tasks_max)).await {
            Ok(Err(ConnectError::Config(problem))) => Err(RestError::new(400, problem)),
            _ => Ok(()),
        }
    }

    /// Rejects a new connector whose server is not supported. A server that does not respond is left to the task.
    async fn check_server(
        &self,
        plugin: &Plugin,
        name: &str,
        raw_config: &RawConfig,
    ) -> Result<(), RestError> {
        let Ok(settings) = plugin.admit(&self.shared.resolved(raw_config)?) else {
            return Ok(());
        };
        let checked = tokio::time::timeout(SERVER_CHECK_TIMEOUT, (plugin.check_server)(settings)).await;
        let Ok(Err(ConnectError::Config(problem))) = checked else {
            return Ok(());
        };
        match self.shared.positions(name).await?.is_empty() {
            true => Err(RestError::new(400, problem)),
            false => Ok(()),
        }
    }

    fn check(&self, plugin: &Plugin, raw_config: &RawConfig) -> Result<(), RestError> {
        let resolved = self.shared.resolved(raw_config)?;
        let mut faults: Vec<String> = settings::faults(plugin.tables, &resolved)
            .into_values()
            .flatten()
            .collect();
        faults.extend(self.faults(plugin, &resolved).into_values().flatten());
        if faults.is_empty() {
            return Ok(());
        }
        Err(RestError::new(
            400,
            format!(
                "Connector configuration is invalid and contains the following {} error(s):\n{}\nYou can also find the \
                 above list of errors at the endpoint `/connector-plugins/{{connectorType}}/config/validate`",
                faults.len(),
                faults.join("\n")
            ),
        ))
    }

    /// Changes some settings; null removes one.
    ///
    /// # Errors
    /// Those of [`Worker::configure`], and 404.
    pub(crate) async fn patch(
        &self,
        name: &str,
        patch: BTreeMap<String, Option<String>>,
    ) -> Result<(), RestError> {
        let mut raw_config = self.settings(name)?;
        for (setting, value) in patch {
            match value {
                Some(value) => raw_config.insert(setting, value),
                None => raw_config.remove(&setting),
            };
        }
        self.configure(name, raw_config, None).await.map(drop)
    }

    /// Deletes a connector. Its offsets remain: a new connector with the same name continues there.
    ///
    /// # Errors
    /// 404, and those of writing.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), RestError> {
        self.info(name)?;
        let mut statuses = self.topic_tombstones(name);
        let tasks = self
            .shared
            .state()
            .connector(name)
            .map_or(0, |connector| connector.tasks.len());
        statuses.push((WorkUnit::Connector(name.to_owned()).status_key(), None));
        statuses.extend((0..tasks).map(|task| (WorkUnit::Task(name.to_owned(), task).status_key(), None)));
        let counted = 0..tasks.max(self.shared.state().counted_tasks(name));
        statuses.extend(counted.map(|task| (WorkUnit::Task(name.to_owned(), task).account_key(), None)));
        let settings = vec![
            (format!("connector-{name}"), None),
            (format!("target-state-{name}"), None),
        ];
        self.shared
            .write_and_read_back(&self.shared.options.settings.name, settings)
            .await?;
        Ok(self
            .shared
            .write_and_read_back(&self.shared.options.statuses.name, statuses)
            .await?)
    }

    /// Starts, pauses or stops a connector.
    ///
    /// # Errors
    /// 404, and those of writing.
    pub(crate) async fn aim(&self, name: &str, target: TargetState) -> Result<(), RestError> {
        self.info(name)?;
        let record = vec![(format!("target-state-{name}"), Some(target.to_json()))];
        Ok(self
            .shared
            .write_and_read_back(&self.shared.options.settings.name, record)
            .await?)
    }

    /// Restarts a connector, one of its tasks, or all of them.
    ///
    /// # Errors
    /// 404, and those of writing.
    pub(crate) async fn restart(
        &self,
        name: &str,
        task: Option<usize>,
        include_tasks: bool,
        only_failed: bool,
    ) -> Result<(), RestError> {
        match task {
            Some(task) => drop(self.task_status(name, task)?),
            None => drop(self.info(name)?),
        }
        let mut request = json!({"include-tasks": include_tasks, "only-failed": only_failed});
        if let Some(task) = task {
            request["task"] = task.into();
        }
        let record = vec![(format!("restart-connector-{name}"), Some(request))];
        Ok(self
            .shared
            .write_and_read_back(&self.shared.options.settings.name, record)
            .await?)
    }

    /// Stores a signal among a source's positions, and restarts its tasks, which find it there.
    ///
    /// # Errors
    /// 400 if the connector does not take it, 404, 409 if too many wait, and those of writing.
    pub(crate) async fn signal(&self, name: &str, signal: &Json) -> Result<(), RestError> {
        let class = self.settings(name)?.remove("connector.class").unwrap_or_default();
        let plugin = self
            .plugins
            .find(&class)
            .ok_or_else(|| RestError::unknown(name))?;
        // Compiling its patterns may take long, and this thread may serve a broker's connections.
        let (check, copy) = (plugin.check_signal, signal.clone());
        let checked = tokio::task::spawn_blocking(move || check(&copy)).await;
        checked.map_err(|error| RestError::new(500, error.to_string()))??;
        let resolved = self.shared.resolved(&self.stored(name)?);
        if let Ok(settings) = resolved.and_then(|resolved| plugin.admit(&resolved)) {
            let check = (plugin.check_signal_names)(settings, signal.clone());
            if let Ok(Err(ConnectError::Config(problem))) =
                tokio::time::timeout(SERVER_CHECK_TIMEOUT, check).await
            {
                return Err(RestError::new(400, problem));
            }
        }
        if self.shared.positions(name).await?.signals().count() >= SIGNALS_MAX {
            return Err(RestError::new(
                409,
                format!("{SIGNALS_MAX} signals wait for {name} already"),
            ));
        }
        let entry = json!({"partition": {SIGNAL: unix_us()}, "offset": signal});
        self.alter_source_offsets(name, &[entry]).await?;
        self.restart(name, None, true, false).await
    }

    /// The offsets of a connector.
    ///
    /// # Errors
    /// 404, and those of reading.
    pub(crate) async fn offsets(&self, name: &str) -> Result<Json, RestError> {
        let raw_config = self.stored(name)?;
        let offsets: Vec<Json> = if self.is_sink(&raw_config) {
            let admin = Admin::new(self.shared.cluster_of_sink(name, &raw_config).await?);
            let committed = admin.committed(&group(name, &raw_config)).await?;
            let offset = |((topic, partition), committed): (
                &TopicPartition,
                &klamm_client::admin::CommittedOffset,
            )| {
                json!({
                    "partition": {"kafka_topic": &**topic, "kafka_partition": partition},
                    "offset": {"kafka_offset": committed.offset},
                })
            };
            committed.iter().map(offset).collect()
        } else {
            let positions = self.shared.positions(name).await?;
            let offset = |(partition, offset)| json!({"partition": partition, "offset": offset});
            positions.iter().map(offset).collect()
        };
        Ok(json!({"offsets": offsets}))
    }

    /// Changes a connector's offsets; without `offsets`, resets them. The connector must be stopped.
    ///
    /// # Errors
    /// 400, 404, and those of writing.
    pub(crate) async fn move_to(&self, name: &str, offsets: Option<&Json>) -> Result<String, RestError> {
        let raw_config = self.stored(name)?;
        let target = self
            .shared
            .state()
            .connector(name)
            .map(|connector| connector.target);
        if target != Some(TargetState::Stopped) {
            return Err(RestError::new(
                400,
                "Connectors must be in the STOPPED state before their offsets can be modified. This can be done for the \
                 specified connector by issuing a 'PUT' request to the '/connectors/{connector}/stop' endpoint",
            ));
        }
        let listed = match offsets {
            Some(offsets) => offsets["offsets"]
                .as_array()
                .cloned()
                .filter(|offsets| !offsets.is_empty()),
            None => Some(Vec::new()),
        };
        let listed = listed.ok_or_else(|| {
            RestError::new(
                400,
                "Partitions / offsets need to be provided for an alter offsets request",
            )
        })?;
        if self.is_sink(&raw_config) {
            self.alter_sink_offsets(name, &raw_config, &listed).await?;
        } else {
            self.alter_source_offsets(name, &listed).await?;
        }
        let verb = if offsets.is_some() { "altered" } else { "reset" };
        Ok(format!(
            "The offsets for this connector have been {verb} successfully"
        ))
    }

    async fn alter_source_offsets(&self, name: &str, listed: &[Json]) -> Result<(), RestError> {
        let mut positions = SourceOffsets::default();
        if listed.is_empty() {
            for (partition, _) in self.shared.positions(name).await?.iter() {
                positions.set(partition.clone(), Json::Null);
            }
        }
        for entry in listed {
            if !entry["partition"].is_object() {
                return Err(RestError::new(
                    400,
                    "The partition for a connector offset must be an object",
                ));
            }
            positions.set(entry["partition"].clone(), entry["offset"].clone());
        }
        for (partition, offset) in positions.iter() {
            let record = ProducerRecord {
                topic: self.shared.options.offsets.name.clone(),
                key: Some(json!([name, partition]).to_string().into()),
                value: (!offset.is_null()).then(|| offset.to_string().into()),
                ..Default::default()
            };
            self.shared.writer.send(record).await?.written().await?;
        }
        // A broker syncs records before a worker gets them.
        self.shared.positions(name).await?;
        Ok(())
    }

    async fn alter_sink_offsets(
        &self,
        name: &str,
        raw_config: &RawConfig,
        listed: &[Json],
    ) -> Result<(), RestError> {
        let admin = Admin::new(self.shared.cluster_of_sink(name, raw_config).await?);
        let group = group(name, raw_config);
        if listed.is_empty() {
            return Ok(admin.delete_group(&group).await?);
        }
        let mut offsets = BTreeMap::new();
        for entry in listed {
            let (partition, offset) = (&entry["partition"], &entry["offset"]);
            let number = partition["kafka_partition"]
                .as_i64()
                .and_then(|number| i32::try_from(number).ok());
            match (
                partition["kafka_topic"].as_str(),
                number,
                offset["kafka_offset"].as_i64(),
            ) {
                (Some(topic), Some(number), Some(offset)) => {
                    offsets.insert((Str::from(topic), number), offset);
                }
                _ => {
                    return Err(RestError::new(
                        400,
                        "kafka_topic, kafka_partition and kafka_offset are wanted for each partition",
                    ));
                }
            }
        }
        Ok(admin.commit(&group, &offsets).await?)
    }

    fn is_sink(&self, raw_config: &RawConfig) -> bool {
        self.direction(raw_config, &self.shared.state()) == Some(Direction::Sink)
    }

    fn direction(&self, raw_config: &RawConfig, state: &ClusterState) -> Option<Direction> {
        if let Some(plugin) = self.plugins.find(raw_config.get("connector.class")?) {
            return Some(plugin.direction);
        }
        // Java's workers store no type. They require one of these settings of every sink, and few sources have them.
        let reads = raw_config.contains_key("topics") || raw_config.contains_key("topics.regex");
        let is_mirror = raw_config.contains_key("source.cluster.alias");
        state.is_of_java().then_some(if reads && !is_mirror {
            Direction::Sink
        } else {
            Direction::Source
        })
    }
}

/// The status of a task, with a warning for each recent loss. Kafka's clients show no text in it other than `trace`.
fn task_status(state: &ClusterState, connector: &str, task: usize, accounts: &[TaskAccount]) -> Json {
    let mut status = status(state, &WorkUnit::Task(connector.to_owned(), task));
    status["id"] = task.into();
    let losses = accounts.get(task).into_iter();
    let losses = losses.flat_map(|account| account.records.recent_losses(unix_ms()));
    let warnings = losses.map(|loss| format!("Warning: {}", accounts::warning(loss)));
    let trace = status["trace"].as_str().map(str::to_owned);
    let lines = Vec::from_iter(trace.into_iter().chain(warnings));
    if !lines.is_empty() {
        status["trace"] = lines.join("\n").into();
    }
    status
}

fn status(state: &ClusterState, unit: &WorkUnit) -> Json {
    let Some(status) = state.status(unit) else {
        return json!({"state": "UNASSIGNED", "worker_id": ""});
    };
    let mut json = json!({"state": status.state, "worker_id": status.worker});
    if let Some(trace) = &status.trace {
        json["trace"] = trace.as_str().into();
    }
    json
}
