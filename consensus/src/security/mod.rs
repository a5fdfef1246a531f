//! The cluster's security metadata: access rules, SCRAM credentials, quotas and delegation tokens.
//!
//! Types and rules come from `klamm_security`. This module has their records in the metadata log ([`record`]), and
//! the requests to the controller, which decides them in `controller/security`.

pub mod record;

use std::sync::Arc;

use klamm_protocol::Str;
use klamm_security::Token;
use klamm_security::acl::{Acl, AclFilter, AclRules};
use klamm_security::quota::{QuotaEntity, QuotaKey, QuotaTable};
use klamm_security::sasl::{LoginSource, ScramCredential, ScramHash};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::api_error::ApiError;

/// How many names of deleted users the image keeps.
pub(crate) const DELETED_USERS_MAX: usize = 10_000;

/// A broker with an authorizer registers with this feature.
pub const AUTHORIZER_FEATURE: &str = "klamm.authorizer";

/// The security part of the image. A clone is cheap.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct SecurityImage {
    /// The access rules.
    pub acls: AclRules,
    /// Whether a broker with an authorizer has ever registered, in this cluster or in one that it was restored from.
    pub(crate) has_authorizer: bool,
    /// The quotas.
    pub quotas: QuotaTable,
    pub(crate) scram: RedBlackTreeMapSync<(Str, ScramHash), Arc<ScramCredential>>,
    /// Users that have lost a credential, even if they have another one by now.
    pub(crate) deleted_users: RedBlackTreeSetSync<Str>,
    pub(crate) tokens: RedBlackTreeMapSync<Arc<str>, Arc<Token>>,
}

impl SecurityImage {
    /// Whether only a node with an authorizer may serve this cluster's data. An authorizer without any rule admits only super
    /// users, so the rules alone do not tell.
    pub fn needs_authorizer(&self) -> bool {
        self.has_authorizer || !self.acls.is_empty()
    }

    /// A user's SCRAM credential.
    pub fn scram(&self, user: &str, hash: ScramHash) -> Option<&Arc<ScramCredential>> {
        self.scram.get(&(Str::from(user), hash))
    }

    /// Whether a user has a SCRAM credential of any mechanism.
    pub fn has_scram_user(&self, user: &str) -> bool {
        [ScramHash::Sha256, ScramHash::Sha512]
            .into_iter()
            .any(|hash| self.scram(user, hash).is_some())
    }

    /// Whether the source of a login still exists.
    pub fn has_source(&self, source: &LoginSource) -> bool {
        match source {
            LoginSource::ScramUser(user) => self.has_scram_user(user),
            LoginSource::DelegationToken(id) => self.token(id).is_some(),
        }
    }

    /// Whether no credential and no token has changed since an earlier image. Takes constant time, and may be false
    /// for equal images.
    pub fn shares_sources_with(&self, earlier: &SecurityImage) -> bool {
        self.scram.ptr_eq(&earlier.scram) && self.tokens.ptr_eq(&earlier.tokens)
    }

    /// Whether a credential of this user was ever deleted. After the deletion of 10,000 users, true for any name.
    pub fn was_deleted(&self, user: &str) -> bool {
        self.deleted_users.size() >= DELETED_USERS_MAX || self.deleted_users.contains(&Str::from(user))
    }

    /// Every credential, by user.
    pub fn scram_users(&self) -> impl Iterator<Item = (&Str, ScramHash, &Arc<ScramCredential>)> {
        self.scram
            .iter()
            .map(|((user, hash), credential)| (user, *hash, credential))
    }

    /// A delegation token by its id.
    pub fn token(&self, id: &str) -> Option<&Arc<Token>> {
        self.tokens.get(id)
    }

    /// Every delegation token.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.tokens.values()
    }
}

impl ScramChange {
    /// A marker for a request that only creates credentials: the controller skips those that exist, or whose user was
    /// deleted. No client can send the marker, as no user has an empty name.
    pub fn only_new() -> ScramChange {
        ScramChange {
            user: "".into(),
            hash: ScramHash::Sha256,
            credential: None,
        }
    }
}

/// Requests about security. The broker has already checked the client's permission and validated the rules
/// and limits.
#[derive(Clone, Debug, PartialEq)]
pub enum SecurityRequest {
    /// Add access rules. Adding an existing one is no error.
    CreateAcls(Vec<Acl>),
    /// Remove the access rules that each filter selects; if they are too many, remove none.
    DeleteAcls(Vec<AclFilter>),
    /// Set or remove users' credentials.
    AlterScram(Vec<ScramChange>),
    /// Set or remove limits; all of them or none.
    AlterQuotas(Vec<(QuotaEntity, QuotaKey, Option<f64>)>),
    /// Add a delegation token, or change its expiry.
    PutToken(Token),
    /// Remove delegation tokens.
    RemoveTokens(Vec<Arc<str>>),
}

/// A change of one credential.
#[derive(Clone, Debug, PartialEq)]
pub struct ScramChange {
    /// The user.
    pub user: Str,
    /// The hash of the SCRAM mechanism.
    pub hash: ScramHash,
    /// `None` removes it.
    pub credential: Option<ScramCredential>,
}

/// The response to a [`SecurityRequest`].
#[derive(Clone, Debug, PartialEq)]
pub enum SecurityResponse {
    /// The whole request was carried out.
    Done,
    /// The removed rules, for each filter.
    DeletedAcls(Vec<Vec<Arc<Acl>>>),
    /// The result for each credential.
    AlteredScram(Vec<Result<(), ApiError>>),
}

#[cfg(test)]
mod tests;
