//! Starts Iceberg tables beside the broker: tells the part which topics have a table, gives it the store, and keeps the
//! catalog's port open while there is a table.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_broker::config::BrokerConfig;
use klamm_broker::server::{Observer, Server};
use klamm_client::Options;
use klamm_consensus::image::{ConfigResource, MetadataImage};
use klamm_http::{Admission, PlatformService, Settings};
use klamm_registry::Schemas;
use klamm_storage::tier::Bucket;
use klamm_tables::{
    CatalogLogins, Config, ExternalCatalogOptions, SchemaPolicy, Store, TableSpec, Tables, Topics,
};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::part_server::{self, PartServer};
use crate::bucket::{self, setting};
use crate::primary_hold::PrimaryHold;

const URL: &str = "klamm.table.url";
const LISTENERS: &str = "klamm.table.listeners";
const CATALOG: &str = "klamm.table.catalog.url";

/// The listeners of the other HTTP ports.
const OTHER_LISTENERS: [&str; 6] = [
    crate::admin::LISTENERS,
    "klamm.registry.listeners",
    "klamm.connect.listeners",
    "klamm.sql.listeners",
    "klamm.proxy.listeners",
    "klamm.proxy.strimzi.listeners",
];

/// Each check of the metadata scans all topics with settings of their own, so changes are batched for this long.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// The settings of tables.
pub(crate) struct TablesPlan {
    /// Those of the catalog's port.
    settings: Settings,
    store: Result<(Arc<dyn Store>, String), String>,
    outside: Option<ExternalCatalogOptions>,
    schema_policy: SchemaPolicy,
    interval: Duration,
    retention_ms: i64,
    node_id: i32,
    scratch: PathBuf,
}

/// `None` on a node that is only a controller.
pub(crate) fn plan(
    config: &BrokerConfig,
    settings: impl Fn(&'static str) -> Result<Settings, String>,
) -> Result<Option<TablesPlan>, String> {
    if !config.cluster.is_broker {
        return Ok(None);
    }
    let text = |name: &str| setting(config, &format!("klamm.table.{name}")).map(str::to_owned);
    let number = |name| text(name).and_then(|number| number.parse().ok()).unwrap_or(0_i64);
    let outside = setting(config, CATALOG).map(|url| ExternalCatalogOptions {
        url: url.trim_end_matches('/').trim_end_matches("/v1").to_owned(),
        warehouse: text("catalog.warehouse"),
        namespace: text("catalog.namespace").unwrap_or_else(|| "klamm".to_owned()),
        token: text("catalog.token"),
        credential: text("catalog.credential"),
        token_url: text("catalog.token.url"),
        scope: text("catalog.scope").unwrap_or_default(),
    });
    let mut settings = catalog_port(config.values.set(LISTENERS).is_some(), settings)?;
    if let Some(ExternalCatalogOptions { url, .. }) = &outside {
        check_catalog(url).map_err(|reason| format!("{CATALOG}: {reason}"))?;
        if config.values.set(LISTENERS).is_none() {
            settings.listeners.clear();
        }
    }
    let scratch = std::path::absolute(&config.log_dirs[0]).map_err(|error| format!("log.dirs: {error}"))?;
    let local = scratch.join(klamm_handover::TABLES_DIR);
    let store = match setting(config, URL) {
        // No other store may lie in a log directory. This one stays there when its node grows into a cluster.
        Some(url)
            if url.strip_prefix("file://").map(Path::new) == Some(local.as_path()) && local.is_dir() =>
        {
            Ok(in_log_dir(&scratch))
        }
        Some(url) => Ok(open(config, url).map_err(|reason| format!("{URL}: {reason}"))?),
        None if config.cluster.is_alone() => Ok(in_log_dir(&scratch)),
        None if config.cluster.may_grow && has_open_tables(&local) => {
            return Err(growth_error(&local));
        }
        None => Err(format!(
            "a cluster needs a store that all brokers reach: set {URL}"
        )),
    };
    let shared = text("shared.subjects").unwrap_or_default();
    let shared = shared.split(',').filter(|subject| !subject.is_empty());
    let schema_policy = SchemaPolicy {
        has_acls: config.security.authorizer.is_some(),
        shared_subjects: shared.map(str::to_owned).collect(),
    };
    Ok(Some(TablesPlan {
        schema_policy,
        settings,
        store,
        outside,
        interval: Duration::from_millis(number("commit.interval.ms").unsigned_abs()),
        retention_ms: number("snapshot.retention.ms"),
        node_id: config.node_id,
        scratch,
    }))
}

/// The settings of the catalog's port. Any topic's owner can open it, so by default it has TLS if another port has.
fn catalog_port(
    is_set: bool,
    settings: impl Fn(&'static str) -> Result<Settings, String>,
) -> Result<Settings, String> {
    let has_tls =
        |name| settings(name).is_ok_and(|other| other.listeners.iter().any(|listener| listener.tls));
    let needs_tls = !is_set && OTHER_LISTENERS.into_iter().any(has_tls);
    let mut own = settings(LISTENERS)?;
    own.listeners
        .iter_mut()
        .for_each(|listener| listener.tls |= needs_tls);
    Ok(own)
}

/// Whether a single node has written tables in this folder since 0.2.0, whose version hints are no numbers. A node that
/// has grown with 0.2.0 may still have such a folder, and has to start after an upgrade.
fn has_open_tables(folder: &Path) -> bool {
    let inside = |folder: PathBuf| {
        std::fs::read_dir(folder)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    // The levels are the cluster, the topic and the table.
    let mut tables = inside(folder.to_owned()).flat_map(inside).flat_map(inside);
    tables.any(|table| {
        let hint = std::fs::read_to_string(table.join("rows/metadata/version-hint.text"));
        hint.is_ok_and(|hint| hint.parse::<u64>().is_ok())
    })
}

fn growth_error(folder: &Path) -> String {
    format!(
        "this node has Iceberg tables in {0}, which the other nodes of a cluster cannot write, and tables cannot move. \
         If all nodes reach that folder by this path, set {URL}=file://{0} on each, and the tables go on. \
         Otherwise set {URL} to a bucket, and raise each topic's klamm.table.version: its table is written again from \
         what the topic still has. If you no longer need the tables, move the folder away",
        folder.display()
    )
}

fn check_catalog(url: &str) -> Result<(), &'static str> {
    let location = url.strip_prefix("http://").or(url.strip_prefix("https://"));
    let location = location.ok_or("a URL with http:// or https:// is expected")?;
    let host = location
        .split(['/', ':'])
        .next()
        .unwrap_or_default()
        .to_lowercase();
    let is_signed = |label: &str| matches!(label, "glue" | "glue-fips" | "s3tables" | "s3tables-fips");
    if host.contains(".amazonaws.com") && host.split('.').any(is_signed) {
        return Err("the catalogs of AWS Glue and S3 Tables need SigV4, which Klamm does not support");
    }
    Ok(())
}

fn open(config: &BrokerConfig, url: &str) -> Result<(Arc<dyn Store>, String), String> {
    let url = url.trim_end_matches('/');
    let tier = setting(config, "klamm.storage.url").map(|tier| format!("{tier}/"));
    if tier.is_some_and(|tier| tier.starts_with(&format!("{url}/"))) {
        return Err("readers of tables would see all of klamm.storage.url: choose another prefix".to_owned());
    }
    let store = BucketStore(bucket::at(config, url)?, String::new());
    // Readers know Azure's store by another address.
    let account = setting(config, "klamm.storage.access.key.id").map(str::to_owned);
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let account = account
        .or_else(|| variable("AZURE_STORAGE_ACCOUNT"))
        .or_else(|| variable("AZURE_STORAGE_ACCOUNT_NAME"));
    let for_readers = match (url.strip_prefix("az://"), account) {
        (Some(location), Some(account)) => {
            let (container, prefix) = location.split_at(location.find('/').unwrap_or(location.len()));
            format!("abfss://{container}@{account}.dfs.core.windows.net{prefix}")
        }
        _ => url.to_owned(),
    };
    Ok((Arc::new(store), for_readers))
}

/// The folder is made with the first table. Inside the log directory, it is on a container's volume.
fn in_log_dir(log_dir: &Path) -> (Arc<dyn Store>, String) {
    let folder = klamm_handover::TABLES_DIR;
    let store = BucketStore(bucket::in_directory(log_dir), format!("{folder}/"));
    (
        Arc::new(store),
        format!("file://{}", log_dir.join(folder).display()),
    )
}

/// A table store in a bucket, with the prefix of its object names.
struct BucketStore(Arc<dyn Bucket>, String);

impl BucketStore {
    fn name(&self, name: &str) -> String {
        format!("{}{name}", self.1)
    }
}

impl Store for BucketStore {
    fn put(&self, name: &str, content: Bytes) -> Result<(), String> {
        self.0
            .put(&self.name(name), content)
            .map_err(|error| error.to_string())
    }

    fn put_if(&self, name: &str, expected: Option<&[u8]>, content: Bytes) -> Result<bool, String> {
        self.0
            .put_if(&self.name(name), expected, content)
            .map_err(|error| error.to_string())
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, String> {
        self.0
            .get(&self.name(name), range)
            .map_err(|error| error.to_string())
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, String> {
        self.0
            .list(&self.name(folder), after)
            .map_err(|error| error.to_string())
    }

    fn delete(&self, name: &str) -> Result<(), String> {
        self.0.delete(&self.name(name)).map_err(|error| error.to_string())
    }
}

/// The tables of a running broker.
pub(crate) struct RunningTables {
    tables: Tables,
    follower: JoinHandle<()>,
    stop: oneshot::Sender<()>,
    catalog: JoinHandle<()>,
}

/// The users and the connection limit of the catalog's port.
pub(crate) struct CatalogAccess {
    pub admission: Admission,
    pub connections: usize,
    /// See [`part_server::cluster_name`].
    pub cluster: Option<String>,
}

impl TablesPlan {
    pub(crate) fn start(
        self,
        server: &Server,
        cluster: Options,
        schemas: Schemas,
        port: CatalogAccess,
        hold: PrimaryHold,
    ) -> RunningTables {
        let observer = server.observer();
        let id_of = move |name: &str| Some(observer.image().topic_by_name(name)?.id.to_string());
        let own_port = self
            .settings
            .listeners
            .first()
            .map(|listener| (listener.tls, listener.port));
        let config = Config {
            cluster,
            node_id: self.node_id,
            store: self.store,
            schemas,
            id_of: Arc::new(id_of),
            interval: self.interval,
            retention_ms: self.retention_ms,
            scratch: self.scratch,
            outside: self.outside,
        };
        let tables = Tables::with_policy(config, self.schema_policy);
        crate::admin::tables::show(tables.clone(), own_port);
        let (stop, stopped) = oneshot::channel();
        RunningTables {
            follower: tokio::spawn(follow(server.observer(), hold, tables.clone())),
            catalog: tokio::spawn(serve(tables.clone(), self.settings, port, stopped)),
            tables,
            stop,
        }
    }
}

impl RunningTables {
    pub(crate) async fn stop(self) {
        self.follower.abort();
        drop((self.follower.await, self.stop));
        self.tables.stop();
        drop(self.catalog.await);
    }
}

/// Passes the topics' table settings to `tables` whenever the metadata changes.
async fn follow(observer: Observer, mut hold: PrimaryHold, tables: Tables) {
    let (mut changes, mut reported) = (observer.changes(), Topics::default());
    loop {
        let image = observer.image();
        let mut topics = topics_in(&image);
        if hold.applies(&image) {
            // As for a partition without a leader, nothing is written, and the catalog still serves readers.
            (topics.wanted.iter_mut()).for_each(|table| table.writer = klamm_consensus::NO_LEADER.0);
        }
        drop(image);
        if topics != reported {
            reported = topics.clone();
            tables.set(topics);
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() {
                return;
            },
            () = hold.changed() => {}
        }
        tokio::time::sleep(DEBOUNCE).await;
        changes.mark_unchanged();
    }
}

fn topics_in(image: &MetadataImage) -> Topics {
    let requested = image.configured().filter_map(|(resource, configs)| {
        let (ConfigResource::Topic(name), mode) = (resource, configs.get(klamm_tables::SETTING)?) else {
            return None;
        };
        let (topic, version) = (
            image.topic_by_name(name)?,
            configs.get(klamm_tables::VERSION_SETTING),
        );
        let version = version.map(|version| &**version);
        let origin = configs.get(klamm_tables::ORIGIN_SETTING).map(|origin| &**origin);
        let requested = TableSpec::of(&image.cluster_id, (name, topic.id.to_string()), mode, version)?;
        let mut requested = requested.with_origin(origin);
        (requested.partitions, requested.writer) =
            (topic.partitions.len(), topic.partitions.first()?.leader.0);
        let infers = configs.get(klamm_tables::INFER_SETTING);
        requested.infers_columns = infers.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
        Some(requested)
    });
    // The primary writes the tables of a standby's topics.
    let is_paused = klamm_consensus::standby::is_standby(image);
    Topics {
        cluster_id: image.cluster_id.clone(),
        wanted: requested.filter(|_| !is_paused).collect(),
        has_board: image.topic_by_name(klamm_tables::STATUS_TOPIC).is_some(),
    }
}

async fn serve(tables: Tables, settings: Settings, port: CatalogAccess, mut stop: oneshot::Receiver<()>) {
    let mut door: Option<PartServer> = None;
    let mut goes_on = !settings.listeners.is_empty();
    while goes_on {
        goes_on = tokio::select! {
            () = tables.wait_until(door.is_none()) => true,
            _ = &mut stop => false,
        };
        if let Some(door) = door.take() {
            door.stop().await;
        } else if goes_on {
            let admission = super::admission_of(&settings, &port.admission);
            let mut part: PlatformService = tables.catalog(CatalogLogins {
                users: settings.users.clone(),
                brokers: admission.brokers.clone(),
            });
            part.limits.connections = part.limits.connections.min(port.connections);
            let part_config = part_server::PartConfig {
                admission,
                settings: settings.clone(),
                part,
                setting: LISTENERS,
            };
            door = Some(Box::pin(PartServer::open(part_config, port.cluster.as_deref())).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_http::{Settings, parse_listeners};

    use super::{LISTENERS, OTHER_LISTENERS, catalog_port, check_catalog};

    #[test]
    fn the_default_port_has_tls_if_any_other_http_port_has() {
        let listener = |is_set, with_tls: &str| {
            let settings = |name: &str| {
                let scheme = if name == with_tls { "https" } else { "http" };
                Ok(Settings {
                    listeners: parse_listeners(&format!("{scheme}://localhost:8181")).unwrap(),
                    ..Settings::default()
                })
            };
            catalog_port(is_set, settings).unwrap().listeners.remove(0)
        };
        for other in OTHER_LISTENERS {
            assert!(
                listener(false, other).tls && !listener(true, other).tls,
                "{other}"
            );
        }
        assert!(!listener(false, "").tls && listener(true, LISTENERS).tls);
    }

    #[test]
    fn catalogs_that_need_sigv4_are_refused_by_name() {
        for url in [
            "https://glue.eu-west-1.amazonaws.com/iceberg",
            "https://S3Tables.us-east-1.amazonaws.com:443",
        ] {
            assert!(check_catalog(url).unwrap_err().contains("SigV4"), "{url}");
        }
        for url in [
            "http://glue.example.com/.amazonaws.com",
            "https://lake.eu-west-1.elb.amazonaws.com",
        ] {
            assert_eq!(check_catalog(url), Ok(()), "{url}");
        }
        assert!(check_catalog("lake:8181").unwrap_err().contains("http://"));
    }
}
