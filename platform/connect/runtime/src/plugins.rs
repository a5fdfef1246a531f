//! [`PluginList`]: the list of available connectors.

use crate::ConnectError;
use crate::connector::{BoxFuture, Sink, Source, TaskPlan, no_signals};
use crate::names::{self, ConfigFinding, NameRule, SupportLevel};
use crate::settings::{RawConfig, SettingTables, Settings};
use crate::worker::{common_settings, producer_config, sink, source, task};

/// The rules for the names that are not among a connector's settings.
pub type NameTables = &'static [&'static [NameRule]];

/// The direction of a connector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From another system into topics.
    Source,
    /// From topics into another system.
    Sink,
}

impl Direction {
    /// Its name in the REST interface.
    pub fn name(self) -> &'static str {
        match self {
            Direction::Source => "source",
            Direction::Sink => "sink",
        }
    }
}

/// An available connector.
#[derive(Clone, Copy)]
pub struct Plugin {
    /// The connector's class name.
    pub class: &'static str,
    /// The direction of its records.
    pub direction: Direction,
    /// All its settings.
    pub tables: SettingTables,
    names: NameTables,
    review: fn(&RawConfig) -> Vec<ConfigFinding>,
    pub(crate) check_server: fn(Settings) -> BoxFuture<Result<(), ConnectError>>,
    pub(crate) plan: fn(Settings, usize) -> BoxFuture<Result<TaskPlan, ConnectError>>,
    pub(crate) run: task::TaskRunner,
    pub(crate) check_signal: fn(&serde_json::Value) -> Result<(), ConnectError>,
    pub(crate) check_signal_names: fn(Settings, serde_json::Value) -> BoxFuture<Result<(), ConnectError>>,
}

impl Plugin {
    /// The names in a connector's settings that are not supported.
    pub fn review(&self, raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let mut findings = names::review(self.tables, self.names, raw_config);
        // A connector may know names that depend on its other settings.
        let own = (self.review)(raw_config);
        let is_known = |name: &String| own.iter().any(|found| found.name == *name);
        findings.retain(|found| found.verdict != SupportLevel::Unknown || !is_known(&found.name));
        findings.extend(
            own.into_iter()
                .filter(|found| found.verdict != SupportLevel::Served),
        );
        findings.extend(crate::convert::review(raw_config, "key.converter"));
        findings.extend(crate::convert::review(raw_config, "value.converter"));
        findings.extend(crate::transform::review(raw_config));
        findings
    }

    /// Checks the settings of a stored connector.
    pub(crate) fn admit(&self, raw_config: &RawConfig) -> Result<Settings, ConnectError> {
        names::admit(&self.review(raw_config))?;
        Settings::check(self.tables, raw_config)
    }
}

/// The available connectors.
#[derive(Clone, Default)]
pub struct PluginList(Vec<Plugin>);

impl PluginList {
    /// Adds a source.
    #[must_use]
    pub fn source<S: Source>(mut self) -> PluginList {
        self.0.push(Plugin {
            class: S::CLASS,
            direction: Direction::Source,
            tables: const { &[common_settings::CONNECTOR, common_settings::SOURCE, S::SETTINGS] },
            names: const { &[common_settings::CONNECTOR_NAMES, source::NAMES, S::NAMES] },
            review: |raw_config| [S::review(raw_config), producer_config::review(raw_config)].concat(),
            check_server: |settings| Box::pin(async move { S::check_server(&settings).await }),
            plan: |settings, tasks_max| Box::pin(async move { S::plan(&settings, tasks_max).await }),
            run: |context| Box::pin(source::run::<S>(context)),
            check_signal: S::check_signal,
            check_signal_names: |settings, signal| {
                Box::pin(async move { S::check_signal_names(&settings, signal).await })
            },
        });
        self
    }

    /// Adds a sink.
    #[must_use]
    pub fn sink<S: Sink>(mut self) -> PluginList {
        self.0.push(Plugin {
            class: S::CLASS,
            direction: Direction::Sink,
            tables: const { &[common_settings::CONNECTOR, common_settings::SINK, S::SETTINGS] },
            names: const { &[common_settings::CONNECTOR_NAMES, sink::NAMES, S::NAMES] },
            review: |raw_config| [S::review(raw_config), sink::review(raw_config)].concat(),
            check_server: |_| Box::pin(std::future::ready(Ok(()))),
            plan: |settings, tasks_max| {
                let tasks = vec![settings.given().clone(); tasks_max];
                let plan = TaskPlan {
                    tasks,
                    again_after: None,
                };
                Box::pin(std::future::ready(Ok(plan)))
            },
            run: |context| Box::pin(sink::run::<S>(context)),
            check_signal: no_signals,
            check_signal_names: |_, _| Box::pin(std::future::ready(Ok(()))),
        });
        self
    }

    /// Adds a sink under several classes, each with all of its settings. They share the code of one task.
    #[must_use]
    pub fn sink_as<S: Sink>(mut self, classes: &[(&'static str, (SettingTables, NameTables))]) -> PluginList {
        let shared = PluginList::default().sink::<S>().0[0];
        let plugins = classes.iter().map(|&(class, (tables, names))| Plugin {
            class,
            tables,
            names,
            ..shared
        });
        self.0.extend(plugins);
        self
    }

    /// Iterates over all available connectors.
    pub fn iter(&self) -> impl Iterator<Item = &Plugin> {
        self.0.iter()
    }

    /// Finds a connector by class, with or without its Java package, as in Kafka Connect.
    pub fn find(&self, class: &str) -> Option<&Plugin> {
        let short = |class: &str| class.rsplit('.').next().unwrap_or(class).to_owned();
        let exact = self.0.iter().find(|plugin| plugin.class == class);
        exact.or_else(|| {
            let bare = !class.contains('.');
            let named = |plugin: &&Plugin| {
                let name = short(plugin.class);
                name == class || name.strip_suffix("Connector") == Some(class)
            };
            self.0.iter().find(named).filter(|_| bare)
        })
    }
}
