//! [`ServerPool`]: finds the master that takes a key, by itself, through sentinels or in a cluster, and keeps a connection to it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_support::Dial;
use tokio::time::Instant;

use super::address::{Address, Topology};
use super::cluster::{SlotMap, slot};
use super::discovery::{KnownNodes, REFRESH_INTERVAL};
use super::errors::{is_forbidden, of_all_nodes, refusal};
use super::login::RedisDialer;
use super::resp::{Client, RespValue};
use super::sentinel::Sentinels;

/// The servers behind an address, and connections to them.
pub(crate) struct ServerPool {
    dialer: RedisDialer,
    masters: MasterDiscovery,
    clients: BTreeMap<String, Client>,
    /// When to look for new nodes of a cluster.
    refresh_at: Instant,
    /// The commands of the checks that the user may not run.
    forbidden: BTreeSet<&'static str>,
}

/// The masters, and who knows them.
enum MasterDiscovery {
    Single(String),
    Monitored {
        sentinels: Sentinels,
        /// `None` until it is found.
        master: Option<String>,
    },
    Cluster {
        known: KnownNodes,
        /// How often a node was asked. They take turns, since one that is cut off keeps its old view.
        queries: usize,
        /// Empty until it is found.
        slots: SlotMap,
    },
}

impl ServerPool {
    /// Finds the servers, and tries the login.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`], or [`ConnectError::Refused`] for a wrong password.
    pub(crate) async fn start(
        address: Address,
        dial: Arc<dyn Dial>,
        time_limit: Duration,
    ) -> Result<ServerPool, ConnectError> {
        let masters = match &address.topology {
            Topology::Single => MasterDiscovery::Single(address.host_ports[0].clone()),
            Topology::Sentinels(name) => MasterDiscovery::Monitored {
                sentinels: Sentinels::new(&address.host_ports, name),
                master: None,
            },
            Topology::Cluster => MasterDiscovery::Cluster {
                known: KnownNodes::new(&address.host_ports, None),
                queries: 0,
                slots: SlotMap::default(),
            },
        };
        let mut servers = ServerPool {
            dialer: RedisDialer {
                address,
                dial,
                time_limit,
            },
            masters,
            clients: BTreeMap::new(),
            refresh_at: Instant::now() + REFRESH_INTERVAL,
            forbidden: BTreeSet::new(),
        };
        servers.find().await?;
        // Finding a cluster's slots has tried the login already.
        if !servers.is_cluster() {
            let master = servers.master_of(b"")?.to_owned();
            servers.client(&master).await?;
        }
        Ok(servers)
    }

    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self.masters, MasterDiscovery::Cluster { .. })
    }

    /// Whether a replica may take over from a master.
    pub(crate) fn has_failover(&self) -> bool {
        !matches!(self.masters, MasterDiscovery::Single(_))
    }

    /// Closes the connections to the masters, which the next [`ServerPool::find`] looks up anew.
    pub(crate) fn forget(&mut self) {
        self.clients.clear();
        match &mut self.masters {
            MasterDiscovery::Single(_) => {}
            MasterDiscovery::Monitored { master, .. } => *master = None,
            MasterDiscovery::Cluster { slots, .. } => *slots = SlotMap::default(),
        }
    }

    /// Looks the masters up, unless they are known.
    ///
    /// # Errors
    /// Those of all sentinels or nodes, if none knows them.
    pub(crate) async fn find(&mut self) -> Result<(), ConnectError> {
        match &mut self.masters {
            MasterDiscovery::Monitored {
                sentinels,
                master: master @ None,
            } => *master = Some(sentinels.master(&self.dialer).await?.host_port),
            MasterDiscovery::Cluster {
                known,
                queries,
                slots,
            } if slots.is_empty() => {
                let mut errors = Vec::new();
                for _ in 0..known.all().len() {
                    let node = known.all()[*queries % known.all().len()].clone();
                    *queries += 1;
                    let found = slots_at(&self.dialer, &node).await;
                    match found.and_then(|found| known.admit(&node, &found.node_ids).map(|()| found)) {
                        Ok(found) => {
                            known.update(&found.nodes, found.node_ids.clone());
                            *slots = found;
                            return Ok(());
                        }
                        Err(error) => errors.push(error),
                    }
                }
                return Err(of_all_nodes(&errors));
            }
            // No redirect tells of a new replica, which may be the only node left after a failover.
            MasterDiscovery::Cluster { known, slots, .. } if Instant::now() >= self.refresh_at => {
                self.refresh_at = Instant::now() + REFRESH_INTERVAL;
                if let Some(master) = slots.nodes.first()
                    && let Ok(found) = slots_at(&self.dialer, master).await
                    && known.admit(master, &found.node_ids).is_ok()
                {
                    known.update(&found.nodes, found.node_ids);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The master for a key, among those that were found.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`] if no node of a cluster has its slot.
    pub(crate) fn master_of(&self, key: &[u8]) -> Result<&str, ConnectError> {
        let master = match &self.masters {
            MasterDiscovery::Single(master) => Some(master.as_str()),
            MasterDiscovery::Monitored { master, .. } => master.as_deref(),
            MasterDiscovery::Cluster { slots, .. } => slots.master(slot(key)),
        };
        master.ok_or_else(|| {
            ConnectError::Unavailable(format!("no master of Redis has the slot {}", slot(key)))
        })
    }

    /// The connection to a master.
    ///
    /// # Errors
    /// As [`ServerPool::start`].
    pub(crate) async fn client(&mut self, host_port: &str) -> Result<&mut Client, ConnectError> {
        Ok(match self.clients.entry(host_port.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(self.dialer.open_server(host_port, self.dialer.time_limit).await?)
            }
        })
    }

    /// The number of a master's connected replicas; 0 if the user may not see them.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`] if the server is no master.
    pub(crate) async fn replica_count(&mut self, master: &str) -> Result<i64, ConnectError> {
        // A tool that only reads the replication stream has no port, and may never acknowledge it.
        let is_server = |replica: &RespValue| matches!(replica.items(), [_, port, ..] if port.text() != "0");
        match self.client(master).await?.request(&["ROLE"]).await? {
            Ok(role) => match role.items() {
                [role, _offset, replicas] if role.text() == "master" => {
                    Ok(replicas.items().iter().map(is_server).map(i64::from).sum())
                }
                _ => Err(replaced(master)),
            },
            Err(reason) => self.skip_if_forbidden("ROLE", master, &reason).map(|()| 0),
        }
    }

    /// Checks that no other server has taken over from a master with this many connected replicas.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`] if a failover may discard what the server has confirmed so far.
    pub(crate) async fn confirm_master(&mut self, master: &str, replicas: i64) -> Result<(), ConnectError> {
        let MasterDiscovery::Monitored { sentinels, .. } = &mut self.masters else {
            return self.check_cluster_state(master).await;
        };
        let view = sentinels.master(&self.dialer).await?;
        self.forbidden.extend(view.forbidden);
        if view.host_port != master {
            return Err(replaced(master));
        }
        if view.is_in_minority && replicas < view.replica_count {
            return Err(ConnectError::Unavailable(format!(
                "most sentinels and a replica of Redis at {master} are out of reach, and may have replaced it. If they \
                 are gone for good, run SENTINEL RESET"
            )));
        }
        Ok(())
    }

    /// Fails if a master reports that its cluster is down. ROLE does not show that: a node that is cut off
    /// from most masters still calls itself a master.
    async fn check_cluster_state(&mut self, master: &str) -> Result<(), ConnectError> {
        match self.client(master).await?.request(&["CLUSTER", "INFO"]).await? {
            Ok(info) if info.text().contains("cluster_state:fail") => Err(ConnectError::Unavailable(
                format!("Redis at {master} says that its cluster is down"),
            )),
            Ok(_) => Ok(()),
            Err(reason) => self.skip_if_forbidden("CLUSTER INFO", master, &reason),
        }
    }

    /// Handles the server's error for a check. A user who may only write goes on without the check, and gets a warning.
    pub(crate) fn skip_if_forbidden(
        &mut self,
        command: &'static str,
        master: &str,
        reason: &str,
    ) -> Result<(), ConnectError> {
        if !is_forbidden(reason) {
            return Err(refusal(master, reason));
        }
        self.forbidden.insert(command);
        Ok(())
    }

    /// The warning for the task's status, if checks against a failover were skipped because the user may not
    /// run their commands.
    pub(crate) fn warning(&self) -> Option<String> {
        let commands = Vec::from_iter(self.forbidden.iter().copied()).join(", ");
        (!commands.is_empty()).then(|| {
            format!("a failover of Redis may lose records. Let the user run {commands}, and restart the task")
        })
    }
}

fn replaced(master: &str) -> ConnectError {
    ConnectError::Unavailable(format!("Redis at {master} is no longer the master"))
}

/// Asks a node for the masters of the slots, and for all nodes. CLUSTER SLOTS gives the masters, and CLUSTER
/// NODES adds the replicas that it leaves out. If CLUSTER SLOTS is forbidden, CLUSTER NODES gives both.
async fn slots_at(dialer: &RedisDialer, node: &str) -> Result<SlotMap, ConnectError> {
    let mut client = dialer.open_server(node, dialer.discovery_timeout()).await?;
    let nodes = client.request(&["CLUSTER", "NODES"]).await?;
    let slots = match client.request(&["CLUSTER", "SLOTS"]).await? {
        Err(reason) if is_forbidden(&reason) => nodes.map(|nodes| SlotMap::from_nodes(nodes.text(), node)),
        reply => reply.map(|slots| {
            let mut map = SlotMap::from_slots(&slots, node);
            map.add_nodes(nodes.unwrap_or_default().text(), node);
            map
        }),
    };
    match slots.map_err(|reason| refusal(node, &reason))? {
        slots if slots.is_empty() => Err(ConnectError::Unavailable(format!(
            "Redis at {node} knows no master of a slot"
        ))),
        slots => Ok(slots),
    }
}
