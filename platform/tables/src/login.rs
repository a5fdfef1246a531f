//! The catalog's route for OAuth's client credentials, by which DuckDB, pyiceberg and Spark log in. The client's id and
//! secret are a user's name and password.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use klamm_client::Cluster;
use klamm_http::{BrokerAuth, Credential, Peer, Users};
use klamm_support::clock::unix_ms;
use percent_encoding::percent_decode_str;
use serde_json::json;

use crate::context::TableContext;
use crate::status_log;
use crate::token::{self, TokenKey};

pub(crate) const PATH: &str = "/v1/oauth/tokens";

/// Iceberg's library for Java renews a token with this grant type.
const TOKEN_EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";

/// How long a login waits until the other nodes can learn this node's key.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);

/// The users of the catalog's port. Without any, the port is open, and every client gets a token.
#[derive(Clone, Default)]
pub struct CatalogLogins {
    /// `klamm.http.users`.
    pub users: Option<Users>,
    /// The users of the brokers.
    pub brokers: Option<Arc<dyn BrokerAuth>>,
}

impl CatalogLogins {
    /// Whether the port admits a request with this `Authorization` header.
    async fn admit(&self, login: &str, peer: Option<Peer>) -> bool {
        let header = HeaderValue::from_str(login).ok();
        if (self.users.as_ref()).is_some_and(|users| users.check(header.as_ref()).is_some()) {
            return true;
        }
        match (
            &self.brokers,
            header.as_ref().and_then(Credential::from_header),
            peer,
        ) {
            (Some(brokers), Some(credential), Some(peer)) => {
                brokers.log_in(credential, peer.address).await.is_some()
            }
            _ => self.users.is_none() && self.brokers.is_none(),
        }
    }
}

/// Replaces a token in a request by its login. A token gets no other token, or it would never expire.
pub(crate) fn open_token(node: &TableContext, head: &mut Parts) {
    let credential = head
        .headers
        .get(header::AUTHORIZATION)
        .and_then(Credential::from_header);
    let Some(Credential::Token(sealed)) = credential.filter(|_| head.uri.path() != PATH) else {
        return;
    };
    let status_log = node.status_log.borrow();
    let mut keys = status_log.token_keys.values().chain([&node.token_key]);
    let login = keys.find_map(|key| token::open(key, sealed.reveal(), unix_ms()));
    if let Some(login) = login.and_then(|login| HeaderValue::try_from(login).ok()) {
        head.headers.insert(header::AUTHORIZATION, login);
    }
}

/// The key of this node's tokens. It is shared through the status topic, so that tokens work on all nodes and after a restart.
async fn own_key(node: &TableContext) -> TokenKey {
    let node_id = node.config.node_id;
    let published = node.status_log.borrow().token_keys.get(&node_id).copied();
    if let Some(key) = published {
        return key;
    }
    let publish = async {
        let producer = status_log::producer(&Cluster::connect_through(&node.pool).await?);
        let value = serde_json::to_string(&node.token_key).ok();
        status_log::publish(&producer, format!("{node_id}@key"), value).await
    };
    // A standby cannot write the topic, and its readers have to log in all the same.
    if !matches!(
        tokio::time::timeout(PUBLISH_TIMEOUT, Box::pin(publish)).await,
        Ok(Ok(()))
    ) {
        tracing::debug!("the catalog's token is valid only on this node");
    }
    node.token_key
}

pub(crate) async fn grant_token(
    State((node, logins)): State<(Arc<TableContext>, CatalogLogins)>,
    head: Parts,
    body: Bytes,
) -> Response {
    let decode = |text: &str| {
        percent_decode_str(&text.replace('+', " "))
            .decode_utf8_lossy()
            .into_owned()
    };
    let body = String::from_utf8_lossy(&body);
    let pairs = body.split('&').filter_map(|pair| pair.split_once('='));
    let form = BTreeMap::from_iter(pairs.map(|(name, value)| (name, decode(value))));
    let field = |name: &str| form.get(name).map_or("", String::as_str);
    if !["client_credentials", TOKEN_EXCHANGE].contains(&field("grant_type")) {
        let why = "the grant type client_credentials is wanted";
        return refuse(StatusCode::BAD_REQUEST, "unsupported_grant_type", why);
    }
    let login = match head
        .headers
        .get(header::AUTHORIZATION)
        .and_then(Credential::from_header)
    {
        Some(Credential::Password(name, password)) if field("client_secret").is_empty() => {
            format!("{name}:{}", password.reveal())
        }
        // The library goes on to send its password, so this is no failed login.
        Some(Credential::Token(_)) if field("grant_type") == TOKEN_EXCHANGE => {
            let why = "a token is renewed with the client's id and secret";
            return refuse(StatusCode::UNAUTHORIZED, "invalid_client", why);
        }
        _ => format!("{}:{}", field("client_id"), field("client_secret")),
    };
    let login = format!("Basic {}", STANDARD.encode(login));
    let peer = head.extensions.get::<Peer>().copied();
    if !logins.admit(&login, peer).await {
        if let Some(peer) = peer {
            let user = Some(field("client_id")).filter(|name| !name.is_empty());
            klamm_http::audit::login_failed(user, peer.address.ip(), "password", "Iceberg catalog");
        }
        let why = "the client's id and secret must be a user's name and password";
        return refuse(StatusCode::UNAUTHORIZED, "invalid_client", why);
    }
    let sealed = token::seal(&own_key(&node).await, &login, unix_ms());
    let granted = json!({
        "access_token": sealed, "token_type": "bearer", "expires_in": token::LIFETIME_MS / 1000,
        "issued_token_type": "urn:ietf:params:oauth:token-type:access_token",
    });
    ([(header::CACHE_CONTROL, "no-store")], Json(granted)).into_response()
}

/// An error of RFC 6749, 5.2.
fn refuse(status: StatusCode, code: &str, description: &str) -> Response {
    (
        status,
        Json(json!({"error": code, "error_description": description})),
    )
        .into_response()
}
