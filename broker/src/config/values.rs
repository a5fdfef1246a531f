//! The layers that the value of a setting comes from: dynamic for this broker, dynamic for all brokers, static,
//! default. The first layer with a value wins.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use klamm_security::acl::ReservedTopics;

use super::providers::ConfigProviders;
use super::setting::{Setting, parse_boolean, split_list};
use super::table;

/// One property as it was entered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Name of the property.
    pub name: String,
    /// Its value, not yet checked.
    pub value: String,
    /// Where it was set.
    pub origin: Origin,
}

/// Where a property was set. Error messages begin with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A line of a file, counted from 1.
    File {
        /// The file as it was named on the command line.
        file: Arc<str>,
        /// Number of the line.
        line: usize,
    },
    /// An environment variable.
    Environment(String),
    /// The command line.
    CommandLine,
    /// A default that depends on other settings.
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::File { file, line } => write!(f, "{file}:{line}"),
            Origin::Environment(variable) => write!(f, "environment variable {variable}"),
            Origin::CommandLine => f.write_str("command line"),
            Origin::Default => f.write_str("the default"),
        }
    }
}

/// The layer of a value. The numbers are those that DescribeConfigs uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum Source {
    /// Set on the topic.
    Topic = 1,
    /// Set for this broker while it ran.
    Broker = 2,
    /// Set for all brokers while they ran.
    BrokerDefault = 3,
    /// Set when the broker was started.
    Static = 4,
    /// Not set.
    Default = 5,
    /// Set on the subscription to clients' metrics.
    ClientMetrics = 7,
    /// Set on the group.
    Group = 8,
}

/// One sentence for each setting from AlterConfigs that the table no longer allows. Its default is used.
pub(crate) fn invalid_settings(
    layer: &BTreeMap<String, String>,
    setting_of: impl Fn(&str) -> Option<&'static Setting>,
) -> Vec<String> {
    let invalid_setting = |(name, value): (&String, &String)| match setting_of(name) {
        None => Some(format!("there is no setting {name} any more; it is ignored")),
        Some(setting) => {
            let invalid = setting.check(value).err()?;
            let shown = if setting.is_sensitive() {
                "what is set"
            } else {
                value
            };
            Some(format!(
                "{name}: {shown} is not a value of it any more, the default is in force; {invalid}"
            ))
        }
    };
    layer.iter().filter_map(invalid_setting).collect()
}

/// The broker's settings in layers. Every value is checked and [normalized](Setting::normalize).
#[derive(Clone, Debug, Default)]
pub struct Values {
    pub(super) fixed: Arc<BTreeMap<String, String>>,
    pub(super) cluster: BTreeMap<String, String>,
    pub(super) own: BTreeMap<String, String>,
    pub(super) providers: Arc<ConfigProviders>,
}

impl Values {
    /// The value of a setting, if it has one, and its layer.
    ///
    /// # Panics
    /// The table has no such setting. Code only uses names from the table.
    pub fn find(&self, name: &str) -> (Option<&str>, Source) {
        match self.set(name) {
            Some((value, source)) => (Some(value), source),
            None => (row(name).default, Source::Default),
        }
    }

    /// The value of a setting if it was set.
    pub fn set(&self, name: &str) -> Option<(&str, Source)> {
        #[cfg(test)]
        READ.with_borrow_mut(|names| names.as_mut().map(|names| names.insert(name.to_owned())));
        let layers = [
            (&self.own, Source::Broker),
            (&self.cluster, Source::BrokerDefault),
            (&*self.fixed, Source::Static),
        ];
        layers
            .into_iter()
            .find_map(|(layer, source)| Some((self.providers.latest(name, layer.get(name)?), source)))
    }

    /// All values of a name, from the strongest layer to the default.
    pub(super) fn layers(&self, name: &str) -> Vec<(String, Source)> {
        let layers = [
            (&self.own, Source::Broker),
            (&self.cluster, Source::BrokerDefault),
            (&*self.fixed, Source::Static),
        ];
        let set = layers
            .into_iter()
            .filter_map(|(layer, source)| Some((layer.get(name)?.clone(), source)));
        set.chain(row(name).default.map(|value| (value.to_owned(), Source::Default)))
            .collect()
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.find(name).0
    }

    pub(super) fn long(&self, name: &str) -> i64 {
        self.text(name)
            .and_then(|value| value.parse().ok())
            .expect("checked when it was set")
    }

    pub(super) fn int(&self, name: &str) -> i32 {
        self.text(name)
            .and_then(|value| value.parse().ok())
            .expect("checked when it was set")
    }

    /// A number that cannot be negative by its bounds.
    pub(crate) fn count(&self, name: &str) -> usize {
        usize::try_from(self.long(name)).expect("its bounds begin at 0")
    }

    /// A duration or a size that cannot be negative by its bounds.
    pub(super) fn span(&self, name: &str) -> u64 {
        u64::try_from(self.long(name)).expect("its bounds begin at 0")
    }

    pub(crate) fn boolean(&self, name: &str) -> bool {
        self.text(name)
            .and_then(parse_boolean)
            .expect("checked when it was set")
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        self.text(name)
            .map(|value| split_list(value).map(str::to_owned).collect())
            .unwrap_or_default()
    }

    /// The topics with the state of the platform's parts.
    pub(crate) fn reserved_topics(&self) -> ReservedTopics {
        ReservedTopics::with(self.list(EXTRA_TOPICS))
    }
}

/// The setting with further reserved topics.
pub(super) const EXTRA_TOPICS: &str = "klamm.internal.topics.extra";

fn row(name: &str) -> &'static Setting {
    table::broker_setting(name).expect("the table has every setting that the code reads")
}

#[cfg(test)]
thread_local! {
    static READ: std::cell::RefCell<Option<std::collections::BTreeSet<String>>> = const { std::cell::RefCell::new(None) };
}

#[cfg(test)]
impl Values {
    /// The names of all settings that `read` looks up.
    pub(crate) fn names_read_by<T>(read: impl FnOnce() -> T) -> std::collections::BTreeSet<String> {
        READ.set(Some(Default::default()));
        read();
        READ.take().unwrap_or_default()
    }
}
