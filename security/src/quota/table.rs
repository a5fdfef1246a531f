//! The limits, and the clients that share each of them.

use std::net::IpAddr;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use super::key::QuotaKey;

/// The largest limit: Kafka stores them as 64-bit integers.
const LIMIT_MAX: f64 = i64::MAX as f64;

/// One part of an entity: a name, or the default.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntityName {
    /// All names without a limit of their own.
    Default,
    /// Exactly this name.
    Named(Arc<str>),
}

/// The clients that a limit applies to. At least one part is set; `ip` cannot be combined with others.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaEntity {
    /// The user.
    pub user: Option<EntityName>,
    /// The client id.
    pub client_id: Option<EntityName>,
    /// The address.
    pub ip: Option<EntityName>,
}

/// Why limits are invalid (Kafka: INVALID_REQUEST, with its messages).
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum QuotaError {
    /// The entity has no part.
    #[error("Invalid empty client quota entity")]
    NoEntity,
    /// An address is combined with another part.
    #[error("Invalid quota entity combination, IP entity should not be combined with User or ClientId")]
    Combination,
    /// A part has no name.
    #[error("Empty {0} not supported")]
    NoName(&'static str),
    /// The text is not an address. Kafka also accepts a host name, and resolves it.
    #[error("{0} is not a valid IP address.")]
    Ip(Arc<str>),
    /// Unknown limit, or not valid for this kind of entity.
    #[error("Invalid configuration key {0}")]
    Key(String),
    /// The value is 0 or negative.
    #[error("Quota {0} must be greater than 0")]
    NotPositive(&'static str),
    /// The value is too large.
    #[error("Proposed value for {0} is too large for a LONG.")]
    TooLarge(&'static str),
    /// The value is a fraction.
    #[error("{0} cannot be a fractional value.")]
    Fraction(&'static str),
}

impl QuotaEntity {
    /// Checks whether the entity is valid.
    ///
    /// # Errors
    /// The first error.
    pub fn check(&self) -> Result<(), QuotaError> {
        let parts = [
            ("user", &self.user),
            ("client-id", &self.client_id),
            ("ip", &self.ip),
        ];
        let is_empty =
            |part: &Option<EntityName>| matches!(part, Some(EntityName::Named(name)) if name.is_empty());
        if let Some((kind, _)) = parts.into_iter().find(|(_, part)| is_empty(part)) {
            return Err(QuotaError::NoName(kind));
        }
        let Some(ip) = &self.ip else {
            return if self.user.is_none() && self.client_id.is_none() {
                Err(QuotaError::NoEntity)
            } else {
                Ok(())
            };
        };
        if self.user.is_some() || self.client_id.is_some() {
            return Err(QuotaError::Combination);
        }
        match ip {
            EntityName::Named(text) if text.parse::<IpAddr>().is_err() => {
                Err(QuotaError::Ip(Arc::clone(text)))
            }
            _ => Ok(()),
        }
    }

    /// Checks a limit's name and value for this entity; returns its key.
    ///
    /// # Errors
    /// The first error.
    pub fn check_limit(&self, name: &str, value: f64) -> Result<QuotaKey, QuotaError> {
        let key = self.key(name)?;
        if value.is_nan() || value <= 0.0 {
            Err(QuotaError::NotPositive(key.name()))
        } else if value > LIMIT_MAX {
            Err(QuotaError::TooLarge(key.name()))
        } else if key.is_whole() && (value.round() < 1.0 || (value - value.round()).abs() > 1e-6) {
            Err(QuotaError::Fraction(key.name()))
        } else {
            Ok(key)
        }
    }

    /// Checks a limit's name for this entity; returns its key.
    ///
    /// # Errors
    /// If it is unknown, or not valid for the entity.
    pub fn key(&self, name: &str) -> Result<QuotaKey, QuotaError> {
        QuotaKey::from_name(name)
            .filter(|key| (*key == QuotaKey::Connection) == self.ip.is_some())
            .ok_or_else(|| QuotaError::Key(name.to_owned()))
    }
}

/// The clients that share a limit: their use is measured together.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaBucket {
    /// The user, if the limit depends on it.
    pub user: Option<Arc<str>>,
    /// The client id, if the limit depends on it.
    pub client_id: Option<Arc<str>>,
    /// The address, if the limit depends on it.
    pub ip: Option<IpAddr>,
}

/// The limit that applies to a client.
#[derive(Clone, Debug, PartialEq)]
pub struct QuotaLimit {
    /// The limit per second.
    pub value: f64,
    /// The clients that share it.
    pub bucket: QuotaBucket,
}

/// Only this many bytes of a name are compared: longer names with the same beginning share a bucket.
const NAME_MAX: usize = 128;

/// A name, shortened for measuring. The copy avoids keeping a client's long name in memory.
fn bucket_name(name: &Arc<str>) -> Arc<str> {
    match name.floor_char_boundary(NAME_MAX) {
        end if end < name.len() => name[..end].into(),
        _ => Arc::clone(name),
    }
}

/// All limits. A clone is cheap and shares unchanged parts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QuotaTable {
    limits: RedBlackTreeMapSync<(QuotaKey, QuotaEntity), f64>,
}

impl QuotaTable {
    /// Sets or removes a limit.
    pub fn set(&mut self, entity: QuotaEntity, key: QuotaKey, value: Option<f64>) {
        match value {
            Some(value) => self.limits.insert_mut((key, entity), value),
            None => {
                self.limits.remove_mut(&(key, entity));
            }
        }
    }

    /// A limit.
    pub fn get(&self, entity: &QuotaEntity, key: QuotaKey) -> Option<f64> {
        self.limits.get(&(key, entity.clone())).copied()
    }

    /// Every limit.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, QuotaKey, f64)> {
        self.limits
            .iter()
            .map(|((key, entity), value)| (entity, *key, *value))
    }

    /// Whether there is any limit of this kind.
    #[inline]
    pub fn has(&self, key: QuotaKey) -> bool {
        if self.limits.is_empty() {
            return false;
        }
        let first = (key, QuotaEntity::default());
        let mut from = self.limits.range((Included(&first), Unbounded));
        from.next().is_some_and(|((found, _), _)| *found == key)
    }

    /// The limit that applies to a client: the most specific one.
    pub fn limit(&self, key: QuotaKey, user: &str, client_id: &str) -> Option<QuotaLimit> {
        if !self.has(key) {
            return None;
        }
        let (user, client_id): (Arc<str>, Arc<str>) = (user.into(), client_id.into());
        let named = |name: &Arc<str>| Some(EntityName::Named(Arc::clone(name)));
        let (this_user, this_client, default) = (named(&user), named(&client_id), Some(EntityName::Default));
        let order = [
            (&this_user, &this_client),
            (&this_user, &default),
            (&this_user, &None),
            (&default, &this_client),
            (&default, &default),
            (&default, &None),
            (&None, &this_client),
            (&None, &default),
        ];
        order.into_iter().find_map(|(of_user, of_client)| {
            let entity = QuotaEntity {
                user: of_user.clone(),
                client_id: of_client.clone(),
                ip: None,
            };
            let value = *self.limits.get(&(key, entity))?;
            let bucket = QuotaBucket {
                user: of_user.as_ref().map(|_| bucket_name(&user)),
                client_id: of_client.as_ref().map(|_| bucket_name(&client_id)),
                ip: None,
            };
            Some(QuotaLimit { value, bucket })
        })
    }

    /// The limit of new connections for an address.
    pub fn connections(&self, ip: IpAddr) -> Option<QuotaLimit> {
        let of = |part| {
            let entity = QuotaEntity {
                ip: Some(part),
                ..QuotaEntity::default()
            };
            self.limits.get(&(QuotaKey::Connection, entity)).copied()
        };
        let value = of(EntityName::Named(ip.to_string().into())).or_else(|| of(EntityName::Default))?;
        let bucket = QuotaBucket {
            ip: Some(ip),
            ..QuotaBucket::default()
        };
        Some(QuotaLimit { value, bucket })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `alice`, `*` for the default, `-` for none.
    fn part(text: &str) -> Option<EntityName> {
        match text {
            "-" => None,
            "*" => Some(EntityName::Default),
            name => Some(EntityName::Named(name.into())),
        }
    }

    fn entity(user: &str, client_id: &str) -> QuotaEntity {
        QuotaEntity {
            user: part(user),
            client_id: part(client_id),
            ip: None,
        }
    }

    #[test]
    fn the_most_special_limit_holds_and_is_shared_by_those_it_names() {
        // Each limit is removed after it was found; then the next one applies.
        let order = [
            (("alice", "app"), (Some("alice"), Some("app"))),
            (("alice", "*"), (Some("alice"), Some("app"))),
            (("alice", "-"), (Some("alice"), None)),
            (("*", "app"), (Some("alice"), Some("app"))),
            (("*", "*"), (Some("alice"), Some("app"))),
            (("*", "-"), (Some("alice"), None)),
            (("-", "app"), (None, Some("app"))),
            (("-", "*"), (None, Some("app"))),
        ];
        let mut table = QuotaTable::default();
        for (value, ((user, client_id), _)) in (1u32..).zip(order) {
            table.set(
                entity(user, client_id),
                QuotaKey::Producer,
                Some(f64::from(value)),
            );
        }
        table.set(entity("bob", "-"), QuotaKey::Producer, Some(99.0));
        table.set(entity("alice", "app"), QuotaKey::Consumer, Some(99.0));
        for (value, ((user, client_id), (shared_user, shared_client))) in (1u32..).zip(order) {
            let expected = QuotaLimit {
                value: f64::from(value),
                bucket: QuotaBucket {
                    user: shared_user.map(Arc::from),
                    client_id: shared_client.map(Arc::from),
                    ip: None,
                },
            };
            assert_eq!(table.limit(QuotaKey::Producer, "alice", "app"), Some(expected));
            table.set(entity(user, client_id), QuotaKey::Producer, None);
        }
        assert_eq!(table.limit(QuotaKey::Producer, "alice", "app"), None);
        assert!(table.has(QuotaKey::Producer) && !table.has(QuotaKey::Request));
    }

    #[test]
    fn limits_that_make_no_sense_are_refused() {
        let user = entity("alice", "-");
        let of_ip = |ip: &str| QuotaEntity {
            ip: part(ip),
            ..QuotaEntity::default()
        };
        assert_eq!(QuotaEntity::default().check(), Err(QuotaError::NoEntity));
        assert_eq!(of_ip("10.0.0").check(), Err(QuotaError::Ip("10.0.0".into())));
        assert_eq!(
            (of_ip("10.0.0.1").check(), of_ip("*").check(), user.check()),
            (Ok(()), Ok(()), Ok(()))
        );
        let both = QuotaEntity {
            user: part("*"),
            ..of_ip("*")
        };
        assert_eq!(both.check(), Err(QuotaError::Combination));
        let limit =
            |entity: &QuotaEntity, name, value| entity.check_limit(name, value).map_err(|e| e.to_string());
        assert_eq!(limit(&user, "producer_byte_rate", 1.0), Ok(QuotaKey::Producer));
        assert_eq!(limit(&user, "request_percentage", 0.5), Ok(QuotaKey::Request));
        assert_eq!(
            limit(&of_ip("*"), "connection_creation_rate", 5.0),
            Ok(QuotaKey::Connection)
        );
        for (entity, name, value) in [
            (&user, "producer_byte_rate", 0.0),
            (&user, "producer_byte_rate", f64::NAN),
            (&user, "consumer_byte_rate", 1.5),
            (&user, "consumer_byte_rate", 1e19),
            (&user, "connection_creation_rate", 5.0),
            (&of_ip("*"), "producer_byte_rate", 5.0),
            (&user, "speed", 5.0),
        ] {
            assert!(limit(entity, name, value).is_err(), "{name} {value}");
        }
    }

    #[test]
    fn an_address_has_its_own_limit_or_the_default() {
        let mut table = QuotaTable::default();
        let of_ip = |ip: &str| QuotaEntity {
            ip: part(ip),
            ..QuotaEntity::default()
        };
        table.set(of_ip("*"), QuotaKey::Connection, Some(5.0));
        table.set(of_ip("192.0.2.1"), QuotaKey::Connection, Some(7.0));
        let of = |last| table.connections([192, 0, 2, last].into());
        let found = [1, 2].map(|last| of(last).map(|limit| limit.value));
        assert_eq!(found, [Some(7.0), Some(5.0)]);
        assert_ne!(of(2).unwrap().bucket, of(3).unwrap().bucket, "each has its own");
    }
}
