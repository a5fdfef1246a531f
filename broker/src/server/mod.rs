//! The I/O shell around the state machines: sockets, connections, memory, I/O queues, blocking jobs and the clock.
//!
//! [`BoundListeners`] binds the listeners first, so that the broker notices a port in use before it touches any data.
//! [`Server::start`] puts the [`StateMachines`] behind them. Each connection is one task (`session`). It decodes
//! requests, encodes responses, and calls the control plane or a shard directly, under a short lock (`driver`). No task
//! touches a disk. The quorum has a lock and a thread of its own (`quorum_thread`).
//!
//! Imports go one way: connections use `shared` and the driver; the driver uses `shards`, `mailboxes`, `io_queues`,
//! `jobs`, `peers` and `clock`, which know it only as an `event_sink`.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "this is the shell: it has the clock, the threads and the tasks that a state machine must not have"
)]

mod accept;
mod accounts;
mod certificates;
mod clients;
mod clock;
mod closing;
mod connection_limits;
mod cpu_time;
mod driver;
mod event_sink;
mod fair;
mod follower_sends;
mod frames;
mod health;
mod incarnation;
mod inline_writer;
mod io_queues;
mod jobs;
mod jwks;
mod lock;
mod login;
mod login_audit;
mod login_limits;
mod long_work;
mod mailboxes;
mod memory;
mod meters;
mod node_dialers;
mod observer;
mod paired;
mod peers;
mod quorum_queues;
mod quorum_thread;
mod rates;
mod relay;
mod responses;
mod rights;
mod schemas;
mod session;
mod shards;
mod shared;
mod socket;
mod spans;
#[cfg(test)]
mod stop_tests;
mod threads;
mod time_slice;
mod tls;
mod users;
mod work_queue;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub use accept::{BindError, BoundListeners, Pipe};
pub use accounts::Logins;
pub use certificates::CertificateError;
pub use clients::ClientLoad;
pub use driver::ApplyLoggers;
use driver::Driver;
use event_sink::EventSink;
pub use health::{HealthEntries, HealthSource};
pub use incarnation::{is_secret_incarnation, secret_incarnation};
use klamm_security::Identity;
use klamm_storage::sys::Fs;
pub use meters::{BOUNDS_US, ErrorCount, RequestLatencies};
pub use observer::{BrokerMetrics, DiskMetrics, Observer};
use quorum_thread::QuorumThread;
pub use rights::AccessChecker;
pub use schemas::{SchemaCheck, SchemaRegistry};
use shared::ServerState;
pub use spans::{PARTS, ParentSpan, Span, SpanAttributes, Spans};
use threads::THREADS;
use tokio::task::JoinSet;

use crate::config::BrokerConfig;
pub use crate::job::schemas::{SchemaName, SchemaUse};
use crate::{Event, StateMachines};

/// Pipes for the clients of a platform part. Each client has the rights that it has over the network.
#[derive(Clone, Debug)]
pub struct PartPipes {
    /// For clients without a login; `None` if every listener requires one.
    pub anonymous: Option<Pipe>,
    /// For clients that log in by SASL; `None` if no listener offers it.
    pub users: Option<Pipe>,
}

/// How long clients have to read their last responses when the broker stops.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Threads that read for an [`Observer`].
const OBSERVER_THREADS: usize = 1;

/// How many workers a runtime for a broker should have: one for each processor that the process may use.
pub fn worker_threads() -> usize {
    THREADS.workers
}

/// How many shards a broker should have without `klamm.shards`: one for every two processors that the process may use.
pub fn default_shards() -> usize {
    THREADS.shards
}

/// How many blocking threads a runtime for this broker should allow.
pub fn blocking_threads(config: &BrokerConfig) -> usize {
    jobs::threads(config.log_dirs.len() + 1) + OBSERVER_THREADS + THREADS.long_work
}

/// A running broker.
pub struct Server {
    driver: Arc<Driver>,
    shared: Arc<ServerState>,
    addresses: Vec<(String, SocketAddr)>,
    tasks: JoinSet<()>,
    _quorum_thread: QuorumThread,
}

impl Server {
    /// Serves connections for a node. Must be called inside a runtime. `apply_loggers` is called when a client has
    /// changed the levels of the log.
    ///
    /// # Errors
    /// The operating system gives no threads, or a listener cannot be used.
    pub fn start(
        bound: BoundListeners,
        mut state_machines: StateMachines,
        fs: Arc<dyn Fs>,
        config: Arc<BrokerConfig>,
        apply_loggers: ApplyLoggers,
    ) -> std::io::Result<Server> {
        let ledger = (state_machines.node).follow_memory_pressure(klamm_support::memory::pressure);
        let addresses = bound.addresses();
        let thread = QuorumThread::start()?;
        let (driver, mut tasks) = Driver::start(
            state_machines,
            thread.handle(),
            &fs,
            config,
            bound.peers,
            apply_loggers,
        )?;
        let shared = Arc::new(ServerState::new(Arc::clone(&driver), bound.certificates, &ledger));
        shared.certificates.check_settings_of(&driver);
        tasks.spawn(Arc::clone(&shared.certificates).watch(Arc::clone(&driver)));
        tasks.spawn(Arc::clone(&shared.jwks).run(Arc::clone(&driver)));
        for (name, _, listener) in bound.listeners.into_iter().chain(bound.ipv6_loopback) {
            let accept = |listener| accept::accept(listener, name.as_str().into(), Arc::clone(&shared));
            match shared.port(&name).is_for_nodes {
                true => tasks.spawn_on(accept(thread.adopt(listener)?), thread.handle()),
                false => tasks.spawn(accept(listener)),
            };
        }
        Ok(Server {
            driver,
            shared,
            addresses,
            tasks,
            _quorum_thread: thread,
        })
    }

    /// Names of the listeners and the addresses they are bound to.
    pub fn addresses(&self) -> &[(String, SocketAddr)] {
        &self.addresses
    }

    /// A pipe for clients inside this process.
    ///
    /// # Panics
    /// Never: every broker has a listener.
    pub fn pipe(&self) -> Pipe {
        let config = self.driver.config();
        // The pipe uses the listener between brokers: other brokers return this broker's address for that
        // listener.
        let between = &config.cluster.between_brokers.name;
        let meeting = self
            .addresses
            .iter()
            .find(|(name, _)| !config.cluster.is_alone() && name == between);
        let (name, bound) = meeting
            .or(self.addresses.first())
            .expect("a broker has a listener");
        Pipe::new(&self.shared, name, *bound)
    }

    /// The listeners for clients, with their addresses.
    fn client_listeners(&self) -> impl Iterator<Item = &(String, SocketAddr)> {
        let config = self.driver.config();
        let is_for_clients =
            move |name: &str| config.client_listeners().any(|listener| listener.name == name);
        self.addresses
            .iter()
            .filter(move |(name, _)| is_for_clients(name))
    }

    /// The addresses at which a client needs no login. If brokers use such a listener too, a firewall may guard it, so it
    /// counts only for this machine.
    pub fn open_addresses(&self) -> Vec<IpAddr> {
        let config = self.driver.config();
        let open = config
            .public_listeners()
            .filter(|listener| !config.security.authenticates(&listener.name));
        let address = |name: &str| {
            let bound = self.client_listeners().find(|(own, _)| own == name);
            bound.map_or(Ipv4Addr::LOCALHOST.into(), |(_, bound)| bound.ip())
        };
        open.map(|listener| address(&listener.name)).collect()
    }

    /// The users, for platform parts.
    pub fn logins(&self) -> Logins {
        Logins {
            shared: Arc::clone(&self.shared),
            listeners: self.client_listeners().map(|(name, _)| name.clone()).collect(),
        }
    }

    /// Pipes for the clients of a platform part, through the listeners that they would use over the network.
    pub fn part_pipes(&self) -> PartPipes {
        let config = self.driver.config();
        let security = &config.security;
        let pipe_to = |(name, bound): &(String, SocketAddr)| Pipe::new(&self.shared, name, *bound);
        let open = self
            .client_listeners()
            .find(|(name, _)| !security.authenticates(name));
        // A pipe has no client certificate.
        let with_sasl = self.client_listeners().find(|(name, _)| {
            security.sasl.contains_key(name) && !accounts::wants_certificate(security, name)
        });
        PartPipes {
            anonymous: open.map(|open| pipe_to(open).acting_for(Identity::anonymous())),
            users: with_sasl.map(|listener| pipe_to(listener).for_logins()),
        }
    }

    /// Uses this registry for topics that accept only registered schemas. Only the first one counts.
    pub fn set_schema_registry(&self, registry: Arc<dyn SchemaRegistry>) {
        // No error: it is set once, at the start.
        let _ = self.driver.jobs.schemas.set(registry);
    }

    /// Uses this source for the health that clients ask for. Only the first one counts.
    pub fn set_health_source(&self, source: HealthSource) {
        // No error: it is set once, at the start.
        let _ = self.driver.jobs.health.set(source);
    }

    /// The access rules, for platform parts.
    pub fn rights(&self) -> AccessChecker {
        AccessChecker(Arc::clone(&self.driver))
    }

    /// An observer that reads the broker's metrics for as long as it runs.
    pub fn observer(&self) -> Observer {
        Observer::new(Arc::clone(&self.shared))
    }

    /// Returns a function that has a short callback run soon on each thread that the server has started itself: those
    /// of the I/O queues, and the quorum's.
    pub fn own_threads(&self) -> impl Fn(fn()) + Send + use<> {
        let driver = Arc::downgrade(&self.driver);
        move |work| {
            if let Some(driver) = driver.upgrade() {
                for io_queue in driver.disks.by_io_queue().flatten() {
                    io_queue.run_when_idle(work);
                }
                driver.quorum_runtime.spawn(async move { work() });
            }
        }
    }

    /// The spans of traced requests, for an exporter.
    pub fn spans(&self) -> Arc<Spans> {
        Arc::clone(&self.driver.spans)
    }

    /// Bytes of requests that are being read or handled.
    pub fn request_bytes(&self) -> usize {
        self.shared.for_clients.memory.used()
    }

    /// Open connections.
    pub fn connections(&self) -> usize {
        self.driver.mailboxes.count()
    }

    /// How many requests were not supported, by the name of their API; `unknown` where the key is not one of Kafka's.
    pub fn refused_requests(&self) -> Vec<(&'static str, u64)> {
        self.shared.disconnects.refused()
    }

    /// Waits until the broker has failed, and returns the reason.
    pub async fn failed(&self) -> String {
        match self.driver.ended().await {
            Err(why) => why,
            // Only [`Server::stop`] ends it in good order.
            Ok(()) => std::future::pending().await,
        }
    }

    /// Shuts down cleanly: responds to waiting requests, syncs and closes logs, closes connections.
    ///
    /// # Errors
    /// Why the shutdown was not clean. The next start recovers the logs that were not closed.
    pub async fn stop(mut self) -> Result<(), String> {
        self.stop_reading_if_alone();
        self.driver.submit(Event::Shutdown);
        self.driver.ended().await?;
        self.tasks.abort_all();
        self.driver.mailboxes.close_all();
        let gone = async {
            while self.connections() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        // Clients that do not read their responses within this time lose them.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, gone).await;
        Ok(())
    }

    /// While the only broker closes its logs, it could respond only with errors that send clients to another broker.
    /// KafkaJS then asks for its coordinator, and ends its consumer for good if the connection closes during that request.
    fn stop_reading_if_alone(&self) {
        let is_alone =
            self.driver.config().cluster.is_alone() && self.driver.image().brokers().nth(1).is_none();
        self.shared.has_stopped_reading.store(is_alone, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::sync::mpsc;

    use klamm_protocol::frame;
    use klamm_protocol::messages::api_versions::ApiVersionsRequest;
    use klamm_protocol::messages::nodes::FollowMetadataRequest;
    use klamm_storage::sys::memory::MemoryFs;

    use super::*;
    use crate::ControlPlane;
    use crate::config::{Assignment, Origin, load};

    #[test]
    fn the_quorum_responds_to_other_nodes_while_every_thread_waits_for_the_control_plane() {
        let settings = [
            ("node.id", "1"),
            ("log.dirs", "/data"),
            ("process.roles", "broker,controller"),
            ("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0"),
            (
                "controller.quorum.voters",
                "1@127.0.0.1:1,2@127.0.0.1:1,3@127.0.0.1:1",
            ),
        ];
        let settings = settings.map(|(name, value)| Assignment {
            name: name.to_owned(),
            value: value.to_owned(),
            origin: Origin::CommandLine,
        });
        let config = Arc::new(load(&settings, None).unwrap().config);
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let _inside = runtime.enter();
        let fs = MemoryFs::new().shared();
        let state_machines = ControlPlane::open(&fs, (*config).clone(), 1, 0).unwrap();
        let bound = BoundListeners::bind(&config).unwrap();
        let server = Server::start(bound, state_machines, fs, config, Box::new(|_| {})).unwrap();
        let (_, address) = server
            .addresses()
            .iter()
            .find(|(name, _)| name == "CONTROLLER")
            .unwrap();

        // The runtime's only worker is taken until `release` is dropped.
        let (release, released) = mpsc::channel::<()>();
        let (took, taken) = mpsc::channel();
        runtime.spawn(async move {
            took.send(()).unwrap();
            let _ = released.recv();
        });
        taken.recv().unwrap();
        let completed = server.driver.inspect(|_| {
            let mut stream = std::net::TcpStream::connect(address)?;
            stream.set_read_timeout(Some(Duration::from_secs(30)))?;
            // Every connection between nodes begins with ApiVersions.
            let greeting = frame::encode_request(18, 0, 1, None, &ApiVersionsRequest::default());
            let request = frame::encode_request(20001, 0, 2, None, &FollowMetadataRequest::default());
            for parts in [greeting, request] {
                stream.write_all(&parts.unwrap().concat())?;
                let mut length = [0; 4];
                stream.read_exact(&mut length)?;
                stream.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize])?;
            }
            std::io::Result::Ok(())
        });
        drop(release);
        completed.unwrap();
    }
}
