//! Holds connectors and tables back while a linked primary is not sure of that role. [`RoleCheck`] decides, and this file gives
//! it the metadata, the clock and a file. A cluster without a link has no timer here.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use klamm_broker::server::Observer;
use klamm_client::Options;
use klamm_client::admin::ConfigChange;
use klamm_consensus::{ConfigResource, MetadataImage};
use klamm_mirror_decisions::{ASSUMED, CONFIRMED, RoleCheck, StoredRole};
use klamm_support::clock::unix_ms;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::process::link_thread::LinkThread;

/// In the first log directory, the file with the time at which this broker last ran as a confirmed primary.
const CONFIRMED_FILE: &str = "klamm.standby.confirmed";
const FILE_INTERVAL_MS: u64 = 10_000;

/// How often the session is checked while the role is confirmed, and while it is not.
const CONFIRMED_TICK: Duration = Duration::from_secs(1);
const UNCONFIRMED_TICK: Duration = Duration::from_millis(100);

/// The pause after a change of the setting, in which that reaches this broker's metadata.
const STORE_PAUSE: Duration = Duration::from_millis(500);

fn role_in(image: &MetadataImage) -> StoredRole {
    let settings = image.configs(&ConfigResource::Broker(None));
    StoredRole::from_settings(|name| settings?.get(name).map(|value| &**value))
}

/// How far this broker trusts that its cluster is the primary.
#[derive(Clone, Copy, PartialEq)]
enum Trust {
    Unconfirmed,
    Assumed,
    Confirmed,
}

impl Trust {
    fn of(check: &RoleCheck) -> Trust {
        match check.is_confirmed() {
            true if check.is_assumed() => Trust::Assumed,
            true => Trust::Confirmed,
            false => Trust::Unconfirmed,
        }
    }
}

/// Tells whether this broker has to keep from writing outside its cluster.
#[derive(Clone)]
pub(crate) struct PrimaryHold {
    trust: watch::Receiver<Trust>,
}

impl PrimaryHold {
    /// Checks the role for as long as a clone of the result exists. `options` connect to the broker's own cluster.
    pub(crate) fn start(observer: Observer, options: Options) -> PrimaryHold {
        let is_broker = observer.standing().0.cluster.is_broker;
        let (sender, trust) = watch::channel(if is_broker {
            Trust::Unconfirmed
        } else {
            Trust::Confirmed
        });
        if is_broker {
            tokio::spawn(async move {
                tokio::select! {
                    () = check_role(observer, options, &sender) => {}
                    () = sender.closed() => {}
                }
            });
        }
        PrimaryHold { trust }
    }

    pub(crate) fn applies(&self, image: &MetadataImage) -> bool {
        *self.trust.borrow() == Trust::Unconfirmed && role_in(image).is_linked_primary()
    }

    /// Whether this broker or another one has stopped waiting, and no confirmation has come since.
    pub(crate) fn is_assumed(&self, image: &MetadataImage) -> bool {
        let role = role_in(image);
        role == StoredRole::Assumed || *self.trust.borrow() == Trust::Assumed && role.is_linked_primary()
    }

    /// Returns once [`PrimaryHold::applies`] may have another result for the same metadata.
    pub(crate) async fn changed(&mut self) {
        if self.trust.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

async fn check_role(observer: Observer, options: Options, trust: &watch::Sender<Trust>) {
    let config = observer.standing().0;
    let short_outage_ms = config.values.find("klamm.standby.short.outage.ms").0;
    let short_outage_ms = short_outage_ms.and_then(|value| value.parse().ok());
    let mut file = ConfirmedFile::new(&config.log_dirs[0]);
    let mut check = RoleCheck::new(short_outage_ms.unwrap_or(0), file.read().await);
    let mut changes = observer.changes();
    // Dropping these ends their work.
    let mut store = JoinSet::new();
    let mut proof = None::<LinkThread>;
    loop {
        let image = observer.image_in_session();
        let role = image.as_deref().map(role_in);
        let value = role.and_then(|role| check.on_session(unix_ms(), role));
        if trust.send_if_modified(|known| std::mem::replace(known, Trust::of(&check)) != *known) {
            // A value that was decided before this change must not arrive after it.
            store = JoinSet::new();
            if check.is_assumed() {
                tracing::warn!(
                    "standby: this broker no longer waits, and runs its connectors and tables without a confirmation of its role"
                );
            }
        }
        let role_changes = image.as_deref().map(|image| role_changes(&check, value, image));
        if let Some(role_changes) = role_changes.filter(|all| !all.is_empty() && store.is_empty()) {
            store.spawn(store_role(options.clone(), role_changes));
        }
        if let Some(confirmed_ms) = check.confirmed_ms().filter(|_| check.is_confirmed()) {
            file.update(confirmed_ms);
        }
        if !check.is_waiting() && !check.is_assumed() {
            if proof.take().is_some() && check.is_confirmed() {
                tracing::info!("standby: this broker no longer waits for the confirmation of its role");
            }
        } else if let Some(image) = image.filter(|_| proof.is_none()) {
            tracing::info!(
                "standby: connectors and tables wait until this cluster is confirmed as the primary"
            );
            let (options, cluster_id) = (options.clone(), image.cluster_id.to_string());
            proof = Some(LinkThread::spawn(async move || {
                klamm_mirror_shell::await_own_proof(options, cluster_id).await
            }));
        }
        let needs_timer = !check.is_confirmed() || role_in(&observer.image()).is_linked_primary();
        let tick = if check.is_confirmed() {
            CONFIRMED_TICK
        } else {
            UNCONFIRMED_TICK
        };
        let is_proved = async {
            match &mut proof {
                Some(proof) => proof.finished().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = changes.changed() => match changed {
                Ok(()) => check.on_metadata(unix_ms()),
                Err(_) => return,
            },
            () = tokio::time::sleep(tick), if needs_timer => {}
            () = is_proved => check.confirm(),
            Some(_) = store.join_next() => {}
        }
    }
}

/// The changes of the cluster's settings that are due. `confirmed` is the result of [`RoleCheck::on_session`].
fn role_changes(check: &RoleCheck, confirmed: Option<bool>, image: &MetadataImage) -> Vec<ConfigChange> {
    let role = role_in(image);
    if check.is_assumed() && role == StoredRole::Unconfirmed {
        return vec![ConfigChange::Set(ASSUMED.into(), "true".into())];
    }
    let mut changes =
        Vec::from_iter(confirmed.map(|value| ConfigChange::Set(CONFIRMED.into(), value.to_string().into())));
    let has_assumed =
        (image.configs(&ConfigResource::Broker(None))).is_some_and(|all| all.contains_key(ASSUMED));
    if confirmed.is_some() || (has_assumed && role == StoredRole::Confirmed) {
        changes.push(ConfigChange::Unset(ASSUMED.into()));
    }
    changes
}

async fn store_role(options: Options, changes: Vec<ConfigChange>) {
    if let Err(error) = klamm_mirror_shell::store_role(options, &changes).await {
        tracing::warn!("standby: {CONFIRMED} or {ASSUMED} cannot be set at present: {error}");
    }
    tokio::time::sleep(STORE_PAUSE).await;
}

/// Tells the next process how long the outage was. It is not synced: a lost or older time only makes that seem longer.
struct ConfirmedFile {
    path: PathBuf,
    written_ms: i64,
    writing: Option<tokio::task::JoinHandle<()>>,
}

impl ConfirmedFile {
    fn new(log_dir: &Path) -> ConfirmedFile {
        ConfirmedFile {
            path: log_dir.join(CONFIRMED_FILE),
            written_ms: 0,
            writing: None,
        }
    }

    async fn read(&self) -> Option<i64> {
        let path = self.path.clone();
        let text = tokio::task::spawn_blocking(move || std::fs::read_to_string(path)).await;
        text.ok()?.ok()?.trim().parse().ok()
    }

    /// Does not wait for the disk, as a slow one would look like a pause of the broker.
    fn update(&mut self, confirmed_ms: i64) {
        let is_writing = self.writing.as_ref().is_some_and(|task| !task.is_finished());
        if is_writing || confirmed_ms.abs_diff(self.written_ms) < FILE_INTERVAL_MS {
            return;
        }
        self.written_ms = confirmed_ms;
        let path = self.path.clone();
        self.writing = Some(tokio::task::spawn_blocking(move || {
            // Written in place, the file has a time also after a power cut. The broker reports a directory that fails.
            let file = std::fs::File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(path);
            let _ = file.and_then(|mut file| file.write_all(format!("{confirmed_ms:020}\n").as_bytes()));
        }));
    }
}
