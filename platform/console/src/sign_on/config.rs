//! [`SignOnConfig`] and [`SessionConfig`]: the settings of the single sign-on, and of the sessions that begin with a password.

use axum::http::Uri;
use klamm_security::Secret;
use klamm_security::jwt::{ClaimCheck, JwtRules, TokenRules, check_claim_path};

const ISSUER: &str = "klamm.console.oidc.issuer";
const CLIENT_ID: &str = "klamm.console.oidc.client.id";
const CLIENT_SECRET: &str = "klamm.console.oidc.client.secret";
const CLAIM_CHECK: &str = "klamm.console.oidc.claim.check";
const CONSOLE_URL: &str = "klamm.console.url";
const SESSION_KEY: &str = "klamm.console.session.key";
const MAX_AGE: &str = "klamm.console.session.max.age.ms";

const GOOGLE: &str = "https://accounts.google.com";

/// The shortest [`SESSION_KEY`]. A reader of the sessions' topic can try keys without any limit.
pub(super) const SESSION_KEY_BYTES_MIN: usize = 32;

/// The greatest [`MAX_AGE`].
pub(super) const AGE_MS_MAX: i64 = 7 * 24 * 3_600_000;

/// The path to which the provider sends a browser back.
pub(super) const CALLBACK_PATH: &str = "/sign-on/callback";

/// The settings of the sessions that begin with a password.
#[derive(Clone, Debug)]
pub struct SessionConfig {
    /// It may be empty. It only hides the users' names from readers of the sessions' topic.
    pub(super) key: Secret,
    pub(super) max_age_ms: i64,
    /// Whether the port asks for basic authentication.
    pub(super) port_has_users: bool,
    /// Whether the port admits no request without a login.
    pub(super) requires_login: bool,
}

impl SessionConfig {
    /// Reads a broker's settings. `find` returns a setting's value or its default.
    ///
    /// # Errors
    /// The first setting that is invalid.
    pub fn read<'a>(
        find: impl Fn(&'static str) -> Option<&'a str>,
        requires_login: bool,
    ) -> Result<SessionConfig, String> {
        let set = |name: &'static str| find(name).map(str::trim).filter(|value| !value.is_empty());
        let max_age_ms = set(MAX_AGE).and_then(|ms| ms.parse().ok());
        Ok(SessionConfig {
            key: Secret::new(set(SESSION_KEY).unwrap_or_default()),
            max_age_ms: max_age_ms
                .filter(|ms| (1..=AGE_MS_MAX).contains(ms))
                .ok_or_else(|| format!("{MAX_AGE} has to be between 1 and {AGE_MS_MAX}"))?,
            port_has_users: set("klamm.admin.users")
                .or_else(|| set("klamm.http.users"))
                .is_some(),
            requires_login,
        })
    }
}

/// The settings of the console's single sign-on.
#[derive(Clone, Debug)]
pub struct SignOnConfig {
    pub(super) issuer: String,
    pub(super) client_id: String,
    pub(super) client_secret: Option<Secret>,
    /// Separated by spaces.
    pub(super) scopes: String,
    /// How the claims of the ID token and of UserInfo describe a user.
    pub(super) user_rules: TokenRules,
    pub(super) truststore: Option<String>,
    /// The console's origin in the browser. Headers of a request never replace it, as any client can send those.
    pub(super) console_url: String,
    pub(super) session_key: Secret,
    pub(super) max_age_ms: i64,
    /// Whether the port asks for basic authentication.
    pub(super) port_has_users: bool,
}

impl SignOnConfig {
    /// Reads a broker's settings; `None` if they name no provider. `find` returns a setting's value or its default.
    ///
    /// # Errors
    /// The first setting that is missing or invalid.
    pub fn read<'a>(find: impl Fn(&'static str) -> Option<&'a str>) -> Result<Option<SignOnConfig>, String> {
        let set = |name: &'static str| find(name).map(str::trim).filter(|value| !value.is_empty());
        let Some(issuer) = set(ISSUER) else {
            // Half of the settings must not leave the console as open as it is without any.
            return match set(CLIENT_ID) {
                Some(_) => Err(format!("{CLIENT_ID} needs {ISSUER}")),
                None => Ok(None),
            };
        };
        let required = |name: &'static str| set(name).ok_or_else(|| format!("{ISSUER} needs {name}"));
        if web_url(issuer).is_none_or(|url| url.query().is_some() || url.path().contains("/.well-known/")) {
            return Err(format!(
                "{ISSUER}: write the provider's URL without /.well-known/, as in https://login.example.com/realms/shop"
            ));
        }
        let console_url = required(CONSOLE_URL)?.trim_end_matches('/');
        if web_url(console_url).is_none_or(|url| url.query().is_some() || url.path() != "/") {
            return Err(format!(
                "{CONSOLE_URL}: write a URL without a path, as in https://klamm.example.com"
            ));
        }
        let session_key = match (set(SESSION_KEY), set(CLIENT_SECRET)) {
            (Some(key), _) if key.len() < SESSION_KEY_BYTES_MIN => {
                return Err(format!(
                    "{SESSION_KEY} needs at least {SESSION_KEY_BYTES_MIN} characters"
                ));
            }
            (Some(key), _) | (None, Some(key)) => Secret::new(key),
            (None, None) => return Err(format!("{ISSUER} needs {CLIENT_SECRET} or {SESSION_KEY}")),
        };
        let claim = |own: &'static str, of_brokers: &'static str, default: &'a str| {
            let path = set(own).or_else(|| set(of_brokers)).unwrap_or(default);
            check_claim_path(path).map_err(|error| format!("{own}: {error}"))?;
            Ok::<_, String>(path.to_owned())
        };
        let mut user_rules = TokenRules::new(JwtRules {
            principal_claim: claim(
                "klamm.console.oidc.name.claim",
                "sasl.oauthbearer.sub.claim.name",
                "sub",
            )?,
            groups_claim: claim(
                "klamm.console.oidc.groups.claim",
                "klamm.oauthbearer.groups.claim.name",
                "groups",
            )?,
            ..JwtRules::default()
        });
        let is_on = |name: &'static str| set(name).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        user_rules.groups_are_optional = is_on("klamm.oauthbearer.groups.optional");
        user_rules.addresses_are_verified = is_on("klamm.oauthbearer.addresses.verified");
        let check = set(CLAIM_CHECK).or_else(|| set("klamm.oauthbearer.claim.check"));
        let check = check.map(ClaimCheck::parse).transpose();
        user_rules.claim_check = check.map_err(|error| format!("{CLAIM_CHECK}: {error}"))?;
        if user_rules.claim_check.is_none() {
            if issuer.trim_end_matches('/') == GOOGLE {
                return Err(format!(
                    "{ISSUER}: Google signs in accounts of any domain, so require yours, as in {CLAIM_CHECK}=@.hd == 'example.com'"
                ));
            }
            if set("authorizer.class.name").is_none() || is_on("allow.everyone.if.no.acl.found") {
                return Err(format!(
                    "{ISSUER} would let every user of the provider change everything. Set authorizer.class.name without \
                     allow.everyone.if.no.acl.found, or say who may sign in, as in {CLAIM_CHECK}='ops' in @.groups"
                ));
            }
        }
        let scopes = set("klamm.console.oidc.scopes")
            .unwrap_or_default()
            .split([',', ' ']);
        let scopes = scopes.filter(|scope| !scope.is_empty() && *scope != "openid");
        let sessions = SessionConfig::read(&find, true)?;
        Ok(Some(SignOnConfig {
            issuer: issuer.to_owned(),
            client_id: required(CLIENT_ID)?.to_owned(),
            client_secret: set(CLIENT_SECRET).map(Secret::new),
            scopes: Vec::from_iter(std::iter::once("openid").chain(scopes)).join(" "),
            user_rules,
            truststore: set("klamm.console.oidc.truststore.location").map(str::to_owned),
            console_url: console_url.to_owned(),
            session_key,
            max_age_ms: sessions.max_age_ms,
            port_has_users: sessions.port_has_users,
        }))
    }

    pub(super) fn redirect_uri(&self) -> String {
        format!("{}{CALLBACK_PATH}", self.console_url)
    }

    /// The full name of one of the sign-on's cookies. Browsers send a cookie to all ports of a host, so it has the
    /// console's port. They let no other host of the domain set a cookie whose name begins with `__Host-`.
    pub(super) fn cookie_name(&self, name: &str) -> String {
        let port = web_url(&self.console_url).and_then(|url| url.port_u16());
        let prefix = if self.has_tls() { "__Host-" } else { "" };
        format!("{prefix}klamm-{}-{name}", port.unwrap_or(0))
    }

    /// The value of a `Set-Cookie` header. An age of 0 removes the cookie.
    pub(super) fn cookie(&self, full_name: &str, value: &str, same_site: &str, age_seconds: i64) -> String {
        let secure = if self.has_tls() { "; Secure" } else { "" };
        format!("{full_name}={value}; Path=/; HttpOnly; SameSite={same_site}; Max-Age={age_seconds}{secure}")
    }

    /// Whether browsers use TLS, which may end at a proxy.
    fn has_tls(&self) -> bool {
        self.console_url.starts_with("https://")
    }
}

/// Parses an `http` or `https` URL that has neither a user nor a fragment.
pub(super) fn web_url(text: &str) -> Option<Uri> {
    let url: Uri = text.parse().ok()?;
    let is_web = text.starts_with("https://") || text.starts_with("http://");
    let is_plain = text.is_ascii() && !text.contains('#') && !url.authority()?.as_str().contains('@');
    (is_web && is_plain).then_some(url)
}
