//! Reports a changed password that is not in effect, in the log and in `/health`.
//!
//! A process gets its variables once, so it misses a later change of the Kubernetes Secret that they came from. The Helm
//! chart also mounts that Secret as files, which do change, and this module compares the two. A restart is not always
//! enough either: `klamm.users` never overwrites a user that the cluster has.

use klamm_monitoring::health::{Findings, Problem};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use klamm_broker::config::{BrokerConfig, FirstUser};
use klamm_broker::server::Observer;
use klamm_consensus::MetadataImage;
use klamm_protocol::CollectMap;
use klamm_security::sasl::{Mechanism, ScramCredential};

/// The variable that lists the mounted Secrets, separated by commas. Each has a file for each of its variables.
const DIRECTORIES: &str = "KLAMM_SECRET_DIRECTORIES";

/// The pause between two comparisons. Kubernetes itself takes up to a minute or two to change the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The pause between two looks whether the broker has caught up with the metadata.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(1);

/// What the last comparison found. This is a static, because a process has only one broker.
static UNAPPLIED: Mutex<BTreeSet<UnappliedSecret>> = Mutex::new(BTreeSet::new());

fn unapplied() -> MutexGuard<'static, BTreeSet<UnappliedSecret>> {
    UNAPPLIED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A secret that is not in effect. It has only names, never the secret itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum UnappliedSecret {
    /// This entry of a Secret was added, changed or removed after the start.
    Variable(String),
    /// The cluster has another password for this user of `klamm.users`, or none any more.
    Password { user: String, mechanism: &'static str },
}

impl UnappliedSecret {
    fn description(&self, lacks_names: bool) -> String {
        match self {
            UnappliedSecret::Variable(name) => format!(
                "The Secret's entry {name} has changed since this broker started, and the change is not in effect."
            ),
            UnappliedSecret::Password { user, mechanism } => {
                let user = if lacks_names { "a user" } else { user.as_str() };
                format!(
                    "The {mechanism} password of {user} in klamm.users is not in effect: the cluster has another one, or has deleted the user."
                )
            }
        }
    }

    fn advice(&self) -> &'static str {
        match self {
            UnappliedSecret::Variable(_) => {
                "Restart the brokers with `kubectl rollout restart`. For an existing user of KAFKA_KLAMM_USERS, also run `klamm user set`."
            }
            UnappliedSecret::Password { .. } => {
                "klamm.users only creates users. Set the password with `klamm user set`, or correct klamm.users and restart the brokers."
            }
        }
    }
}

/// Reports what the last comparison found.
pub(crate) fn report_problems(lacks_names: bool, found: &mut Findings) {
    for secret in unapplied().iter() {
        found
            .add(Problem::SecretNotApplied, secret.description(lacks_names))
            .advise(secret.advice());
    }
}

/// The number of secrets that are not in effect.
pub(crate) fn count() -> usize {
    unapplied().len()
}

/// Compares the secrets until the process ends.
///
/// Without mounted Secrets, it only logs the users once. There `klamm.users` often keeps a first password on purpose.
pub(crate) async fn watch(observer: Observer, config: Arc<BrokerConfig>) {
    let mut checker = SecretChecker {
        directories: directories(),
        ..SecretChecker::default()
    };
    let is_mounted = !checker.directories.is_empty();
    if !is_mounted && config.security.first_users.is_empty() {
        return;
    }
    // Until then, the metadata may still have a user's earlier password.
    while !observer.figures().await.snapshot.is_registered {
        tokio::time::sleep(REGISTRATION_INTERVAL).await;
    }
    loop {
        let image = observer.image();
        let config = Arc::clone(&config);
        // Hashing a password takes milliseconds.
        let checked = tokio::task::spawn_blocking(move || {
            let mut found = checker.changed_variables(|name| std::env::var_os(name));
            found.extend(checker.other_passwords(&config.security.first_users, &image));
            (checker, found)
        });
        let Ok((returned, found)) = checked.await else {
            return;
        };
        checker = returned;
        let before = match is_mounted {
            true => std::mem::replace(&mut *unapplied(), found.clone()),
            false => BTreeSet::new(),
        };
        for secret in found.difference(&before) {
            tracing::warn!("{} {}", secret.description(false), secret.advice());
        }
        if !is_mounted {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn directories() -> Vec<PathBuf> {
    let list = std::env::var(DIRECTORIES).unwrap_or_default();
    let paths = list.split(',').map(str::trim).filter(|path| !path.is_empty());
    paths.map(PathBuf::from).collect()
}

#[derive(Default)]
struct SecretChecker {
    /// Of two entries with one name, that of the later directory counts.
    directories: Vec<PathBuf>,
    /// All entries that the directories have had. Only these can be told from the process's other variables.
    entries: BTreeSet<String>,
    /// The last comparison of each user, by its index in `klamm.users`. It holds until the credential changes.
    comparisons: BTreeMap<usize, PasswordComparison>,
}

struct PasswordComparison {
    credential: Arc<ScramCredential>,
    matches: bool,
}

impl SecretChecker {
    /// The entries whose value is not that of the `variable` of their name.
    fn changed_variables(
        &mut self,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> BTreeSet<UnappliedSecret> {
        let files = self.directories.iter().flat_map(std::fs::read_dir);
        let mut values = BTreeMap::new();
        for file in files.flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            // Other names are Kubernetes' own, such as `..data`, or are not made variables by all of its versions.
            let is_variable = !name.starts_with(|c: char| c.is_ascii_digit())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            if is_variable && let Ok(value) = std::fs::read(file.path()) {
                values.insert(name, OsString::from_vec(value));
            }
        }
        self.entries.extend(values.keys().cloned());
        let changed = self.entries.iter();
        let changed = changed.filter(|name| values.get(*name) != variable(name).as_ref());
        changed.cloned().map(UnappliedSecret::Variable).collect()
    }

    /// The users that cannot log in with their password from `klamm.users`.
    fn other_passwords(&mut self, users: &[FirstUser], image: &MetadataImage) -> Vec<UnappliedSecret> {
        // Of two entries for one credential, the later one wins.
        let last = users.iter().enumerate();
        let last = last.map(|(at, user)| ((&user.name, user.hash), at)).collect_map();
        let mut found = Vec::new();
        for at in last.into_values() {
            let user = &users[at];
            let is_in_effect = match image.security.scram(&user.name, user.hash) {
                Some(credential) => self.matches(at, user, credential),
                // The broker is about to create any other user.
                None => !image.security.was_deleted(&user.name),
            };
            if !is_in_effect {
                found.push(UnappliedSecret::Password {
                    user: user.name.clone(),
                    mechanism: Mechanism::Scram(user.hash).name(),
                });
            }
        }
        found
    }

    fn matches(&mut self, at: usize, user: &FirstUser, credential: &Arc<ScramCredential>) -> bool {
        let known = self.comparisons.get(&at);
        if let Some(known) = known.filter(|known| known.credential == *credential) {
            return known.matches;
        }
        let matches = credential.is_for(user.hash, user.password.reveal());
        let credential = Arc::clone(credential);
        self.comparisons
            .insert(at, PasswordComparison { credential, matches });
        matches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_reported_while_it_differs_from_its_variable() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [first, second] = folders.each_ref().map(|folder| folder.path());
        let mut checker = SecretChecker {
            directories: vec![first.into(), second.into(), first.join("missing")],
            ..SecretChecker::default()
        };
        let mut changed = || {
            let found =
                checker.changed_variables(|name| matches!(name, "KEY" | "HOME").then(|| "old".into()));
            Vec::from_iter(found)
        };
        let only = |name: &str| [UnappliedSecret::Variable(name.to_owned())];
        std::fs::write(first.join("KEY"), "overridden").unwrap();
        std::fs::write(first.join("ca.crt"), "no variable").unwrap();
        std::fs::write(second.join("KEY"), "old").unwrap();
        assert!(changed().is_empty());
        std::fs::write(second.join("KEY"), "new").unwrap();
        assert_eq!(changed(), only("KEY"));
        std::fs::write(second.join("KEY"), "old").unwrap();
        std::fs::write(second.join("ADDED"), "").unwrap();
        assert_eq!(changed(), only("ADDED"));
        for file in [second.join("ADDED"), second.join("KEY"), first.join("KEY")] {
            std::fs::remove_file(file).unwrap();
        }
        assert_eq!(changed(), only("KEY"));
    }

    #[test]
    fn a_visitor_without_rights_is_not_told_the_user() {
        let secret = UnappliedSecret::Password {
            user: "alice".to_owned(),
            mechanism: "SCRAM-SHA-512",
        };
        assert!(secret.description(false).contains("alice") && !secret.description(true).contains("alice"));
    }
}
