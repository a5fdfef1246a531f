//! [`Logins`]: checks the credentials that clients show to the HTTP ports, as the listeners for clients would.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;

use klamm_security::Identity;
use klamm_security::sasl::{Mechanism, ScramCredential, ScramHash};
use klamm_security::tls::ClientAuth;

use super::closing::DisconnectReason;
use super::login::{failed_login_delay, with_login_context};
use super::shared::ServerState;
use super::users::is_reserved_name;
use crate::config::{SaslConfig, SecurityConfig};
use crate::login::{LoginContext, LoginFailure};

/// Kafka's default number of SCRAM iterations. A login of an unknown user costs as many.
const USUAL_ITERATIONS: u32 = 4096;

/// Checks credentials against the users of a running broker, without locking the control plane.
#[derive(Clone)]
pub struct Logins {
    pub(super) shared: Arc<ServerState>,
    /// The listeners for clients.
    pub(super) listeners: Arc<[String]>,
}

/// Whether a listener accepts no client without a certificate.
pub(super) fn wants_certificate(security: &SecurityConfig, listener: &str) -> bool {
    let tls = security.tls.get(listener);
    tls.is_some_and(|tls| tls.client_auth == ClientAuth::Required)
}

impl Logins {
    /// Whether a listener for clients has logins or certificates, or there is an authorizer.
    pub fn exist(&self) -> bool {
        let config = self.shared.driver.config();
        let has_sasl = |name: &String| config.security.sasl.contains_key(name);
        config.security.authorizer.is_some()
            || self.listeners.iter().any(has_sasl)
            || self.take_certificates()
    }

    fn take_certificates(&self) -> bool {
        let config = self.shared.driver.config();
        self.listeners.iter().any(|name| {
            let tls = config.security.tls.get(name);
            tls.is_some_and(|tls| tls.client_auth != ClientAuth::None)
                && !config.security.sasl.contains_key(name)
        })
    }

    /// The first user that `check` finds at a listener where a login alone is enough.
    fn find(
        &self,
        mut check: impl FnMut(&SaslConfig, &LoginContext<'_>) -> Option<Identity>,
    ) -> Option<Identity> {
        let config = self.shared.driver.config();
        self.listeners.iter().find_map(|name| {
            let sasl = config.security.sasl.get(name);
            let sasl = sasl.filter(|_| !wants_certificate(&config.security, name))?;
            with_login_context(&self.shared, name, |validator| check(sasl, validator))
        })
    }

    /// The user of PLAIN or SCRAM with this password. Computes for some milliseconds, also for a missing user.
    pub fn by_password(&self, name: &str, password: &str) -> Option<Identity> {
        self.find(|sasl, validator| {
            let is_right = sasl.mechanisms.iter().any(|mechanism| match *mechanism {
                Mechanism::Plain => !password.is_empty() && validator.accounts.has_password(name, password),
                Mechanism::Scram(hash) => match validator.accounts.scram(hash, name) {
                    Some(credential) => credential.is_for(hash, password),
                    None => {
                        std::hint::black_box(ScramCredential::new(hash, password, &[0], USUAL_ITERATIONS));
                        false
                    }
                },
                Mechanism::OAuthBearer => false,
            });
            is_right.then(|| Identity::user(name))
        })
    }

    /// A number that changes with each password of a user, of SCRAM or PLAIN; `None` if the user has none. Brokers that
    /// accept the same passwords from clients have the same number.
    pub fn password_version(&self, name: &str) -> Option<u64> {
        let (config, image) = (self.shared.driver.config(), self.shared.driver.image());
        let scram = [ScramHash::Sha256, ScramHash::Sha512].into_iter();
        let scram = scram.filter_map(|hash| Some(&image.security.scram(name, hash)?.stored_key[..]));
        let of_clients = self
            .listeners
            .iter()
            .filter_map(|name| config.security.sasl.get(name));
        let plain = of_clients.filter_map(|sasl| Some(sasl.plain_users.get(name)?.reveal().as_bytes()));
        let mut secrets = BTreeSet::from_iter(scram.chain(plain));
        // Such a user cannot log in at an HTTP port, but may own a connector or a query.
        if secrets.is_empty() {
            let of_nodes = config.security.sasl.values();
            secrets.extend(of_nodes.filter_map(|sasl| Some(sasl.plain_users.get(name)?.reveal().as_bytes())));
        }
        let mut version = DefaultHasher::new();
        secrets.hash(&mut version);
        (!secrets.is_empty()).then(|| version.finish())
    }

    /// Whether a user who has no password is gone: a SCRAM credential of it was deleted, or no listener knows users by
    /// tokens or certificates. Nothing records the removal of a user of PLAIN.
    pub fn was_deleted(&self, name: &str) -> bool {
        let config = self.shared.driver.config();
        let mut mechanisms = config.security.sasl.values().flat_map(|sasl| &sasl.mechanisms);
        let has_others = mechanisms.any(|one| *one == Mechanism::OAuthBearer) || self.take_certificates();
        !has_others || self.shared.driver.image().security.was_deleted(name)
    }

    /// Whether no user of an identity provider may have this name, since it is that of a super user with a password.
    pub fn is_reserved_name(&self, name: &str) -> bool {
        is_reserved_name(&self.shared.driver.config(), &self.shared.driver.image(), name)
    }

    /// The user of an identity provider's token. Any client can make an unsigned token, so those do not count.
    ///
    /// # Errors
    /// The reason of each listener that refuses the token, for [`Logins::refuse_because`].
    pub fn check_token(&self, token: &str) -> Result<Identity, String> {
        let mut reasons = Vec::new();
        let identity = self.find(|sasl, validator| {
            let is_signed = sasl.oauth.as_ref().is_some_and(|oauth| oauth.jwks_url.is_some());
            if !is_signed || !sasl.mechanisms.contains(&Mechanism::OAuthBearer) {
                return None;
            }
            let login = validator.accounts.log_in_by_jwt(token);
            Some(
                login
                    .map_err(|error| reasons.push(error.to_string()))
                    .ok()?
                    .identity,
            )
        });
        reasons.dedup();
        identity.ok_or_else(|| reasons.join("; "))
    }

    /// The user of a verified certificate with this distinguished name, if a listener knows users by certificates.
    pub fn by_certificate(&self, name: &str) -> Option<Identity> {
        let user = self
            .shared
            .driver
            .config()
            .security
            .certificate_names
            .apply(name)?;
        self.take_certificates().then(|| Identity::user(&user))
    }

    /// Logs a failed login, and delays its response.
    pub async fn refuse(&self, address: SocketAddr, mechanism: Mechanism, user: Option<String>) {
        self.refuse_because(address, mechanism, user, "").await;
    }

    /// Like [`Logins::refuse`], with a detail for the log unless that is empty.
    pub async fn refuse_because(
        &self,
        address: SocketAddr,
        mechanism: Mechanism,
        user: Option<String>,
        detail: &str,
    ) {
        let colon = if detail.is_empty() { "" } else { ": " };
        let close_reason = DisconnectReason::Login(LoginFailure::Refused {
            mechanism,
            user,
            reason: format!("no listener accepts what was sent to an HTTP port{colon}{detail}"),
        });
        self.shared.disconnects.note(address, None, &close_reason);
        tokio::time::sleep(failed_login_delay(&self.shared)).await;
    }
}
