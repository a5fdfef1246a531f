//! [`SecureDialer`]: streams to brokers with TLS and a login, configured by Kafka's client settings.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::{fmt, io};

use bytes::BytesMut;
use klamm_protocol::frame::{decode_response_header, encode_request};
use klamm_protocol::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use klamm_protocol::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use klamm_protocol::{Decoder, ErrorCode, Message, Str};
use klamm_security::sasl::{Mechanism, ScramClient, ScramHash, oauthbearer, plain};
use klamm_security::tls::{KeyAndChain, KeyStores};
use klamm_security::{JaasEntry, Secret};
use klamm_support::key_watcher::{KeyWatcher, StoreFiles};
use klamm_support::oauth::OAuthLogin;
use klamm_support::outbound::host_of;
use klamm_support::security_settings::{
    SecuritySettings, SettingError, VERIFICATION, explain_error, invalid_setting,
};
use klamm_support::{Dial, DialFuture, LoginStream, Stream, Tcp, WebLogin, WebToken};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use crate::msk::{self, MskSigner, MskSignerFactory};

/// The largest response during SASL authentication, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Opens streams with TLS, SASL, or both. Each new stream uses the last good keys and certificates from the files.
#[derive(Clone)]
pub struct SecureDialer {
    has_tls: bool,
    keys: Arc<KeyWatcher<DialerStores>>,
    login: Option<SaslLogin>,
    below: Arc<dyn Dial>,
}

impl fmt::Debug for SecureDialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let login = self.login.as_ref().map(|login| match login {
            SaslLogin::Password(login) => login.mechanism,
            SaslLogin::Token(_) | SaslLogin::FixedToken(_) | SaslLogin::MskIam(_) => Mechanism::OAuthBearer,
        });
        write!(f, "Secured(tls: {}, login: {login:?})", self.has_tls)
    }
}

/// The TLS configuration that is built from the key store and the trust store.
#[derive(Clone)]
struct TlsKeys {
    tls: Option<Arc<ClientConfig>>,
    /// The CA certificates; empty for those of the operating system.
    trusted: Arc<[CertificateDer<'static>]>,
}

/// Where a dialer gets its key and its trust store.
struct DialerStores {
    settings: SecuritySettings,
    has_tls: bool,
    /// They replace those that the settings name.
    fixed: Option<KeyStores>,
}

impl StoreFiles for DialerStores {
    type Config = TlsKeys;
    type Error = SettingError;

    fn paths(&self) -> Vec<PathBuf> {
        match self.fixed {
            Some(_) => Vec::new(),
            None => self.settings.paths(),
        }
    }

    fn read_key(&self) -> Result<Option<KeyAndChain>, SettingError> {
        match &self.fixed {
            Some(stores) => Ok(stores.key()),
            None if self.has_tls => self.settings.key(),
            None => Ok(None),
        }
    }

    fn read_trusted(&self) -> Result<Vec<CertificateDer<'static>>, SettingError> {
        match &self.fixed {
            Some(stores) => Ok(stores.trusted().to_vec()),
            None => self.settings.trusted(),
        }
    }

    fn configure(&self, stores: &KeyStores) -> Result<TlsKeys, SettingError> {
        Ok(TlsKeys {
            tls: self.has_tls.then(|| self.settings.tls(stores)).transpose()?,
            trusted: stores.trusted().into(),
        })
    }
}

#[derive(Clone)]
enum SaslLogin {
    Password(PasswordLogin),
    Token(OAuthLogin),
    /// A token that another program has got, and that cannot be renewed.
    FixedToken(Secret),
    MskIam(Arc<dyn MskSigner>),
}

/// A login by PLAIN or SCRAM.
#[derive(Clone)]
struct PasswordLogin {
    mechanism: Mechanism,
    name: String,
    password: Secret,
    /// Whether name and password are the id and HMAC of a delegation token.
    by_token: bool,
}

impl SecureDialer {
    /// Reads the security settings of a Kafka client, by the names of Java or librdkafka, and the files that they name.
    /// Ignores all other settings.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn from_settings(settings: &BTreeMap<String, String>) -> Result<SecureDialer, SettingError> {
        SecureDialer::new(settings, None, None)
    }

    /// Like [`SecureDialer::from_settings`], and also takes the settings of an IAM login to Amazon MSK.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn with_msk_iam(
        settings: &BTreeMap<String, String>,
        signer: MskSignerFactory,
    ) -> Result<SecureDialer, SettingError> {
        SecureDialer::new(settings, None, Some(signer))
    }

    /// Like [`SecureDialer::from_settings`], with stores that were accepted elsewhere in place of those that the settings name.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn with_stores(
        settings: &BTreeMap<String, String>,
        stores: KeyStores,
    ) -> Result<SecureDialer, SettingError> {
        SecureDialer::new(settings, Some(stores), None)
    }

    /// Replaces the password of a login by PLAIN or SCRAM. A setting would lose the blanks at its edges.
    #[must_use]
    pub fn with_password(mut self, password: Secret) -> SecureDialer {
        if let Some(SaslLogin::Password(login)) = &mut self.login {
            login.password = password;
        }
        self
    }

    /// Dialers with the same TLS that log in as another user: one for each mechanism that the user may have, beginning with
    /// this dialer's own. PLAIN sends the password itself, so it is among them only with TLS, or as the own mechanism.
    pub fn for_password(&self, name: &str, password: &Secret) -> Vec<SecureDialer> {
        let own = match &self.login {
            Some(SaslLogin::Password(login)) => Some(login.mechanism),
            _ => None,
        };
        let scram = [ScramHash::Sha512, ScramHash::Sha256].map(Mechanism::Scram);
        let others = scram.into_iter().chain(self.has_tls.then_some(Mechanism::Plain));
        let others = others.filter(|mechanism| Some(*mechanism) != own);
        let dialer = |mechanism| SecureDialer {
            login: Some(SaslLogin::Password(PasswordLogin {
                mechanism,
                name: name.to_owned(),
                password: password.clone(),
                by_token: false,
            })),
            ..self.clone()
        };
        own.into_iter().chain(others).map(dialer).collect()
    }

    /// A dialer with the same TLS that logs in with another user's OAuth token.
    #[must_use]
    pub fn for_token(&self, token: Secret) -> SecureDialer {
        SecureDialer {
            login: Some(SaslLogin::FixedToken(token)),
            ..self.clone()
        }
    }

    /// Whether it logs in by SASL.
    pub fn has_sasl(&self) -> bool {
        self.login.is_some()
    }

    /// Whether the brokers know its connections as those of a user: by SASL, or by a client certificate.
    pub async fn authenticates(&self) -> bool {
        let tls = self.keys.current().await.tls;
        self.has_sasl() || tls.is_some_and(|tls| tls.client_auth_cert_resolver.has_certs())
    }

    fn new(
        settings: &BTreeMap<String, String>,
        fixed: Option<KeyStores>,
        signer: Option<MskSignerFactory>,
    ) -> Result<SecureDialer, SettingError> {
        let settings = SecuritySettings(settings.clone());
        let protocol = settings
            .text("security.protocol")
            .unwrap_or("PLAINTEXT")
            .to_ascii_uppercase();
        let (has_tls, has_login) = match protocol.as_str() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => {
                return Err(invalid_setting(
                    "security.protocol",
                    "it is PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL",
                ));
            }
        };
        let login = has_login
            .then(|| SaslLogin::from_settings(&settings, signer))
            .transpose()?;
        let keys = KeyWatcher::open(DialerStores {
            settings,
            has_tls,
            fixed,
        })?;
        Ok(SecureDialer {
            has_tls,
            keys,
            login,
            below: Arc::new(Tcp),
        })
    }

    /// TLS that accepts any server certificate, so it protects only against passive eavesdropping.
    ///
    /// # Errors
    /// If TLS cannot be configured.
    pub fn unchecked() -> Result<SecureDialer, SettingError> {
        let settings = [("security.protocol", "SSL"), (VERIFICATION, "false")];
        SecureDialer::from_settings(&settings.map(|(name, value)| (name.into(), value.into())).into())
    }

    /// Runs TLS and SASL over the streams of `below`, instead of TCP.
    #[must_use]
    pub fn over(self, below: Arc<dyn Dial>) -> SecureDialer {
        SecureDialer { below, ..self }
    }

    /// With OAUTHBEARER, gets a token now and renews it from then on, so that the first connection needs no identity
    /// provider. Must be called inside a runtime.
    pub fn keep_token_fresh(&self) {
        if let Some(SaslLogin::Token(login)) = &self.login {
            login.tokens.keep_fresh();
        }
    }

    async fn own_authorities(&self) -> Option<Vec<CertificateDer<'static>>> {
        Some(self.keys.current().await.trusted.to_vec()).filter(|trusted| !trusted.is_empty())
    }

    async fn open(&self, address: &str) -> io::Result<LoginStream> {
        let mut stream = self.connect(address).await?;
        let lifetime_ms = match &self.login {
            None => 0,
            Some(SaslLogin::Password(login)) => login.log_in(&mut *stream).await?,
            Some(SaslLogin::Token(login)) => return self.log_in_with_token(stream, address, login).await,
            Some(SaslLogin::FixedToken(token)) => {
                choose_mechanism(&mut *stream, Mechanism::OAuthBearer).await?;
                send_token(&mut *stream, token.reveal(), &[]).await?
            }
            Some(SaslLogin::MskIam(signer)) => log_in_to_msk(&mut *stream, address, &**signer).await?,
        };
        Ok(LoginStream::new(stream, lifetime_ms))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let keys = self.keys.current().await;
        let stream = self.below.dial(address).await?;
        let Some(config) = keys.tls else {
            return Ok(stream);
        };
        let name = ServerName::try_from(host_of(address).to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let connecting = TlsConnector::from(config).connect(name, stream);
        Ok(Box::new(connecting.await.map_err(explain_error)?))
    }

    async fn log_in_with_token(
        &self,
        mut stream: Box<dyn Stream>,
        address: &str,
        login: &OAuthLogin,
    ) -> io::Result<LoginStream> {
        choose_mechanism(&mut *stream, Mechanism::OAuthBearer).await?;
        login.tokens.keep_fresh();
        let token = login.tokens.token().await.map_err(io::Error::other)?;
        let refusal = match send_token(&mut *stream, token.reveal(), &login.extensions).await {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => error,
            result => return result.map(|lifetime_ms| LoginStream::new(stream, lifetime_ms)),
        };
        // The provider may have withdrawn the key of a kept token. Callers give up after a refusal, so try a new one.
        let Some(token) = login
            .tokens
            .replace(token.reveal())
            .await
            .map_err(io::Error::other)?
        else {
            return Err(refusal);
        };
        let mut stream = self.connect(address).await?;
        choose_mechanism(&mut *stream, Mechanism::OAuthBearer).await?;
        let lifetime_ms = send_token(&mut *stream, token.reveal(), &login.extensions).await?;
        Ok(LoginStream::new(stream, lifetime_ms))
    }
}

/// The cause of a connection's I/O error when a broker has responded, and refused the login.
#[derive(Debug, thiserror::Error)]
#[error("the broker refuses the login: {0}")]
pub struct LoginRefused(String);

impl LoginRefused {
    /// The I/O error for a broker's message.
    pub fn error(message: &str) -> io::Error {
        io::Error::new(io::ErrorKind::PermissionDenied, LoginRefused(message.to_owned()))
    }

    /// Whether an error is such a refusal.
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<LoginRefused>())
    }
}

fn permission_denied(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason.into())
}

impl Dial for SecureDialer {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        Box::pin(async move { Ok(self.open(address).await?.stream) })
    }

    fn dial_login<'a>(
        &'a self,
        address: &'a str,
    ) -> Pin<Box<dyn Future<Output = io::Result<LoginStream>> + Send + 'a>> {
        Box::pin(self.open(address))
    }

    fn web_login(&self) -> Pin<Box<dyn Future<Output = Option<WebLogin>> + Send + '_>> {
        Box::pin(async {
            let login = match &self.login {
                Some(SaslLogin::Password(login)) if !login.by_token => login,
                _ => return None,
            };
            Some(WebLogin {
                user: (login.name.clone(), login.password.clone()),
                has_tls: self.has_tls,
                trusted: self.own_authorities().await,
            })
        })
    }

    fn web_token(&self) -> Pin<Box<dyn Future<Output = Option<WebToken>> + Send + '_>> {
        Box::pin(async {
            let Some(SaslLogin::Token(login)) = &self.login else {
                return None;
            };
            Some(WebToken {
                token: login.tokens.token().await.ok()?,
                has_tls: self.has_tls,
                trusted: self.own_authorities().await,
            })
        })
    }
}

impl PasswordLogin {
    /// Returns the login's lifetime in milliseconds.
    async fn log_in(&self, stream: &mut dyn Stream) -> io::Result<i64> {
        choose_mechanism(stream, self.mechanism).await?;
        let Mechanism::Scram(hash) = self.mechanism else {
            let message = plain::message(&self.name, self.password.reveal());
            return Ok(authenticate(stream, message).await?.session_lifetime_ms);
        };
        let mut nonce = [0; 18];
        aws_lc_rs::rand::fill(&mut nonce)
            .map_err(|_| io::Error::other("the system gives no random numbers"))?;
        let mut scram = ScramClient::new(hash, &self.name, self.password.clone(), self.by_token, nonce);
        let challenge = authenticate(stream, scram.first()).await?;
        let proof = scram
            .prove(&challenge.auth_bytes)
            .map_err(|error| permission_denied(error.to_string()))?;
        let last = authenticate(stream, proof).await?;
        scram
            .finish(&last.auth_bytes)
            .map_err(|error| permission_denied(error.to_string()))?;
        Ok(last.session_lifetime_ms)
    }
}

async fn choose_mechanism(stream: &mut dyn Stream, mechanism: Mechanism) -> io::Result<()> {
    let request = SaslHandshakeRequest {
        mechanism: mechanism.name().into(),
    };
    let response: SaslHandshakeResponse = call(stream, 17, 1, &request).await?;
    if response.error_code == ErrorCode::UNSUPPORTED_SASL_MECHANISM {
        let offered: Vec<&str> = response.mechanisms.iter().map(|name| &**name).collect();
        let offered = offered.join(", ");
        return Err(permission_denied(format!(
            "the broker does not support the mechanism {mechanism}, but {offered}"
        )));
    }
    if !response.error_code.is_none() {
        return Err(permission_denied(
            "this listener of the broker wants no login: set security.protocol without SASL_",
        ));
    }
    Ok(())
}

/// Returns the login's lifetime in milliseconds.
async fn log_in_to_msk(stream: &mut dyn Stream, address: &str, signer: &dyn MskSigner) -> io::Result<i64> {
    let token = signer.token(host_of(address)).await?;
    choose_mechanism(stream, Mechanism::OAuthBearer).await?;
    send_token(stream, &token, &[]).await.map_err(|error| match error.kind() {
        // The advice for a `LoginRefused` is about passwords.
        io::ErrorKind::PermissionDenied => permission_denied(format!(
            "{error}. Check the AWS credentials, the region, and that an IAM policy allows kafka-cluster:Connect"
        )),
        _ => error,
    })
}

/// Returns the login's lifetime in milliseconds.
async fn send_token(
    stream: &mut dyn Stream,
    token: &str,
    extensions: &[(String, String)],
) -> io::Result<i64> {
    let response = authenticate(stream, oauthbearer::message(token, extensions)).await?;
    if !response.auth_bytes.is_empty() {
        // After this acknowledgement, the broker responds with the error.
        authenticate(stream, oauthbearer::ACKNOWLEDGEMENT.to_vec()).await?;
        return Err(permission_denied("the broker does not take the token"));
    }
    Ok(response.session_lifetime_ms)
}

async fn authenticate(stream: &mut dyn Stream, message: Vec<u8>) -> io::Result<SaslAuthenticateResponse> {
    let request = SaslAuthenticateRequest {
        auth_bytes: message.into(),
    };
    let response: SaslAuthenticateResponse = call(stream, 36, 1, &request).await?;
    if response.error_code.is_none() {
        return Ok(response);
    }
    let message = response
        .error_message
        .as_deref()
        .unwrap_or("Authentication failed");
    Err(LoginRefused::error(message))
}

/// Sends one request of a login, before the stream becomes a [`Connection`](crate::Connection).
async fn call<Q: Message, A: Message>(
    stream: &mut dyn Stream,
    key: i16,
    version: i16,
    request: &Q,
) -> io::Result<A> {
    let malformed = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "the answer is not that of a Kafka broker",
        )
    };
    let client_id = Str::from_static("klamm");
    let parts = encode_request(key, version, 0, Some(&client_id), request).map_err(|_| malformed())?;
    stream.write_all(&parts.concat()).await?;
    stream.flush().await?;
    let length = stream.read_i32().await?;
    let length = usize::try_from(length)
        .ok()
        .filter(|length| *length <= RESPONSE_BYTES_MAX)
        .ok_or_else(malformed)?;
    let mut frame = BytesMut::zeroed(length);
    stream.read_exact(&mut frame).await?;
    let mut input = Decoder::new(frame.freeze());
    decode_response_header::<A>(&mut input, key, version).map_err(|_| malformed())?;
    A::decode(&mut input, version).map_err(|_| malformed())
}

impl SaslLogin {
    fn from_settings(
        settings: &SecuritySettings,
        signer: Option<MskSignerFactory>,
    ) -> Result<SaslLogin, SettingError> {
        let setting = "sasl.jaas.config";
        let entry = settings.text(setting).map(JaasEntry::parse).transpose();
        let entry = entry.map_err(|error| invalid_setting(setting, error));
        if msk::is_iam_login(settings) {
            let problem = "only the command line and `klamm mirror` can log in to Amazon MSK with IAM";
            let signer = signer.ok_or_else(|| invalid_setting("sasl.mechanism", problem))?;
            let signer =
                signer(&msk::options_of(entry?)).map_err(|problem| invalid_setting(setting, problem))?;
            return Ok(SaslLogin::MskIam(signer));
        }
        let all = Mechanism::ALL.map(Mechanism::name).join(", ");
        let mechanism = settings
            .text("sasl.mechanism")
            .and_then(|name| Mechanism::from_name(&name.to_ascii_uppercase()));
        let mechanism =
            mechanism.ok_or_else(|| invalid_setting("sasl.mechanism", format!("it is one of {all}")))?;
        let entry = entry?;
        if mechanism == Mechanism::OAuthBearer {
            return OAuthLogin::from_settings(settings, entry).map(SaslLogin::Token);
        }
        let option = |name: &str| entry.as_ref().and_then(|entry| entry.option(name)).cloned();
        let name = option("username").or_else(|| settings.secret("sasl.username"));
        let password = option("password").or_else(|| settings.secret("sasl.password"));
        let (Some(name), Some(password)) = (name, password) else {
            let problem = "a login needs a name and a password: sasl.username and sasl.password, or in this setting \
                           org.apache.kafka.common.security.plain.PlainLoginModule required username=\"...\" \
                           password=\"...\";";
            return Err(invalid_setting(setting, problem));
        };
        Ok(SaslLogin::Password(PasswordLogin {
            mechanism,
            name: name.reveal().to_owned(),
            password,
            by_token: option("tokenauth").is_some_and(|value| value.reveal().eq_ignore_ascii_case("true")),
        }))
    }
}

#[cfg(test)]
mod tests {
    use klamm_security::tls::authority::{Authority, Validity};

    use super::*;

    fn settings(pairs: &[(&str, &str)]) -> Result<SecureDialer, String> {
        let settings = pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        SecureDialer::from_settings(&settings.collect()).map_err(|error| error.to_string())
    }

    #[test]
    fn settings_are_those_of_kafka_s_clients_and_say_what_is_missing() {
        let sasl = ("security.protocol", "SASL_PLAINTEXT");
        let plain = ("sasl.mechanism", "PLAIN");
        let jaas = "a.PlainLoginModule required username=\"a\" password=\"secret\";";
        let login = settings(&[sasl, plain, ("sasl.jaas.config", jaas)]).unwrap();
        assert_eq!(format!("{login:?}"), "Secured(tls: false, login: Some(Plain))");
        assert!(settings(&[sasl, plain, ("sasl.username", "a"), ("sasl.password", "b")]).is_ok());
        assert!(settings(&[("client.id", "x")]).unwrap().login.is_none());
        for (pairs, words) in [
            (&[("security.protocol", "TLS")][..], "SASL_SSL"),
            (&[sasl], "SCRAM-SHA-256"),
            (&[sasl, plain], "sasl.username"),
            (
                &[sasl, ("sasl.mechanism", "AWS_MSK_IAM")],
                "only the command line",
            ),
            (&[sasl, ("sasl.mechanism", "OAUTHBEARER")], "token.endpoint.url"),
            (&[("ssl.truststore.location", "/nowhere")], "/nowhere"),
        ] {
            let error = settings(pairs).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn another_users_password_is_not_sent_in_plain_text_unless_the_own_one_is() {
        for (protocol, own, expected) in [
            ("SASL_PLAINTEXT", "SCRAM-SHA-256", "SCRAM-SHA-256 SCRAM-SHA-512"),
            ("SASL_PLAINTEXT", "PLAIN", "PLAIN SCRAM-SHA-512 SCRAM-SHA-256"),
        ] {
            let login = [
                ("sasl.mechanism", own),
                ("sasl.username", "a"),
                ("sasl.password", "b"),
            ];
            let dialer = settings(&[("security.protocol", protocol), login[0], login[1], login[2]]).unwrap();
            let mechanism = |dialer: SecureDialer| match dialer.login {
                Some(SaslLogin::Password(login)) if login.name == "ann" => login.mechanism.name(),
                _ => "another login",
            };
            let dialers = dialer.for_password("ann", &Secret::new("c"));
            assert_eq!(
                Vec::from_iter(dialers.into_iter().map(mechanism)).join(" "),
                expected
            );
        }
    }

    #[tokio::test]
    async fn the_files_of_librdkafka_are_read_and_followed() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        let validity = Validity { now_ms: 0, days: 1 };
        let authority = Authority::new("ca", validity).unwrap();
        let issued = authority.issue("ann", &[], validity).unwrap();
        std::fs::write(path("ca"), &authority.own.certificate).unwrap();
        std::fs::write(path("certificate"), &issued.certificate).unwrap();
        std::fs::write(path("key"), issued.key.reveal()).unwrap();
        let secured = settings(&[
            ("security.protocol", "sasl_ssl"),
            ("sasl.mechanisms", "OAUTHBEARER"),
            ("sasl.oauthbearer.token.endpoint.url", "https://localhost/token"),
            ("sasl.oauthbearer.client.id", "ann"),
            ("sasl.oauthbearer.client.secret", "secret"),
            ("ssl.ca.location", &path("ca")),
            ("ssl.certificate.location", &path("certificate")),
            ("ssl.key.location", &path("key")),
        ]);
        let secured = secured.unwrap();
        assert!(matches!(secured.login, Some(SaslLogin::Token(_))));
        let keys = secured.keys.current().await;
        assert!(keys.tls.unwrap().client_auth_cert_resolver.has_certs());
        assert_eq!(keys.trusted.len(), 1);
        let next = Authority::new("next", validity).unwrap();
        std::fs::write(path("ca"), authority.own.certificate + &next.own.certificate).unwrap();
        assert_eq!(secured.keys.current().await.trusted.len(), 2);
    }

    #[tokio::test]
    async fn a_refused_or_unreadable_store_leaves_the_last_good_one_and_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let [key, ca] = ["key", "ca"].map(|name| folder.path().join(name).display().to_string());
        let days_ago = |days: i64| Validity {
            now_ms: klamm_support::clock::unix_ms() - days * 86_400_000,
            days: 2,
        };
        let authority = Authority::new("ca", days_ago(0)).unwrap();
        let issue = |validity| {
            let issued = authority.issue("ann", &[], validity).unwrap();
            std::fs::write(&key, issued.certificate + issued.key.reveal()).unwrap();
        };
        issue(days_ago(0));
        std::fs::write(&ca, &authority.own.certificate).unwrap();
        let stores = [
            ("ssl.keystore.location", &*key),
            ("ssl.truststore.location", &*ca),
        ];
        let secured = settings(&[("security.protocol", "SSL"), stores[0], stores[1]]).unwrap();
        let first = secured.keys.current().await.tls.unwrap();
        let refusals = || {
            let all = klamm_support::key_watcher::outgoing_refusals().into_iter();
            Vec::from_iter(all.filter(|refusal| refusal.contains(&key) || refusal.contains(&ca)))
        };
        issue(days_ago(5));
        std::fs::remove_file(&ca).unwrap();
        assert!(Arc::ptr_eq(&secured.keys.current().await.tls.unwrap(), &first));
        assert!(
            refusals().len() == 2 && refusals()[0].contains("has expired"),
            "{:?}",
            refusals()
        );
        // The key is renewed although the trust store is still missing.
        issue(days_ago(1));
        assert!(!Arc::ptr_eq(&secured.keys.current().await.tls.unwrap(), &first));
        assert_eq!(refusals().len(), 1);
        drop(secured);
        assert_eq!(refusals(), [""; 0]);
    }
}
