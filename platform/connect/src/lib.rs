//! Connect: copies data between other systems and topics, without a JVM.
//!
//! It replaces Kafka Connect: it has the same REST interface, and the same topics for settings, offsets and statuses. It does
//! not depend on the broker, and works with any Kafka.
//!
//! This crate is for programs that add a [`connector`], as those in `examples/` do. It joins `klamm_connect_runtime`, which
//! runs connectors, and `klamm_connectors`, which has the built-in ones.

pub mod plugins;

use std::sync::Arc;

pub use klamm_connect_runtime::{ConnectError, Options, connector, data, names, settings, worker};
use klamm_http::{BrokerAuth, PlatformService};

use self::plugins::Plugins;

/// Connect for a cluster, with the caller's own worker options and connectors.
pub fn serve(client: klamm_client::Options, options: Options, plugins: Plugins) -> PlatformService {
    klamm_connect_runtime::serve(None, client, options, plugins.0)
}

/// Connect with the built-in connectors. The worker's settings come from environment variables, such as `CONNECT_GROUP_ID`, as
/// in Confluent's image. With `brokers`, a connector that one of their users creates runs with that user's rights.
pub fn part(brokers: Option<Arc<dyn BrokerAuth>>, client: klamm_client::Options) -> PlatformService {
    klamm_connect_runtime::serve(
        brokers,
        client,
        Options::from_environment(),
        Plugins::built_in().0,
    )
}
