//! A node's identity providers: the keys of each listener, and the node's own token. Both are fetched at the start and
//! regularly, never while a client or a failover waits. The addresses come from the broker's settings alone.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use klamm_security::jwt::{JwtError, VerifiedToken};
use klamm_support::oauth::{IdentityProvider, SigningKeys};

use super::driver::Driver;
use super::lock::lock;
use crate::config::{BrokerConfig, TokenValidation};
use crate::peers::Channel;

/// How often changed settings are looked for. A login applies them at once.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(5);

/// The keys of all listeners that take signed tokens.
#[derive(Default)]
pub(super) struct Jwks(Mutex<ListenerKeys>);

#[derive(Default)]
struct ListenerKeys {
    /// The settings that `by_listener` is for.
    config: Weak<BrokerConfig>,
    by_listener: BTreeMap<String, Arc<TokenValidator>>,
}

struct TokenValidator {
    settings: TokenValidation,
    keys: Arc<SigningKeys>,
}

impl Jwks {
    /// Checks a token by the rules and with the keys of a listener.
    pub(super) fn check(
        &self,
        config: &Arc<BrokerConfig>,
        listener: &str,
        token: &str,
        now_ms: i64,
    ) -> Result<VerifiedToken, JwtError> {
        let validator = lock(&self.0).follow(config).get(listener).cloned();
        let validator = validator.ok_or(JwtError::NoKeys)?;
        validator.keys.check(token, &validator.settings.rules, now_ms)
    }

    /// Keeps keys and tokens fresh. Runs for ever if a listener has OAUTHBEARER at the start.
    pub(super) async fn run(self: Arc<Self>, driver: Arc<Driver>) {
        let has_oauth =
            |config: &BrokerConfig| config.security.sasl.values().any(|sasl| sasl.oauth.is_some());
        let has_token = |config: &BrokerConfig| {
            let nodes = &config.security.nodes;
            let mechanisms = [&nodes.brokers, &nodes.controllers].map(|way| way.0.get("sasl.mechanism"));
            mechanisms.into_iter().flatten().any(|name| name == "OAUTHBEARER")
        };
        if !has_oauth(&driver.config()) && !has_token(&driver.config()) {
            return;
        }
        loop {
            let config = driver.config();
            for validator in lock(&self.0).follow(&config).values() {
                validator.keys.keep_fresh();
            }
            // A failover opens connections that this node has never needed, perhaps while the provider is down.
            for channel in [Channel::Replica, Channel::Controller] {
                let dialer = driver.peers.dialers.dialer(&config.security.nodes, channel).await;
                dialer.keep_token_fresh();
            }
            tokio::time::sleep(SETTINGS_INTERVAL).await;
        }
    }
}

impl ListenerKeys {
    /// The validators for these settings. Listeners with the same provider share its keys, and keys outlast a change.
    fn follow(&mut self, config: &Arc<BrokerConfig>) -> &BTreeMap<String, Arc<TokenValidator>> {
        if self.config.as_ptr() == Arc::as_ptr(config) {
            return &self.by_listener;
        }
        self.config = Arc::downgrade(config);
        let before = std::mem::take(&mut self.by_listener);
        for listener in config
            .listeners
            .iter()
            .chain(&config.cluster.controller_listeners)
        {
            let sasl = config.security.sasl.get(&listener.name);
            let Some(oauth) = sasl.and_then(|sasl| sasl.oauth.as_ref()) else {
                continue;
            };
            let earlier = before.get(&listener.name);
            let validator = match TokenValidation::read(&config.values, listener, oauth) {
                Ok(settings) => settings.map(|settings| {
                    let others = before.values().chain(self.by_listener.values());
                    TokenValidator::new(settings, others, earlier)
                }),
                // `config.security` has kept its earlier settings too, and the log has the reason.
                Err(_) => earlier.cloned(),
            };
            (self.by_listener).extend(validator.map(|validator| (listener.name.clone(), validator)));
        }
        &self.by_listener
    }
}

impl TokenValidator {
    fn new<'a>(
        settings: TokenValidation,
        others: impl Iterator<Item = &'a Arc<TokenValidator>>,
        earlier: Option<&Arc<TokenValidator>>,
    ) -> Arc<TokenValidator> {
        let mut known = others.map(|other| &other.keys);
        let same =
            known.find(|keys| keys.has_source(&settings.provider, &settings.keys_url, settings.refresh));
        let keys = same.cloned().unwrap_or_else(|| {
            let provider = IdentityProvider::new(settings.provider.clone());
            let keys = SigningKeys::new(provider, &settings.keys_url, settings.refresh);
            if let Some(earlier) = earlier {
                keys.inherit(&earlier.keys);
            }
            keys.keep_fresh();
            keys
        });
        Arc::new(TokenValidator { settings, keys })
    }
}
