//! Where an HTTP port listens, and with which key.

use std::path::PathBuf;

use klamm_broker::config::{BrokerConfig, KeySource, StoreSource, is_loopback};
use klamm_http::{Settings, Tls, parse_listeners};

use crate::admin;

/// The listeners and the key of the port with this setting, without its users.
///
/// In a container, only published ports are reachable, so a port without a setting listens on every address. It then has
/// TLS if the Kafka listeners have, because it takes the same passwords. The admin port stays plain for probes.
///
/// # Errors
/// An invalid setting.
pub(crate) fn read(
    config: &BrokerConfig,
    name: &'static str,
    in_container: bool,
) -> Result<Settings, String> {
    let set = |name| config.values.find(name).0.filter(|value| !value.is_empty());
    let listeners = parse_listeners(set(name).unwrap_or_default());
    let mut listeners = listeners.map_err(|problem| format!("{name}: {problem}"))?;
    let own_key = set("klamm.http.keystore.location").map(|keystore| Tls {
        keystore: keystore.into(),
        ..Tls::default()
    });
    let tls = own_key.or_else(|| key_of_brokers(config)).map(|key| Tls {
        truststore: set("klamm.http.truststore.location").map(PathBuf::from),
        ..key
    });
    let needs_tls = name != admin::LISTENERS && encrypts_all(config);
    // A key that is no file cannot be shared, and the port then stays on loopback.
    if in_container && config.values.set(name).is_none() && (tls.is_some() || !needs_tls) {
        for listener in &mut listeners {
            listener.host.clear();
            listener.tls |= needs_tls;
        }
    }
    Ok(Settings {
        listeners,
        tls,
        users: None,
    })
}

/// Whether clients on other machines can connect, and only with TLS.
pub(crate) fn encrypts_all(config: &BrokerConfig) -> bool {
    let outward = || {
        config
            .public_listeners()
            .filter(|listener| !is_loopback(&listener.host))
    };
    outward().next().is_some() && outward().all(|listener| config.security.tls.contains_key(&listener.name))
}

/// The key store of the first listener for clients that has one in a file.
fn key_of_brokers(config: &BrokerConfig) -> Option<Tls> {
    config.client_listeners().find_map(|listener| {
        let tls = config.security.tls.get(&listener.name)?;
        let KeySource::Store(StoreSource::File(keystore, store_password)) = &tls.key else {
            return None;
        };
        Some(Tls {
            keystore: keystore.clone(),
            store_password: store_password.clone(),
            key_password: tls.key_password.clone(),
            truststore: None,
        })
    })
}
