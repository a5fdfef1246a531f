//! [`Sentinels`]: asks Redis Sentinel for the present master.
//!
//! After a planned failover, the old master accepts writes for some seconds, and then discards them. At first only the
//! sentinel that leads the failover knows of it. So the sink asks all sentinels, after each write.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::http::host_port_text;
use tokio::time::Instant;

use super::discovery::{KnownNodes, REFRESH_INTERVAL};
use super::errors::{of_all_nodes, refusal};
use super::login::RedisDialer;
use super::resp::{Client, Pipeline, RespValue};

/// Sentinels ping each other every second. One without a reply for this many milliseconds is out of reach.
const PING_AGE_MAX_MS: u64 = 10_000;

pub(crate) struct Sentinels {
    master_name: String,
    known: KnownNodes,
    clients: BTreeMap<String, Client>,
    /// The sentinels that have timed out since the last refresh. Each would delay every write.
    silent: Vec<String>,
    refresh_at: Instant,
}

/// What one sentinel knows about the master.
#[derive(Clone, Debug, Default)]
pub(crate) struct MasterView {
    pub host_port: String,
    /// The replicas that it has seen, connected or not.
    pub replica_count: i64,
    /// Whether the sentinels out of its reach are enough for a failover.
    pub is_in_minority: bool,
    /// A command that it has refused.
    pub forbidden: Option<&'static str>,
    /// Its own address, and those of the other sentinels that are up.
    sentinels: Vec<String>,
    /// Its own id and those of the others; empty before Redis 6.2.
    sentinel_ids: BTreeSet<String>,
    /// Grows with each failover; `None` if the user may not see it.
    config_epoch: Option<u64>,
    /// Whether the sentinel is about to promote a replica, which may not get further writes.
    is_being_replaced: bool,
}

impl Sentinels {
    pub(crate) fn new(configured: &[String], master_name: &str) -> Sentinels {
        Sentinels {
            master_name: master_name.to_owned(),
            known: KnownNodes::new(configured, Some(master_name)),
            clients: BTreeMap::new(),
            silent: Vec::new(),
            refresh_at: Instant::now(),
        }
    }

    /// The best view of the present master.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`] during a failover; those of all sentinels if none knows the master.
    pub(crate) async fn master(&mut self, dialer: &RedisDialer) -> Result<MasterView, ConnectError> {
        let is_refresh = Instant::now() >= self.refresh_at;
        if is_refresh {
            self.silent.clear();
        }
        let mut views = Vec::new();
        let mut errors = Vec::new();
        for sentinel in self.known.all().to_vec() {
            if self.silent.contains(&sentinel) {
                continue;
            }
            let began = Instant::now();
            match self.view_of(dialer, &sentinel).await {
                Ok(view) => views.push(view),
                Err(error) => {
                    errors.push(error);
                    self.silent
                        // A sentinel that was slow to fail is skipped until the next refresh.
                        .extend((began.elapsed() >= dialer.discovery_timeout() / 2).then_some(sentinel));
                }
            }
        }
        if views.is_empty() && !errors.is_empty() {
            self.silent.clear();
            return Err(of_all_nodes(&errors));
        }
        if is_refresh {
            let found: Vec<String> = views.iter().flat_map(|view| view.sentinels.clone()).collect();
            let ids = views.iter().flat_map(|view| view.sentinel_ids.clone());
            self.known.update(&found, ids.collect());
            self.refresh_at = Instant::now() + REFRESH_INTERVAL;
        }
        let failover = || {
            ConnectError::Unavailable(format!(
                "the sentinels are replacing the master {}",
                self.master_name
            ))
        };
        settled_master(&views).cloned().ok_or_else(failover)
    }

    /// Asks one sentinel about the master and the other sentinels, and keeps the connection for the next
    /// time.
    async fn view_of(&mut self, dialer: &RedisDialer, sentinel: &str) -> Result<MasterView, ConnectError> {
        let mut questions = Pipeline::single(&["SENTINEL", "master", &self.master_name]);
        questions.add(["SENTINEL", "get-master-addr-by-name", &self.master_name].map(str::as_bytes));
        questions.add(["SENTINEL", "sentinels", &self.master_name].map(str::as_bytes));
        questions.add(["SENTINEL", "myid"].map(str::as_bytes));
        // The sentinel may have closed an idle connection.
        let (client, mut replies) = if let Some(mut client) = self.clients.remove(sentinel)
            && let Ok(replies) = client.run(&questions).await
        {
            (client, replies)
        } else {
            let mut client = dialer.open_sentinel(sentinel).await?;
            let replies = client.run(&questions).await?;
            (client, replies)
        };
        // A user may have the right to the address alone.
        let forbidden = match &replies[..] {
            [Err(_), ..] => Some("SENTINEL master"),
            [_, _, Err(_), ..] => Some("SENTINEL sentinels"),
            _ => None,
        };
        let details = replies.remove(0).unwrap_or_default();
        let address = replies.remove(0).map_err(|reason| refusal(sentinel, &reason))?;
        let [host, port] = address.items() else {
            return Err(ConnectError::Unavailable(format!(
                "the sentinel at {sentinel} knows no master {}",
                self.master_name
            )));
        };
        let peers = replies.remove(0).unwrap_or_default();
        let peers = peers.items();
        let mut sentinel_ids = BTreeSet::new();
        if let Ok(own_id) = replies.remove(0) {
            sentinel_ids.insert(own_id.text().to_owned());
            sentinel_ids.extend(peers.iter().map(|peer| peer.field("runid").to_owned()));
        }
        self.known.admit(sentinel, &sentinel_ids)?;
        // Sentinels never forget one that is gone.
        let mut sentinels: Vec<String> = peers.iter().filter(|peer| is_up(peer)).map(address_in).collect();
        sentinels.push(sentinel.to_owned());
        self.clients.insert(sentinel.to_owned(), client);
        let host_port = host_port_text(host.text(), port.text());
        Ok(MasterView {
            replica_count: details.field("num-slaves").parse().unwrap_or(0),
            // `sentinels` includes this sentinel, and `peers` does not. So this is less than half of all.
            is_in_minority: 2 * sentinels.len() <= peers.len(),
            forbidden,
            sentinels,
            sentinel_ids,
            config_epoch: details.field("config-epoch").parse().ok(),
            // After the promotion, the details name the old master until all replicas follow the new one.
            is_being_replaced: details.field("flags").contains("failover_in_progress")
                && address_in(&details) == host_port,
            host_port,
        })
    }
}

/// Whether a sentinel reaches this other sentinel. `s_down` is its flag for one that it considers down.
fn is_up(peer: &RespValue) -> bool {
    let ping_age_ms: u64 = peer.field("last-ok-ping-reply").parse().unwrap_or(0);
    ping_age_ms <= PING_AGE_MAX_MS && !peer.field("flags").contains("s_down")
}

fn address_in(details: &RespValue) -> String {
    host_port_text(details.field("ip"), details.field("port"))
}

/// The view with the latest epoch. `None` if a failover is replacing its master, or if a sentinel whose epoch
/// is unknown names another master.
///
/// Among views of one epoch, one that knows of a failover wins, and then one that reaches most sentinels.
fn settled_master(views: &[MasterView]) -> Option<&MasterView> {
    let latest = views
        .iter()
        .max_by_key(|view| (view.config_epoch, view.is_being_replaced, !view.is_in_minority))?;
    let may_be_later = |view: &MasterView| view.config_epoch.is_none() && view.host_port != latest.host_port;
    (!latest.is_being_replaced && !views.iter().any(may_be_later)).then_some(latest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_sentinel_that_knows_of_a_failover_outweighs_the_others() {
        let view = |host_port: &str, config_epoch, is_being_replaced| MasterView {
            host_port: host_port.to_owned(),
            config_epoch,
            is_being_replaced,
            ..MasterView::default()
        };
        let old = || view("old", Some(1), false);
        let leader = || view("old", Some(1), true);
        for (views, expected) in [
            (vec![old(), old()], Some("old")),
            (vec![old(), leader(), old()], None),
            (vec![old(), view("new", Some(2), false), leader()], Some("new")),
            (vec![view("new", None, false), view("old", None, false)], None),
        ] {
            assert_eq!(
                settled_master(&views).map(|view| view.host_port.as_str()),
                expected
            );
        }
    }
}
