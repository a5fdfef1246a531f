//! `klamm doctor --bundle`: one archive with the state of all nodes, for the analysis of an incident.
//!
//! It has the responses of the nodes' admin ports as they come, so the nodes decide what the user may see, and hide their
//! secrets. It has no log, since the error of a connector or a query may quote a record.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use klamm_security::Secret;
use klamm_support::clock::unix_ms;
use klamm_support::web::{self, StatusCode, WebError};
use serde::Deserialize;
use serde_json::json;
use tokio::task::JoinSet;

use crate::options::may_get_login;
use crate::timestamps::iso;
use crate::unseen::Unseen;
use crate::{Failure, Format, Table};

/// A response of each node, and its file in the node's folder.
struct NodePage {
    path: &'static str,
    file: &'static str,
}

const PAGES: &[NodePage] = &[
    NodePage {
        path: "/debug/node",
        file: "node.json",
    },
    NodePage {
        path: "/health",
        file: "health.json",
    },
    NodePage {
        path: "/metrics",
        file: "metrics.txt",
    },
    NodePage {
        path: "/debug/metadata",
        file: "metadata.txt",
    },
    NodePage {
        path: "/debug/leaders",
        file: "leaders.txt",
    },
];

/// The responses of this many nodes are in memory at once.
const NODES_AT_ONCE: usize = 8;

type BasicLogin = (String, Secret);

/// The part of `/health/cluster` that names the nodes.
#[derive(Deserialize)]
struct NodeList {
    cluster_id: String,
    /// The node that has responded.
    node: i32,
    nodes: Vec<ListedNode>,
}

#[derive(Deserialize)]
struct ListedNode {
    id: i32,
    url: Option<String>,
    error: Option<String>,
}

/// The nodes of the cluster.
#[derive(Default)]
struct AdminPorts {
    cluster_id: Option<String>,
    urls: BTreeMap<i32, String>,
    /// Why no admin port of a node is known.
    unreached: BTreeMap<i32, String>,
    /// The first response of `/health/cluster`.
    cluster_health: Option<Bytes>,
}

/// Writes the bundle to a new file. `admin` has the admin ports through which the other nodes are found.
///
/// # Errors
/// If the file exists or cannot be written. If something was not seen, after the bundle has been written with the rest.
pub async fn write_bundle(
    file: &Path,
    admin: &[String],
    login: Option<&BasicLogin>,
    format: Format,
) -> Result<(), Failure> {
    let admin = Vec::from_iter(admin.iter().map(|url| url.trim_end_matches('/').to_owned()));
    if admin.iter().any(|url| url.contains('@')) {
        return Err(Failure::Message(
            "the bundle names the admin ports, so give the login as KLAMM_ADMIN_USER=NAME:PASSWORD"
                .to_owned(),
        ));
    }
    let mut unseen = Unseen::default();
    let ports = AdminPorts::find(&admin, login, &mut unseen).await;
    if ports.urls.is_empty() {
        let advice = "no bundle was written: --admin URL names the admin port of a running node";
        return unseen.check_after(Err(Failure::Message(advice.to_owned())));
    }
    let cannot_write =
        |error: io::Error| Failure::Message(format!("cannot write {}: {error}", file.display()));
    let mut archive = BundleArchive::create(file).map_err(cannot_write)?;
    let mut files = BTreeMap::new();
    for nodes in Vec::from_iter(&ports.urls).chunks(NODES_AT_ONCE) {
        for response in download(nodes, &admin, login).await {
            let PageResponse { id, page, body } = response;
            match body {
                Ok(body) => {
                    let name = format!("node-{id}/{}", page.file);
                    archive.add(&name, &body).map_err(cannot_write)?;
                    files.entry(id).or_insert_with(Vec::new).push(page.file);
                }
                Err(error) => unseen.add(format!("{} of node {id}", page.path), explain(&error)),
            }
        }
    }
    let mut table = Table::new(&["node", "admin", "files"]);
    let urls = ports.urls.iter().map(|(id, url)| (*id, Some(url)));
    let all = BTreeMap::from_iter(ports.unreached.keys().map(|id| (*id, None)).chain(urls));
    for (id, url) in all {
        table.row([
            json!(id),
            json!(url),
            json!(files.remove(&id).unwrap_or_default()),
        ]);
    }
    archive.finish(&ports, &unseen).map_err(cannot_write)?;
    table.show(format)?;
    eprintln!("klamm: the bundle is in {}", file.display());
    unseen.check()
}

impl AdminPorts {
    async fn find(admin: &[String], login: Option<&BasicLogin>, unseen: &mut Unseen) -> AdminPorts {
        let mut requests = JoinSet::new();
        for (index, url) in admin.iter().enumerate() {
            let page = format!("{url}/health/cluster");
            let login = login.cloned();
            requests.spawn(async move { (index, web::download(login.as_ref(), &page).await) });
        }
        let mut ports = AdminPorts::default();
        for (index, body) in BTreeMap::from_iter(requests.join_all().await) {
            let url = &admin[index];
            match body.map(|body| (serde_json::from_slice::<NodeList>(&body), body)) {
                Ok((Ok(list), _)) if ports.cluster_id.as_ref().is_some_and(|id| *id != list.cluster_id) => {
                    unseen.add(url, "it is of another cluster");
                }
                Ok((Ok(list), body)) => {
                    ports.add(url, list);
                    ports.cluster_health.get_or_insert(body);
                }
                Ok((Err(_), _)) => unseen.add(url, "it is no admin port"),
                Err(error) => unseen.add(url, explain(&error)),
            }
        }
        ports.unreached.retain(|id, _| !ports.urls.contains_key(id));
        for (id, error) in &ports.unreached {
            unseen.add(
                format!("node {id}"),
                format!("{error}; --admin can list its port"),
            );
        }
        ports
    }

    fn add(&mut self, url: &str, list: NodeList) {
        self.cluster_id = Some(list.cluster_id);
        // This machine may not reach the address by which the nodes know each other.
        self.urls.insert(list.node, url.to_owned());
        for node in list.nodes {
            match node.url {
                Some(url) => drop(self.urls.entry(node.id).or_insert(url)),
                None => drop(self.unreached.insert(node.id, node.error.unwrap_or_default())),
            }
        }
    }
}

struct PageResponse {
    id: i32,
    page: &'static NodePage,
    body: Result<Bytes, WebError>,
}

/// Asks these nodes at once.
async fn download(
    nodes: &[(&i32, &String)],
    admin: &[String],
    login: Option<&BasicLogin>,
) -> Vec<PageResponse> {
    let mut requests = JoinSet::new();
    for &(&id, url) in nodes {
        for page in PAGES {
            let login = login.filter(|_| may_get_login(url, admin)).cloned();
            let url = format!("{url}{}", page.path);
            requests.spawn(async move {
                let body = web::download(login.as_ref(), &url).await;
                PageResponse { id, page, body }
            });
        }
    }
    let mut responses = requests.join_all().await;
    responses.sort_by_key(|response| (response.id, response.page.file));
    responses
}

fn explain(error: &WebError) -> String {
    let advice = match error {
        WebError::Status(StatusCode::UNAUTHORIZED) => Some("set KLAMM_ADMIN_USER=NAME:PASSWORD"),
        WebError::Status(StatusCode::FORBIDDEN) => Some(
            "KLAMM_ADMIN_USER needs the rights DESCRIBE and DESCRIBE_CONFIGS on the cluster, and must not be one of klamm.metrics.users",
        ),
        WebError::Status(StatusCode::NOT_FOUND) => Some("the node may run an older release"),
        error => Failure::certificate_advice(&error.to_string()),
    };
    advice.map_or_else(|| error.to_string(), |advice| format!("{error}: {advice}"))
}

/// A gzipped tar file with one folder.
struct BundleArchive {
    tar: tar::Builder<GzEncoder<File>>,
    created_ms: i64,
}

impl BundleArchive {
    /// It never replaces a file: `klamm doctor --bundle server.properties` is an easy slip.
    fn create(file: &Path) -> io::Result<BundleArchive> {
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(file)?;
        Ok(BundleArchive {
            tar: tar::Builder::new(GzEncoder::new(file, Compression::default())),
            created_ms: unix_ms(),
        })
    }

    fn add(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(self.created_ms.unsigned_abs() / 1000);
        self.tar
            .append_data(&mut header, format!("klamm-bundle/{name}"), content)
    }

    /// Adds the files about the whole cluster.
    fn finish(mut self, ports: &AdminPorts, unseen: &Unseen) -> io::Result<()> {
        if let Some(health) = &ports.cluster_health {
            self.add("cluster-health.json", health)?;
        }
        let missing = unseen
            .all()
            .map(|(name, cause)| json!({ "name": name, "cause": cause }));
        let summary = json!({
            "created": iso(self.created_ms),
            "command_version": env!("CARGO_PKG_VERSION"),
            "cluster_id": ports.cluster_id,
            "admin_ports": ports.urls,
            "is_complete": unseen.is_empty(),
            "unseen": Vec::from_iter(missing),
        });
        self.add("bundle.json", format!("{summary:#}\n").as_bytes())?;
        self.tar.into_inner()?.finish()?.sync_all()
    }
}
