//! [`Caller`]: the user who sent a request. [`Session`]: that caller's producer and connections.
//!
//! Each user has connections of their own, so the brokers apply ACLs and quotas. The proxy checks rights itself only for
//! records that it has already fetched.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::http::header;
use axum::http::request::Parts;
use klamm_client::producer::ProducerOptions;
use klamm_client::{Admin, Cluster, Error, Metadata, Producer};
use klamm_http::acl::Operation;
use klamm_http::{Account, Peer, Resource, User};
use klamm_protocol::{ErrorCode, Str};
use klamm_registry::Schemas;
use klamm_security::Identity;
use klamm_support::sync::lock;

use crate::config::{Config, OptionsFactory, ProtobufJson};
use crate::embedded::SchemaCache;
use crate::failure::{DENIED, NO_LOGIN, NO_TOPIC, ProxyError};
use crate::limits;
use crate::shared_refresh::SharedRefresh;

/// The client id of all connections, for quotas.
const CLIENT_ID: &str = "klamm-proxy";

/// How long a topic's partition count is cached.
const CACHE_TTL: Duration = Duration::from_secs(5);

/// How long a write waits for the brokers to create its topic.
const TOPIC_CREATION_WAIT: Duration = Duration::from_secs(3);

/// How many topics a session caches as fresh or as missing.
const CACHED_MAX: usize = 1000;

/// Records without a key go to one partition for this many bytes, as in Java's producer.
const STICKY_BYTES: usize = 16 << 10;

pub(crate) struct Caller {
    /// The principal, which owns consumer instances.
    pub user: Arc<str>,
    /// The name of its share in the budgets: the principal, or the address of a caller without a login.
    pub share: Arc<str>,
    /// `None` where the brokers have neither logins nor ACLs.
    account: Option<Account>,
    /// Creates the client options, unless the account provides them.
    options_factory: Option<OptionsFactory>,
    from: IpAddr,
}

impl Caller {
    pub(crate) fn of(head: &Parts, config: &Config) -> Result<Caller, ProxyError> {
        let access = &config.access;
        let peer = head.extensions.get::<Peer>().filter(|_| access.brokers.is_some());
        // ACLs may name a host. Without them, all callers share one producer.
        let from = peer.map_or(Ipv4Addr::LOCALHOST.into(), |peer| peer.address.ip());
        let named = head.extensions.get::<User>().map(|user| Identity::user(&user.0));
        let account = Account::logged_in(head).cloned().or_else(|| {
            let (brokers, identity) = access.brokers.as_ref().zip(named.clone())?;
            Some(Account::new(brokers, identity, from))
        });
        if let Some(account) = account {
            return Ok(Caller {
                user: Arc::clone(account.identity().principal()),
                share: Arc::clone(account.identity().principal()),
                account: Some(account),
                options_factory: None,
                from,
            });
        }
        let has_failed = access.brokers.is_some() && head.headers.contains_key(header::AUTHORIZATION);
        if has_failed || access.anonymous.is_none() {
            return Err(ProxyError::new(
                NO_LOGIN,
                "a user name and its password are needed",
            ));
        }
        let address = head.extensions.get::<Peer>().filter(|_| named.is_none());
        let identity = named.unwrap_or_else(Identity::anonymous);
        Ok(Caller {
            user: Arc::clone(identity.principal()),
            share: address.map_or_else(|| Arc::clone(identity.principal()), Peer::share_name),
            account: (head.extensions.get().cloned())
                .or_else(|| Some(Account::new(access.brokers.as_ref()?, identity, from))),
            options_factory: access.anonymous.clone(),
            from,
        })
    }

    /// Whether the caller has logged in with a certificate, which cannot be forwarded.
    pub(crate) fn has_certificate(&self, head: &Parts) -> bool {
        self.options_factory.is_none() && !head.headers.contains_key(header::AUTHORIZATION)
    }
}

/// The key of a session: a caller's principals, address and kind of login, and whether it used a token. A session ends
/// when the password of its first caller changes, so a caller with a password must not share the session of a
/// same-named caller without one.
type SessionKey = Option<(String, bool)>;

pub(crate) struct Sessions {
    protobuf_json: ProtobufJson,
    open: Mutex<BTreeMap<SessionKey, (Arc<Session>, Instant)>>,
}

impl Sessions {
    pub(crate) fn new(protobuf_json: ProtobufJson) -> Sessions {
        Sessions {
            protobuf_json,
            open: Mutex::default(),
        }
    }

    pub(crate) async fn of(&self, caller: &Caller, config: &Config) -> Result<Arc<Session>, ProxyError> {
        let key = caller
            .account
            .as_ref()
            .map(|account| (account.stored(), account.identity().is_by_token()));
        if let Some(session) = self.find(&key) {
            return Ok(session);
        }
        let session = Arc::new(Box::pin(Session::open(caller, config, self.protobuf_json)).await?);
        // Another request of the caller may have been faster. Two producers would not keep the order of records.
        if let Some(session) = self.find(&key) {
            return Ok(session);
        }
        let mut open = lock(&self.open);
        open.retain(|_, (_, used)| used.elapsed() < limits::SESSION_IDLE);
        if open.len() >= limits::SESSIONS
            && let Some(oldest) = open.values().map(|(_, used)| *used).min()
        {
            open.retain(|_, (_, used)| *used > oldest);
        }
        open.insert(key, (Arc::clone(&session), Instant::now()));
        Ok(session)
    }

    fn find(&self, key: &SessionKey) -> Option<Arc<Session>> {
        let mut open = lock(&self.open);
        let (session, used) = open.get_mut(key).filter(|(session, _)| session.is_valid())?;
        *used = Instant::now();
        Some(Arc::clone(session))
    }
}

pub(crate) struct Session {
    pub admin: Admin,
    /// Its consumer instances share their connections.
    pub consumer_cluster: Cluster,
    pub producer: Producer,
    /// Gives each record a batch of its own.
    pub unbatched: Producer,
    pub schemas: Schemas,
    pub writers: SchemaCache,
    pub protobuf_json: ProtobufJson,
    account: Option<Account>,
    creates_topics: bool,
    shared_refresh: SharedRefresh<Result<Arc<Metadata>, Error>>,
    /// When each topic's metadata was last refreshed.
    refreshed_at: Mutex<BTreeMap<Str, Instant>>,
    /// Each topic's bytes without a key, counted from a random number so that callers begin at different partitions.
    keyless_bytes: Mutex<BTreeMap<Str, usize>>,
}

impl Session {
    async fn open(
        caller: &Caller,
        config: &Config,
        protobuf_json: ProtobufJson,
    ) -> Result<Session, ProxyError> {
        let account = caller.account.clone();
        let options = match (&caller.options_factory, &account) {
            (Some(options_factory), _) => options_factory(caller.from),
            (None, Some(account)) => account.options(CLIENT_ID, &[]),
            (None, None) => unreachable!("a caller has a way or an account"),
        };
        let cluster = Cluster::connect(options).await?.patient();
        let options = ProducerOptions {
            // Records gather while a request is in flight.
            linger: Duration::ZERO,
            delivery_timeout: limits::DELIVERY,
            create_topics: false,
            ..ProducerOptions::default()
        };
        let start = |batch_bytes| {
            let options = ProducerOptions {
                batch_bytes,
                ..options.clone()
            };
            let mut producer = Producer::start(cluster.clone(), options);
            producer.allow_records_up_to(limits::BODY_BYTES);
            producer
        };
        let (producer, unbatched) = (start(options.batch_bytes), start(0));
        Ok(Session {
            consumer_cluster: cluster.pooled(),
            admin: Admin::new(cluster),
            producer,
            unbatched,
            schemas: match &account {
                Some(account) => config.schemas.for_account(account.clone()),
                None => config.schemas.clone(),
            },
            writers: SchemaCache::default(),
            protobuf_json,
            account,
            creates_topics: config.creates_topics,
            shared_refresh: SharedRefresh::default(),
            refreshed_at: Mutex::default(),
            keyless_bytes: Mutex::default(),
        })
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        self.admin.cluster()
    }

    /// Refreshes the metadata of these topics, in one request with those of simultaneous callers.
    pub(crate) async fn refresh_together(&self, topics: &[Str]) -> Result<Arc<Metadata>, Error> {
        let send = |all: Vec<Str>| async move { self.cluster().refresh(Some(&all), false).await };
        self.shared_refresh.join(topics, send).await
    }

    /// False once the user is deleted, or has another password: the connections pass nothing then.
    pub(crate) fn is_valid(&self) -> bool {
        self.account.iter().all(|account| account.check_login().is_ok())
    }

    /// Whether the user has the same groups in both sessions.
    pub(crate) fn has_principals_of(&self, other: &Session) -> bool {
        let accounts = self.account.as_ref().zip(other.account.as_ref());
        accounts.is_none_or(|(own, other)| own.identity().principals() == other.identity().principals())
    }

    /// Checks the right to read, where the brokers' ACLs are in this process.
    pub(crate) fn require_read(&self, resource: Resource<'_>) -> Result<(), ProxyError> {
        let allowed = self
            .account
            .iter()
            .filter(|account| account.remote().is_none())
            .try_for_each(|account| account.require("Fetch", Operation::Read, resource));
        allowed.map_err(|reason| ProxyError::new(DENIED, reason))
    }

    /// The partition count of a topic to produce to, which the brokers may auto-create. Refreshes the metadata if it
    /// lacks the partition `highest`.
    pub(crate) async fn partitions(&self, topic: &Str, highest: Option<i32>) -> Result<i32, ProxyError> {
        let is_fresh = lock(&self.refreshed_at)
            .get(topic)
            .is_some_and(|at| at.elapsed() < CACHE_TTL);
        if is_fresh
            && let Ok(count) = self.known_partitions(topic)
            && highest < Some(count)
        {
            return Ok(count);
        }
        Box::pin(self.look_up(topic)).await
    }

    /// The partition count in the cached metadata.
    pub(crate) fn known_partitions(&self, topic: &Str) -> Result<i32, Error> {
        let metadata = self.cluster().metadata();
        let known = metadata.topics.get(topic);
        let known = known.filter(|known| known.error != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        let known = known.ok_or_else(|| Error::NoTopic { topic: topic.clone() })?;
        Error::check(|| format!("topic {topic}"), known.error, None)?;
        Ok(i32::try_from(known.partitions.len()).unwrap_or(i32::MAX))
    }

    async fn look_up(&self, topic: &Str) -> Result<i32, ProxyError> {
        let (cluster, began) = (self.cluster(), Instant::now());
        let ask = || async {
            cluster.refresh(Some(std::slice::from_ref(topic)), true).await?;
            self.known_partitions(topic)
        };
        loop {
            match cluster.retrying(ask).await.map_err(ProxyError::from) {
                Ok(count) => {
                    let mut refreshed_at = lock(&self.refreshed_at);
                    if refreshed_at.len() >= CACHED_MAX {
                        refreshed_at.clear();
                    }
                    refreshed_at.insert(topic.clone(), Instant::now());
                    return Ok(count);
                }
                // Kafka gives the same response while it creates the topic.
                Err(failure)
                    if failure.code == NO_TOPIC
                        && self.creates_topics
                        && began.elapsed() < TOPIC_CREATION_WAIT =>
                {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Keeps the client's metadata from growing with each name that callers try. Call it after a failure.
    pub(crate) async fn forget_missing_topics(&self) {
        let metadata = self.cluster().metadata();
        let missing = metadata.topics.values().filter(|topic| !topic.error.is_none());
        if missing.count() > CACHED_MAX {
            // After an error, the next failure tries again.
            let _ = self.admin.topics().await;
        }
    }

    /// The sticky partition, out of `count`, for a record of this size without a key. It has a leader, if any has.
    pub(crate) fn sticky_partition(&self, topic: &Str, bytes: usize, count: i32) -> Option<i32> {
        let turn = {
            let mut keyless_bytes = lock(&self.keyless_bytes);
            if keyless_bytes.len() > CACHED_MAX {
                keyless_bytes.clear();
            }
            let random = || usize::from(RandomState::new().hash_one(0) as u16) * STICKY_BYTES;
            let sent = keyless_bytes.entry(topic.clone()).or_insert_with(random);
            std::mem::replace(sent, sent.wrapping_add(bytes)) / STICKY_BYTES
        };
        let metadata = self.cluster().metadata();
        choose_partition(turn, count, |partition| {
            metadata.leader(topic, partition).is_some()
        })
    }
}

/// The partition whose turn it is. The others take over in turn for one without a leader.
fn choose_partition(turn: usize, count: i32, has_leader: impl Fn(i32) -> bool) -> Option<i32> {
    let partitions = usize::try_from(count).ok()?;
    let next = i32::try_from(turn.checked_rem(partitions)?).ok()?;
    if has_leader(next) {
        return Some(next);
    }
    let available = Vec::from_iter((0..count).filter(|partition| has_leader(*partition)));
    Some(
        (turn / partitions)
            .checked_rem(available.len())
            .map_or(next, |index| available[index]),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_without_a_key_are_spread_over_the_partitions_with_a_leader() {
        let chosen = |led: &[i32]| {
            Vec::from_iter(
                (0..6).filter_map(|turn| choose_partition(turn, 3, |partition| led.contains(&partition))),
            )
        };
        assert_eq!(chosen(&[0, 2]), [0, 0, 2, 0, 2, 2]);
        assert_eq!(chosen(&[]), [0, 1, 2, 0, 1, 2]);
    }
}
