//! [`Plugins`]: the connectors that a worker offers.

use klamm_connect_runtime::connector::{Sink, Source};
use klamm_connect_runtime::plugins::PluginList;

/// The connectors that a worker offers. The default has none.
#[derive(Clone, Default)]
pub struct Plugins(pub(crate) PluginList);

impl Plugins {
    /// The connectors that are part of Klamm.
    pub fn built_in() -> Plugins {
        Plugins(klamm_connectors::built_in())
    }

    /// Adds a source.
    #[must_use]
    pub fn source<S: Source>(self) -> Plugins {
        Plugins(self.0.source::<S>())
    }

    /// Adds a sink.
    #[must_use]
    pub fn sink<S: Sink>(self) -> Plugins {
        Plugins(self.0.sink::<S>())
    }
}
