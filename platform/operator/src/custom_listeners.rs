//! Listeners with the authentication type `custom`. Their `listenerConfig` becomes settings `listener.name.NAME.*`.
//!
//! Strimzi passes on any setting. This module refuses those that a broker would ignore, since they may be meant to keep
//! clients out, and the usual faults with which a broker would not start.

use std::collections::BTreeMap;

use klamm_security::JaasEntry;
use klamm_security::sasl::Mechanism;
use serde_json::Value;

use crate::oauth;
use crate::object::to_kafka_strings;

const MECHANISMS: &str = "sasl.enabled.mechanisms";
const JAAS: &str = "sasl.jaas.config";
const HANDLER: &str = "sasl.server.callback.handler.class";
const REAUTHENTICATION: &str = "connections.max.reauth.ms";
const CLIENT_AUTH: &str = "ssl.client.auth";
const KEYS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

/// The settings of Kafka's validator of tokens, after their prefix.
const KAFKAS_PREFIX: &str = "sasl.oauthbearer.";
const KAFKAS_SETTINGS: &str = "jwks.endpoint.url jwks.endpoint.refresh.ms jwks.endpoint.retry.backoff.ms \
    jwks.endpoint.retry.backoff.max.ms expected.issuer expected.audience allow.unverified.issuer \
    allow.unverified.audience clock.skew.seconds sub.claim.name scope.claim.name";

/// The JAAS options of Strimzi's validator that are more than a field of the type `oauth`, after `oauth.`.
const STRIMZIS_OPTIONS: &str = "client.secret server.bearer.token token.endpoint.uri introspection.endpoint.uri \
    access.token.is.jwt validation.skip.type.check force.jsonpath.username.extraction jwks.expiry.seconds \
    jwks.ignore.key.use fail.fast http.retries http.retry.pause.millis config.id enable.metrics";

/// The further settings that a broker reads for one listener.
const TLS_SETTINGS: [&str; 5] = [
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
    "ssl.enabled.protocols",
    "ssl.cipher.suites",
];

/// The classes whose work is built in, without their packages.
const CLASSES: [&str; 4] = [
    "JaasServerOauthValidatorCallbackHandler",
    "JaasClientOauthLoginCallbackHandler",
    "OAuthBearerValidatorCallbackHandler",
    "OAuthBearerLoginCallbackHandler",
];

/// The checked `authentication` of such a listener.
pub(crate) struct CustomLogin {
    pub has_sasl: bool,
    /// Its `listenerConfig`.
    pub settings: BTreeMap<String, String>,
}

impl CustomLogin {
    /// Reads the field `authentication` of a listener.
    ///
    /// # Errors
    /// The first setting that is not supported, invalid or missing.
    pub(crate) fn read(
        has_sasl: bool,
        has_tls: bool,
        config: &BTreeMap<String, Value>,
    ) -> Result<CustomLogin, String> {
        let mut login = CustomLogin {
            has_sasl,
            settings: to_kafka_strings(config)?,
        };
        for (name, value) in &login.settings {
            check_setting(name, value, has_sasl, has_tls)?;
        }
        if has_sasl {
            login.check_mechanisms()?;
        } else if login
            .settings
            .get(CLIENT_AUTH)
            .is_none_or(|value| value != "required")
        {
            return Err(format!("it needs sasl: true, or {CLIENT_AUTH}: required"));
        }
        // A broker has one period for all mechanisms of a listener.
        let periods = login
            .settings
            .iter()
            .filter(|(name, _)| name.ends_with(REAUTHENTICATION));
        let periods = periods.filter_map(|(_, ms)| ms.parse::<u64>().ok().filter(|ms| *ms > 0));
        if let Some(shortest_ms) = periods.min() {
            login.settings.retain(|name, _| !name.ends_with(REAUTHENTICATION));
            login
                .settings
                .insert(REAUTHENTICATION.to_owned(), shortest_ms.to_string());
        }
        Ok(login)
    }

    /// A setting for a mechanism, or else for the listener.
    fn setting(&self, mechanism: Mechanism, name: &str) -> Option<&str> {
        let own = self.settings.get(&format!("{}{name}", prefix(mechanism)));
        own.or(self.settings.get(name)).map(|value| value.trim())
    }

    fn check_mechanisms(&self) -> Result<(), String> {
        let names = self.settings.get(MECHANISMS);
        for name in names.ok_or(format!("sasl: true needs {MECHANISMS}"))?.split(',') {
            let Some(mechanism) = Mechanism::from_name(&name.trim().to_ascii_uppercase()) else {
                let all = Mechanism::ALL.map(Mechanism::name).join(", ");
                return Err(format!(
                    "{MECHANISMS}: {name:?} is not supported: name some of {all}"
                ));
            };
            let entry = self.setting(mechanism, JAAS).map(JaasEntry::parse).transpose();
            let entry = entry.map_err(|invalid| format!("{}{JAAS}: {invalid}", prefix(mechanism)))?;
            let of_class = |class: &str| {
                let entry = entry.as_ref().filter(|entry| entry.class() == class);
                entry.ok_or_else(|| {
                    format!(
                        "{} needs {}{JAAS} with the {class}",
                        mechanism.name(),
                        prefix(mechanism)
                    )
                })
            };
            match mechanism {
                Mechanism::Plain => _ = of_class("PlainLoginModule")?,
                Mechanism::OAuthBearer if self.has_kafkas_validator() => {
                    self.check_kafkas_validator(entry.as_ref())?
                }
                Mechanism::OAuthBearer => {
                    self.check_strimzis_validator(of_class("OAuthBearerLoginModule")?)?
                }
                Mechanism::Scram(_) => {}
            }
        }
        Ok(())
    }

    /// Whether Kafka's settings say which tokens are valid, and not Strimzi's JAAS options.
    fn has_kafkas_validator(&self) -> bool {
        let setting = |name| self.setting(Mechanism::OAuthBearer, name);
        match setting(HANDLER) {
            Some(class) => !class.starts_with("io.strimzi."),
            None => setting(KEYS_URL).is_some(),
        }
    }

    fn check_strimzis_validator(&self, entry: &JaasEntry) -> Result<(), String> {
        if let Some(name) = self.settings.keys().find(|name| name.contains(KAFKAS_PREFIX)) {
            return Err(format!(
                "{name} is a setting of Kafka's validator, and the listener has Strimzi's"
            ));
        }
        check_option_names(entry, |name| {
            let is_listed = |name| STRIMZIS_OPTIONS.split_whitespace().any(|known| known == name);
            oauth::is_option_of_field(name) || name.strip_prefix("oauth.").is_some_and(is_listed)
        })?;
        oauth::check_options(entry, |option| option)
    }

    fn check_kafkas_validator(&self, entry: Option<&JaasEntry>) -> Result<(), String> {
        entry.map_or(Ok(()), |entry| check_option_names(entry, |_| false))?;
        let setting = |name: &str| self.setting(Mechanism::OAuthBearer, name);
        setting(KEYS_URL).ok_or(format!("Kafka's validator needs {KEYS_URL}"))?;
        for claim in ["issuer", "audience"] {
            let expected = format!("sasl.oauthbearer.expected.{claim}");
            let unverified = format!("sasl.oauthbearer.allow.unverified.{claim}");
            if setting(&expected).is_none() && setting(&unverified) != Some("true") {
                return Err(format!(
                    "Kafka's validator needs {expected}, or {unverified}: true"
                ));
            }
        }
        Ok(())
    }
}

/// Refuses the JAAS options that are neither about the connection to the provider nor `is_of_validator`. A misspelt one
/// would leave out its check.
fn check_option_names(entry: &JaasEntry, is_of_validator: impl Fn(&str) -> bool) -> Result<(), String> {
    let is_common = |name: &str| {
        ["ssl.", "oauth.ssl.", "unsecuredLogin"]
            .iter()
            .any(|start| name.starts_with(start))
    };
    match entry
        .options
        .keys()
        .find(|name| !is_common(name) && !is_of_validator(name))
    {
        Some(name) => Err(format!("{JAAS}: the listener's validator has no option {name}")),
        None => Ok(()),
    }
}

/// What the settings of a mechanism begin with.
fn prefix(mechanism: Mechanism) -> String {
    format!("{}.", mechanism.name().to_ascii_lowercase())
}

fn check_setting(name: &str, value: &str, has_sasl: bool, has_tls: bool) -> Result<(), String> {
    let of_mechanism = Mechanism::ALL
        .into_iter()
        .find_map(|each| name.strip_prefix(&prefix(each)));
    let (is_of_sasl, is_valid) = match of_mechanism.unwrap_or(name) {
        MECHANISMS if of_mechanism.is_none() => (true, true),
        JAAS => (true, true),
        REAUTHENTICATION => (true, value.parse::<u64>().is_ok()),
        HANDLER | "sasl.login.callback.handler.class" => (
            true,
            CLASSES.contains(&value.trim().rsplit('.').next().unwrap_or_default()),
        ),
        other
            if other
                .strip_prefix(KAFKAS_PREFIX)
                .is_some_and(|rest| KAFKAS_SETTINGS.split_whitespace().any(|known| known == rest)) =>
        {
            (true, true)
        }
        _ if name == CLIENT_AUTH => (false, ["required", "requested", "none"].contains(&value)),
        _ if TLS_SETTINGS.contains(&name) => (false, true),
        other
            if of_mechanism.is_some()
                && other.starts_with("ssl.truststore.")
                && TLS_SETTINGS.contains(&other) =>
        {
            (true, true)
        }
        _ => return Err(format!("{name} is not supported for a listener")),
    };
    match is_of_sasl {
        _ if !is_valid => Err(format!("{name}: {value} is not supported")),
        true if !has_sasl => Err(format!("{name} needs sasl: true")),
        false if !has_tls => Err(format!("{name} needs tls: true")),
        _ => Ok(()),
    }
}
