//! [`Proxy`]: the proxy that a connector names for its store. It is itself reached through the worker's, if there is one.

use std::fmt;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::settings::{RawConfig, Settings};
use klamm_connect_runtime::tls::Tls;
use klamm_object_store::{Endpoint, GuardedDialer};
use klamm_security::tls::ServerCheck;
use klamm_support::outbound::OutboundDialer;
use klamm_support::{Dial, DialFuture};

/// Opens tunnels to a store.
pub(crate) struct Proxy {
    place: String,
    /// `NAME:PASSWORD`, or empty.
    login: String,
    /// For the store at the other end.
    tls: Option<Tls>,
}

impl fmt::Debug for Proxy {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Proxy({})", self.place)
    }
}

impl Proxy {
    /// `HOST:PORT` of a URL. The worker's credentials never pass a proxy that a connector chooses.
    pub(crate) fn place(url: &str, raw_config: &RawConfig) -> Result<String, ConnectError> {
        let refused = |reason: &str| ConnectError::Config(reason.to_owned());
        if raw_config
            .get("aws.access.key.id")
            .is_none_or(|key| key.trim().is_empty())
        {
            return Err(refused(
                "set aws.access.key.id, or name the proxy in the worker's variable KLAMM_PROXY",
            ));
        }
        let endpoint = Endpoint::parse(url).ok().filter(|endpoint| !endpoint.is_secure());
        endpoint
            .map(|endpoint| endpoint.place())
            .ok_or_else(|| refused("http://HOST:PORT is wanted"))
    }

    /// `None` also if [`Proxy::place`] refuses it: a stored connector runs without it, as its status says.
    pub(crate) fn from_settings(
        settings: &Settings,
        store: &Endpoint,
    ) -> Result<Option<Proxy>, ConnectError> {
        let Ok(place) = Proxy::place(settings.text("s3.proxy.url"), settings.given()) else {
            return Ok(None);
        };
        let user = settings.optional("s3.proxy.user");
        let login = user.map(|user| format!("{user}:{}", settings.text("s3.proxy.password")));
        let tls = || {
            Tls::new(
                ServerCheck::AuthorityAndName,
                settings.optional("s3.ssl.truststore.location"),
                None,
            )
        };
        Ok(Some(Proxy {
            place,
            login: login.unwrap_or_default(),
            tls: store
                .is_secure()
                .then(tls)
                .transpose()
                .map_err(ConnectError::Config)?,
        }))
    }
}

impl Dial for Proxy {
    fn dial<'a>(&'a self, store: &'a str) -> DialFuture<'a> {
        Box::pin(async move {
            let guarded = GuardedDialer::default();
            let connect = guarded.dial(&self.place);
            let stream = OutboundDialer::tunnel(&self.place, connect, self.login.as_bytes(), store).await?;
            match &self.tls {
                Some(tls) => tls.secure(stream, store).await,
                None => Ok(stream),
            }
        })
    }
}
