//! [`Users`]: the users and access rules of the broker in this process, for the HTTP ports.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use klamm_broker::server::{AccessChecker, Logins, Pipe, Server};
use klamm_client::Options;
use klamm_http::{BrokerAuth, Credential, LoginFuture, Resource};
use klamm_protocol::Str;
use klamm_security::Identity;
use klamm_security::acl::Operation;
use klamm_security::sasl::Mechanism;
use tokio::sync::Semaphore;

use super::dialer::InProcessDialer;

/// How many passwords are checked at once. Each takes a thread for some milliseconds, also a wrong one.
const CHECKS_MAX: usize = 2;

pub(crate) struct Users {
    logins: Logins,
    rights: AccessChecker,
    pipe: Pipe,
    checks: Arc<Semaphore>,
    is_alone: bool,
}

impl Users {
    pub(crate) fn of(server: &Server) -> Users {
        Users {
            logins: server.logins(),
            rights: server.rights(),
            pipe: server.pipe(),
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            is_alone: server.observer().standing().0.cluster.is_alone(),
        }
    }

    async fn by_password(&self, name: String, password: klamm_security::Secret) -> Option<Identity> {
        let (turn, logins) = (
            Arc::clone(&self.checks).acquire_owned().await,
            self.logins.clone(),
        );
        let check = move || {
            let _turn = turn;
            logins.by_password(&name, password.reveal())
        };
        tokio::task::spawn_blocking(check).await.ok()?
    }
}

impl BrokerAuth for Users {
    fn log_in(&self, credential: Credential, from: SocketAddr) -> LoginFuture<'_> {
        Box::pin(async move {
            let mut detail = String::new();
            let (identity, mechanism, name) = match credential {
                Credential::Certificate(name) => return self.logins.by_certificate(&name),
                Credential::Token(token) => {
                    let checked = self.logins.check_token(token.reveal());
                    let identity = checked.map_err(|reason| detail = reason).ok();
                    (identity, Mechanism::OAuthBearer, None)
                }
                Credential::Password(name, password) => {
                    let logged = format!("{name:.100}");
                    (
                        self.by_password(name, password).await,
                        Mechanism::Plain,
                        Some(logged),
                    )
                }
            };
            if identity.is_none() {
                self.logins.refuse_because(from, mechanism, name, &detail).await;
            }
            identity
        })
    }

    fn allow(&self, user: &Identity, from: IpAddr, operation: Operation, resource: Resource<'_>) -> bool {
        self.rights.permit(user, from, operation, resource)
    }

    fn name(&self, user: &Identity, from: IpAddr, operation: Operation, resource: Resource<'_>) -> bool {
        self.rights.name(user, from, operation, resource)
    }

    fn is_super(&self, user: &Identity) -> bool {
        !self.has_acls() || self.rights.is_super(user)
    }

    fn has_acls(&self) -> bool {
        self.rights.has_acls()
    }

    fn writes_anywhere(&self, user: &Identity, from: IpAddr) -> bool {
        self.rights.writes_anywhere(user, from)
    }

    fn is_alone(&self) -> bool {
        self.is_alone
    }

    fn password_version(&self, name: &str) -> Option<u64> {
        self.logins.password_version(name)
    }

    fn is_reserved_name(&self, name: &str) -> bool {
        self.logins.is_reserved_name(name)
    }

    fn was_deleted(&self, name: &str) -> bool {
        self.logins.was_deleted(name)
    }

    fn options(&self, user: Identity, from: IpAddr, client_id: &'static str) -> Options {
        let of_user = self.pipe.acting_for(user).for_client_at(from);
        Options {
            bootstrap: self.pipe.address(),
            client_id: Str::from_static(client_id),
            dial: Arc::new(InProcessDialer::for_user(of_user, self.pipe.clone())),
            ..Default::default()
        }
    }
}
