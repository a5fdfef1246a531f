//! [`NodeDialers`]: TLS and the login for connections to other nodes.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_client::SecureDialer;
use klamm_security::tls::{KeyStatus, KeyStores};
use klamm_support::{Dial, DialFuture, SettingError};
use tokio::time::Instant;

use super::lock::lock;
use crate::config::{BrokerConfig, ClientSettings, NodeClientSettings};
use crate::peers::Channel;

/// How long after a failure the settings are tried again.
const RETRY: Duration = Duration::from_secs(10);

/// The stores that this node's listeners have accepted.
pub(super) trait ListenerStores: Send + Sync {
    /// Those of one listener; `None` if it has no TLS, and an error if it is closed.
    fn stores(&self, listener: &str) -> Result<Option<KeyStores>, &'static str>;

    /// A number that changes with the result of [`ListenerStores::stores`].
    fn generation(&self) -> u64;

    /// Has the files and settings checked without the usual pause.
    fn check_soon(&self);
}

pub(super) struct NodeDialers {
    brokers: ListenerDialer,
    controllers: ListenerDialer,
}

/// The dialer for one listener of other nodes. It has the stores that this node's own listener of that name has accepted.
/// A broker that has no key for the controllers' listener follows the trust store by itself.
struct ListenerDialer {
    listener: Arc<str>,
    certificates: Arc<dyn ListenerStores>,
    in_use: Mutex<DialerInUse>,
}

#[derive(Clone)]
struct DialerInUse {
    dialer: SecureDialer,
    /// The settings and the generation of the stores that were tried last.
    settings: ClientSettings,
    generation: u64,
    refusal: Option<DialerRefusal>,
}

/// Why the dialer has earlier settings.
#[derive(Clone)]
struct DialerRefusal {
    reason: String,
    at: Instant,
}

impl NodeDialers {
    /// # Errors
    /// The first invalid setting or file.
    pub(super) fn new(
        config: &BrokerConfig,
        certificates: Arc<dyn ListenerStores>,
    ) -> Result<NodeDialers, SettingError> {
        let (cluster, nodes) = (&config.cluster, &config.security.nodes);
        Ok(NodeDialers {
            brokers: ListenerDialer::new(
                &cluster.between_brokers.name,
                &nodes.brokers,
                Arc::clone(&certificates),
            )?,
            controllers: ListenerDialer::new(&cluster.to_controllers.name, &nodes.controllers, certificates)?,
        })
    }

    /// The dialer for a new connection. If new settings are unusable, logs that and keeps the old ones.
    pub(super) async fn dialer(&self, settings: &NodeClientSettings, channel: Channel) -> SecureDialer {
        match channel.is_to_controller() {
            true => self.controllers.current(&settings.controllers).await,
            false => self.brokers.current(&settings.brokers).await,
        }
    }

    /// Adds the refused settings to the statuses of their listeners.
    pub(super) fn report(&self, statuses: &mut Vec<KeyStatus>) {
        for ListenerDialer { listener, in_use, .. } in [&self.brokers, &self.controllers] {
            let Some(DialerRefusal { reason, .. }) = lock(in_use).refusal.clone() else {
                continue;
            };
            match statuses.iter_mut().find(|status| *status.listener == **listener) {
                Some(status) => status.refusals.push(reason),
                None => statuses.push(KeyStatus::unusable(listener, reason)),
            }
        }
    }
}

impl ListenerDialer {
    fn new(
        listener: &str,
        settings: &ClientSettings,
        certificates: Arc<dyn ListenerStores>,
    ) -> Result<ListenerDialer, SettingError> {
        let in_use = DialerInUse {
            generation: certificates.generation(),
            dialer: make_dialer(&*certificates, listener, settings)?,
            settings: settings.clone(),
            refusal: None,
        };
        Ok(ListenerDialer {
            listener: listener.into(),
            certificates,
            in_use: Mutex::new(in_use),
        })
    }

    async fn current(&self, settings: &ClientSettings) -> SecureDialer {
        let before = lock(&self.in_use).clone();
        let generation = self.certificates.generation();
        let is_due = (before.refusal.as_ref()).is_some_and(|refusal| refusal.at.elapsed() > RETRY);
        if before.settings != *settings {
            self.certificates.check_soon();
        } else if before.generation == generation && !is_due {
            return before.dialer;
        }
        let (certificates, listener, own) = (
            Arc::clone(&self.certificates),
            Arc::clone(&self.listener),
            settings.clone(),
        );
        let Ok(made) =
            tokio::task::spawn_blocking(move || make_dialer(&*certificates, &listener, &own)).await
        else {
            return before.dialer;
        };
        let refusal = made.as_ref().err().map(|error| DialerRefusal {
            reason: error.to_string(),
            at: Instant::now(),
        });
        if let (None, Some(DialerRefusal { reason, .. })) = (&before.refusal, &refusal) {
            tracing::error!("keys for other nodes: {reason}; the ones before stay in use");
        }
        let dialer = made.unwrap_or(before.dialer);
        *lock(&self.in_use) = DialerInUse {
            dialer: dialer.clone(),
            settings: settings.clone(),
            generation,
            refusal,
        };
        dialer
    }
}

/// May read files, and so block.
fn make_dialer(
    certificates: &dyn ListenerStores,
    listener: &str,
    settings: &ClientSettings,
) -> Result<SecureDialer, SettingError> {
    match certificates.stores(listener) {
        Ok(Some(stores)) => SecureDialer::with_stores(&settings.0, stores),
        Ok(None) => SecureDialer::from_settings(&settings.0),
        Err(reason) => Ok(SecureDialer::unchecked()?.over(Arc::new(ClosedDialer(reason)))),
    }
}

/// Opens no stream, for this reason.
#[derive(Debug)]
struct ClosedDialer(&'static str);

impl Dial for ClosedDialer {
    fn dial<'a>(&'a self, _address: &'a str) -> DialFuture<'a> {
        Box::pin(std::future::ready(Err(io::Error::other(self.0))))
    }
}
