//! The users of the settings, the metadata and the identity providers, as a login needs them.

use std::sync::Arc;

use klamm_consensus::MetadataImage;
use klamm_security::jwt::{Claims, JwtError, JwtRules, VerifiedToken, check_unsigned};
use klamm_security::sasl::{CredentialStore, Login, ScramCredential, ScramHash, TokenLogin};
use klamm_security::{Identity, Secret, Token};

use super::jwks::Jwks;
use crate::config::BrokerConfig;

pub(super) struct Users<'a> {
    pub(super) config: &'a Arc<BrokerConfig>,
    pub(super) listener: &'a str,
    pub(super) image: &'a MetadataImage,
    pub(super) keys: &'a Jwks,
    pub(super) now_ms: i64,
}

impl Users<'_> {
    fn verify(&self, token: &str) -> Result<VerifiedToken, JwtError> {
        let verified = self.keys.check(self.config, self.listener, token, self.now_ms)?;
        let name = &verified.claims.principal;
        // A password for the nodes' name must not stop the quorum, which its deletion would need.
        if !self.config.cluster.is_for_nodes(self.listener) && is_reserved_name(self.config, self.image, name)
        {
            return Err(JwtError::ReservedName(name.clone()));
        }
        Ok(verified)
    }

    /// The rules of a listener that takes unsigned tokens.
    fn unsigned_rules(&self) -> Option<&JwtRules> {
        let oauth = self.config.security.sasl.get(self.listener)?.oauth.as_ref()?;
        oauth.jwks_url.is_none().then_some(&oauth.rules)
    }

    /// The owner of a delegation token. The token does not record groups, which a user of an identity provider may have.
    fn owner(&self, principal: &Arc<str>) -> Identity {
        let (owner, listeners) = (Identity::of_principal(principal), &self.config.security.sasl);
        match !has_password(self.config, self.image, owner.name())
            && listeners.values().any(|sasl| sasl.oauth.is_some())
        {
            true => owner.with_unknown_groups(),
            false => owner,
        }
    }
}

/// Whether a user has a password for SCRAM or PLAIN.
fn has_password(config: &BrokerConfig, image: &MetadataImage, name: &str) -> bool {
    let mut listeners = config.security.sasl.values();
    image.security.has_scram_user(name) || listeners.any(|sasl| sasl.plain_users.contains_key(name))
}

/// Whether a name belongs to a super user of the cluster itself. Users choose their own names at many identity providers.
pub(super) fn is_reserved_name(config: &BrokerConfig, image: &MetadataImage, name: &str) -> bool {
    let user = Identity::user(name);
    let is_user_of_port = |setting: &str| {
        let mut logins = config.values.find(setting).0.unwrap_or_default().split(',');
        logins.any(|login| login.trim().split(':').next() == Some(name))
    };
    let authorizer = config.security.authorizer.as_ref();
    authorizer.is_some_and(|authorizer| authorizer.is_super(&user))
        && (user.is_anonymous()
            || has_password(config, image, name)
            || is_user_of_port("klamm.http.users")
            || is_user_of_port("klamm.admin.users"))
}

impl CredentialStore for Users<'_> {
    fn has_password(&self, name: &str, password: &str) -> bool {
        let sasl = self.config.security.sasl.get(self.listener);
        let users = sasl.map(|sasl| &sasl.plain_users);
        let known = users.and_then(|users| users.get(name));
        // Also compares for an unknown user, so that the timing does not reveal which users exist.
        let is_right = known.unwrap_or(&Secret::default()).is(password);
        is_right && known.is_some()
    }

    fn scram(&self, hash: ScramHash, name: &str) -> Option<ScramCredential> {
        self.image
            .security
            .scram(name, hash)
            .map(|credential| ScramCredential::clone(credential))
    }

    fn token(&self, id: &str) -> Option<TokenLogin> {
        let key = &self.config.security.tokens.as_ref()?.key;
        let token = self
            .image
            .security
            .token(id)
            .filter(|token| token.expires_ms > self.now_ms)?;
        Some(TokenLogin {
            hmac: Token::hmac(key, id),
            owner: self.owner(&token.owner),
            expires_ms: token.expires_ms,
        })
    }

    fn check_jwt(&self, token: &str) -> Result<Claims, JwtError> {
        match self.unsigned_rules() {
            Some(rules) => check_unsigned(token, rules, self.now_ms),
            None => Ok(self.verify(token)?.claims),
        }
    }

    fn log_in_by_jwt(&self, token: &str) -> Result<Login, JwtError> {
        if self.unsigned_rules().is_some() {
            return self.check_jwt(token).map(Login::from);
        }
        let verified = self.verify(token)?;
        Ok(Login {
            identity: verified.identity().clone(),
            ..Login::from(verified.claims)
        })
    }

    fn decoy(&self) -> &[u8] {
        // A value that clients do not know before they log in, and that is the same on every node.
        self.image.cluster_id.as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Assignment, Origin, load};

    /// The owner of a delegation token, on a broker with these mechanisms.
    fn owner(mechanisms: &str, principal: &str) -> Identity {
        let plain = "a.PlainLoginModule required user_ann=\"secret\";";
        let settings = [
            ("listeners", "SASL_PLAINTEXT://localhost:9092"),
            ("sasl.enabled.mechanisms", mechanisms),
            ("listener.name.sasl_plaintext.plain.sasl.jaas.config", plain),
            ("klamm.oauthbearer.unsigned", "true"),
        ];
        let settings = settings.map(|(name, value)| Assignment {
            name: name.to_owned(),
            value: value.to_owned(),
            origin: Origin::CommandLine,
        });
        let users = Users {
            config: &Arc::new(load(&settings, None).unwrap().config),
            listener: "SASL_PLAINTEXT",
            image: &MetadataImage::default(),
            keys: &Jwks::default(),
            now_ms: 0,
        };
        users.owner(&principal.into())
    }

    #[test]
    fn a_delegation_token_escapes_no_denial_of_a_group_that_its_owner_may_be_in() {
        let bob = Identity::user("bob");
        assert_eq!(owner("PLAIN", "User:bob"), bob);
        assert_eq!(owner("PLAIN,OAUTHBEARER", "User:bob"), bob.with_unknown_groups());
        assert_eq!(owner("PLAIN,OAUTHBEARER", "User:ann"), Identity::user("ann"));
    }
}
