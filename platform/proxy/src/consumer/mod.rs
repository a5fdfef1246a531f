//! Consumer instances: ordinary consumers in this node's memory, each with a task of its own.
//!
//! This module has their table. `calls` reads the requests, `instance` carries them out, and `queue` holds the records
//! that were fetched and not yet delivered.

mod calls;
mod instance;
mod pattern;
mod queue;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::HeaderMap;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use klamm_support::clock::until_tick;
use klamm_support::memory::PROXY_TASKS;
use klamm_support::sync::lock;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use self::calls::{InstanceCommand, InstanceSettings};
use self::instance::{ConsumerInstance, Request};
use crate::callers::{Caller, Session};
use crate::config::{Config, Dialect};
use crate::failure::{BAD_SETTING, NAME_TAKEN, NO_INSTANCE, ProxyError, TOO_MANY};
use crate::peers::PeerFinder;
use crate::request::{BufferedRequest, JsonObject, segment};
use crate::response::{self, HandlerResult};
use crate::{limits, metrics, peers};

/// How often an instance checks whether its node has stalled.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type RequestChannel = (mpsc::Sender<Request>, mpsc::Receiver<Request>);

struct InstanceHandle {
    /// [`Caller::share`] of its creator.
    share: Arc<str>,
    /// Closed once the instance has ended.
    requests: mpsc::Sender<Request>,
}

pub(crate) struct Instances {
    dialect: Dialect,
    peers: Arc<PeerFinder>,
    timeout: Duration,
    /// Names, and values in JSON.
    defaults: Vec<(String, String)>,
    closing: watch::Receiver<bool>,
    /// By [`Instances::id`].
    held: Mutex<BTreeMap<String, InstanceHandle>>,
}

impl Instances {
    pub(crate) fn new(
        config: &Config,
        truststore: Option<PathBuf>,
        closing: watch::Receiver<bool>,
    ) -> Instances {
        Instances {
            dialect: config.dialect,
            peers: Arc::new(PeerFinder::new(config.peers.clone(), truststore)),
            timeout: config.instance_timeout,
            defaults: Vec::from_iter(
                config
                    .consumer_defaults
                    .iter()
                    .map(|(name, value)| (name.clone(), json!(value).to_string())),
            ),
            closing,
            held: Mutex::default(),
        }
    }

    /// Handles a request for a path below `/consumers`.
    pub(crate) async fn serve(
        &self,
        request: &BufferedRequest,
        path: &[&str],
        caller: &Caller,
        session: &Arc<Session>,
    ) -> HandlerResult {
        let (group, name, rest) = match *path {
            [group] if request.head.method == "POST" => {
                return self.create(request, group, caller, session).await;
            }
            [group, "instances", name, ref rest @ ..] => (group, name, rest),
            _ => return Err(request.no_such_route()),
        };
        let call = InstanceCommand::of(request, rest, self.dialect)?;
        let id = self.id(session, caller, group, name);
        let gone = || {
            let message = format!(
                "group {group} has no consumer instance {name} of {}: create it",
                caller.user
            );
            ProxyError::new(NO_INSTANCE, message)
        };
        let Some(requests) = self.find(&id) else {
            if peers::is_forwarded(request) {
                return Err(gone());
            }
            let holder = self.peers.holder(&id).await?.ok_or_else(gone)?;
            return match caller.has_certificate(&request.head) {
                true => holder.redirect(request),
                false => holder.forward(request).await,
            };
        };
        let (reply, replied) = oneshot::channel();
        match requests.try_send((call, Arc::clone(session), reply)) {
            Ok(()) => replied.await.map_err(|_| gone())?,
            Err(TrySendError::Closed(_)) => Err(gone()),
            Err(TrySendError::Full(_)) => {
                let most = limits::WAITING_REQUESTS;
                let message = format!("{most} requests wait for the instance {name}: send one at a time");
                Err(ProxyError::new(TOO_MANY, message))
            }
        }
    }

    async fn create(
        &self,
        request: &BufferedRequest,
        group: &str,
        caller: &Caller,
        session: &Arc<Session>,
    ) -> HandlerResult {
        let defaults = self
            .defaults
            .iter()
            .map(|(name, value)| (name.into(), value.as_str()));
        let body = JsonObject(defaults.chain(request.object()?.0).collect());
        let settings = InstanceSettings::of(&body, self.dialect)?;
        let requested_name = body.word("id").or(body.word("name"));
        let name = requested_name
            .as_deref()
            .map_or_else(|| new_name(self.dialect), str::to_owned);
        if [group, &name]
            .iter()
            .any(|name| !(1..=limits::NAME_BYTES).contains(&name.len()))
        {
            let message = format!(
                "the names of a group and an instance have 1 to {} bytes",
                limits::NAME_BYTES
            );
            return Err(ProxyError::new(BAD_SETTING, message));
        }
        let id = self.id(session, caller, group, &name);
        let taken = || {
            ProxyError::new(
                NAME_TAKEN,
                format!("group {group} already has a consumer instance {name}"),
            )
        };
        let may_be_on_peer = requested_name.is_some() && self.peers.has_peers();
        if may_be_on_peer && self.peers.holder(&id).await?.is_some() {
            return Err(taken());
        }
        let memory = PROXY_TASKS.admit(limits::INSTANCE_BYTES);
        let memory = memory.map_err(|error| ProxyError::new(TOO_MANY, error.to_string()))?;
        let (requests, received) = self.reserve(&id, caller)?.ok_or_else(taken)?;
        if may_be_on_peer {
            // Of two nodes that have reserved the name at the same time, at least one sees the other.
            if self.peers.holder(&id).await?.is_some() {
                return Err(taken());
            }
            end_if_replaced(Arc::clone(&self.peers), id, Arc::clone(session), requests);
        }
        let instance =
            ConsumerInstance::new(Arc::clone(session), group.into(), settings, self.closing.clone());
        let running = Box::pin(instance.run(received, self.timeout));
        metrics::CREATED_INSTANCES.add(1);
        tokio::spawn(async move {
            running.await;
            drop(memory);
            metrics::ENDED_INSTANCES.add(1);
        });
        let base_uri = format!(
            "{}/consumers/{}/instances/{}",
            request.base(),
            segment(group),
            segment(&name)
        );
        response::v2(&json!({ "instance_id": name, "base_uri": base_uri }))
    }

    /// Enters an instance in the table, unless its name is taken.
    fn reserve(&self, id: &str, caller: &Caller) -> Result<Option<RequestChannel>, ProxyError> {
        let mut held = lock(&self.held);
        held.retain(|_, held| !held.requests.is_closed());
        if held.contains_key(id) {
            return Ok(None);
        }
        let own = held.values().filter(|held| held.share == caller.share).count();
        // As in every budget of the port, a user has no more than stays free for the others.
        let instances_max = limits::INSTANCES.min(PROXY_TASKS.capacity() / limits::INSTANCE_BYTES);
        if own >= limits::INSTANCES_OF_USER.min(instances_max.saturating_sub(held.len())) {
            let (all, user) = (held.len(), &caller.share);
            let message =
                format!("this node holds {all} consumer instances, {own} of them for {user}: delete some");
            return Err(ProxyError::new(TOO_MANY, message));
        }
        let (requests, received) = mpsc::channel(limits::WAITING_REQUESTS);
        held.insert(
            id.to_owned(),
            InstanceHandle {
                share: Arc::clone(&caller.share),
                requests: requests.clone(),
            },
        );
        Ok(Some((requests, received)))
    }

    /// The id of an instance, unique among all proxies. It includes the user, so no other user can reach the instance.
    fn id(&self, session: &Session, caller: &Caller, group: &str, name: &str) -> String {
        let cluster = session.cluster().metadata().cluster_id.clone();
        let whole = format!("{:?}", (cluster, self.dialect, &caller.user, group, name));
        BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(whole))
    }

    fn find(&self, id: &str) -> Option<mpsc::Sender<Request>> {
        let requests = lock(&self.held).get(id)?.requests.clone();
        (!requests.is_closed()).then_some(requests)
    }

    /// Whether this node has an instance that another one asks for.
    pub(crate) fn holds(&self, id: &str, headers: &HeaderMap) -> bool {
        !self.peers.is_own_query(headers) && self.find(id).is_some()
    }

    /// Waits until all instances have ended.
    pub(crate) async fn ended(&self) {
        let held = std::mem::take(&mut *lock(&self.held));
        for held in held.into_values() {
            held.requests.closed().await;
        }
    }
}

/// Ends an instance that was created again elsewhere while this node stalled. It would keep its partitions otherwise.
fn end_if_replaced(
    peers: Arc<PeerFinder>,
    id: String,
    session: Arc<Session>,
    requests: mpsc::Sender<Request>,
) {
    // The node may stall before the task first runs.
    let (mut checked_at, mut has_stalled) = (Instant::now(), false);
    tokio::spawn(async move {
        while timeout(until_tick(STALL_CHECK_INTERVAL), requests.closed())
            .await
            .is_err()
        {
            has_stalled |= checked_at.elapsed() > STALL_CHECK_INTERVAL + peers::PEER_TIMEOUT;
            checked_at = Instant::now();
            if has_stalled {
                match peers.holder(&id).await {
                    Ok(Some(_)) => {
                        let delete = (InstanceCommand::Delete, session, oneshot::channel().0);
                        return drop(requests.send(delete).await);
                    }
                    Ok(None) => has_stalled = false,
                    Err(_) => {}
                }
            }
        }
    });
}

fn new_name(dialect: Dialect) -> String {
    let prefix = match dialect {
        Dialect::Confluent => "rest-consumer",
        Dialect::Strimzi => "kafka-bridge-consumer",
    };
    // The operating system seeds the standard library's hasher.
    let [high, low] = [0, 1].map(|half: u8| RandomState::new().hash_one(half));
    let digits = format!("{high:016x}{low:016x}");
    let groups = [0..8, 8..12, 12..16, 16..20, 20..32].map(|group| &digits[group]);
    format!("{prefix}-{}", groups.join("-"))
}
