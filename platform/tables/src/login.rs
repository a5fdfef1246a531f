//! The catalog's route for OAuth's client credentials, by which DuckDB, pyiceberg and Spark log in. The client's id and
//! secret are a user's name and password.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use klamm_http::{BrokerAuth, Credential, Peer, Users};
use percent_encoding::percent_decode_str;
use serde_json::json;

pub(crate) const PATH: &str = "/v1/oauth/tokens";

/// The users of the catalog's port. Without any, the port is open, and every client gets a token.
#[derive(Clone, Default)]
pub struct CatalogLogins {
    /// `klamm.http.users`.
    pub users: Option<Users>,
    /// The users of the brokers.
    pub brokers: Option<Arc<dyn BrokerAuth>>,
}

impl CatalogLogins {
    /// Whether the port admits a request with this token.
    async fn admit(&self, token: &str, peer: Option<Peer>) -> bool {
        let header = HeaderValue::from_str(&format!("Bearer {token}")).ok();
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

pub(crate) async fn grant_token(State(logins): State<CatalogLogins>, head: Parts, body: Bytes) -> Response {
    let decode = |text: &str| {
        percent_decode_str(&text.replace('+', " "))
            .decode_utf8_lossy()
            .into_owned()
    };
    let body = String::from_utf8_lossy(&body);
    let pairs = body.split('&').filter_map(|pair| pair.split_once('='));
    let form = BTreeMap::from_iter(pairs.map(|(name, value)| (name, decode(value))));
    let field = |name: &str| form.get(name).map_or("", String::as_str);
    if field("grant_type") != "client_credentials" {
        let why = "only the grant type client_credentials is supported";
        return refuse(StatusCode::BAD_REQUEST, "unsupported_grant_type", why);
    }
    let token = match head
        .headers
        .get(header::AUTHORIZATION)
        .and_then(Credential::from_header)
    {
        Some(Credential::Password(name, password)) if field("client_secret").is_empty() => {
            Credential::password_token(&name, password.reveal())
        }
        _ => Credential::password_token(field("client_id"), field("client_secret")),
    };
    let peer = head.extensions.get::<Peer>().copied();
    if !logins.admit(&token, peer).await {
        if let Some(peer) = peer {
            let user = Some(field("client_id")).filter(|name| !name.is_empty());
            klamm_http::audit::login_failed(user, peer.address.ip(), "password", "Iceberg catalog");
        }
        let why = "the client's id and secret must be a user's name and password";
        return refuse(StatusCode::UNAUTHORIZED, "invalid_client", why);
    }
    let granted = json!({
        "access_token": token, "token_type": "bearer",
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
