//! How a listener checks OAuth tokens, by Kafka's settings or by Strimzi's options in its `sasl.jaas.config`.
//!
//! Strimzi's options apply, with Strimzi's defaults, if the listener has Strimzi's handler or lacks Kafka's URL of the
//! keys. The condition on claims, and the options about the connection to the provider, apply in both cases.

use klamm_security::jwt::{ClaimCheck, JwtRules, TokenRules, check_claim_path};
use klamm_security::sasl::Mechanism;
use klamm_security::{JaasEntry, Secret};
use klamm_support::SettingError;
use klamm_support::oauth::{KeyRefresh, ProviderOptions};

use super::{ListenerScope, OAuthConfig, StoreSource};
use crate::config::hints::{TYPOS_MAX, distance};
use crate::config::listener::{Listener, ListenerError, error};
use crate::config::setting::split_list;
use crate::config::values::Values;

const JAAS: &str = "sasl.jaas.config";
const KEYS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
const UNSIGNED: &str = "klamm.oauthbearer.unsigned";
const CLAIM_CHECK: &str = "klamm.oauthbearer.claim.check";
const CUSTOM_CHECK: &str = "oauth.custom.claim.check";

/// Strimzi's defaults.
const STRIMZI_REFRESH_MS: u64 = 300_000;
const STRIMZI_PAUSE_MS: u64 = 1000;

/// Strimzi's options about keys and valid tokens, without `oauth.`.
const VALIDATION_OPTIONS: &str = "jwks.endpoint.uri jwks.refresh.seconds jwks.refresh.min.pause.seconds \
    jwks.expiry.seconds valid.issuer.uri check.issuer check.audience check.access.token.type validation.skip.type.check \
    custom.claim.check username.claim username.prefix force.jsonpath.username.extraction fallback.username.claim \
    fallback.username.prefix groups.claim groups.claim.delimiter introspection.endpoint.uri";

/// Those that `klamm_support::oauth` reads, for requests for keys and for a node's own login.
const CLIENT_OPTIONS: &str = "server.bearer.token server.bearer.token.location connect.timeout.seconds \
    read.timeout.seconds include.accept.header client.id client.secret client.credentials.grant.type scope audience \
    token.endpoint.uri access.token access.token.location refresh.token refresh.token.location max.token.expiry.seconds \
    password.grant.username password.grant.password client.assertion client.assertion.location client.assertion.type";

/// Those without effect. The broker always starts and retries, always has its metric, and takes keys that name no use.
/// The others concern only tokens that are not JWTs.
const INERT_OPTIONS: &str = "fail.fast http.retries http.retry.pause.millis config.id enable.metrics \
    jwks.ignore.key.use crypto.provider.bouncycastle crypto.provider.bouncycastle.position access.token.is.jwt \
    tokens.not.jwt userinfo.endpoint.uri valid.token.type introspection.token.param.name";

/// Everything about the signed tokens of one listener.
#[derive(Clone, Debug)]
pub(crate) struct TokenValidation {
    pub(crate) keys_url: String,
    pub(crate) provider: ProviderOptions,
    pub(crate) refresh: KeyRefresh,
    pub(crate) rules: TokenRules,
}

impl TokenValidation {
    /// Adds the JAAS options that `oauth` has no field for. `None` for unsigned tokens.
    ///
    /// # Errors
    /// The first invalid option.
    pub(crate) fn read(
        values: &Values,
        listener: &Listener,
        oauth: &OAuthConfig,
    ) -> Result<Option<TokenValidation>, ListenerError> {
        ListenerScope { values, listener }.token_validation(oauth)
    }
}

fn invalid_option(invalid: SettingError) -> ListenerError {
    error(JAAS, invalid.problem)
}

fn is_listed(names: &str, option: &str) -> bool {
    let name = option.strip_prefix("oauth.");
    names.split_whitespace().any(|listed| Some(listed) == name)
}

impl ListenerScope<'_> {
    /// A setting for OAUTHBEARER on this listener, or else for the listener or the broker.
    pub(super) fn oauth_text(&self, name: &str) -> Option<&str> {
        self.own(Some(Mechanism::OAuthBearer), name)
            .or_else(|| self.text(name))
    }

    fn oauth_flag(&self, name: &str) -> bool {
        self.oauth_text(name).is_some_and(|value| value == "true")
    }

    /// The provider's trust store in the settings. The listener's own is for the certificates of clients.
    pub(super) fn provider_trust_store(&self) -> Option<StoreSource> {
        let listener = self.listener.name.to_ascii_lowercase();
        let name = format!("listener.name.{listener}.oauthbearer.ssl.truststore.location");
        let (file, _) = self.values.set(&name)?;
        let password = self.own(Some(Mechanism::OAuthBearer), "ssl.truststore.password");
        Some(StoreSource::File(file.into(), password.map(Secret::new)))
    }

    /// The listener's JAAS options, if Strimzi's decide which tokens are valid.
    fn strimzi_options(&self) -> Result<Option<StrimziOptions>, ListenerError> {
        let handler = self.oauth_text("sasl.server.callback.handler.class");
        let has_handler = handler.is_some_and(|class| class.starts_with("io.strimzi."));
        if self.oauth_flag(UNSIGNED) || (!has_handler && self.oauth_text(KEYS_URL).is_some()) {
            return Ok(None);
        }
        let has_provider = |entry: &JaasEntry| {
            let urls = ["oauth.jwks.endpoint.uri", "oauth.introspection.endpoint.uri"];
            urls.into_iter().any(|name| entry.text(name).is_some())
        };
        let entry = self.jaas_entry(Mechanism::OAuthBearer)?.filter(has_provider);
        if has_handler && entry.is_none() {
            let name = &self.listener.name;
            let problem =
                format!("{name} has Strimzi's handler, which needs the option oauth.jwks.endpoint.uri");
            return Err(error(JAAS, problem));
        }
        Ok(entry.map(StrimziOptions))
    }

    pub(super) fn oauth(&self, warnings: &mut Vec<String>) -> Result<OAuthConfig, ListenerError> {
        let mut oauth = self.kafka_oauth();
        let strimzi = self.strimzi_options()?;
        if self.oauth_flag(UNSIGNED) {
            let name = &self.listener.name;
            warnings.push(format!(
                "{UNSIGNED}: whoever reaches {name} can log in as anybody. This is for trying out"
            ));
            oauth.jwks_url = None;
            return Ok(oauth);
        }
        match &strimzi {
            Some(options) => options.apply_to_config(&mut oauth)?,
            None => self.check_kafka_oauth(&oauth)?,
        }
        self.token_validation(&oauth)?;
        warnings.extend(self.oauth_warnings(&oauth.rules, strimzi.is_some()));
        Ok(oauth)
    }

    fn kafka_oauth(&self) -> OAuthConfig {
        let list = |name: &str| -> Vec<String> {
            let items = self.oauth_text(name).into_iter().flat_map(split_list);
            items.map(str::to_owned).collect()
        };
        let number = |name: &str| {
            let value = self.oauth_text(name);
            value.and_then(|value| value.parse::<u64>().ok()).unwrap_or(0)
        };
        let defaults = JwtRules::default();
        let claim = |name: &str, default: String| self.oauth_text(name).map_or(default, str::to_owned);
        OAuthConfig {
            jwks_url: self.oauth_text(KEYS_URL).map(str::to_owned),
            trusted: self.provider_trust_store(),
            refresh_ms: number("sasl.oauthbearer.jwks.endpoint.refresh.ms").max(1000),
            retry_ms: number("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms"),
            retry_max_ms: number("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms"),
            rules: JwtRules {
                issuers: list("sasl.oauthbearer.expected.issuer"),
                audiences: list("sasl.oauthbearer.expected.audience"),
                clock_skew_ms: i64::try_from(number("sasl.oauthbearer.clock.skew.seconds") * 1000)
                    .unwrap_or(0),
                principal_claim: claim("sasl.oauthbearer.sub.claim.name", defaults.principal_claim),
                scope_claim: claim("sasl.oauthbearer.scope.claim.name", defaults.scope_claim),
                groups_claim: claim("klamm.oauthbearer.groups.claim.name", defaults.groups_claim),
            },
        }
    }

    fn check_kafka_oauth(&self, oauth: &OAuthConfig) -> Result<(), ListenerError> {
        if oauth.jwks_url.is_none() {
            let problem = "OAUTHBEARER needs the address of the identity provider's keys (JWKS); for trying out, \
                           klamm.oauthbearer.unsigned=true takes tokens that nobody signed";
            return Err(error(KEYS_URL, problem));
        }
        for (what, setting, expected) in [
            (
                "audience",
                "sasl.oauthbearer.expected.audience",
                &oauth.rules.audiences,
            ),
            ("issuer", "sasl.oauthbearer.expected.issuer", &oauth.rules.issuers),
        ] {
            let unverified = format!("sasl.oauthbearer.allow.unverified.{what}");
            if expected.is_empty() && !self.oauth_flag(&unverified) {
                let problem = format!(
                    "OAUTHBEARER needs it, or tokens that the provider made for others would be taken; \
                     {unverified}=true allows that"
                );
                return Err(error(setting, problem));
            }
        }
        Ok(())
    }

    fn token_validation(&self, oauth: &OAuthConfig) -> Result<Option<TokenValidation>, ListenerError> {
        let Some(keys_url) = oauth.jwks_url.clone() else {
            return Ok(None);
        };
        // With Kafka's settings, a broker also starts with options that cannot be parsed. It warns of them.
        let entry = self.jaas_entry(Mechanism::OAuthBearer).ok().flatten();
        let provider = entry.as_ref().map(ProviderOptions::from_jaas).transpose();
        let mut provider = provider.map_err(invalid_option)?.unwrap_or_default();
        match &oauth.trusted {
            Some(StoreSource::File(file, password)) => {
                provider.set_tls("ssl.truststore.location", &file.to_string_lossy());
                provider.set_tls(
                    "ssl.truststore.password",
                    password.as_ref().map_or("", Secret::reveal),
                );
            }
            Some(StoreSource::Text(text)) => provider.set_tls("ssl.truststore.certificates", text),
            None => {}
        }
        let refresh = KeyRefresh {
            interval_ms: oauth.refresh_ms,
            retry_ms: oauth.retry_ms,
            retry_ms_max: oauth.retry_max_ms,
            ..KeyRefresh::default()
        };
        let mut validation = TokenValidation {
            keys_url,
            provider,
            refresh,
            rules: TokenRules::new(oauth.rules.clone()),
        };
        validation.rules.groups_are_optional = self.oauth_flag("klamm.oauthbearer.groups.optional");
        validation.rules.addresses_are_verified = self.oauth_flag("klamm.oauthbearer.addresses.verified");
        let check = self.oauth_text(CLAIM_CHECK).map(ClaimCheck::parse).transpose();
        let check = check.map_err(|invalid| error(CLAIM_CHECK, invalid.to_string()))?;
        let custom = entry.as_ref().and_then(|entry| entry.text(CUSTOM_CHECK));
        let custom = custom.map(ClaimCheck::parse).transpose();
        let custom = custom.map_err(|invalid| error(JAAS, format!("{CUSTOM_CHECK}: {invalid}")))?;
        validation.rules.claim_check = check.into_iter().chain(custom).reduce(ClaimCheck::and);
        if let Some(options) = self.strimzi_options()? {
            options.apply_to_validation(&mut validation)?;
        }
        Ok(Some(validation))
    }

    fn oauth_warnings(&self, rules: &JwtRules, is_strimzi: bool) -> Vec<String> {
        let listener = &self.listener.name;
        let mut warnings = Vec::new();
        for path in [&rules.principal_claim, &rules.groups_claim] {
            if let Err(invalid) = check_claim_path(path) {
                warnings.push(format!(
                    "{listener} will not find the claim {path} in tokens: {invalid}"
                ));
            }
        }
        let options = match self.jaas_entry(Mechanism::OAuthBearer) {
            Ok(entry) => entry.map(|entry| entry.options).unwrap_or_default(),
            Err(invalid) => {
                warnings.push(format!("{listener} ignores its {JAAS}: {}", invalid.problem));
                return warnings;
            }
        };
        for name in options.keys().filter(|name| name.starts_with("oauth.")) {
            let reason = if is_listed(VALIDATION_OPTIONS, name) {
                match name.as_str() {
                    CUSTOM_CHECK => continue,
                    _ if !is_strimzi => {
                        "it checks tokens by sasl.oauthbearer.*, since it lacks Strimzi's handler"
                    }
                    "oauth.jwks.expiry.seconds" => "the keys stay in use while the identity provider is down",
                    _ => continue,
                }
            } else if is_listed(CLIENT_OPTIONS, name)
                || is_listed(INERT_OPTIONS, name)
                || name.starts_with("oauth.ssl.")
                || name.starts_with("oauth.sasl.extension.")
            {
                continue;
            } else {
                "Strimzi has no such option"
            };
            warnings.push(format!("{listener} ignores {name} in its {JAAS}: {reason}"));
        }
        warnings
    }
}

/// The JAAS options of a listener that checks tokens as Strimzi's handler does.
struct StrimziOptions(JaasEntry);

impl StrimziOptions {
    fn flag(&self, name: &str) -> Result<Option<bool>, ListenerError> {
        ProviderOptions::flag(&self.0, name).map_err(invalid_option)
    }

    fn duration_ms(&self, name: &str, default_ms: u64) -> Result<u64, ListenerError> {
        let duration_ms = ProviderOptions::duration_ms(&self.0, name).map_err(invalid_option)?;
        Ok(duration_ms.unwrap_or(default_ms))
    }

    fn claim(&self, name: &str) -> Result<Option<String>, ListenerError> {
        let path = self.0.text(name);
        let checked = path.map_or(Ok(()), check_claim_path);
        checked.map_err(|invalid| error(JAAS, format!("{name}: {invalid}")))?;
        Ok(path.map(str::to_owned))
    }

    /// Refuses an unknown option that nearly has the name of a check, since that check would be missing.
    fn check_spelling(&self) -> Result<(), ListenerError> {
        let is_known = |option: &str| {
            let lists = [VALIDATION_OPTIONS, CLIENT_OPTIONS, INERT_OPTIONS];
            lists.iter().any(|names| is_listed(names, option))
        };
        for option in self.0.options.keys().filter(|option| !is_known(option)) {
            let mut checks = VALIDATION_OPTIONS
                .split_whitespace()
                .map(|name| format!("oauth.{name}"));
            if let Some(meant) = checks.find(|name| distance(name, option) <= TYPOS_MAX) {
                return Err(error(
                    JAAS,
                    format!("{option} is no option: did you mean {meant}?"),
                ));
            }
        }
        Ok(())
    }

    /// Replaces Kafka's settings with the options that mean the same.
    fn apply_to_config(&self, oauth: &mut OAuthConfig) -> Result<(), ListenerError> {
        self.check_spelling()?;
        let entry = &self.0;
        let refusal = "is not supported: the broker takes only signed JWTs, and checks them with the keys at \
                       oauth.jwks.endpoint.uri";
        for (is_refused, option) in [
            (
                entry.text("oauth.introspection.endpoint.uri").is_some(),
                "oauth.introspection.endpoint.uri",
            ),
            (
                self.flag("oauth.access.token.is.jwt")? == Some(false),
                "oauth.access.token.is.jwt=false",
            ),
            (
                self.flag("oauth.tokens.not.jwt")? == Some(true),
                "oauth.tokens.not.jwt",
            ),
        ] {
            if is_refused {
                return Err(error(JAAS, format!("{option} {refusal}")));
            }
        }
        // Beside Kafka's URL, Kafka's names of claims are those of another listener's provider. Its checks stay, unless
        // an option below replaces them.
        if oauth.jwks_url.is_some() {
            let defaults = JwtRules::default();
            oauth.rules.principal_claim = defaults.principal_claim;
            oauth.rules.scope_claim = defaults.scope_claim;
            oauth.rules.groups_claim = defaults.groups_claim;
        }
        oauth.jwks_url = entry.text("oauth.jwks.endpoint.uri").map(str::to_owned);
        oauth.refresh_ms = self.duration_ms("oauth.jwks.refresh.seconds", STRIMZI_REFRESH_MS)?;
        let rules = &mut oauth.rules;
        if let Some(issuer) = entry.text("oauth.valid.issuer.uri") {
            rules.issuers = vec![issuer.to_owned()];
        }
        if rules.issuers.is_empty() && self.flag("oauth.check.issuer")? != Some(false) {
            let problem = "it needs oauth.valid.issuer.uri, or tokens of any issuer with these keys would be taken; \
                           oauth.check.issuer=\"false\" allows that";
            return Err(error(JAAS, problem));
        }
        if self.flag("oauth.check.audience")? == Some(true) {
            let missing = || error(JAAS, "oauth.check.audience needs the audience in oauth.client.id");
            rules.audiences = vec![entry.text("oauth.client.id").ok_or_else(missing)?.to_owned()];
        }
        if let Some(path) = self.claim("oauth.username.claim")? {
            rules.principal_claim = path;
        }
        if let Some(path) = self.claim("oauth.groups.claim")? {
            rules.groups_claim = path;
        }
        Ok(())
    }

    /// Applies the options that Kafka has no setting for.
    fn apply_to_validation(&self, validation: &mut TokenValidation) -> Result<(), ListenerError> {
        let entry = &self.0;
        // Without the second of a pair, the first would give users other names than it seems to.
        for (option, needed) in [
            ("oauth.username.prefix", "oauth.username.claim"),
            ("oauth.fallback.username.claim", "oauth.username.claim"),
            ("oauth.fallback.username.prefix", "oauth.fallback.username.claim"),
        ] {
            if entry.text(option).is_some() && entry.text(needed).is_none() {
                return Err(error(JAAS, format!("{option} needs {needed}")));
            }
        }
        validation.refresh.pause_ms_min =
            self.duration_ms("oauth.jwks.refresh.min.pause.seconds", STRIMZI_PAUSE_MS)?;
        let text = |name: &str| entry.option(name).map_or("", Secret::reveal).to_owned();
        let rules = &mut validation.rules;
        rules.principal_prefix = text("oauth.username.prefix");
        rules.fallback_claim = self.claim("oauth.fallback.username.claim")?;
        rules.fallback_prefix = text("oauth.fallback.username.prefix");
        let delimiter = text("oauth.groups.claim.delimiter");
        rules.groups_delimiter = Some(if delimiter.is_empty() {
            ",".to_owned()
        } else {
            delimiter
        });
        rules.requires_issue_time = false;
        rules.requires_bearer_type = self.flag("oauth.check.access.token.type")? != Some(false)
            && self.flag("oauth.validation.skip.type.check")? != Some(true);
        Ok(())
    }
}
