//! Metadata records about security: their layout, their effect on the image, and the records of a snapshot.

use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::Str;
use klamm_protocol::derive::{Message, Struct};
use klamm_security::Token;
use klamm_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use klamm_security::quota::{EntityName, QuotaEntity, QuotaKey};
use klamm_security::sasl::{ScramCredential, ScramHash};

use super::{DELETED_USERS_MAX, SecurityImage};
use crate::record::MetadataRecord;
use crate::replay_error::ReplayError;

/// Rules in one record of a snapshot.
const ACLS_PER_RECORD: usize = 1000;

/// Access rules were added or removed.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct AclsChanged {
    /// The added rules.
    pub added: Vec<AclRecord>,
    /// The removed rules.
    pub removed: Vec<AclRecord>,
    /// A broker with an authorizer has registered. No later record undoes that.
    #[field(tagged = "0+", tag = 0)]
    pub has_authorizer: bool,
}

impl AclsChanged {
    /// The record that marks a cluster as protected, even while it has no rule.
    pub(crate) fn authorizer_seen() -> AclsChanged {
        AclsChanged {
            has_authorizer: true,
            ..AclsChanged::default()
        }
    }
}

/// An access rule. Numbers are Kafka's.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct AclRecord {
    /// The kind of resource.
    pub resource_type: i8,
    /// 3 LITERAL or 4 PREFIXED.
    pub pattern_type: i8,
    /// The resource's name, or its beginning.
    pub resource_name: Str,
    /// `Type:name`.
    pub principal: Str,
    /// An address, a range, or `*`.
    pub host: Str,
    /// The operation.
    pub operation: i8,
    /// Deny or allow.
    pub permission: i8,
}

/// Credentials of users changed.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct ScramChanged {
    /// Their new state.
    pub credentials: Vec<ScramRecord>,
}

/// A SCRAM credential. A client cannot log in with it.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ScramRecord {
    /// The user.
    pub user: Str,
    /// Kafka's number of the mechanism.
    pub mechanism: i8,
    /// Iterations of the salted hash; 0 when the credential was removed, and the other fields are empty.
    pub iterations: i32,
    /// The salt.
    pub salt: Bytes,
    /// Hash of the client's key.
    pub stored_key: Bytes,
    /// The server's key.
    pub server_key: Bytes,
}

/// Limits changed.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct QuotasChanged {
    /// Their new state.
    pub quotas: Vec<QuotaRecord>,
}

/// A limit.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct QuotaRecord {
    /// The user, client id or address that it limits.
    pub entity: Vec<QuotaEntityRecord>,
    /// Kafka's name of the limit.
    pub key: Str,
    /// The limit; 0 when it was removed.
    pub value: f64,
}

/// One part of a quota's entity.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct QuotaEntityRecord {
    /// `user`, `client-id` or `ip`, as in Kafka's requests.
    pub entity_type: Str,
    /// The name; null for the default of this type.
    #[field(nullable = "0+", default = "null")]
    pub entity_name: Option<Str>,
}

/// Delegation tokens were added, changed or removed.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct TokensChanged {
    /// Their new state.
    pub tokens: Vec<TokenRecord>,
    /// Ids of removed tokens.
    pub removed: Vec<Str>,
}

/// A delegation token, without its HMAC: each node derives that from its secret.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct TokenRecord {
    /// Its id.
    pub id: Str,
    /// The principal that the token authenticates.
    pub owner: Str,
    /// The principal that created it.
    pub requester: Str,
    /// The principals that may renew it.
    pub renewers: Vec<Str>,
    /// When it was created, in milliseconds since 1970.
    pub issued_ms: i64,
    /// When it expires at the latest, in milliseconds since 1970.
    pub max_ms: i64,
    /// When it expires unless it is renewed, in milliseconds since 1970.
    pub expires_ms: i64,
}

fn text(text: &Str) -> Arc<str> {
    Arc::from(&**text)
}

fn str(text: &Arc<str>) -> Str {
    Str::from(&**text)
}

impl From<&Acl> for AclRecord {
    fn from(acl: &Acl) -> AclRecord {
        AclRecord {
            resource_type: acl.resource_type.number(),
            pattern_type: acl.pattern.number(),
            resource_name: str(&acl.name),
            principal: str(&acl.principal),
            host: str(&acl.host),
            operation: acl.operation.number(),
            permission: acl.permission.number(),
        }
    }
}

impl AclRecord {
    fn acl(&self) -> Result<Acl, ReplayError> {
        let acl = || {
            Some(Acl {
                resource_type: ResourceType::from_number(self.resource_type)?,
                pattern: PatternType::from_number(self.pattern_type)?,
                name: text(&self.resource_name),
                principal: text(&self.principal),
                host: text(&self.host),
                operation: Operation::from_number(self.operation)?,
                permission: Permission::from_number(self.permission)?,
            })
        };
        acl().ok_or(ReplayError::Security("an access rule"))
    }
}

impl ScramRecord {
    pub(crate) fn new(user: &Str, hash: ScramHash, credential: Option<&ScramCredential>) -> ScramRecord {
        let bytes = |part: fn(&ScramCredential) -> &Vec<u8>| {
            credential.map_or_else(Bytes::new, |credential| Bytes::copy_from_slice(part(credential)))
        };
        ScramRecord {
            user: user.detached(),
            mechanism: hash as i8,
            iterations: credential.map_or(0, |credential| credential.iterations.cast_signed()),
            salt: bytes(|credential| &credential.salt),
            stored_key: bytes(|credential| &credential.stored_key),
            server_key: bytes(|credential| &credential.server_key),
        }
    }
}

impl QuotaRecord {
    pub(crate) fn new(entity: &QuotaEntity, key: QuotaKey, value: Option<f64>) -> QuotaRecord {
        let parts = [
            ("user", &entity.user),
            ("client-id", &entity.client_id),
            ("ip", &entity.ip),
        ];
        let parts = parts.into_iter().filter_map(|(entity_type, part)| {
            Some(QuotaEntityRecord {
                entity_type: entity_type.into(),
                entity_name: match part.as_ref()? {
                    EntityName::Default => None,
                    EntityName::Named(name) => Some(str(name)),
                },
            })
        });
        QuotaRecord {
            entity: parts.collect(),
            key: key.name().into(),
            value: value.unwrap_or(0.0),
        }
    }

    fn entity(&self) -> Option<QuotaEntity> {
        let mut entity = QuotaEntity::default();
        for record in &self.entity {
            let part = match &record.entity_name {
                None => EntityName::Default,
                Some(name) => EntityName::Named(text(name)),
            };
            match &*record.entity_type {
                "user" => entity.user = Some(part),
                "client-id" => entity.client_id = Some(part),
                "ip" => entity.ip = Some(part),
                _ => return None,
            }
        }
        Some(entity)
    }
}

impl From<&Token> for TokenRecord {
    fn from(token: &Token) -> TokenRecord {
        TokenRecord {
            id: str(&token.id),
            owner: str(&token.owner),
            requester: str(&token.requester),
            renewers: token.renewers.iter().map(str).collect(),
            issued_ms: token.issued_ms,
            max_ms: token.max_ms,
            expires_ms: token.expires_ms,
        }
    }
}

impl TokenRecord {
    fn token(&self) -> Token {
        Token {
            id: text(&self.id),
            owner: text(&self.owner),
            requester: text(&self.requester),
            renewers: self.renewers.iter().map(text).collect(),
            issued_ms: self.issued_ms,
            max_ms: self.max_ms,
            expires_ms: self.expires_ms,
        }
    }
}

impl SecurityImage {
    pub(crate) fn change_acls(&mut self, r: &AclsChanged) -> Result<(), ReplayError> {
        let acls = |records: &[AclRecord]| records.iter().map(AclRecord::acl).collect::<Result<Vec<_>, _>>();
        let (added, removed) = (acls(&r.added)?, acls(&r.removed)?);
        for acl in removed {
            self.acls.remove(&acl);
        }
        for acl in added {
            self.acls.insert(acl);
        }
        self.has_authorizer |= r.has_authorizer;
        Ok(())
    }

    pub(crate) fn change_scram(&mut self, r: &ScramChanged) -> Result<(), ReplayError> {
        for record in &r.credentials {
            let hash =
                ScramHash::from_number(record.mechanism).ok_or(ReplayError::Security("a credential"))?;
            let key = (record.user.detached(), hash);
            if record.iterations == 0 {
                self.scram.remove_mut(&key);
                if self.deleted_users.size() < DELETED_USERS_MAX {
                    self.deleted_users.insert_mut(key.0);
                }
                continue;
            }
            let credential = ScramCredential {
                salt: record.salt.to_vec(),
                stored_key: record.stored_key.to_vec(),
                server_key: record.server_key.to_vec(),
                iterations: record.iterations.cast_unsigned(),
            };
            self.scram.insert_mut(key, Arc::new(credential));
        }
        Ok(())
    }

    pub(crate) fn change_quotas(&mut self, r: &QuotasChanged) -> Result<(), ReplayError> {
        for record in &r.quotas {
            let (entity, key) = record
                .entity()
                .zip(QuotaKey::from_name(&record.key))
                .ok_or(ReplayError::Security("a quota"))?;
            self.quotas
                .set(entity, key, Some(record.value).filter(|value| *value > 0.0));
        }
        Ok(())
    }

    pub(crate) fn change_tokens(&mut self, r: &TokensChanged) {
        for id in &r.removed {
            self.tokens.remove_mut(&**id);
        }
        for record in &r.tokens {
            self.tokens.insert_mut(text(&record.id), Arc::new(record.token()));
        }
    }

    /// Records that rebuild this image when they are applied to an empty one.
    pub(crate) fn records(&self) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        let acls: Vec<AclRecord> = self.acls.iter().map(|acl| AclRecord::from(&**acl)).collect();
        records.extend(acls.chunks(ACLS_PER_RECORD).map(|added| {
            MetadataRecord::from(AclsChanged {
                added: added.to_vec(),
                ..AclsChanged::default()
            })
        }));
        records.extend(
            self.has_authorizer
                .then(|| MetadataRecord::from(AclsChanged::authorizer_seen())),
        );
        // Before the credentials, since a deleted user may exist again.
        records.extend(self.deleted_users.iter().map(|user| {
            MetadataRecord::from(ScramChanged {
                credentials: vec![ScramRecord::new(user, ScramHash::Sha256, None)],
            })
        }));
        records.extend(self.scram_users().map(|(user, hash, credential)| {
            MetadataRecord::from(ScramChanged {
                credentials: vec![ScramRecord::new(user, hash, Some(credential))],
            })
        }));
        records.extend(self.quotas.iter().map(|(entity, key, value)| {
            MetadataRecord::from(QuotasChanged {
                quotas: vec![QuotaRecord::new(entity, key, Some(value))],
            })
        }));
        records.extend(self.tokens().map(|token| {
            MetadataRecord::from(TokensChanged {
                tokens: vec![TokenRecord::from(&**token)],
                removed: Vec::new(),
            })
        }));
        records
    }
}
