//! The settings with which the pods of a `KafkaConnect` or a `KafkaBridge` connect to Kafka: their `tls` and
//! `authentication`, with the values from the Secrets that those name.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::EnvVar;
use klamm_security::sasl::Mechanism;
use klamm_security::{JaasEntry, Secret};
use serde_json::Value;

use crate::oauth;
use crate::object::{Kind, Object, ObjectId, parse, to_kafka_strings, to_text};
use crate::plan::ObservedState;
use crate::secret_references::{self, SecretReferences};
use crate::secrets::matching_texts;

const MECHANISM: &str = "sasl.mechanism";
const JAAS: &str = "sasl.jaas.config";

/// The fields of the type `oauth` whose value is that of a JAAS option.
const OPTIONS: [(&str, &str); 13] = [
    ("tokenEndpointUri", "oauth.token.endpoint.uri"),
    ("clientId", "oauth.client.id"),
    ("scope", "oauth.scope"),
    ("audience", "oauth.audience"),
    ("grantType", "oauth.client.credentials.grant.type"),
    ("username", "oauth.password.grant.username"),
    ("accessTokenLocation", "oauth.access.token.location"),
    ("clientAssertionLocation", "oauth.client.assertion.location"),
    ("clientAssertionType", "oauth.client.assertion.type"),
    ("connectTimeoutSeconds", "oauth.connect.timeout.seconds"),
    ("readTimeoutSeconds", "oauth.read.timeout.seconds"),
    ("maxTokenExpirySeconds", "oauth.max.token.expiry.seconds"),
    ("includeAcceptHeader", "oauth.include.accept.header"),
];

/// Those that name the entry of a Secret with that value.
const SECRET_OPTIONS: [(&str, &str); 5] = [
    ("clientSecret", "oauth.client.secret"),
    ("accessToken", "oauth.access.token"),
    ("refreshToken", "oauth.refresh.token"),
    ("clientAssertion", "oauth.client.assertion"),
    ("passwordSecret", "oauth.password.grant.password"),
];

/// The variable for `--share-login`. Strimzi's workers and bridges act with their one login for every client, so a user
/// who declares such an object has chosen that. An image of an earlier release ignores the variable, and would refuse the
/// option.
pub(crate) fn shared_login() -> EnvVar {
    EnvVar {
        name: "KLAMM_SHARE_LOGIN".to_owned(),
        value: Some("true".to_owned()),
        value_from: None,
    }
}

/// The Secrets that an object takes certificates and its login from.
pub(crate) fn user_secrets(object: &Object) -> Vec<ObjectId> {
    let (spec, login) = (&object.json["spec"], &object.json["spec"]["authentication"]);
    let lists = [
        &spec["tls"]["trustedCertificates"],
        &login["tlsTrustedCertificates"],
    ];
    let sources = lists.into_iter().filter_map(Value::as_array).flatten();
    let sources = sources.chain(login.as_object().into_iter().flat_map(|fields| fields.values()));
    let names = sources.filter_map(|source| source["secretName"].as_str());
    let names = names.filter(|name| !name.is_empty());
    let mut ids = SecretReferences::of_connectors(object).secrets(&login["config"]);
    ids.extend(names.map(|name| ObjectId::new(Kind::Secret, &object.id.namespace, name)));
    ids
}

/// The settings of an object's pods.
///
/// # Errors
/// If its login is incomplete or not supported, or an entry of a Secret is missing.
pub(crate) fn of(object: &Object, observed: &ObservedState) -> Result<BTreeMap<String, String>, String> {
    let mut client = ClientSettings {
        object,
        observed,
        settings: BTreeMap::new(),
    };
    let (tls, login) = (
        &object.json["spec"]["tls"],
        &object.json["spec"]["authentication"],
    );
    client.trust("ssl.truststore.certificates", &tls["trustedCertificates"])?;
    match login["type"].as_str() {
        _ if login.is_null() => {}
        Some("tls") if tls.is_null() => return Err("authentication tls needs spec.tls".to_owned()),
        Some("tls") => {
            let source = &login["certificateAndKey"];
            client.set(
                "ssl.keystore.certificate.chain",
                client.read(source, &["certificate"])?,
            );
            client.set("ssl.keystore.key", client.read(source, &["key"])?);
        }
        Some(mechanism @ ("plain" | "scram-sha-256" | "scram-sha-512")) => {
            client.set(MECHANISM, mechanism.to_uppercase());
            client.set("sasl.username", login["username"].as_str().unwrap_or_default());
            client.set(
                "sasl.password",
                client.read(&login["passwordSecret"], &["password"])?,
            );
        }
        Some("oauth") => client.oauth(login)?,
        Some("custom") => client
            .custom(login)
            .map_err(|problem| format!("authentication custom: {problem}"))?,
        _ => return Err(format!("authentication {} is not supported", login["type"])),
    }
    let sasl = if client.settings.contains_key(MECHANISM) {
        "SASL_"
    } else {
        ""
    };
    let transport = if tls.is_null() { "PLAINTEXT" } else { "SSL" };
    client.set("security.protocol", format!("{sasl}{transport}"));
    Ok(client.settings)
}

struct ClientSettings<'a> {
    object: &'a Object,
    observed: &'a ObservedState,
    settings: BTreeMap<String, String>,
}

impl ClientSettings<'_> {
    fn set(&mut self, name: &str, value: impl Into<String>) {
        self.settings.insert(name.to_owned(), value.into());
    }

    /// The text in the Secret of a `source`, whose key or pattern is in one of these `fields`.
    fn read(&self, source: &Value, fields: &[&str]) -> Result<String, String> {
        let name = source["secretName"].as_str().unwrap_or_default();
        let pattern = fields
            .iter()
            .find_map(|field| source[field].as_str())
            .unwrap_or_default();
        let secret = self
            .observed
            .objects
            .get(&ObjectId::new(Kind::Secret, &self.object.id.namespace, name));
        let found = secret.and_then(|secret| matching_texts(secret, pattern));
        found.ok_or_else(|| format!("there is no {pattern:?} in a Secret {name:?}"))
    }

    /// Gives a setting the certificates of some `sources`, if there are any.
    fn trust(&mut self, setting: &str, sources: &Value) -> Result<(), String> {
        let sources = sources.as_array().into_iter().flatten();
        let trusted = sources.map(|source| self.read(source, &["certificate", "pattern"]));
        let trusted = trusted.collect::<Result<Vec<_>, _>>()?;
        if !trusted.is_empty() {
            self.set(setting, trusted.join("\n"));
        }
        Ok(())
    }

    fn oauth(&mut self, login: &Value) -> Result<(), String> {
        let mut options = BTreeMap::new();
        let mut add = |option: &str, value: String| options.insert(option.to_owned(), Secret::new(value));
        for (field, option) in OPTIONS {
            if !login[field].is_null() && login[field] != "" {
                add(option, to_text(&login[field]));
            }
        }
        for (field, option) in SECRET_OPTIONS {
            if !login[field].is_null() {
                add(option, self.read(&login[field], &["key", "password"])?);
            }
        }
        for (name, value) in login["saslExtensions"].as_object().into_iter().flatten() {
            add(&format!("oauth.sasl.extension.{name}"), to_text(value));
        }
        if login["disableTlsHostnameVerification"] == true {
            add("oauth.ssl.endpoint.identification.algorithm", String::new());
        }
        let has = |start: &str| options.keys().any(|option| option.starts_with(start));
        let credentials = [
            "oauth.client.secret",
            "oauth.client.assertion",
            "oauth.refresh.token",
            "oauth.password",
        ];
        if !(has("oauth.access.token") || has("oauth.token.endpoint.uri") && credentials.into_iter().any(has))
        {
            let needed = "accessToken, or tokenEndpointUri with clientSecret, clientAssertion, refreshToken or passwordSecret";
            return Err(format!("authentication oauth needs {needed}"));
        }
        let module = oauth::LOGIN_MODULE.to_owned();
        self.set(JAAS, JaasEntry { module, options }.to_setting().reveal());
        self.set(MECHANISM, Mechanism::OAuthBearer.name());
        self.trust("https.ca.pem", &login["tlsTrustedCertificates"])
    }

    fn custom(&mut self, login: &Value) -> Result<(), String> {
        let mut config = to_kafka_strings(&parse("config", &login["config"])?)?;
        let has_sasl = login["sasl"] == true;
        for name in config.keys() {
            if !(name.starts_with("sasl.") || name.starts_with("ssl.keystore.")) || name.contains(['\n', '='])
            {
                return Err(format!(
                    "{name} is not supported: config takes only sasl.* and ssl.keystore.*"
                ));
            }
            if name.starts_with("sasl.") && !has_sasl {
                return Err(format!("{name} needs sasl: true"));
            }
        }
        if has_sasl
            && config
                .get(MECHANISM)
                .and_then(|name| Mechanism::from_name(name))
                .is_none()
        {
            let all = Mechanism::ALL.map(Mechanism::name).join(", ");
            return Err(format!("{MECHANISM} has to be one of: {all}"));
        }
        if let Some(Err(invalid)) = config
            .get(JAAS)
            .filter(|text| !text.starts_with("${"))
            .map(|text| JaasEntry::parse(text))
        {
            return Err(format!("{JAAS}: {invalid}"));
        }
        SecretReferences::of_connectors(self.object).insert_values(self.observed, &mut config)?;
        // The client fills in the other placeholders, by the providers that the pods declare.
        let declared = self.object.json["spec"]["config"]
            .as_object()
            .into_iter()
            .flatten();
        let providers = declared.filter(|(name, _)| name.starts_with("config.providers"));
        config.extend(providers.map(|(name, value)| (name.clone(), to_text(value))));
        secret_references::add_variables_provider(&mut config);
        self.settings.append(&mut config);
        Ok(())
    }
}
