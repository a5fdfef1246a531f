//! The loggers of the broker's log, and their levels (KIP-412).
//!
//! A logger covers all modules whose names begin with its own: `klamm_broker` also covers `klamm_broker::server`. The
//! logger with the longest name that has a level decides. The control plane only keeps the levels; the shell applies
//! them. They are not stored: a broker starts with those of its environment.

use std::collections::{BTreeMap, BTreeSet};

/// The logger above all others.
pub(crate) const ROOT: &str = "root";

/// The loggers that every broker has besides [`ROOT`].
const NAMES: [&str; 16] = [
    "kafka.authorizer.logger",
    "kafka.request.logger",
    "klamm",
    "klamm.audit",
    "klamm_broker",
    "klamm_client",
    "klamm_connect",
    "klamm_console",
    "klamm_consensus",
    "klamm_http",
    "klamm_registry",
    "klamm_security",
    "klamm_sql",
    "klamm_storage",
    "klamm_support",
    "raft",
];

/// How much a logger writes: lines of this level, and of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// The broker has no such lines, so a logger at this level writes nothing.
    Fatal,
    /// Problems that need an operator.
    Error,
    /// Problems that may need an operator.
    Warn,
    /// Events of normal operation.
    Info,
    /// Single requests and connections.
    Debug,
    /// Everything.
    Trace,
}

impl LogLevel {
    /// All levels, by name.
    pub const ALL: [LogLevel; 6] = {
        use LogLevel::{Debug, Error, Fatal, Info, Trace, Warn};
        [Debug, Error, Fatal, Info, Trace, Warn]
    };

    /// Kafka's name for it.
    pub fn name(self) -> &'static str {
        match self {
            LogLevel::Fatal => "FATAL",
            LogLevel::Error => "ERROR",
            LogLevel::Warn => "WARN",
            LogLevel::Info => "INFO",
            LogLevel::Debug => "DEBUG",
            LogLevel::Trace => "TRACE",
        }
    }

    /// The level with this name. As in Kafka, capital letters matter.
    pub(crate) fn from_name(name: &str) -> Option<LogLevel> {
        LogLevel::ALL.into_iter().find(|level| level.name() == name)
    }
}

/// All loggers and their levels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loggers {
    root: LogLevel,
    /// The loggers that have a level of their own.
    levels: BTreeMap<String, LogLevel>,
    /// All but the root.
    names: BTreeSet<String>,
}

impl Default for Loggers {
    fn default() -> Loggers {
        Loggers {
            root: LogLevel::Info,
            levels: BTreeMap::new(),
            names: NAMES.map(str::to_owned).into(),
        }
    }
}

impl Loggers {
    /// Reads levels as `KLAMM_LOG` has them: `info,klamm_storage=debug`, in upper or lower case. `None` if they are
    /// anything else.
    pub fn parse(text: &str) -> Option<Loggers> {
        let mut loggers = Loggers::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (name, level) = part.split_once('=').unwrap_or((ROOT, part));
            let level = match level.trim().to_uppercase() {
                off if off == "OFF" => LogLevel::Fatal,
                level => LogLevel::from_name(&level)?,
            };
            match name.trim() {
                "" => return None,
                ROOT => loggers.root = level,
                name => {
                    loggers.names.insert(name.to_owned());
                    loggers.levels.insert(name.to_owned(), level);
                }
            }
        }
        Some(loggers)
    }

    /// Whether there is a logger with this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        name == ROOT || self.names.contains(name)
    }

    /// Sets the level of a logger and of all below it. With `None`, these follow the logger above; the root keeps its
    /// level then.
    pub fn set(&mut self, name: &str, level: Option<LogLevel>) {
        if name == ROOT {
            self.root = level.unwrap_or(self.root);
            self.levels.clear();
            return;
        }
        self.levels.retain(|other, _| !other.starts_with(name));
        if let Some(level) = level.filter(|_| self.has(name)) {
            self.levels.insert(name.to_owned(), level);
        }
    }

    /// The level of the root.
    pub fn root(&self) -> LogLevel {
        self.root
    }

    /// The loggers that have a level of their own.
    pub fn levels(&self) -> impl Iterator<Item = (&str, LogLevel)> {
        self.levels.iter().map(|(name, level)| (name.as_str(), *level))
    }

    /// All loggers by name, with the level that counts for each.
    pub fn all(&self) -> impl Iterator<Item = (&str, LogLevel)> {
        let of = |name: &str| {
            let above = self.levels().filter(|(above, _)| name.starts_with(above));
            above
                .max_by_key(|(above, _)| above.len())
                .map_or(self.root, |(_, level)| level)
        };
        let named = self.names.iter().map(move |name| (name.as_str(), of(name)));
        named.chain([(ROOT, self.root)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn level(loggers: &Loggers, name: &str) -> Option<LogLevel> {
        let mut all = loggers.all();
        all.find(|(known, _)| *known == name).map(|(_, level)| level)
    }

    #[test]
    fn the_logger_with_the_longest_name_decides() {
        let loggers = Loggers::parse("warn, klamm_broker=DEBUG,klamm_broker::server=error,raft=off").unwrap();
        let expected = [
            (ROOT, LogLevel::Warn),
            ("klamm_storage", LogLevel::Warn),
            ("klamm_broker", LogLevel::Debug),
            ("klamm_broker::server", LogLevel::Error),
            ("raft", LogLevel::Fatal),
        ];
        for (name, expected) in expected {
            assert_eq!(level(&loggers, name), Some(expected), "{name}");
        }
        assert_eq!(level(&loggers, "klamm_broker::node"), None);
        for wrong in ["loud", "klamm_storage=", "=info", "info,klamm_storage=everything"] {
            assert_eq!(Loggers::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_level_counts_for_all_below_until_it_is_removed() {
        let mut loggers = Loggers::parse("klamm_broker::server=error").unwrap();
        loggers.set("klamm_broker", Some(LogLevel::Trace));
        assert_eq!(level(&loggers, "klamm_broker::server"), Some(LogLevel::Trace));
        loggers.set("klamm_broker", None);
        assert_eq!(level(&loggers, "klamm_broker::server"), Some(LogLevel::Info));
        loggers.set("raft", Some(LogLevel::Error));
        loggers.set(ROOT, Some(LogLevel::Warn));
        assert!(loggers.all().all(|(_, level)| level == LogLevel::Warn));
        loggers.set("nobody", Some(LogLevel::Trace));
        assert_eq!(loggers.levels().count(), 0, "only known loggers take memory");
    }
}
