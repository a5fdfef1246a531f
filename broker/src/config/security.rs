//! TLS, SASL, authorization and quotas as code reads them.
//!
//! A setting for one listener is named `listener.name.NAME.setting`, and one for a mechanism of it
//! `listener.name.NAME.mechanism.setting`, in lower case. The most specific one wins. The settings name files; the
//! server reads them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use klamm_protocol::CollectMap;
use klamm_security::acl::{AclDecision, AclRules, CLUSTER, Operation, ReservedTopics, ResourceType};
use klamm_security::jwt::JwtRules;
use klamm_security::name_rules::NameRules;
use klamm_security::quota::QuotaKey;
use klamm_security::sasl::{ITERATIONS, ITERATIONS_MAX, ITERATIONS_MIN, Mechanism, ScramHash};
use klamm_security::tls::ClientAuth;
use klamm_security::{Identity, JaasEntry, Secret, TokenTimes};

mod nodes;
mod oauth;

pub use nodes::{ClientSettings, NodeClientSettings};
pub(crate) use oauth::TokenValidation;

use super::cluster::ClusterConfig;
use super::listener::{Listener, ListenerError, SecurityProtocol, error, is_loopback, protocol_map};
use super::values::Values;
use crate::ConnectionInfo;

/// Kafka's authorizer, and its earlier class names.
const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const OLD_AUTHORIZERS: [&str; 2] = [
    "kafka.security.authorizer.AclAuthorizer",
    "kafka.security.auth.SimpleAclAuthorizer",
];

/// All security settings.
#[derive(Clone, Debug, Default)]
pub struct SecurityConfig {
    /// The authorizer; without one, every client may do everything.
    pub authorizer: Option<AuthorizerConfig>,
    /// `klamm.acls.ignore`: whether this node serves protected data even without an authorizer.
    pub ignores_acls: bool,
    /// TLS settings by listener, for those that use it.
    pub tls: BTreeMap<String, TlsConfig>,
    /// SASL settings by listener, for those that use it.
    pub sasl: BTreeMap<String, SaslConfig>,
    /// Rules that turn names in certificates into user names.
    pub certificate_names: Arc<NameRules>,
    /// How long the response to a failed login is delayed.
    pub failed_login_delay_ms: u64,
    /// Delegation tokens, if they are enabled.
    pub tokens: Option<TokenConfig>,
    /// How this node connects to other nodes.
    pub nodes: NodeClientSettings,
    /// How large a burst clients may cause before they are throttled.
    pub bursts: QuotaBursts,
    /// How clients in this process, other than the node itself, connect to other nodes: by the name of the listener,
    /// for those with TLS.
    pub visitors: BTreeMap<String, ClientSettings>,
    /// The first users of a new cluster.
    pub first_users: Vec<FirstUser>,
    /// Warnings to log at the start.
    pub warnings: Vec<String>,
}

/// How large a burst clients may cause: what their quotas allow in this many seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct QuotaBursts {
    /// For bytes and request time. Beyond that, clients are delayed.
    traffic: f64,
    /// For new connections. Further ones are refused.
    connections: f64,
    /// For partition changes. Further ones are refused.
    mutations: f64,
}

impl QuotaBursts {
    /// The seconds for one kind of quota.
    pub(crate) fn seconds(self, key: QuotaKey) -> f64 {
        match key {
            QuotaKey::Producer | QuotaKey::Consumer | QuotaKey::Request => self.traffic,
            QuotaKey::Connection => self.connections,
            QuotaKey::Mutation => self.mutations,
        }
    }

    fn from_values(values: &Values) -> QuotaBursts {
        let samples = |count, seconds| f64::from(values.int(count)) * f64::from(values.int(seconds));
        QuotaBursts {
            traffic: values.span("klamm.quota.burst.ms") as f64 / 1000.0,
            connections: samples("quota.window.num", "quota.window.size.seconds"),
            mutations: samples(
                "controller.quota.window.num",
                "controller.quota.window.size.seconds",
            ),
        }
    }
}

/// The settings of the authorizer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorizerConfig {
    /// Principals that may do everything.
    pub super_users: Vec<Arc<str>>,
    /// Whether a client may do what no rule mentions.
    pub allow_everyone: bool,
    /// The topics that neither a wildcard nor `allow_everyone` opens.
    pub reserved_topics: ReservedTopics,
    /// Whether the settings name other nodes.
    pub has_peers: bool,
}

impl AuthorizerConfig {
    /// Whether the client may do everything.
    pub fn is_super(&self, identity: &Identity) -> bool {
        let is_one = |principal| self.super_users.contains(principal);
        identity.is_ourselves() || identity.principals().iter().any(is_one)
    }

    /// Whether an operation is allowed, given the result of the ACL lookup.
    pub fn allows(&self, decision: &AclDecision<'_>) -> bool {
        match decision {
            AclDecision::Allowed(_) => true,
            AclDecision::Denied(_) | AclDecision::NotAllowed => false,
            AclDecision::Uncovered => self.allow_everyone,
        }
    }

    /// Whether the rules allow this to a client that is no super user.
    pub(crate) fn rules_allow(
        &self,
        rules: &AclRules,
        (principals, host): (&[Arc<str>], IpAddr),
        operation: Operation,
        (resource_type, name): (ResourceType, &str),
    ) -> bool {
        // The parts of other brokers come with their node's login. That can act for any user, so no topic is hidden from it.
        let is_node = || match rules.authorize(
            principals,
            host,
            Operation::ClusterAction,
            ResourceType::Cluster,
            CLUSTER,
        ) {
            AclDecision::Uncovered => self.allow_everyone && self.has_peers,
            decision => self.allows(&decision),
        };
        self.allows(
            &match self.reserved_topics.guard(operation, resource_type, name) {
                Some(stem) if !is_node() => rules.authorize_reserved(principals, host, operation, name, stem),
                _ => rules.authorize(principals, host, operation, resource_type, name),
            },
        )
    }

    /// Whether a client may do this with a resource. Nothing is cached or logged.
    pub(crate) fn permits(
        &self,
        rules: &AclRules,
        client: &ConnectionInfo,
        operation: Operation,
        (resource_type, name): (ResourceType, &str),
    ) -> bool {
        let (principals, host) = (client.identity.principals(), client.peer.ip());
        self.is_super(&client.identity)
            || client.identity.has_grant(operation, resource_type, name)
            || self.rules_allow(rules, (principals, host), operation, (resource_type, name))
    }
}

/// TLS of one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfig {
    /// The broker's key and certificates.
    pub key: KeySource,
    /// The key's own password.
    pub key_password: Option<Secret>,
    /// The certificate authorities for clients.
    pub trusted: Option<StoreSource>,
    /// Whether clients have to show a certificate.
    pub client_auth: ClientAuth,
    /// Allowed TLS versions; empty for all safe ones.
    pub protocols: Vec<String>,
    /// Allowed cipher suites; empty for all safe ones.
    pub cipher_suites: Vec<String>,
    /// Whether a new certificate may have another name.
    pub allow_dn_changes: bool,
    /// Whether a new certificate may be valid for other hosts.
    pub allow_san_changes: bool,
}

/// Where the key and its certificates are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// In a file.
    Store(StoreSource),
    /// In the settings, as PEM.
    Inline {
        /// The key.
        key: Secret,
        /// The certificates.
        chain: String,
    },
}

/// A file of keys or certificates, or its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreSource {
    /// A file, and its password.
    File(PathBuf, Option<Secret>),
    /// PEM.
    Text(String),
}

impl StoreSource {
    /// The password of a file.
    pub fn password(&self) -> Option<&Secret> {
        match self {
            StoreSource::File(_, password) => password.as_ref(),
            StoreSource::Text(_) => None,
        }
    }
}

/// SASL of one listener.
#[derive(Clone, Debug, Default)]
pub struct SaslConfig {
    /// Mechanisms, in the order in which they are offered.
    pub mechanisms: Vec<Mechanism>,
    /// Users of PLAIN and their passwords.
    pub plain_users: BTreeMap<String, Secret>,
    /// How OAUTHBEARER tokens are checked.
    pub oauth: Option<OAuthConfig>,
    /// How long a login is valid; 0 for as long as its credential.
    pub max_reauth_ms: u64,
    /// Largest message during the login.
    pub max_receive_bytes: usize,
}

/// Tokens of an identity provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OAuthConfig {
    /// The address of its keys. `None`: tokens are not signed, which is only for trying out.
    pub jwks_url: Option<String>,
    /// The authorities that its certificate is checked with; `None` for those of the operating system.
    pub trusted: Option<StoreSource>,
    /// How often the keys are fetched.
    pub refresh_ms: u64,
    /// The first pause after a failed fetch.
    pub retry_ms: u64,
    /// The longest pause after failed fetches.
    pub retry_max_ms: u64,
    /// What a token has to contain.
    pub rules: JwtRules,
}

/// Delegation tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenConfig {
    /// The secret that signs them.
    pub key: Secret,
    /// How long they are valid.
    pub times: TokenTimes,
}

/// A user of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstUser {
    /// The name.
    pub name: String,
    /// The hash of the SCRAM mechanism.
    pub hash: ScramHash,
    /// The password.
    pub password: Secret,
    /// Iterations of the hash.
    pub iterations: u32,
}

fn certificate_names(values: &Values) -> Result<Arc<NameRules>, ListenerError> {
    let property = "ssl.principal.mapping.rules";
    let rules = NameRules::parse(values.text(property).unwrap_or_default());
    rules
        .map(Arc::new)
        .map_err(|wrong| error(property, wrong.to_string()))
}

impl SecurityConfig {
    /// Whether this node would open data that needs an authorizer, although its operator has not asked for that.
    pub fn exposes(&self, needs_authorizer: bool) -> bool {
        needs_authorizer && self.authorizer.is_none() && !self.ignores_acls
    }

    /// Reads the security settings.
    ///
    /// # Errors
    /// The first invalid setting.
    pub(super) fn from_values(
        values: &Values,
        listeners: &[Listener],
        cluster: &ClusterConfig,
    ) -> Result<SecurityConfig, ListenerError> {
        let mut config = SecurityConfig {
            failed_login_delay_ms: values.span("connection.failed.authentication.delay.ms"),
            certificate_names: certificate_names(values)?,
            tokens: tokens(values),
            bursts: QuotaBursts::from_values(values),
            first_users: first_users(values)?,
            ignores_acls: values.boolean("klamm.acls.ignore"),
            ..SecurityConfig::default()
        };
        config.authorizer = authorizer(values, cluster, &mut config.warnings)?;
        for listener in listeners.iter().chain(&cluster.controller_listeners) {
            let scope = ListenerScope { values, listener };
            if listener.protocol.is_tls() {
                config.tls.insert(listener.name.clone(), scope.tls()?);
            }
            if matches!(
                listener.protocol,
                SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl
            ) {
                config
                    .sasl
                    .insert(listener.name.clone(), scope.sasl(&mut config.warnings)?);
            }
        }
        if !cluster.is_alone() {
            let with_tls = listeners
                .iter()
                .filter(|listener| config.tls.contains_key(&listener.name));
            let way = |listener: &Listener| {
                (
                    listener.name.clone(),
                    ListenerScope { values, listener }.as_local_client(),
                )
            };
            config.visitors = with_tls.map(way).collect_map();
            let way = |listener, mechanism| ListenerScope { values, listener }.as_client(mechanism);
            config.nodes = NodeClientSettings {
                brokers: way(&cluster.between_brokers, nodes::BROKER_MECHANISM)?,
                controllers: way(&cluster.to_controllers, nodes::CONTROLLER_MECHANISM)?,
            };
        }
        config.check_controllers(values, listeners, cluster)?;
        Ok(config)
    }

    /// Whether a listener accepts no client without a login or a certificate.
    pub fn authenticates(&self, listener: &str) -> bool {
        let tls = self.tls.get(listener);
        self.sasl.contains_key(listener) || tls.is_some_and(|tls| tls.client_auth == ClientAuth::Required)
    }

    /// A client that a controller's listener accepts can act for any user, so it needs no login on the other listeners.
    /// Settings that name the listener's protocol have chosen that, as those of Kafka have to.
    fn check_controllers(
        &mut self,
        values: &Values,
        listeners: &[Listener],
        cluster: &ClusterConfig,
    ) -> Result<(), ListenerError> {
        if !listeners
            .iter()
            .any(|listener| self.authenticates(&listener.name))
        {
            return Ok(());
        }
        for listener in &cluster.controller_listeners {
            let name = &listener.name;
            if self.authenticates(name) || is_loopback(&listener.host) {
                continue;
            }
            let problem = format!(
                "clients have to log in, but the controller's listener {name} asks for no login, and a client that it \
                 accepts can act for any user: give it SASL or ssl.client.auth=required"
            );
            if !protocol_map(values)?.contains_key(name) {
                let remedy = format!(
                    "or bind it to localhost. If only the nodes can reach it, add {name}:PLAINTEXT here"
                );
                return Err(error(
                    "listener.security.protocol.map",
                    format!("{problem}, {remedy}"),
                ));
            }
            self.warnings
                .push(format!("{problem}, or let only the nodes reach it"));
        }
        Ok(())
    }
}

fn authorizer(
    values: &Values,
    cluster: &ClusterConfig,
    warnings: &mut Vec<String>,
) -> Result<Option<AuthorizerConfig>, ListenerError> {
    let property = "authorizer.class.name";
    match values.text(property).unwrap_or_default() {
        "" => return Ok(None),
        AUTHORIZER => {}
        old if OLD_AUTHORIZERS.contains(&old) => {
            warnings.push(format!(
                "{property}: {old} is gone since Kafka 4.0; {AUTHORIZER} is used, by the same rules"
            ));
        }
        other => {
            return Err(error(
                property,
                format!("{other} cannot be loaded here: use {AUTHORIZER}"),
            ));
        }
    }
    let mut super_users = Vec::new();
    // Distinguished names contain commas.
    for name in values
        .text("super.users")
        .unwrap_or_default()
        .split(';')
        .map(str::trim)
    {
        if !name.is_empty() && !name.contains(':') {
            let problem = format!("{name} is no principal: write User:{name}, with ; between several");
            return Err(error("super.users", problem));
        }
        super_users.extend((!name.is_empty()).then(|| Arc::from(name)));
    }
    Ok(Some(AuthorizerConfig {
        super_users,
        allow_everyone: values.boolean("allow.everyone.if.no.acl.found"),
        reserved_topics: values.reserved_topics(),
        has_peers: !cluster.is_alone(),
    }))
}

fn tokens(values: &Values) -> Option<TokenConfig> {
    let signed = |name| i64::try_from(values.span(name)).unwrap_or(i64::MAX);
    Some(TokenConfig {
        key: Secret::new(values.text("delegation.token.secret.key")?),
        times: TokenTimes {
            longest_ms: signed("delegation.token.max.lifetime.ms"),
            period_ms: signed("delegation.token.expiry.time.ms"),
        },
    })
}

/// Reads `SCRAM-SHA-256=[name=alice,password=secret];...`, the format of `kafka-storage format --add-scram`.
fn first_users(values: &Values) -> Result<Vec<FirstUser>, ListenerError> {
    let property = "klamm.users";
    let wrong = || {
        let form = "SCRAM-SHA-256=[name=alice,password=secret], with ; between several";
        error(property, format!("it is not of the form {form}"))
    };
    let mut users = Vec::new();
    for entry in values
        .text(property)
        .unwrap_or_default()
        .split(';')
        .map(str::trim)
    {
        if entry.is_empty() {
            continue;
        }
        let (mechanism, options) = entry.split_once('=').ok_or_else(wrong)?;
        let Some(Mechanism::Scram(hash)) = Mechanism::from_name(mechanism.trim()) else {
            return Err(wrong());
        };
        let options = options
            .trim()
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
            .ok_or_else(wrong)?;
        let pairs = options
            .split(',')
            .map(|pair| pair.split_once('=').ok_or_else(wrong));
        let pairs = pairs.try_collect_map()?;
        let option = |name: &str| {
            pairs
                .get(name)
                .map(|value| value.trim().trim_matches('"'))
                .filter(|v| !v.is_empty())
        };
        let iterations = option("iterations")
            .map_or(Ok(ITERATIONS), str::parse)
            .map_err(|_| wrong())?;
        if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
            let problem = format!("iterations are between {ITERATIONS_MIN} and {ITERATIONS_MAX}");
            return Err(error(property, problem));
        }
        users.push(FirstUser {
            name: option("name").ok_or_else(wrong)?.to_owned(),
            hash,
            password: Secret::new(option("password").ok_or_else(wrong)?),
            iterations,
        });
    }
    Ok(users)
}

/// The keys with which this node connects to a listener that it does not have itself, if it has any.
pub(super) fn client_keys(values: &Values, listener: &Listener) -> Option<TlsConfig> {
    let tls = listener
        .protocol
        .is_tls()
        .then(|| ListenerScope { values, listener }.tls());
    Some(TlsConfig {
        client_auth: ClientAuth::None,
        // No client knows this certificate by its names.
        allow_dn_changes: true,
        allow_san_changes: true,
        ..tls?.ok()?
    })
}

/// The settings as they apply to one listener.
struct ListenerScope<'a> {
    values: &'a Values,
    listener: &'a Listener,
}

impl ListenerScope<'_> {
    fn text(&self, name: &str) -> Option<&str> {
        self.own(None, name)
            .or_else(|| self.values.text(name))
            .filter(|value| !value.is_empty())
    }

    /// A setting for this listener, or for a mechanism on it.
    fn own(&self, mechanism: Option<Mechanism>, name: &str) -> Option<&str> {
        let listener = self.listener.name.to_ascii_lowercase();
        let of_mechanism = mechanism.map(|mechanism| {
            let mechanism = mechanism.name().to_ascii_lowercase();
            format!("listener.name.{listener}.{mechanism}.{name}")
        });
        let of_listener = format!("listener.name.{listener}.{name}");
        let names = of_mechanism.into_iter().chain([of_listener]);
        names
            .filter_map(|name| self.values.set(&name))
            .map(|(value, _)| value)
            .next()
    }

    fn list(&self, name: &str) -> Vec<String> {
        let items = self.text(name).into_iter().flat_map(super::setting::split_list);
        items.map(str::to_owned).collect()
    }

    fn secret(&self, name: &str) -> Option<Secret> {
        self.text(name).map(Secret::new)
    }

    fn tls(&self) -> Result<TlsConfig, ListenerError> {
        let client_auth = match self.listener.protocol {
            // As in Kafka, clients that log in need no certificate unless the listener itself requires one.
            SecurityProtocol::SaslSsl => self.own(None, "ssl.client.auth"),
            _ => self.text("ssl.client.auth"),
        };
        let client_auth = match client_auth {
            Some("required") => ClientAuth::Required,
            Some("requested") => ClientAuth::Requested,
            _ => ClientAuth::None,
        };
        let trusted = self.trusted()?;
        if client_auth != ClientAuth::None && trusted.is_none() {
            let problem = format!(
                "{} checks clients' certificates and needs those of their authorities, here or in \
                 ssl.truststore.certificates",
                self.listener.name
            );
            return Err(error("ssl.truststore.location", problem));
        }
        let is_true = |name| self.text(name).is_some_and(|value| value == "true");
        Ok(TlsConfig {
            key: self.key()?,
            key_password: self.secret("ssl.key.password"),
            trusted,
            client_auth,
            protocols: self.list("ssl.enabled.protocols"),
            cipher_suites: self.list("ssl.cipher.suites"),
            allow_dn_changes: is_true("ssl.allow.dn.changes"),
            allow_san_changes: is_true("ssl.allow.san.changes"),
        })
    }

    fn key(&self) -> Result<KeySource, ListenerError> {
        let file = self.text("ssl.keystore.location");
        match (
            file,
            self.secret("ssl.keystore.key"),
            self.text("ssl.keystore.certificate.chain"),
        ) {
            (Some(file), None, None) => {
                let password = self.secret("ssl.keystore.password");
                Ok(KeySource::Store(StoreSource::File(file.into(), password)))
            }
            (None, Some(key), Some(chain)) => Ok(KeySource::Inline {
                key,
                chain: chain.to_owned(),
            }),
            (None, None, None) => {
                let problem = format!(
                    "{} speaks TLS and needs a key and a certificate: `klamm tls new` makes some for trying out",
                    self.listener.name
                );
                Err(error("ssl.keystore.location", problem))
            }
            (Some(_), ..) => {
                let problem = "a key in a file and one in the settings: remove one of them";
                Err(error("ssl.keystore.location", problem))
            }
            (None, ..) => {
                let problem = "ssl.keystore.key and ssl.keystore.certificate.chain go together";
                Err(error("ssl.keystore.key", problem))
            }
        }
    }

    fn trusted(&self) -> Result<Option<StoreSource>, ListenerError> {
        let file = self.text("ssl.truststore.location");
        match (file, self.text("ssl.truststore.certificates")) {
            (Some(_), Some(_)) => {
                let problem = "authorities in a file and others in the settings: remove one of them";
                Err(error("ssl.truststore.location", problem))
            }
            (Some(file), None) => {
                let password = self.secret("ssl.truststore.password");
                Ok(Some(StoreSource::File(file.into(), password)))
            }
            (None, Some(text)) => Ok(Some(StoreSource::Text(text.to_owned()))),
            (None, None) => Ok(None),
        }
    }

    fn sasl(&self, warnings: &mut Vec<String>) -> Result<SaslConfig, ListenerError> {
        let property = "sasl.enabled.mechanisms";
        let mut sasl = SaslConfig {
            max_receive_bytes: self.values.count("sasl.server.max.receive.size"),
            max_reauth_ms: self
                .text("connections.max.reauth.ms")
                .and_then(|ms| ms.parse().ok())
                .unwrap_or(0),
            ..SaslConfig::default()
        };
        for name in self.list(property) {
            let Some(mechanism) = Mechanism::from_name(&name.to_ascii_uppercase()) else {
                let all = Mechanism::ALL.map(Mechanism::name).join(", ");
                let default = if name == "GSSAPI" {
                    " (Kafka's default, Kerberos)"
                } else {
                    ""
                };
                let problem = format!(
                    "{} asks clients to log in by {name}{default}, which is not supported: name some of {all}",
                    self.listener.name
                );
                return Err(error(property, problem));
            };
            match mechanism {
                Mechanism::Plain => sasl.plain_users = self.plain_users()?,
                Mechanism::OAuthBearer => sasl.oauth = Some(self.oauth(warnings)?),
                Mechanism::Scram(_) => {}
            }
            sasl.mechanisms.push(mechanism);
        }
        if sasl.mechanisms.is_empty() {
            let problem = format!(
                "{} asks clients to log in, and there is no way to",
                self.listener.name
            );
            return Err(error(property, problem));
        }
        Ok(sasl)
    }

    /// The login settings for a mechanism: from a setting of this listener, or from the JAAS file of a Java broker.
    fn jaas_entry(&self, mechanism: Mechanism) -> Result<Option<JaasEntry>, ListenerError> {
        let property = "sasl.jaas.config";
        let class = match mechanism {
            Mechanism::Plain => "PlainLoginModule",
            Mechanism::Scram(_) => "ScramLoginModule",
            Mechanism::OAuthBearer => "OAuthBearerLoginModule",
        };
        let entry = if let Some(text) = self.own(Some(mechanism), property) {
            Some(JaasEntry::parse(text).map_err(|wrong| error(property, wrong.to_string()))?)
        } else if let Some(text) = self.values.text("klamm.jaas.file.content") {
            let mut sections = JaasEntry::parse_file(text)
                .map_err(|wrong| error("klamm.jaas.file.content", wrong.to_string()))?;
            let own = format!("{}.KafkaServer", self.listener.name.to_ascii_lowercase());
            let section = sections.remove(&own).or_else(|| sections.remove("KafkaServer"));
            section.into_iter().flatten().find(|entry| entry.class() == class)
        } else {
            None
        };
        Ok(entry.filter(|entry| entry.class() == class))
    }

    /// Users of PLAIN.
    fn plain_users(&self) -> Result<BTreeMap<String, Secret>, ListenerError> {
        let property = "sasl.jaas.config";
        let listener = self.listener.name.to_ascii_lowercase();
        let Some(entry) = self.jaas_entry(Mechanism::Plain)? else {
            let problem = format!(
                "PLAIN needs users on {}: set listener.name.{listener}.plain.sasl.jaas.config to \
                 org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"...\";",
                self.listener.name
            );
            return Err(error(property, problem));
        };
        Ok(entry
            .users()
            .map(|(name, password)| (name.to_owned(), password.clone()))
            .collect_map())
    }
}

#[cfg(test)]
mod tests;
