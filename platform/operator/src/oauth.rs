//! Listeners with the authentication type `oauth`. Their fields become the JAAS options that Strimzi writes for them.
//!
//! The provider's authorities are a file beside the brokers' settings, which a broker reads again whenever it fetches
//! keys. The client secret is a placeholder `${secrets:...}`, like one that a user writes into a setting.

use std::fmt::Write;

use klamm_security::JaasEntry;
use klamm_security::jwt::{ClaimCheck, check_claim_path};
use klamm_support::oauth::ProviderOptions;
use serde::Deserialize;
use serde_json::Value;

use crate::object::{Kind, Object, ObjectId, parse};
use crate::plan::ObservedState;
use crate::secrets::matching_texts;

/// The class in the JAAS configurations of OAUTHBEARER.
pub(crate) const LOGIN_MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule";
/// With this handler, a broker follows the options, whatever settings of Kafka's own it gets from a template's variables.
const HANDLER: &str = "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler";

/// The fields whose value is that of an option.
const OPTIONS: [(&str, &str); 19] = [
    ("validIssuerUri", "oauth.valid.issuer.uri"),
    ("checkIssuer", "oauth.check.issuer"),
    ("jwksEndpointUri", "oauth.jwks.endpoint.uri"),
    ("jwksRefreshSeconds", "oauth.jwks.refresh.seconds"),
    (
        "jwksMinRefreshPauseSeconds",
        "oauth.jwks.refresh.min.pause.seconds",
    ),
    ("clientId", "oauth.client.id"),
    ("checkAudience", "oauth.check.audience"),
    ("checkAccessTokenType", "oauth.check.access.token.type"),
    ("customClaimCheck", "oauth.custom.claim.check"),
    ("userNameClaim", "oauth.username.claim"),
    ("userNamePrefix", "oauth.username.prefix"),
    ("fallbackUserNameClaim", "oauth.fallback.username.claim"),
    ("fallbackUserNamePrefix", "oauth.fallback.username.prefix"),
    ("groupsClaim", "oauth.groups.claim"),
    ("groupsClaimDelimiter", "oauth.groups.claim.delimiter"),
    ("serverBearerTokenLocation", "oauth.server.bearer.token.location"),
    ("includeAcceptHeader", "oauth.include.accept.header"),
    ("connectTimeoutSeconds", "oauth.connect.timeout.seconds"),
    ("readTimeoutSeconds", "oauth.read.timeout.seconds"),
];

const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";

/// The fields that are more than an option, or that are checked here.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct OAuthSpec {
    introspection_endpoint_uri: String,
    client_secret: Option<SecretEntry>,
    enable_oauth_bearer: Option<bool>,
    tls_trusted_certificates: Vec<SecretEntry>,
    disable_tls_hostname_verification: bool,
    max_seconds_without_reauthentication: Option<u32>,
}

/// An entry of a Secret, or the entries that match a pattern.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SecretEntry {
    secret_name: String,
    #[serde(alias = "certificate", alias = "pattern")]
    key: String,
}

/// A listener whose clients log in with tokens.
struct OAuthListener<'a> {
    name: &'a str,
    namespace: &'a str,
    /// Its field `authentication`.
    fields: &'a Value,
    spec: OAuthSpec,
}

/// The OAuth listeners of a `Kafka`, or for each invalid one the reason.
fn declared(kafka: &Object) -> impl Iterator<Item = Result<OAuthListener<'_>, String>> {
    let listeners = kafka.json["spec"]["kafka"]["listeners"].as_array();
    let listeners = listeners.into_iter().flatten();
    listeners
        .filter(|listener| listener["authentication"]["type"] == "oauth")
        .map(move |listener| OAuthListener::read(&kafka.id.namespace, listener))
}

/// The Secrets that the OAuth listeners of a `Kafka` name.
pub(crate) fn user_secrets(kafka: &Object) -> Vec<ObjectId> {
    let mut ids = Vec::new();
    for listener in declared(kafka).flatten() {
        let spec = &listener.spec;
        let entries = spec.tls_trusted_certificates.iter().chain(&spec.client_secret);
        ids.extend(entries.map(|entry| listener.secret_id(entry)));
    }
    ids
}

/// Checks the OAuth listeners of a `Kafka`, and the Secrets that they name.
///
/// # Errors
/// An invalid listener, or an entry of a Secret that is missing. The brokers then keep their present settings.
pub(crate) fn check(observed: &ObservedState, kafka: &Object) -> Result<(), String> {
    for listener in declared(kafka) {
        let listener = listener?;
        let checked = listener
            .authorities(observed)
            .and(listener.check_client_secret(observed))
            .and(listener.check_fields());
        checked.map_err(|problem| format!("listener {}: {problem}", listener.name))?;
    }
    Ok(())
}

/// The settings of the listener with this name; none unless it is a valid OAuth listener.
pub(crate) fn settings(kafka: &Object, name: &str) -> Vec<(String, String)> {
    let Some(listener) = declared(kafka).flatten().find(|listener| listener.name == name) else {
        return Vec::new();
    };
    let setting = |setting: &str, value: String| (format!("listener.name.{name}.{setting}"), value);
    let mut settings = vec![
        setting("sasl.enabled.mechanisms", "OAUTHBEARER".to_owned()),
        setting("oauthbearer.sasl.jaas.config", listener.jaas()),
        setting(
            "oauthbearer.sasl.server.callback.handler.class",
            HANDLER.to_owned(),
        ),
    ];
    if let Some(seconds) = listener.spec.max_seconds_without_reauthentication {
        let ms = u64::from(seconds) * 1000;
        settings.push(setting("connections.max.reauth.ms", ms.to_string()));
    }
    settings
}

/// The files with the authorities of the providers, by their names in the ConfigMap with the settings.
pub(crate) fn authority_files(observed: &ObservedState, kafka: &Object) -> Vec<(String, String)> {
    let files = declared(kafka).flatten().filter_map(|listener| {
        let authorities = listener.authorities(observed).ok()?;
        (!authorities.is_empty()).then(|| (listener.authority_file(), authorities))
    });
    files.collect()
}

/// Whether a JAAS option is one that a field becomes.
pub(crate) fn is_option_of_field(name: &str) -> bool {
    OPTIONS.iter().any(|(_, option)| *option == name)
}

/// Finds what in Strimzi's JAAS options would keep a broker from starting, before a broker is restarted for it. `name`
/// returns what the user has written for an option.
///
/// # Errors
/// The first option that is missing, invalid or not supported.
pub(crate) fn check_options(entry: &JaasEntry, name: fn(&'static str) -> &'static str) -> Result<(), String> {
    const INTROSPECTION: &str = "oauth.introspection.endpoint.uri";
    const IS_JWT: &str = "oauth.access.token.is.jwt";
    // Only the broker knows the value of a placeholder.
    let literal = |option: &str| entry.text(option).filter(|text| !text.contains("${"));
    let flag = |option: &str| match literal(option) {
        Some(_) => ProviderOptions::flag(entry, option).map_err(|invalid| invalid.problem),
        None => Ok(None),
    };
    let has = |option: &str| entry.text(option).is_some();
    if has(INTROSPECTION) || flag(IS_JWT)? == Some(false) {
        let option = if has(INTROSPECTION) { INTROSPECTION } else { IS_JWT };
        return Err(format!(
            "{option} is not supported: brokers check only signed tokens (JWT), with the provider's keys"
        ));
    }
    let [keys, issuer, check_issuer] = [
        "oauth.jwks.endpoint.uri",
        "oauth.valid.issuer.uri",
        "oauth.check.issuer",
    ];
    if !has(keys) {
        return Err(format!("it needs {}", name(keys)));
    }
    if !has(issuer) && flag(check_issuer)? != Some(false) {
        return Err(format!(
            "it needs {}, or {} set to false",
            name(issuer),
            name(check_issuer)
        ));
    }
    if flag("oauth.check.audience")? == Some(true) && !has("oauth.client.id") {
        return Err(format!(
            "{} needs {}",
            name("oauth.check.audience"),
            name("oauth.client.id")
        ));
    }
    flag("oauth.check.access.token.type")?;
    let [user, fallback] = ["oauth.username.claim", "oauth.fallback.username.claim"];
    for (option, needed) in [
        ("oauth.username.prefix", user),
        (fallback, user),
        ("oauth.fallback.username.prefix", fallback),
    ] {
        if has(option) && !has(needed) {
            return Err(format!("{} needs {}", name(option), name(needed)));
        }
    }
    for option in [user, fallback, "oauth.groups.claim"] {
        if let Some(Err(invalid)) = literal(option).map(check_claim_path) {
            return Err(format!("{}: {invalid}", name(option)));
        }
    }
    let check = "oauth.custom.claim.check";
    match literal(check).map(ClaimCheck::parse) {
        Some(Err(invalid)) => Err(format!("{}: {invalid}", name(check))),
        _ => Ok(()),
    }
}

impl<'a> OAuthListener<'a> {
    fn read(namespace: &'a str, listener: &'a Value) -> Result<OAuthListener<'a>, String> {
        let name = listener["name"].as_str().unwrap_or_default();
        let fields = &listener["authentication"];
        let spec: OAuthSpec = parse(&format!("listener {name}: authentication"), fields)?;
        // `fields` refuses these as well, but a cluster that already runs would go on without them, and admit other clients.
        let problem = if !spec.introspection_endpoint_uri.is_empty() {
            "cannot use introspectionEndpointUri"
        } else if spec.enable_oauth_bearer == Some(false) {
            "cannot do without enableOauthBearer"
        } else {
            return Ok(OAuthListener {
                name,
                namespace,
                fields,
                spec,
            });
        };
        Err(format!("listener {name}: authentication oauth {problem}"))
    }

    /// The value of its `sasl.jaas.config`.
    fn jaas(&self) -> String {
        let mut jaas = format!("{LOGIN_MODULE} required");
        let mut add = |option: &str, value: &str| {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"");
            write!(jaas, " {option}=\"{value}\"").expect("a String takes everything");
        };
        for (field, option) in OPTIONS {
            match &self.fields[field] {
                // Helm charts write these for a field that the user has left out.
                Value::Null => {}
                Value::String(text) if text.is_empty() => {}
                Value::String(text) => add(option, text),
                other => add(option, &other.to_string()),
            }
        }
        if let Some(SecretEntry { secret_name, key }) = &self.spec.client_secret {
            let placeholder = format!("${{secrets:{}/{secret_name}:{key}}}", self.namespace);
            add("oauth.client.secret", &placeholder);
        }
        if !self.spec.tls_trusted_certificates.is_empty() {
            let path = format!("/etc/klamm/settings/{}", self.authority_file());
            add("oauth.ssl.truststore.location", &path);
        }
        if self.spec.disable_tls_hostname_verification {
            add("oauth.ssl.endpoint.identification.algorithm", "");
        }
        jaas + ";"
    }

    fn authority_file(&self) -> String {
        format!("{}.oauth-ca.crt", self.name)
    }

    fn secret_id(&self, entry: &SecretEntry) -> ObjectId {
        ObjectId::new(Kind::Secret, self.namespace, &entry.secret_name)
    }

    fn check_fields(&self) -> Result<(), String> {
        let entry = JaasEntry::parse(&self.jaas()).map_err(|invalid| invalid.to_string())?;
        check_options(&entry, |option| {
            let found = OPTIONS.iter().find(|(_, own)| *own == option);
            found.map_or(option, |(field, _)| field)
        })
    }

    fn check_client_secret(&self, observed: &ObservedState) -> Result<(), String> {
        let Some(entry) = &self.spec.client_secret else {
            return Ok(());
        };
        let SecretEntry { secret_name, key } = entry;
        let secret = observed.objects.get(&self.secret_id(entry));
        match secret.and_then(|secret| secret.secret(key)) {
            None => Err(format!(
                "clientSecret: there is no {key:?} in a Secret {secret_name:?}"
            )),
            // The broker puts it between the quotes of an option as it is.
            Some(value) if value.contains(['"', '\\']) => Err(format!(
                "clientSecret: {key:?} in the Secret {secret_name:?} must have neither quotes nor backslashes"
            )),
            Some(_) => Ok(()),
        }
    }

    /// The trusted certificates in PEM. A pattern may match private keys too, which must not get into a ConfigMap.
    fn authorities(&self, observed: &ObservedState) -> Result<String, String> {
        let mut authorities = String::new();
        for entry in &self.spec.tls_trusted_certificates {
            let secret = observed.objects.get(&self.secret_id(entry));
            let text = secret.and_then(|secret| matching_texts(secret, &entry.key));
            let text = text.unwrap_or_default();
            let before = authorities.len();
            for (body, _) in text
                .split(PEM_BEGIN)
                .skip(1)
                .filter_map(|rest| rest.split_once(PEM_END))
            {
                authorities.extend([PEM_BEGIN, body, PEM_END, "\n"]);
            }
            if authorities.len() == before {
                return Err(format!(
                    "tlsTrustedCertificates: there is no certificate in PEM as {:?} in a Secret {:?}",
                    entry.key, entry.secret_name
                ));
            }
        }
        Ok(authorities)
    }
}
