//! The keys of the listeners that speak TLS: read before any listener is bound, and again when their files, settings or
//! config providers change. A connection waits for the keys of the current settings, and keeps those that it began with.
//!
//! [`KeyStores`] and [`ServerKeys`] have the rules for a renewal. AlterConfigs tries the same renewal before it accepts a
//! setting. Connections to other nodes use the stores that their listener has accepted here.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_security::tls::store::{self, StoreError};
use klamm_security::tls::{ClientAuth, KeyAndChain, KeyStatus, KeyStores, ServerKeys, ServerTls, provider};
use klamm_support::clock::unix_ms;
use klamm_support::{FileStates, providers, read_setting_file};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::sync::Notify;

use super::driver::Driver;
use super::lock::lock;
use super::node_dialers::ListenerStores;
use crate::config::keys::is_tls_setting_of;
use crate::config::providers::ProviderFailure;
use crate::config::{BrokerConfig, KeySource, StoreSource, TlsConfig};

/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The broker warns once a day about a certificate that expires within this time.
const EXPIRY_WARNING_MS: i64 = 30 * DAY_MS;
const DAY_MS: i64 = 24 * 3600 * 1000;

const ONLY_FOR_SERVERS: &str = "the new certificate lacks the extended key usage clientAuth, \
                                which this node needs to log in at other nodes";

/// Why a listener, and the connections to the same listener of other nodes, have no stores.
pub(super) const CLOSED: &str = "the listener is closed until the stores of its dynamic settings can be used";

/// Why a listener has no TLS.
#[derive(Debug, thiserror::Error)]
#[error("{listener} cannot speak TLS: {}{reason}", file.as_ref().map(|file| format!("{}: ", file.display())).unwrap_or_default())]
pub struct CertificateError {
    listener: String,
    /// The file that caused the error, if a file did.
    file: Option<PathBuf>,
    reason: String,
}

/// The keys of all listeners.
#[derive(Default)]
pub(super) struct Certificates {
    held: Mutex<BTreeMap<String, ListenerKeys>>,
    /// Held during a renewal, so that older files never replace newer ones.
    renewing: Arc<tokio::sync::Mutex<()>>,
    /// Counts the changes of any listener's stores.
    generation: AtomicU64,
    check_requested: Notify,
}

#[derive(Clone)]
struct ListenerKeys {
    keys: ServerKeys,
    /// The settings of the latest renewal, even if that was refused.
    settings: TlsConfig,
    /// The state of their files just before they were read. A change in between is noticed next time.
    files: FileStates,
    /// The dynamic settings that have chosen the key in use.
    chosen_by: BTreeMap<String, String>,
    /// Whether a client could not log in with that key.
    is_only_for_servers: bool,
    /// When its expiry was last logged.
    warned_ms: i64,
    state: ListenerState,
}

/// A node starts with the stores of its static settings, since it learns the dynamic ones from the metadata.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ListenerState {
    /// The node has not caught up with the metadata.
    Starting,
    Open,
    /// The stores of the dynamic settings have not been usable since the start. The static ones must not stand in: they may
    /// have a key that was leaked, or an authority that was removed.
    Closed,
}

/// Why a store cannot be used.
struct StoreProblem {
    file: Option<PathBuf>,
    reason: String,
}

/// The purpose of a renewal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RenewalKind {
    /// AlterConfigs tries settings that it has not accepted yet.
    Trial,
    /// The listener follows the settings that the broker has.
    Actual,
    /// The listener reads the stores of its dynamic settings after a start. As at any start, none could stay in use.
    First,
}

impl Certificates {
    /// Reads the keys of all listeners.
    ///
    /// # Errors
    /// The first listener that cannot speak TLS.
    pub(super) fn load(config: &BrokerConfig, now_ms: i64) -> Result<Certificates, CertificateError> {
        let certificates = Certificates::default();
        for (listener, settings) in config.keys() {
            let held = ListenerKeys::read(settings, now_ms).map_err(|StoreProblem { file, reason }| {
                let listener = listener.clone();
                CertificateError {
                    listener,
                    file,
                    reason,
                }
            })?;
            log_certificate(&listener, "certificate", &held.keys);
            lock(&certificates.held).insert(listener, held);
        }
        certificates.warn_of_expiry(now_ms);
        Ok(certificates)
    }

    /// The TLS configuration that a listener has loaded last; `None` if it has no TLS.
    pub(super) fn of(&self, listener: &str) -> Option<Arc<ServerConfig>> {
        lock(&self.held).get(listener).map(|held| held.keys.config())
    }

    /// The TLS configuration for a new connection; `None` if the listener is closed. If the listener's settings have
    /// changed, waits for their keys.
    pub(super) async fn current(
        self: &Arc<Self>,
        driver: &Arc<Driver>,
        listener: &str,
    ) -> Option<Arc<ServerConfig>> {
        let is_behind = || {
            let (is_registered, config) = (driver.is_registered(), driver.config());
            lock(&self.held).get(listener).is_some_and(|held| {
                Some(&held.settings) != config.security.tls.get(listener)
                    || (is_registered && held.state == ListenerState::Starting)
            })
        };
        if is_behind() {
            self.renew_if(driver, is_behind).await;
        }
        let held = lock(&self.held);
        let open = held
            .get(listener)
            .filter(|held| held.state != ListenerState::Closed);
        open.map(|held| held.keys.config())
    }

    /// Renews the keys on a thread that may block, if that is still needed after an earlier renewal has ended.
    async fn renew_if(self: &Arc<Self>, driver: &Arc<Driver>, is_needed: impl FnOnce() -> bool) {
        let turn = Arc::clone(&self.renewing).lock_owned().await;
        if !is_needed() {
            return;
        }
        let (certificates, driver) = (Arc::clone(self), Arc::clone(driver));
        let renew = move || {
            certificates.follow(&driver);
            drop(turn);
        };
        // A failure here is ignored, as the next check follows.
        let _ = tokio::task::spawn_blocking(renew).await;
    }

    /// Reads the providers, and renews the keys by the broker's settings. The caller holds `renewing`.
    fn follow(&self, driver: &Driver) {
        // In this order, the settings are at least those of the registration.
        let (is_registered, config) = (driver.is_registered(), driver.config());
        let (provided, failures) = config.read_providers(providers::resolve);
        if provided != *config.providers() {
            driver.configure(|control_plane| control_plane.adopt_providers(provided));
            return self.renew(&driver.config(), &failures, is_registered, unix_ms());
        }
        self.renew(&config, &failures, is_registered, unix_ms());
    }

    /// Reads the keys that have changed, and those that were refused: a certificate may have become valid.
    fn renew(&self, config: &BrokerConfig, failures: &[ProviderFailure], is_registered: bool, now_ms: i64) {
        for (listener, settings) in config.keys() {
            let Some(before) = lock(&self.held).get(&listener).cloned() else {
                continue;
            };
            let is_first =
                is_registered && before.state != ListenerState::Open && config.has_dynamic_stores(&listener);
            let kind = if is_first {
                RenewalKind::First
            } else {
                RenewalKind::Actual
            };
            let is_same = before.settings == settings && before.files == states(&settings);
            let is_good = before.keys.refusals().is_empty()
                && failures.is_empty()
                && config.check_dynamic_stores(&listener).is_ok();
            let mut after = match is_same && is_good {
                true => before.clone(),
                false => before.renewed(&listener, settings, config, failures, kind, now_ms),
            };
            let (state, consequence) = match is_first && !after.keys.refusals().is_empty() {
                true => (ListenerState::Closed, CLOSED),
                false if is_registered => (ListenerState::Open, "the one before stays in use"),
                false => (before.state, "the one before stays in use"),
            };
            after.state = state;
            let has_closed = state == ListenerState::Closed && before.state != state;
            for refusal in after.keys.refusals() {
                if has_closed || !before.keys.refusals().contains(refusal) {
                    tracing::error!("{listener}: {refusal}; {consequence}");
                }
            }
            if after.keys.certificate() != before.keys.certificate() {
                log_certificate(&listener, "a new certificate is in use, that", &after.keys);
            }
            let has_changed = (before.state == ListenerState::Closed) != (state == ListenerState::Closed)
                || !after.keys.stores().is_same(before.keys.stores());
            lock(&self.held).insert(listener, after);
            self.generation
                .fetch_add(u64::from(has_changed), Ordering::Release);
        }
        self.warn_of_expiry(now_ms);
    }

    /// Has this driver's control plane check new keys before it accepts their settings.
    pub(super) fn check_settings_of(self: &Arc<Self>, driver: &Arc<Driver>) {
        let (certificates, weak) = (Arc::clone(self), Arc::downgrade(driver));
        let check = move |config: &BrokerConfig, listeners: &[String]| {
            if let Some(driver) = weak.upgrade() {
                // Kafka's way to have a renewed file read at once is to set its path again.
                let _turn = certificates.renewing.blocking_lock();
                certificates.follow(&driver);
            }
            certificates.check(config, listeners, unix_ms())
        };
        driver.configure(|control_plane| control_plane.set_key_check(Arc::new(check)));
    }

    /// Tries the keys that these listeners would have with other settings.
    fn check(&self, config: &BrokerConfig, listeners: &[String], now_ms: i64) -> Result<(), String> {
        let (provided, failures) = config.read_providers(providers::resolve);
        let config = config.with_providers(provided);
        for (listener, settings) in config.keys() {
            let before = lock(&self.held).get(&listener).cloned();
            let Some(before) = before.filter(|_| listeners.contains(&listener)) else {
                continue;
            };
            let after = before.renewed(
                &listener,
                settings,
                &config,
                &failures,
                RenewalKind::Trial,
                now_ms,
            );
            let checked = match after.keys.refusals().first() {
                Some(refusal) => Err(refusal.clone()),
                None if config.is_between_nodes(&listener) => {
                    before.keys.check_between_nodes(&after.keys, now_ms)
                }
                None => Ok(()),
            };
            checked
                .map_err(|reason| format!("the listener {listener} cannot use these settings: {reason}"))?;
        }
        Ok(())
    }

    /// The state of each listener's keys.
    pub(super) fn statuses(&self) -> Vec<KeyStatus> {
        let held = lock(&self.held);
        let status = |(listener, held): (&String, &ListenerKeys)| match held.state {
            ListenerState::Closed => {
                KeyStatus::unusable(listener, format!("{}; {CLOSED}", held.keys.refusals().join("; ")))
            }
            ListenerState::Starting | ListenerState::Open => held.keys.status(listener),
        };
        held.iter().map(status).collect()
    }

    fn warn_of_expiry(&self, now_ms: i64) {
        for (listener, held) in lock(&self.held).iter_mut() {
            let Some(facts) = held.keys.certificate() else {
                continue;
            };
            if facts.ends_ms - now_ms < EXPIRY_WARNING_MS && now_ms - held.warned_ms >= DAY_MS {
                held.warned_ms = now_ms;
                let verb = if facts.ends_ms <= now_ms {
                    "has ended"
                } else {
                    "ends soon"
                };
                tracing::warn!(
                    "{listener}: the certificate of {} {verb}: {}. Clients refuse it from then on",
                    facts.subject,
                    facts.ends
                );
            }
        }
    }

    /// Checks the files and providers regularly. Runs for ever.
    pub(super) async fn watch(self: Arc<Self>, driver: Arc<Driver>) {
        // A broker without a key may still get the trust store for the controllers from a provider.
        if lock(&self.held).is_empty() && !driver.config().providers().exist() {
            return;
        }
        loop {
            let was_registered = driver.is_registered();
            self.renew_if(&driver, || true).await;
            tokio::select! {
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
                () = self.check_requested.notified() => {}
                () = driver.registered(), if !was_registered => {}
            }
        }
    }
}

impl ListenerStores for Certificates {
    fn stores(&self, listener: &str) -> Result<Option<KeyStores>, &'static str> {
        match lock(&self.held).get(listener) {
            Some(held) if held.state == ListenerState::Closed => Err(CLOSED),
            held => Ok(held.map(|held| held.keys.stores().clone())),
        }
    }

    fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    fn check_soon(&self) {
        self.check_requested.notify_one();
    }
}

impl ListenerKeys {
    fn read(settings: TlsConfig, now_ms: i64) -> Result<ListenerKeys, StoreProblem> {
        let files = states(&settings);
        let tls = ServerTls {
            key: read_key(&settings)?,
            trusted: read_trusted(&settings)?,
            client_auth: settings.client_auth,
            protocols: settings.protocols.clone(),
            cipher_suites: settings.cipher_suites.clone(),
        };
        Ok(ListenerKeys {
            is_only_for_servers: is_only_for_servers(&tls.key.chain, now_ms),
            keys: ServerKeys::new(tls, Vec::new()).map_err(|error| StoreProblem::of(None, error))?,
            settings,
            files,
            chosen_by: BTreeMap::new(),
            warned_ms: 0,
            state: ListenerState::Starting,
        })
    }

    /// The keys of a listener with these settings, which are part of `config`.
    fn renewed(
        &self,
        listener: &str,
        settings: TlsConfig,
        config: &BrokerConfig,
        failures: &[ProviderFailure],
        kind: RenewalKind,
        now_ms: i64,
    ) -> ListenerKeys {
        let files = states(&settings);
        let provided = |prefix: &str| {
            let mut own = failures
                .iter()
                .filter(|one| is_tls_setting_of(listener, &one.setting));
            let failure = own.find(|one| one.setting.contains(prefix));
            failure.map_or(Ok(()), |one| Err(format!("{}: {}", one.setting, one.problem)))
        };
        // The names of a key that a dynamic setting chooses were checked when that was set. After a restart, the key in
        // use is the static one, whose names may be several renewals old.
        let chosen_by = config.dynamic_key_settings(listener);
        let keeps_names = kind == RenewalKind::Trial || chosen_by == self.chosen_by;
        // Open connections go on, so the fault would show only when another node restarts.
        let needs_client_usage = !self.is_only_for_servers
            && settings.client_auth == ClientAuth::Required
            && config.is_between_nodes(listener);
        let check = |key: KeyAndChain| -> Result<KeyAndChain, StoreProblem> {
            if kind == RenewalKind::First {
                return Ok(key);
            }
            let allow_dn = settings.allow_dn_changes || !keeps_names;
            let allow_san = settings.allow_san_changes || !keeps_names;
            let checked = self.keys.check_key(&key, now_ms);
            let checked = checked.and_then(|()| self.keys.check_names(&key, allow_dn, allow_san));
            checked.map_err(|reason| StoreProblem::of(key_store(&settings), reason))?;
            if needs_client_usage && is_only_for_servers(&key.chain, now_ms) {
                return Err(StoreProblem::of(key_store(&settings), ONLY_FOR_SERVERS));
            }
            Ok(key)
        };
        let key = provided("ssl.key").and_then(|()| {
            config.check_dynamic_stores(listener)?;
            read_key(&settings)
                .and_then(check)
                .map_err(StoreProblem::sentence)
        });
        let trusted =
            provided("ssl.truststore").and_then(|()| read_trusted(&settings).map_err(StoreProblem::sentence));
        let offered = key.as_ref().ok().map(|key| key.chain.clone());
        let mut stores = self.keys.stores().renewed(key.map(Some), trusted);
        // A trial has a stricter check, which a renewal of files may not pass: it can see several steps at once.
        if kind == RenewalKind::Actual && config.is_between_nodes(listener) {
            stores = stores.between_nodes(self.keys.stores(), now_ms);
        }
        let (chosen_by, is_only_for_servers) = match offered.as_deref() == Some(stores.chain()) {
            true => (chosen_by, is_only_for_servers(stores.chain(), now_ms)),
            false => (self.chosen_by.clone(), self.is_only_for_servers),
        };
        let keys = self.keys.with_stores(stores, |tls| {
            tls.client_auth = settings.client_auth;
            tls.protocols = settings.protocols.clone();
            tls.cipher_suites = settings.cipher_suites.clone();
        });
        let is_same = keys.certificate() == self.keys.certificate();
        ListenerKeys {
            keys,
            settings,
            files,
            chosen_by,
            is_only_for_servers,
            warned_ms: if is_same { self.warned_ms } else { 0 },
            state: self.state,
        }
    }
}

impl StoreProblem {
    fn of(source: Option<&StoreSource>, reason: impl ToString) -> StoreProblem {
        StoreProblem {
            file: source.and_then(file_of).cloned(),
            reason: reason.to_string(),
        }
    }

    fn sentence(self) -> String {
        match self.file {
            Some(file) => format!("{}: {}", file.display(), self.reason),
            None => self.reason,
        }
    }
}

/// Whether a server would refuse a client with this chain for its extended key usage, whoever has issued it.
fn is_only_for_servers(chain: &[CertificateDer<'static>], now_ms: i64) -> bool {
    use rustls::CertificateError::{InvalidPurpose, InvalidPurposeContext};
    // A verifier needs some root. It checks the usage before it looks for the issuer.
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(chain.iter().cloned());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    let (Ok(verifier), Some(own)) = (verifier, chain.first()) else {
        return false;
    };
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms.unsigned_abs()));
    matches!(
        verifier.verify_client_cert(own, &[], now),
        Err(rustls::Error::InvalidCertificate(
            InvalidPurpose | InvalidPurposeContext { .. }
        ))
    )
}

fn log_certificate(listener: &str, what: &str, keys: &ServerKeys) {
    if let Some(outdated) = keys.outdated() {
        tracing::warn!("{listener}: the certificate {outdated}; Java accepts it, stricter clients do not");
    }
    if let Some(facts) = keys.certificate() {
        let (subject, names, ends) = (&facts.subject, facts.names.join(", "), &facts.ends);
        tracing::info!("{listener}: {what} of {subject}, good for {names}, until {ends}");
    }
}

fn read_key(settings: &TlsConfig) -> Result<KeyAndChain, StoreProblem> {
    let key_password = settings.key_password.as_ref();
    match &settings.key {
        KeySource::Store(source) => read_store(source, |bytes| {
            store::read_key(bytes, source.password(), key_password)
        }),
        KeySource::Inline { key, chain } => store::key_of_pem(key.reveal(), chain, key_password)
            .map_err(|reason| StoreProblem::of(None, format!("ssl.keystore.key: {reason}"))),
    }
}

fn read_trusted(settings: &TlsConfig) -> Result<Vec<CertificateDer<'static>>, StoreProblem> {
    match &settings.trusted {
        None => Ok(Vec::new()),
        Some(source) => read_store(source, |bytes| store::read_certificates(bytes, source.password())),
    }
}

fn read_store<T>(
    source: &StoreSource,
    parse: impl FnOnce(&[u8]) -> Result<T, StoreError>,
) -> Result<T, StoreProblem> {
    match source {
        StoreSource::File(file, _) => {
            let bytes = read_setting_file(file).map_err(|problem| StoreProblem::of(Some(source), problem))?;
            parse(&bytes).map_err(|reason| StoreProblem::of(Some(source), reason))
        }
        StoreSource::Text(text) => parse(text.as_bytes())
            .map_err(|reason| StoreProblem::of(None, format!("ssl.truststore.certificates: {reason}"))),
    }
}

fn key_store(settings: &TlsConfig) -> Option<&StoreSource> {
    match &settings.key {
        KeySource::Store(source) => Some(source),
        KeySource::Inline { .. } => None,
    }
}

fn file_of(source: &StoreSource) -> Option<&PathBuf> {
    match source {
        StoreSource::File(file, _) => Some(file),
        StoreSource::Text(_) => None,
    }
}

/// The state of all key and certificate files.
fn states(settings: &TlsConfig) -> FileStates {
    let stores = key_store(settings).into_iter().chain(&settings.trusted);
    FileStates::of(stores.filter_map(file_of))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use klamm_security::tls::authority::{Authority, Validity};

    use super::*;
    use crate::config::{Assignment, Origin, load};

    const VALIDITY: Validity = Validity {
        now_ms: 1_700_000_000_000,
        days: 90,
    };

    fn config(file: &Path, more: &[(&str, &str)]) -> BrokerConfig {
        let settings = [
            ("listeners", "SSL://localhost:9093"),
            ("ssl.keystore.location", file.to_str().unwrap()),
        ];
        let settings = settings.iter().chain(more).map(|(name, value)| Assignment {
            name: (*name).to_owned(),
            value: (*value).to_owned(),
            origin: Origin::CommandLine,
        });
        load(&Vec::from_iter(settings), None).unwrap().config
    }

    /// Writes a temporary file and renames it, as Kubernetes and renewal programs do.
    fn write_key(file: &Path, name: &str, hosts: &[&str]) {
        let hosts = Vec::from_iter(hosts.iter().map(|host| (*host).to_owned()));
        let authority = Authority::new("ca", VALIDITY).unwrap();
        let issued = authority.issue(name, &hosts, VALIDITY).unwrap();
        let beside = file.with_extension("next");
        std::fs::write(&beside, format!("{}{}", issued.certificate, issued.key.reveal())).unwrap();
        std::fs::rename(beside, file).unwrap();
    }

    /// Whether the listener has new keys afterwards.
    fn renews(certificates: &Certificates, config: &BrokerConfig) -> bool {
        let before = certificates.of("SSL").unwrap();
        certificates.renew(config, &[], true, VALIDITY.now_ms);
        !Arc::ptr_eq(&before, &certificates.of("SSL").unwrap())
    }

    #[test]
    fn a_renewed_certificate_is_adopted_unless_it_has_other_names() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key.pem");
        write_key(&file, "broker", &["localhost"]);
        let strict = config(&file, &[]);
        let certificates = Certificates::load(&strict, VALIDITY.now_ms).unwrap();
        assert!(!renews(&certificates, &strict), "nothing changed");
        write_key(&file, "broker", &["localhost"]);
        assert!(renews(&certificates, &strict));
        write_key(&file, "stranger", &["localhost"]);
        assert!(!renews(&certificates, &strict));
        std::fs::write(&file, "no key").unwrap();
        assert!(!renews(&certificates, &strict));
        assert!(certificates.statuses()[0].refusals[0].contains("key.pem"));
        write_key(&file, "stranger", &["localhost"]);
        let lenient = config(&file, &[("ssl.allow.dn.changes", "true")]);
        assert!(renews(&certificates, &lenient));
        assert!(certificates.statuses()[0].refusals.is_empty());
        write_key(&file, "stranger", &["localhost", "kafka.example"]);
        assert!(renews(&certificates, &lenient), "one more name");
        write_key(&file, "stranger", &["localhost"]);
        assert!(!renews(&certificates, &lenient), "a name is lost");
        assert!(certificates.of("PLAINTEXT").is_none());
    }

    #[test]
    fn the_names_of_a_dynamic_key_are_checked_when_it_is_set_and_not_at_each_start() {
        let folder = tempfile::tempdir().unwrap();
        let [fixed, dynamic] = ["static.pem", "dynamic.pem"].map(|name| folder.path().join(name));
        write_key(&fixed, "old", &["localhost"]);
        write_key(&dynamic, "new", &["localhost"]);
        let first = config(&fixed, &[]);
        let certificates = Certificates::load(&first, VALIDITY.now_ms).unwrap();
        let setting = "listener.name.ssl.ssl.keystore.location".to_owned();
        let changed = first.with_own(&[(setting, dynamic.display().to_string())].into());
        let refusal = certificates.check(&changed, &["SSL".to_owned()], VALIDITY.now_ms);
        assert!(refusal.unwrap_err().contains("ssl.allow.dn.changes"));
        assert!(renews(&certificates, &changed));
        write_key(&dynamic, "old", &["localhost"]);
        assert!(!renews(&certificates, &changed));
    }

    #[test]
    fn the_static_key_never_stands_in_for_a_dynamic_one_after_a_start() {
        let folder = tempfile::tempdir().unwrap();
        let [fixed, dynamic] = ["static.pem", "dynamic.pem"].map(|name| folder.path().join(name));
        write_key(&fixed, "broker", &["localhost"]);
        let first = config(&fixed, &[]);
        let setting = "listener.name.ssl.ssl.keystore.location".to_owned();
        let changed = first.with_own(&[(setting, dynamic.display().to_string())].into());
        let [running, restarted] = [(); 2].map(|()| Certificates::load(&first, VALIDITY.now_ms).unwrap());
        assert!(!renews(&running, &first) && !renews(&running, &changed));
        assert!(
            running.stores("SSL").is_ok(),
            "the static key is the last good one"
        );
        restarted.renew(&changed, &[], false, VALIDITY.now_ms);
        assert!(
            restarted.stores("SSL").is_ok(),
            "later metadata may name another file"
        );
        assert!(!renews(&restarted, &changed));
        assert_eq!(restarted.stores("SSL").err(), Some(CLOSED));
        assert!(restarted.statuses()[0].refusals[0].contains("dynamic.pem"));
        write_key(&dynamic, "broker", &["localhost"]);
        assert!(renews(&restarted, &changed) && restarted.stores("SSL").is_ok());
        std::fs::remove_file(&dynamic).unwrap();
        assert!(!renews(&restarted, &changed) && restarted.stores("SSL").is_ok());
    }

    #[test]
    fn a_certificate_without_the_usage_of_a_client_is_noticed() {
        // Self-signed, valid in 2023, and with serverAuth as its only extended key usage.
        const OF_SERVER: &str = "-----BEGIN CERTIFICATE-----
MIIBHTCBxKADAgECAgEBMAoGCCqGSM49BAMCMAwxCjAIBgNVBAMMAWIwHhcNMjMw
MTAxMDAwMDAwWhcNMjQwMTAxMDAwMDAwWjAMMQowCAYDVQQDDAFiMFkwEwYHKoZI
zj0CAQYIKoZIzj0DAQcDQgAEhjIDhDtaFTbSSTJSKQmb/6ixRMHVMjdxRRUomRPD
6wPziHbnBjZekHkCQa5xq3coTL563/p9riQxbcQOR8R/96MXMBUwEwYDVR0lBAww
CgYIKwYBBQUHAwEwCgYIKoZIzj0EAwIDSAAwRQIhALCJSnsq41z909R212qnzgVu
xAANOWtbwBWmWEZ1ufB0AiBN2pYBD8WCBfZJZtUpqXdThHPVyzXTqb6DGeZCn4Kp
tg==
-----END CERTIFICATE-----
";
        let chain = store::read_certificates(OF_SERVER.as_bytes(), None).unwrap();
        assert!(is_only_for_servers(&chain, VALIDITY.now_ms));
        let authority = Authority::new("ca", VALIDITY).unwrap();
        let issued = authority.issue("broker", &["localhost".to_owned()], VALIDITY);
        let chain = issued.unwrap().key_and_chain().unwrap().chain;
        assert!(!is_only_for_servers(&chain, VALIDITY.now_ms));
    }

    #[test]
    fn a_keystore_without_an_end_is_refused_and_not_read() {
        let loaded = Certificates::load(&config(Path::new("/dev/zero"), &[]), 0);
        let error = loaded.err().unwrap().to_string();
        assert_eq!(error, "SSL cannot speak TLS: /dev/zero: it is no regular file");
    }

    #[test]
    fn a_missing_file_is_named_before_anything_listens() {
        let loaded = Certificates::load(&config(Path::new("/nowhere/key.pem"), &[]), 0);
        assert_eq!(
            loaded.err().unwrap().to_string(),
            "SSL cannot speak TLS: /nowhere/key.pem: there is no such file"
        );
    }
}
