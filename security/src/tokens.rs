//! Delegation tokens (KIP-48): a user gives a program a secret that expires, instead of a password.
//!
//! A token is an id and an HMAC of it; the HMAC is the password for a SCRAM login. Every node derives it from the
//! same `delegation.token.secret.key`, so it is never stored.

use std::sync::Arc;

use aws_lc_rs::hmac;

use crate::secret::{self, Secret};

/// A token without its HMAC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// A random id.
    pub id: Arc<str>,
    /// The principal that it authenticates, such as `User:alice`.
    pub owner: Arc<str>,
    /// The principal that created it.
    pub requester: Arc<str>,
    /// Principals that may renew it besides its owner.
    pub renewers: Vec<Arc<str>>,
    /// When it was created, in milliseconds since 1970, like all times here.
    pub issued_ms: i64,
    /// When it expires at the latest.
    pub max_ms: i64,
    /// When it expires unless it is renewed.
    pub expires_ms: i64,
}

/// How long tokens are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenTimes {
    /// In all (`delegation.token.max.lifetime.ms`).
    pub longest_ms: i64,
    /// A token's lifetime without a renewal (`delegation.token.expiry.time.ms`).
    pub period_ms: i64,
}

/// Why a token is not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenRefusal {
    /// The client is neither its owner nor a renewer.
    NotTheirs,
    /// It has expired.
    Expired,
}

impl TokenTimes {
    /// The expiry times of a new token: its maximum, and its expiry without a renewal. `longest_ms` comes
    /// from the request; 0 or less means the configured value.
    pub fn ends(self, now_ms: i64, longest_ms: i64) -> (i64, i64) {
        let longest_ms = if longest_ms > 0 {
            longest_ms.min(self.longest_ms)
        } else {
            self.longest_ms
        };
        let max_ms = now_ms.saturating_add(longest_ms);
        (max_ms, max_ms.min(now_ms.saturating_add(self.period_ms)))
    }
}

impl Token {
    /// The HMAC for an id.
    pub fn hmac(key: &Secret, id: &str) -> Vec<u8> {
        let key = hmac::Key::new(hmac::HMAC_SHA512, key.reveal().as_bytes());
        hmac::sign(&key, id.as_bytes()).as_ref().to_vec()
    }

    /// Whether this is the token's HMAC.
    pub fn is_hmac(&self, key: &Secret, hmac: &[u8]) -> bool {
        secret::equal(&Token::hmac(key, &self.id), hmac)
    }

    /// Whether a principal may renew or expire it.
    pub fn is_of(&self, principal: &str) -> bool {
        *self.owner == *principal || self.renewers.iter().any(|renewer| **renewer == *principal)
    }

    /// The new expiry after a renewal by `period_ms`; 0 or less means the configured value.
    ///
    /// # Errors
    /// If it has expired, or the principal may not renew it.
    pub fn renew(
        &self,
        principal: &str,
        period_ms: i64,
        now_ms: i64,
        times: TokenTimes,
    ) -> Result<i64, TokenRefusal> {
        if self.max_ms < now_ms || self.expires_ms < now_ms {
            return Err(TokenRefusal::Expired);
        }
        if !self.is_of(principal) {
            return Err(TokenRefusal::NotTheirs);
        }
        let period_ms = if period_ms <= 0 {
            times.period_ms
        } else {
            period_ms
        };
        Ok(self.max_ms.min(now_ms.saturating_add(period_ms)))
    }

    /// The new expiry after a request to expire it in `period_ms`; a negative value means now.
    ///
    /// # Errors
    /// If it has expired, or the principal may not expire it.
    pub fn expire(&self, principal: &str, period_ms: i64, now_ms: i64) -> Result<i64, TokenRefusal> {
        if !self.is_of(principal) {
            return Err(TokenRefusal::NotTheirs);
        }
        if period_ms < 0 {
            return Ok(now_ms);
        }
        if self.max_ms < now_ms || self.expires_ms < now_ms {
            return Err(TokenRefusal::Expired);
        }
        Ok(self.max_ms.min(now_ms.saturating_add(period_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMES: TokenTimes = TokenTimes {
        longest_ms: 700,
        period_ms: 100,
    };

    fn token() -> Token {
        let (max_ms, expires_ms) = TIMES.ends(1000, -1);
        Token {
            id: "t".into(),
            owner: "User:a".into(),
            requester: "User:a".into(),
            renewers: vec!["User:r".into()],
            issued_ms: 1000,
            max_ms,
            expires_ms,
        }
    }

    #[test]
    fn a_token_lives_as_long_as_the_request_wants_and_the_configuration_allows() {
        assert_eq!(TIMES.ends(1000, -1), (1700, 1100));
        assert_eq!(TIMES.ends(1000, 9999), (1700, 1100));
        assert_eq!(TIMES.ends(1000, 50), (1050, 1050));
    }

    #[test]
    fn renewing_never_passes_the_latest_end() {
        let token = token();
        assert_eq!(token.renew("User:a", -1, 1050, TIMES), Ok(1150));
        assert_eq!(token.renew("User:r", 9999, 1050, TIMES), Ok(1700));
        assert_eq!(
            token.renew("User:b", -1, 1050, TIMES),
            Err(TokenRefusal::NotTheirs)
        );
        assert_eq!(token.renew("User:b", -1, 1101, TIMES), Err(TokenRefusal::Expired));
    }

    #[test]
    fn expiring_is_now_or_later_and_only_for_its_own_people() {
        let token = token();
        assert_eq!(token.expire("User:a", -1, 1050), Ok(1050));
        assert_eq!(token.expire("User:a", 20, 1050), Ok(1070));
        assert_eq!(token.expire("User:b", -1, 1050), Err(TokenRefusal::NotTheirs));
        assert_eq!(token.expire("User:a", 0, 1101), Err(TokenRefusal::Expired));
    }

    #[test]
    fn only_the_secret_makes_the_hmac() {
        let key = Secret::new("key");
        let hmac = Token::hmac(&key, "t");
        assert_eq!(hmac.len(), 64);
        assert!(token().is_hmac(&key, &hmac) && !token().is_hmac(&Secret::new("Key"), &hmac));
    }
}
