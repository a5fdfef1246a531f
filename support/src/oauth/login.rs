//! [`OAuthLogin`]: the settings of a client that logs in by OAUTHBEARER.
//!
//! Kafka has settings `sasl.oauthbearer.*` and a few JAAS options, librdkafka has other such settings, and Strimzi has
//! JAAS options `oauth.*`. Any mix of them works.

use std::collections::BTreeMap;

use klamm_security::{JaasEntry, Secret};

use super::cache::RetryBackoff;
use super::options::{ClientSecret, JAAS, ProviderOptions, SecretSource, file_of_url};
use super::tokens::{TokenRequest, TokenSource};
use crate::security_settings::{SecuritySettings, SettingError, invalid_setting};

const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";
const JWT_BEARER_GRANT: &str = "urn:ietf:params:oauth:grant-type:jwt-bearer";
const JWT_ASSERTION: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

/// The settings of the brokers' trust store.
const BROKERS_TRUST: [&str; 5] = [
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.certificates",
    "ssl.ca.location",
    "ssl.ca.pem",
];

/// The settings of a key with which a client would sign its own assertions.
const ASSERTION_KEYS: [&str; 2] = [
    "sasl.oauthbearer.assertion.private.key.file",
    "sasl.oauthbearer.assertion.private.key.pem",
];

/// A client's tokens, and the SASL extensions that it sends with them.
#[derive(Clone)]
pub struct OAuthLogin {
    /// Where its tokens come from.
    pub tokens: TokenSource,
    /// The SASL extensions that it sends with a token (RFC 7628).
    pub extensions: Vec<(String, String)>,
}

impl OAuthLogin {
    /// `entry` is the value of `sasl.jaas.config`. Reads the provider's trust store, so it blocks.
    pub fn from_settings(
        settings: &SecuritySettings,
        entry: Option<JaasEntry>,
    ) -> Result<OAuthLogin, SettingError> {
        let entry = entry.unwrap_or(JaasEntry {
            module: String::new(),
            options: BTreeMap::new(),
        });
        let login = LoginSettings { settings, entry };
        Ok(OAuthLogin {
            tokens: login.tokens()?,
            extensions: login.extensions()?,
        })
    }
}

struct LoginSettings<'a> {
    settings: &'a SecuritySettings,
    entry: JaasEntry,
}

impl LoginSettings<'_> {
    /// The first value among some settings, and then among some JAAS options. Kafka has the same order.
    fn first(&self, settings: &[&'static str], options: &[&str]) -> Option<&str> {
        let value = settings.iter().find_map(|name| self.settings.text(name));
        value.or_else(|| options.iter().find_map(|name| self.entry.text(name)))
    }

    fn number(&self, name: &'static str, default: u64) -> Result<u64, SettingError> {
        let number = self.settings.text(name).map(str::parse::<i64>).transpose();
        let number = number.map_err(|_| invalid_setting(name, "it is a number of milliseconds"))?;
        Ok(number
            .filter(|number| *number > 0)
            .map_or(default, i64::unsigned_abs))
    }

    fn tokens(&self) -> Result<TokenSource, SettingError> {
        if let Some(token) = SecretSource::from_jaas(&self.entry, "oauth.access.token") {
            return Ok(TokenSource::supplied(token));
        }
        let url = self.entry.text("oauth.token.endpoint.uri");
        let Some(url) = url.or(self.settings.text(TOKEN_URL)) else {
            let problem = "OAUTHBEARER needs the address that gives tokens, or file: and a file with one";
            return Err(invalid_setting(TOKEN_URL, problem));
        };
        if let Some(file) = file_of_url(url) {
            return Ok(TokenSource::supplied(SecretSource::File(file.to_owned())));
        }
        let usual = RetryBackoff::default();
        let backoff = RetryBackoff {
            first_ms: self.number("sasl.login.retry.backoff.ms", usual.first_ms)?,
            max_ms: self.number("sasl.login.retry.backoff.max.ms", usual.max_ms)?,
        };
        Ok(TokenSource::from_endpoint(
            self.provider()?,
            url,
            self.request()?,
            backoff,
        ))
    }

    fn provider(&self) -> Result<ProviderOptions, SettingError> {
        let mut options = ProviderOptions::from_jaas(&self.entry)?;
        options.connect_timeout_ms =
            self.number("sasl.login.connect.timeout.ms", options.connect_timeout_ms)?;
        options.read_timeout_ms = self.number("sasl.login.read.timeout.ms", options.read_timeout_ms)?;
        for (librdkafka, name) in [
            ("https.ca.location", "ssl.ca.location"),
            ("https.ca.pem", "ssl.ca.pem"),
        ] {
            if let Some(value) = self.settings.text(librdkafka) {
                options.set_tls(name, value);
            }
        }
        for name in BROKERS_TRUST {
            let value = self.settings.0.get(name);
            (options.brokers_trust).extend(value.map(|value| (name.to_owned(), Secret::new(value))));
        }
        let checked = options.check_files();
        checked.map_err(|error| invalid_setting(JAAS, format!("for the identity provider, {error}")))?;
        Ok(options)
    }

    fn client_id(&self) -> Option<&str> {
        let settings = [
            "sasl.oauthbearer.client.credentials.client.id",
            "sasl.oauthbearer.client.id",
        ];
        let id = self.first(&settings, &["clientId", "oauth.client.id"]);
        id.or(self.settings.text("sasl.username"))
    }

    fn client(&self) -> Option<ClientSecret> {
        let settings = [
            "sasl.oauthbearer.client.credentials.client.secret",
            "sasl.oauthbearer.client.secret",
        ];
        let secret = self.first(&settings, &["clientSecret", "oauth.client.secret"]);
        let secret = secret.or(self.settings.text("sasl.password"))?;
        let client = ClientSecret::new(self.client_id()?, Secret::new(secret));
        // Strimzi always encodes them, and Kafka only on request.
        let is_encoded = match self.settings.text("sasl.oauthbearer.header.urlencode") {
            Some(value) => value.eq_ignore_ascii_case("true"),
            None => self.entry.text("oauth.client.secret").is_some(),
        };
        Some(if is_encoded { client } else { client.unencoded() })
    }

    /// Whether the settings choose the grant of RFC 7523, 2.1, in which an assertion stands for the user.
    fn has_jwt_bearer_grant(&self) -> bool {
        let class = self.settings.text("sasl.oauthbearer.jwt.retriever.class");
        class.is_some_and(|class| class.ends_with(".JwtBearerJwtRetriever"))
            || self.settings.text("sasl.oauthbearer.grant.type") == Some(JWT_BEARER_GRANT)
    }

    fn request(&self) -> Result<TokenRequest, SettingError> {
        let text = SecretSource::text;
        let entry = &self.entry;
        let client = self.client();
        let file = self.settings.text("sasl.oauthbearer.assertion.file");
        let assertion = file.map(|file| SecretSource::File(file.to_owned()));
        let assertion = assertion.or_else(|| SecretSource::from_jaas(entry, "oauth.client.assertion"));
        let user = entry.text("oauth.password.grant.username");
        let grant = entry.text("oauth.client.credentials.grant.type");
        let grant = ("grant_type", text(grant.unwrap_or("client_credentials")));
        let mut fields = if let Some(token) = SecretSource::from_jaas(entry, "oauth.refresh.token") {
            vec![("grant_type", text("refresh_token")), ("refresh_token", token)]
        } else if let Some(user) = user {
            let password = entry.option("oauth.password.grant.password").cloned();
            let missing = "oauth.password.grant.username needs oauth.password.grant.password";
            let password = SecretSource::Text(password.ok_or_else(|| invalid_setting(JAAS, missing))?);
            vec![
                ("grant_type", text("password")),
                ("username", text(user)),
                ("password", password),
            ]
        } else {
            match assertion {
                Some(assertion) if self.has_jwt_bearer_grant() => {
                    vec![("grant_type", text(JWT_BEARER_GRANT)), ("assertion", assertion)]
                }
                _ if client.is_some() => vec![grant],
                Some(assertion) => {
                    let kind = text(entry.text("oauth.client.assertion.type").unwrap_or(JWT_ASSERTION));
                    vec![
                        grant,
                        ("client_assertion", assertion),
                        ("client_assertion_type", kind),
                    ]
                }
                None => return Err(self.missing_credentials()),
            }
        };
        let optional = [
            ("client_id", self.client_id().filter(|_| client.is_none())),
            (
                "scope",
                self.first(&["sasl.oauthbearer.scope"], &["scope", "oauth.scope"]),
            ),
            ("audience", entry.text("oauth.audience")),
        ];
        fields.extend(
            optional
                .into_iter()
                .filter_map(|(name, value)| Some((name, text(value?)))),
        );
        Ok(TokenRequest {
            client,
            fields,
            life_ms_max: ProviderOptions::duration_ms(entry, "oauth.max.token.expiry.seconds")?,
        })
    }

    fn missing_credentials(&self) -> SettingError {
        match ASSERTION_KEYS
            .into_iter()
            .find(|name| self.settings.text(name).is_some())
        {
            Some(name) => invalid_setting(
                name,
                "signing assertions is not supported: use a client secret, or sasl.oauthbearer.assertion.file",
            ),
            None => invalid_setting(
                JAAS,
                "OAUTHBEARER needs a client's id and secret: sasl.oauthbearer.client.credentials.client.id and \
                 sasl.oauthbearer.client.credentials.client.secret, or in this setting clientId=\"...\" clientSecret=\"...\"",
            ),
        }
    }

    fn extensions(&self) -> Result<Vec<(String, String)>, SettingError> {
        let mut extensions = Vec::new();
        for (name, value) in &self.entry.options {
            let key = name
                .strip_prefix("extension_")
                .or(name.strip_prefix("oauth.sasl.extension."));
            extensions.extend(key.map(|key| extension(JAAS, key, value.reveal())));
        }
        let setting = "sasl.oauthbearer.extensions";
        for pair in self
            .settings
            .text(setting)
            .into_iter()
            .flat_map(|pairs| pairs.split(','))
        {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            extensions.push(extension(setting, key.trim(), value));
        }
        extensions.into_iter().collect()
    }
}

/// Checks a SASL extension (RFC 7628, 3.1).
fn extension(setting: &'static str, key: &str, value: &str) -> Result<(String, String), SettingError> {
    let is_key = !key.is_empty() && key != "auth" && key.bytes().all(|byte| byte.is_ascii_alphabetic());
    let is_value = value
        .bytes()
        .all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    if !is_key || !is_value {
        let problem = format!(
            "the SASL extension {key:?} needs a name of letters other than auth, and a value in ASCII"
        );
        return Err(invalid_setting(setting, problem));
    }
    Ok((key.to_owned(), value.to_owned()))
}
