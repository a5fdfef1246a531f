//! [`OpenIdProvider`]: the sign-on's requests to the identity provider. `flow` judges the responses.

use std::sync::Arc;

use klamm_security::Secret;
use klamm_support::clock::unix_ms;
use klamm_support::oauth::{
    ClientSecret, IdentityProvider, KeyRefresh, ProviderError, ProviderOptions, SigningKeys,
};
use serde_json::Value;
use tokio::sync::OnceCell;

use super::config::SignOnConfig;
use super::flow::{self, ProviderMetadata, SignInAttempt, SignInError};
use super::sessions::{ProviderGrant, SignOnSession};

/// The longest token that a session keeps. A longer ID token would not fit into the URL for signing out.
const KEPT_TOKEN_BYTES_MAX: usize = 16 << 10;

/// How long a renewal counts if the provider does not say.
const USUAL_LIFETIME_MS: i64 = 300_000;

pub(super) struct OpenIdProvider {
    config: Arc<SignOnConfig>,
    client: IdentityProvider,
    discovery: OnceCell<ProviderDiscovery>,
}

pub(super) struct ProviderDiscovery {
    pub metadata: ProviderMetadata,
    keys: Arc<SigningKeys>,
}

impl OpenIdProvider {
    pub(super) fn new(config: Arc<SignOnConfig>) -> OpenIdProvider {
        let mut options = ProviderOptions::default();
        if let Some(truststore) = &config.truststore {
            options.set_tls("ssl.truststore.location", truststore);
        }
        OpenIdProvider {
            config,
            client: IdentityProvider::new(options),
            discovery: OnceCell::new(),
        }
    }

    /// Fetches the discovery document, unless an earlier call has got it. A failure shows in the broker's health.
    pub(super) async fn discover(&self) -> Result<&ProviderDiscovery, SignInError> {
        let issuer = &self.config.issuer;
        let fetch = || async {
            let url = format!(
                "{}/.well-known/openid-configuration",
                issuer.trim_end_matches('/')
            );
            let document = self
                .client
                .get_json(&url)
                .await
                .map_err(|error| error.to_string())?;
            let metadata = ProviderMetadata::parse(&document, issuer);
            let metadata = metadata.inspect_err(|reason| self.client.report_failure(&url, reason))?;
            let keys = SigningKeys::new(self.client.clone(), &metadata.keys_url, KeyRefresh::default());
            Ok::<_, String>(ProviderDiscovery { metadata, keys })
        };
        self.discovery
            .get_or_try_init(fetch)
            .await
            .map_err(SignInError::Unavailable)
    }

    /// The provider's page for signing out, if it is known to have one. Okta requires the session's ID token there.
    pub(super) fn sign_out_url(&self, id_token: Option<&str>) -> Option<String> {
        let url = self.discovery.get()?.metadata.end_session_url.as_ref()?;
        let mut parameters = vec![("client_id", self.config.client_id.as_str())];
        parameters.extend(id_token.map(|token| ("id_token_hint", token)));
        Some(flow::with_query(url, &parameters))
    }

    /// Exchanges an authorization code for a session that has neither an id nor times yet.
    pub(super) async fn redeem(
        &self,
        attempt: &SignInAttempt,
        code: &str,
    ) -> Result<SignOnSession, SignInError> {
        let redirect_uri = self.config.redirect_uri();
        let verifier = attempt.verifier();
        let fields = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect_uri.as_str()),
            ("code_verifier", verifier.reveal()),
        ];
        let tokens = self.request_tokens(fields).await?;
        self.session_of(&tokens, Some(attempt), None).await
    }

    /// Exchanges a refresh token for the session with a new grant, and with the user's present groups.
    pub(super) async fn refresh(
        &self,
        session: &SignOnSession,
        refresh_token: &str,
    ) -> Result<SignOnSession, SignInError> {
        let fields = vec![("grant_type", "refresh_token"), ("refresh_token", refresh_token)];
        let tokens = self.request_tokens(fields).await?;
        // The provider may leave out a new ID token, and a new refresh token (OpenID Connect Core, 12.2).
        if !tokens["id_token"].is_string() {
            let seconds = tokens["expires_in"]
                .as_u64()
                .and_then(|seconds| u32::try_from(seconds).ok());
            let expires_ms =
                unix_ms() + seconds.map_or(USUAL_LIFETIME_MS, |seconds| i64::from(seconds) * 1000);
            return Ok(SignOnSession {
                grant: Some(grant(&tokens, expires_ms, Some(refresh_token))),
                ..session.clone()
            });
        }
        let renewed = self.session_of(&tokens, None, Some(refresh_token)).await?;
        if renewed.user != session.user {
            return Err(SignInError::Token("the user's name has changed".to_owned()));
        }
        Ok(SignOnSession {
            id: session.id.clone(),
            began_ms: session.began_ms,
            expires_ms: session.expires_ms,
            ..renewed
        })
    }

    /// The session that a response of the token endpoint describes.
    async fn session_of(
        &self,
        tokens: &Value,
        attempt: Option<&SignInAttempt>,
        earlier_refresh_token: Option<&str>,
    ) -> Result<SignOnSession, SignInError> {
        let ProviderDiscovery { metadata, keys } = self.discover().await?;
        let id_token = tokens["id_token"].as_str();
        let id_token =
            id_token.ok_or_else(|| SignInError::Token("the provider has sent no ID token".to_owned()))?;
        let rules = metadata.token_rules(&self.config);
        let verified = keys.verify(id_token, &rules, unix_ms()).await?;
        let mut claims = verified.all().clone();
        if let Some(attempt) = attempt {
            attempt.check_token(&claims, &self.config)?;
        }
        // Many providers leave names and groups out of the ID token when they also issue an access token.
        if !flow::is_complete(&claims, &self.config)
            && let Some(url) = &metadata.user_info_url
            && let Some(access_token) = tokens["access_token"].as_str()
        {
            let access_token = Secret::new(access_token);
            // Any failure ends the sign-in. Without the groups, the user would escape an ACL that denies one of them.
            let user_info = self.client.get_json_with_token(url, &access_token).await;
            let user_info = user_info.map_err(|error| failure(&error, "UserInfo"))?;
            flow::add_user_info(&mut claims, user_info)?;
        }
        let mut user = flow::user_of(&claims, &self.config)?;
        // A renewal compares the groups, whose order has no meaning.
        user.groups.sort();
        Ok(SignOnSession {
            user: user.name,
            groups: user.groups,
            lacks_groups: !user.has_all_groups,
            id_token: (id_token.len() <= KEPT_TOKEN_BYTES_MAX).then(|| id_token.to_owned()),
            grant: Some(grant(tokens, verified.claims.expires_ms, earlier_refresh_token)),
            ..SignOnSession::default()
        })
    }

    async fn request_tokens<'a>(&'a self, mut fields: Vec<(&'a str, &'a str)>) -> Result<Value, SignInError> {
        let metadata = &self.discover().await?.metadata;
        let config = &self.config;
        let in_header = config
            .client_secret
            .clone()
            .filter(|_| !metadata.wants_secret_in_form);
        let in_header = in_header.map(|secret| ClientSecret::new(&config.client_id, secret));
        if in_header.is_none() {
            fields.push(("client_id", config.client_id.as_str()));
            fields.extend(
                config
                    .client_secret
                    .iter()
                    .map(|secret| ("client_secret", secret.reveal())),
            );
        }
        let response = self
            .client
            .post_form(&metadata.token_url, in_header.as_ref(), &fields)
            .await;
        response.map_err(|error| failure(&error, "token"))
    }
}

fn grant(tokens: &Value, expires_ms: i64, earlier_refresh_token: Option<&str>) -> ProviderGrant {
    let refresh_token = tokens["refresh_token"].as_str().or(earlier_refresh_token);
    let refresh_token = refresh_token.filter(|token| token.len() <= KEPT_TOKEN_BYTES_MAX);
    ProviderGrant::new(unix_ms(), expires_ms, refresh_token)
}

fn failure(error: &ProviderError, endpoint: &str) -> SignInError {
    let reason = format!("at its {endpoint} endpoint, {error}");
    match error {
        ProviderError::Refused { .. } => SignInError::Refused(reason),
        _ => SignInError::Unavailable(reason),
    }
}
