//! [`KeyWatcher`]: follows the files of a key store and a trust store, for the HTTP ports and for outgoing connections.
//!
//! No timer watches the files. A new connection, or a request for the node's health, notices that they have changed.
//! [`KeyStores`] decides what is accepted.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use klamm_security::tls::{CertificateInfo, KeyAndChain, KeyStatus, KeyStores};
use rustls::pki_types::CertificateDer;

use crate::clock::unix_ms;
use crate::file_states::FileStates;
use crate::sync::lock;

/// How long after a refusal the same files are read again: a certificate may have become valid.
const RETRY: Duration = Duration::from_secs(10);

/// The watchers of this process that have files.
static WATCHERS: Mutex<Vec<Weak<dyn AnyWatcher>>> = Mutex::new(Vec::new());

/// Settings that name a key store and a trust store. Reading them blocks.
pub trait StoreFiles: Send + Sync + 'static {
    /// What a connection needs.
    type Config: Clone + Send + 'static;
    /// It names the file or the setting.
    type Error: fmt::Display;

    /// All files, with those of the key first.
    fn paths(&self) -> Vec<PathBuf>;

    /// # Errors
    /// If a key is named and cannot be read.
    fn read_key(&self) -> Result<Option<KeyAndChain>, Self::Error>;

    /// # Errors
    /// If a trust store is named and cannot be read.
    fn read_trusted(&self) -> Result<Vec<CertificateDer<'static>>, Self::Error>;

    /// # Errors
    /// If the stores or the other settings cannot be used.
    fn configure(&self, stores: &KeyStores) -> Result<Self::Config, Self::Error>;

    /// The name of the port with these stores; `None` for outgoing connections.
    fn listener(&self) -> Option<&'static str> {
        None
    }
}

/// The last good stores of some files. A refusal is logged, and is reported for as long as the watcher exists.
pub struct KeyWatcher<F: StoreFiles> {
    files: F,
    paths: Vec<PathBuf>,
    in_use: Mutex<StoresInUse<F::Config>>,
    /// Held while the files are read, so that older files never replace newer ones.
    renewing: Mutex<()>,
}

#[derive(Clone)]
struct StoresInUse<C> {
    stores: KeyStores,
    config: C,
    refusals: Vec<String>,
    /// The state of the files just before they were read. A change in between is noticed next time.
    states: FileStates,
    read_at: Instant,
}

impl<F: StoreFiles> fmt::Debug for KeyWatcher<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyWatcher({:?})", self.paths)
    }
}

impl<F: StoreFiles> KeyWatcher<F> {
    /// Reads the files for the first time. Blocks.
    ///
    /// # Errors
    /// The first store that cannot be used.
    pub fn open(files: F) -> Result<Arc<KeyWatcher<F>>, F::Error> {
        let paths = files.paths();
        let states = FileStates::of(&paths);
        let stores = KeyStores::new(files.read_key()?, files.read_trusted()?);
        let in_use = StoresInUse {
            config: files.configure(&stores)?,
            stores,
            refusals: Vec::new(),
            states,
            read_at: Instant::now(),
        };
        let watcher = Arc::new(KeyWatcher {
            files,
            paths,
            in_use: Mutex::new(in_use),
            renewing: Mutex::default(),
        });
        if !watcher.paths.is_empty() {
            let mut all = lock(&WATCHERS);
            all.retain(|other| other.strong_count() > 0);
            all.push(Arc::downgrade(&watcher) as Weak<dyn AnyWatcher>);
        }
        Ok(watcher)
    }

    /// The settings that it was opened with.
    pub fn files(&self) -> &F {
        &self.files
    }

    /// The configuration for a new connection. It waits for changed files, so that no connection gets past a new trust store.
    pub async fn current(self: &Arc<Self>) -> F::Config {
        if self.is_stale() {
            let watcher = Arc::clone(self);
            // After a failure, the next connection tries again.
            let _ = tokio::task::spawn_blocking(move || watcher.renew()).await;
        }
        lock(&self.in_use).config.clone()
    }

    /// Like [`KeyWatcher::current`], on a thread that may block.
    pub(crate) fn current_blocking(&self) -> F::Config {
        self.renew();
        lock(&self.in_use).config.clone()
    }

    fn renewed(&self, before: &StoresInUse<F::Config>) -> StoresInUse<F::Config> {
        let mut after = StoresInUse {
            states: FileStates::of(&self.paths),
            read_at: Instant::now(),
            ..before.clone()
        };
        let key = self
            .files
            .read_key()
            .map_err(|error| error.to_string())
            .and_then(|key| {
                let is_new = |key: &&KeyAndChain| key.chain != before.stores.chain();
                let Some(new) = key.as_ref().filter(is_new) else {
                    return Ok(before.stores.key());
                };
                let checked = before.stores.check_key(new, unix_ms());
                checked.map_err(|reason| format!("{}: {reason}", self.paths[0].display()))?;
                Ok(key)
            });
        let trusted = self.files.read_trusted().map_err(|error| error.to_string());
        let stores = before.stores.renewed(key, trusted);
        after.refusals = stores.refusals().to_vec();
        // A new configuration has no sessions that could be resumed past the new trust store.
        if !stores.is_same(&before.stores) {
            match self.files.configure(&stores) {
                Ok(config) => (after.stores, after.config) = (stores, config),
                Err(error) => after.refusals.push(error.to_string()),
            }
        }
        after
    }
}

/// A [`KeyWatcher`] of any type.
trait AnyWatcher: Send + Sync {
    fn is_stale(&self) -> bool;

    /// Reads the files again, if they are stale. Blocks.
    fn renew(&self);

    fn listener(&self) -> Option<&'static str>;

    fn status(&self) -> KeyStatus;
}

impl<F: StoreFiles> AnyWatcher for KeyWatcher<F> {
    fn is_stale(&self) -> bool {
        let states = FileStates::of(&self.paths);
        let in_use = lock(&self.in_use);
        states != in_use.states || (!in_use.refusals.is_empty() && in_use.read_at.elapsed() >= RETRY)
    }

    fn renew(&self) {
        let _turn = lock(&self.renewing);
        if !self.is_stale() {
            return;
        }
        let before = lock(&self.in_use).clone();
        let after = self.renewed(&before);
        let user = self.listener().unwrap_or("outgoing connections");
        for refusal in after.refusals.iter().filter(|new| !before.refusals.contains(new)) {
            tracing::error!("{user}: {refusal}; the one before stays in use");
        }
        if after.stores.chain() != before.stores.chain()
            && let Some(certificate) = after.stores.chain().first().and_then(CertificateInfo::of)
        {
            tracing::info!("{user}: a new certificate is in use, until {}", certificate.ends);
        }
        *lock(&self.in_use) = after;
    }

    fn listener(&self) -> Option<&'static str> {
        self.files.listener()
    }

    fn status(&self) -> KeyStatus {
        let in_use = lock(&self.in_use);
        let mut status = in_use.stores.status(self.listener().unwrap_or_default());
        status.refusals.clone_from(&in_use.refusals);
        status
    }
}

fn watchers() -> impl Iterator<Item = Arc<dyn AnyWatcher>> {
    Vec::from_iter(lock(&WATCHERS).iter().filter_map(Weak::upgrade)).into_iter()
}

/// Reads the files of all watchers in this process again, if they have changed.
pub async fn renew_all() {
    for watcher in watchers().filter(|watcher| watcher.is_stale()) {
        // After a failure, the next connection tries again.
        let _ = tokio::task::spawn_blocking(move || watcher.renew()).await;
    }
}

/// The status of each watcher of a port.
pub fn listener_statuses() -> Vec<KeyStatus> {
    let of_ports = watchers().filter(|watcher| watcher.listener().is_some());
    of_ports.map(|watcher| watcher.status()).collect()
}

/// What the watchers of outgoing connections have refused, each once.
pub fn outgoing_refusals() -> Vec<String> {
    let outgoing = watchers().filter(|watcher| watcher.listener().is_none());
    let mut refusals = Vec::from_iter(outgoing.flat_map(|watcher| watcher.status().refusals));
    refusals.sort_unstable();
    refusals.dedup();
    refusals
}
