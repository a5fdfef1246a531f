//! [`Node`]: a broker of `klamm dev`, with its ports and its process.

use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use klamm_cli::Failure;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::net::TcpSocket;

/// The HTTP ports of this binary, each with its setting.
const PARTS: &[(&str, &str)] = &[
    ("console", "klamm.admin.listeners"),
    #[cfg(feature = "registry")]
    ("registry", "klamm.registry.listeners"),
    #[cfg(feature = "connect")]
    ("connect", "klamm.connect.listeners"),
    #[cfg(feature = "sql")]
    ("sql", "klamm.sql.listeners"),
    #[cfg(feature = "proxy")]
    ("proxy", "klamm.proxy.listeners"),
];

/// The port of the tables' catalog. It is open only while there is a table.
const CATALOG: (&str, &str) = ("catalog", "klamm.table.listeners");

/// The other settings that keep a node on its own ports and in its own directory.
const FIXED: &[&str] = &[
    "node.id",
    "broker.id",
    "process.roles",
    "listeners",
    "advertised.listeners",
    "controller.quorum.voters",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
];

/// Checks the value of `--override`.
pub(crate) fn setting(text: &str) -> Result<String, String> {
    let (name, _) = text.split_once('=').ok_or("NAME=VALUE is expected")?;
    let name = name.trim();
    if FIXED.contains(&name) || PARTS.iter().any(|(_, setting)| *setting == name) {
        return Err(format!(
            "`klamm dev` chooses {name} itself; `klamm` without a command takes every setting"
        ));
    }
    Ok(text.to_owned())
}

/// A free port on loopback.
///
/// The socket is bound and never listens. The kernel then gives the port to no program that asks for a free one, also
/// while the node is down, and the node can still listen on it, as both set SO_REUSEADDR. Only Linux allows that.
struct Port {
    address: SocketAddr,
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    _held: TcpSocket,
}

impl Port {
    fn reserve() -> io::Result<Port> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        Ok(Port {
            address: socket.local_addr()?,
            #[cfg(all(target_os = "linux", not(feature = "portable")))]
            _held: socket,
        })
    }
}

/// A broker that keeps its ports and its data from one start to the next. Dropping it kills its process.
pub(crate) struct Node {
    id: i32,
    clients: Port,
    controller: Port,
    /// In the order of [`PARTS`].
    parts: Vec<Port>,
    /// `None` without tables, or if the user has chosen a catalog.
    catalog: Option<Port>,
    command: Command,
    process: Option<Child>,
}

impl Node {
    /// The nodes of a cluster, not started yet. `programs` is the folder with Connect's programs.
    pub(crate) fn plan(
        count: u8,
        data: &Path,
        overrides: &[String],
        programs: Option<&Path>,
    ) -> io::Result<Vec<Node>> {
        let is_chosen = |name: &str| {
            overrides
                .iter()
                .any(|one| one.split('=').next().map(str::trim) == Some(name))
        };
        let has_catalog =
            cfg!(feature = "tables") && !is_chosen(CATALOG.1) && !is_chosen("klamm.table.catalog.url");
        let node = |id| {
            Ok(Node {
                id,
                clients: Port::reserve()?,
                controller: Port::reserve()?,
                parts: PARTS.iter().map(|_| Port::reserve()).collect::<io::Result<_>>()?,
                catalog: has_catalog.then(Port::reserve).transpose()?,
                command: broker(programs)?,
                process: None,
            })
        };
        let mut nodes = (1..=count.into()).map(node).collect::<io::Result<Vec<Node>>>()?;
        let voter = |node: &Node| format!("{}@{}", node.id, node.controller.address);
        let voters: Vec<String> = nodes.iter().map(voter).collect();
        let mut shared = Vec::new();
        if count > 1 {
            for (part, setting) in [("proxy", "klamm.proxy.peers"), ("console", "klamm.admin.peers")] {
                let urls: Vec<String> = nodes.iter().filter_map(|node| node.url(part)).collect();
                shared.push(format!("{setting}={}", urls.join(",")));
            }
            if cfg!(feature = "tables") {
                let tables = std::path::absolute(data)?.join("tables");
                std::fs::create_dir_all(&tables)?;
                shared.push(format!("klamm.table.url=file://{}", tables.display()));
            }
        }
        for node in &mut nodes {
            for setting in node
                .settings(data, &voters)
                .iter()
                .chain(&shared)
                .chain(overrides)
            {
                node.command.args(["--override", setting]);
            }
        }
        Ok(nodes)
    }

    fn settings(&self, data: &Path, voters: &[String]) -> Vec<String> {
        let (id, count, clients) = (self.id, voters.len(), self.clients.address);
        let mut settings = vec![
            format!("node.id={id}"),
            format!("log.dirs={}/{id}", data.display()),
            format!("advertised.listeners=PLAINTEXT://{clients}"),
            format!("default.replication.factor={}", count.min(3)),
            "group.initial.rebalance.delay.ms=0".to_owned(),
            "group.streams.initial.rebalance.delay.ms=0".to_owned(),
            "klamm.reserve.bytes=0".to_owned(),
            "klamm.sync.enable=false".to_owned(),
        ];
        // Fifty partitions of each take longer to create than the node takes to start.
        for topic in [
            "offsets.topic",
            "transaction.state.log",
            "share.coordinator.state.topic",
        ] {
            settings.push(format!("{topic}.num.partitions={count}"));
        }
        if count == 1 {
            settings.push(format!("listeners=PLAINTEXT://{clients}"));
        } else {
            let controller = self.controller.address;
            settings.push(format!(
                "listeners=PLAINTEXT://{clients},CONTROLLER://{controller}"
            ));
            settings.push(format!("controller.quorum.voters={}", voters.join(",")));
        }
        let parts = PARTS.iter().chain([&CATALOG]).zip(self.urls());
        settings.extend(parts.map(|((_, setting), (_, url))| format!("{setting}={url}")));
        settings
    }

    /// Starts the process, unless it is started.
    pub(crate) fn start(&mut self) -> Result<(), Failure> {
        if self.process.is_none() {
            let failed = |error| Failure::Message(format!("node {} cannot be started: {error}", self.id));
            self.process = Some(self.command.spawn().map_err(failed)?);
        }
        Ok(())
    }

    /// Sends a signal to the process, and waits for its end.
    pub(crate) async fn end(&mut self, signal: Signal) -> io::Result<()> {
        if let Some(process) = &mut self.process {
            kill_process(Pid::from_child(process), signal)?;
            while process.try_wait()?.is_none() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        }
        self.process = None;
        Ok(())
    }

    /// Fails once after the process has ended without [`Node::end`].
    pub(crate) fn check(&mut self) -> Result<(), Failure> {
        let Some(status) = self.process.as_mut().map(Child::try_wait).transpose()?.flatten() else {
            return Ok(());
        };
        self.process = None;
        Err(Failure::Message(format!(
            "node {} has exited ({status})",
            self.id
        )))
    }

    pub(crate) fn is_started(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn id(&self) -> i32 {
        self.id
    }

    pub(crate) fn bootstrap(&self) -> String {
        self.clients.address.to_string()
    }

    /// The name and the URL of each HTTP port.
    pub(crate) fn urls(&self) -> impl Iterator<Item = (&'static str, String)> {
        let parts = PARTS
            .iter()
            .chain([&CATALOG])
            .zip(self.parts.iter().chain(&self.catalog));
        parts.map(|((name, _), port)| (*name, format!("http://{}", port.address)))
    }

    /// The URLs of the ports that are open from the start.
    pub(crate) fn open_urls(&self) -> impl Iterator<Item = String> {
        self.urls().take(PARTS.len()).map(|(_, url)| url)
    }

    /// `None` if the binary was built without this part.
    pub(crate) fn url(&self, part: &str) -> Option<String> {
        self.urls().find(|(name, _)| *name == part).map(|(_, url)| url)
    }

    /// An object with `bootstrap` and the URLs.
    pub(crate) fn addresses(&self) -> Value {
        self.urls().chain([("bootstrap", self.bootstrap())]).collect()
    }

    /// The addresses, with `id` and `pid`.
    pub(crate) fn describe(&self) -> Value {
        let mut node = self.addresses();
        node["id"] = json!(self.id);
        node["pid"] = json!(self.process.as_ref().map(Child::id));
        node
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            // Its data is deleted next, so a clean shutdown would only take time.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// The command for a broker that ends with this process, and takes no settings from the user's shell.
fn broker(programs: Option<&Path>) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    // Ctrl-C goes to this process alone.
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .process_group(0);
    let is_setting = |name: &OsString| {
        name.as_encoded_bytes().starts_with(b"KAFKA_")
            || name == "KLAMM_ADVERTISED_HOST"
            || name == "KLAMM_TAKE_OVER"
            || name == "KLAMM_RESTORE"
    };
    for name in std::env::vars_os().map(|(name, _)| name).filter(is_setting) {
        command.env_remove(name);
    }
    if std::env::var_os("KLAMM_LOG").is_none() {
        command.env("KLAMM_LOG", "warn");
    }
    if let Some(programs) = programs {
        command.env("CONNECT_PROGRAM_PATH", programs);
    }
    super::supervision::end_with_this_process(&mut command);
    Ok(command)
}
