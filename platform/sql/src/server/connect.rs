//! A client for Connect's REST API. It acts with the rights of the user who sent the statement, and no others.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, header};
use axum::{Extension, Router};
use klamm_http::{Account, Listener, Peer, Settings, origin};
use klamm_support::web;
use serde_json::Value;
use tokio::time::timeout;
use tower::ServiceExt;

use super::entities::RestError;

/// The limits for one response of Connect.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A client for the Kafka Connect cluster that runs the statements about connectors. The default value has no cluster.
#[derive(Clone, Debug, Default)]
pub struct ConnectClient(Option<Arc<ConnectEndpoint>>);

#[derive(Debug)]
enum ConnectEndpoint {
    InProcess(Router, AnonymousAccess),
    At(Uri, AnonymousAccess),
}

/// Which unauthenticated clients of the SQL port could also reach Connect's own port. Unauthenticated means without the
/// [`Account`] of a login. A password from `klamm.http.users` makes no difference, because it only opens the ports that its user
/// can reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AnonymousAccess {
    All,
    LocalOnly,
    Denied,
}

impl AnonymousAccess {
    /// For a remote Connect, decides from the URL's host, since its settings are unknown.
    fn for_url(url: &Uri) -> AnonymousAccess {
        let address = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let address = address.parse().map(|address: IpAddr| address.to_canonical());
        if address.is_ok_and(|address| address.is_loopback() || address.is_unspecified())
            || origin::is_local(Ipv4Addr::LOCALHOST.into(), url, &HeaderMap::new())
        {
            AnonymousAccess::LocalOnly
        } else {
            AnonymousAccess::All
        }
    }

    fn at(connect: &Settings, sql: &Settings) -> AnonymousAccess {
        let needs_certificate = |port: &Settings, listener: &Listener| {
            listener.tls && port.tls.as_ref().is_some_and(|tls| tls.truststore.is_some())
        };
        let is_matched = |own: &Listener| {
            connect.listeners.iter().any(|other| {
                let is_everywhere = ["", "0.0.0.0", "::"].contains(&other.host.as_str());
                (is_everywhere || other.host == own.host)
                    && (needs_certificate(sql, own) || !needs_certificate(connect, other))
            })
        };
        let mut listeners = connect.listeners.iter();
        if sql.listeners.iter().all(is_matched) {
            AnonymousAccess::All
        } else if listeners.all(|listener| needs_certificate(connect, listener)) {
            AnonymousAccess::Denied
        } else {
            AnonymousAccess::LocalOnly
        }
    }
}

impl ConnectClient {
    /// Uses the Connect that runs in this process, given its routes, the settings of its port, and the settings of the
    /// SQL port. Both ports must have the same users.
    pub fn beside(router: Router, connect: &Settings, sql: &Settings) -> ConnectClient {
        ConnectClient(Some(Arc::new(ConnectEndpoint::InProcess(
            router,
            AnonymousAccess::at(connect, sql),
        ))))
    }

    /// Uses the Connect at a URL (ksqlDB: `ksql.connect.url`), and forwards each client's `Authorization` header to it.
    /// A loopback URL is available only to clients on this machine.
    ///
    /// # Errors
    /// Fails if the URL is not `http` or `https`, or if it contains credentials, which all clients would share.
    pub fn at(url: &str) -> Result<ConnectClient, String> {
        let is_web = |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none();
        let url = url.parse().ok().filter(is_web);
        let url = url.ok_or("http://HOST:PORT or https://HOST:PORT is expected")?;
        if url
            .authority()
            .is_some_and(|authority| authority.as_str().contains('@'))
        {
            return Err("it may have no login, as Connect gets that of each statement's sender".to_owned());
        }
        let anonymous = AnonymousAccess::for_url(&url);
        Ok(ConnectClient(Some(Arc::new(ConnectEndpoint::At(url, anonymous)))))
    }

    /// Adds this client to the SQL server's routes, which then send their connector statements to it.
    pub fn attached_to(self, sql: Router) -> Router {
        sql.layer(Extension(self))
    }
}

/// The Connect client together with the identity of the user who sent the current request.
#[derive(Default)]
pub(crate) struct ConnectSession {
    connect: ConnectClient,
    account: Option<Account>,
    /// The console's requests do not come through a port. It sends them only for users who may change connectors on its
    /// own pages.
    is_console: bool,
    /// The client's address. It is `None` for a client on this machine, and for the console.
    remote_address: Option<IpAddr>,
    authorization: Option<HeaderValue>,
}

impl<S: Sync> FromRequestParts<S> for ConnectSession {
    type Rejection = Infallible;

    async fn from_request_parts(head: &mut Parts, _: &S) -> Result<ConnectSession, Infallible> {
        let peer = head.extensions.get::<Peer>();
        let from = peer.map(|peer| peer.address.ip().to_canonical());
        Ok(ConnectSession {
            connect: head.extensions.get().cloned().unwrap_or_default(),
            account: head.extensions.get().cloned(),
            is_console: peer.is_none(),
            remote_address: from.filter(|from| !origin::is_local(*from, &head.uri, &head.headers)),
            authorization: head.headers.get(header::AUTHORIZATION).cloned(),
        })
    }
}

impl ConnectSession {
    /// Sends a request, and returns the JSON of its response.
    ///
    /// # Errors
    /// Connect's refusal with its status, or why there is no response.
    pub(crate) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, RestError> {
        let away = |why: String| RestError::generic(50000, format!("Connect does not respond: {why}"));
        let endpoint = self.connect.0.as_deref().ok_or_else(|| {
            let how =
                "set klamm.connect.listeners, or give `klamm sql-server` a --connect-url (ksql.connect.url)";
            RestError::generic(40000, format!("This SQL server knows no Connect: {how}"))
        })?;
        self.check(endpoint)?;
        let response = timeout(RESPONSE_TIMEOUT, self.exchange(endpoint, method, path, body)).await;
        let response =
            response.map_err(|_| away(format!("it takes over {} s", RESPONSE_TIMEOUT.as_secs())))?;
        let response = response.map_err(away)?;
        let (status, json) = (
            response.status(),
            serde_json::from_slice::<Value>(response.body()),
        );
        if status.is_success() && response.body().is_empty() {
            return Ok(Value::Null);
        }
        if status.is_success() {
            return json.map_err(|_| away("its response is not JSON".to_owned()));
        }
        let json = json.unwrap_or_default();
        let message = json["message"].as_str().map(str::to_owned);
        let code = if status.as_u16() < 400 {
            500
        } else {
            status.as_u16()
        };
        Err(RestError::generic(
            u32::from(code) * 100,
            message.unwrap_or_else(|| format!("Connect responds with {status}")),
        ))
    }

    /// Checks that the client may use Connect. A connector can access the worker's secrets and programs, so an open SQL
    /// port must not grant access to Connect.
    fn check(&self, endpoint: &ConnectEndpoint) -> Result<(), RestError> {
        let (ConnectEndpoint::InProcess(_, anonymous) | ConnectEndpoint::At(_, anonymous)) = endpoint;
        let reaches_connect = match anonymous {
            AnonymousAccess::All => true,
            AnonymousAccess::LocalOnly => self.remote_address.is_none(),
            AnonymousAccess::Denied => false,
        };
        match endpoint {
            _ if reaches_connect || self.is_console => Ok(()),
            // Connect itself checks that the account may manage connectors.
            ConnectEndpoint::InProcess(..)
                if self
                    .account
                    .as_ref()
                    .is_some_and(|account| !account.is_anonymous()) =>
            {
                Ok(())
            }
            ConnectEndpoint::At(..) => Err(RestError::generic(
                40300,
                "Connect's URL is a loopback address (--connect-url), so only the SQL server's own machine may send \
                 statements about connectors",
            )),
            ConnectEndpoint::InProcess(..) => Err(RestError::generic(
                40300,
                "Connect's port admits fewer clients than SQL's (klamm.connect.listeners), so statements about \
                 connectors need a login as a user of the brokers",
            )),
        }
    }

    async fn exchange(
        &self,
        endpoint: &ConnectEndpoint,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response<Bytes>, String> {
        let body = Bytes::from(body.map(Value::to_string).unwrap_or_default());
        let mut request = Request::builder()
            .method(method)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json");
        match endpoint {
            ConnectEndpoint::InProcess(router, _) => {
                if let Some(account) = &self.account {
                    request = request.extension(account.clone());
                }
                let request = request.uri(path).body(Body::from(body));
                let request = request.map_err(|error| error.to_string())?;
                let Ok(response) = router.clone().oneshot(request).await;
                let (head, body) = response.into_parts();
                let body = to_bytes(body, RESPONSE_BYTES_MAX).await;
                Ok(Response::from_parts(
                    head,
                    body.map_err(|error| error.to_string())?,
                ))
            }
            ConnectEndpoint::At(url, _) => {
                if let Some(authorization) = &self.authorization {
                    request = request.header(header::AUTHORIZATION, authorization);
                }
                // Forward the client's address, so that a Connect that trusts local requests does not mistake this one
                // for local.
                if let Some(from) = self.remote_address {
                    request = request.header("x-forwarded-for", from.to_string());
                }
                let request = request.uri(format!("{}{path}", url.path().trim_end_matches('/')));
                let request = request.body(body.into()).map_err(|error| error.to_string())?;
                // `call` retries a request only on a reused connection, and this new client has none.
                web::Client::of(url, None)?.call(request).await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_http::{Tls, parse_listeners};

    use super::*;

    #[test]
    fn sql_opens_connect_to_no_sender_that_its_own_port_keeps_out() {
        let port = |listeners| Settings {
            listeners: parse_listeners(listeners).unwrap(),
            tls: Some(Tls {
                keystore: "keys".into(),
                truststore: Some("authorities".into()),
                ..Tls::default()
            }),
            ..Settings::default()
        };
        for (connect, sql, admitted) in [
            ("http://localhost:1", "http://localhost:2", AnonymousAccess::All),
            ("http://:1", "http://10.0.0.1:2,https://:3", AnonymousAccess::All),
            ("https://:1", "https://:2", AnonymousAccess::All),
            ("http://localhost:1", "http://:2", AnonymousAccess::LocalOnly),
            ("http://10.0.0.1:1", "http://:2", AnonymousAccess::LocalOnly),
            ("https://:1", "http://:2", AnonymousAccess::Denied),
        ] {
            assert_eq!(
                AnonymousAccess::at(&port(connect), &port(sql)),
                admitted,
                "{connect} {sql}"
            );
        }
    }

    #[tokio::test]
    async fn a_port_that_asks_for_certificates_keeps_out_this_machine_and_not_the_console() {
        let endpoint = ConnectEndpoint::InProcess(Router::new(), AnonymousAccess::Denied);
        let request = Request::get("http://localhost/ksql").body(()).unwrap();
        let (mut head, ()) = request.into_parts();
        let Ok(console) = ConnectSession::from_request_parts(&mut head, &()).await;
        assert!(console.check(&endpoint).is_ok());
        head.extensions.insert(Peer {
            address: (Ipv4Addr::LOCALHOST, 1).into(),
            reached: Ipv4Addr::LOCALHOST.into(),
            has_tls: false,
        });
        let Ok(local) = ConnectSession::from_request_parts(&mut head, &()).await;
        assert_eq!(local.check(&endpoint).unwrap_err().code, 40300);
    }

    #[test]
    fn a_loopback_url_is_for_this_machine() {
        let at = |host| AnonymousAccess::for_url(&format!("http://{host}:8083").parse().unwrap());
        for host in [
            "LocalHost",
            "127.0.0.2",
            "[::1]",
            "[::ffff:127.0.0.1]",
            "0.0.0.0",
            "[::]",
        ] {
            assert_eq!(at(host), AnonymousAccess::LocalOnly, "{host}");
        }
        assert_eq!(["connect", "10.0.0.1"].map(at), [AnonymousAccess::All; 2]);
    }

    #[test]
    fn the_url_of_connect_has_no_login() {
        assert!(ConnectClient::at("https://connect:8083/behind/proxy/").is_ok());
        assert!(ConnectClient::at("connect:8083").is_err());
        assert!(
            ConnectClient::at("http://ann:secret@connect")
                .unwrap_err()
                .contains("no login")
        );
    }
}
