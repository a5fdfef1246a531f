//! Lists the backups in a bucket, and selects among them by the user's arguments.

use std::sync::Arc;

use klamm_broker::config::BrokerConfig;
use klamm_cli::iso;
use klamm_restore::Store;
use klamm_storage::backup::BackupName;

use super::progress::RetryClock;

/// Opens the bucket of these settings, which is at `url`, and lists its backups.
pub(crate) fn list(mut config: BrokerConfig, url: &str) -> Result<(Arc<Store>, Vec<BackupName>), String> {
    // A controller has no bucket when it runs.
    config.cluster.is_broker = true;
    let bucket = crate::bucket::open(&config)?.ok_or("name the bucket with --from URL")?;
    let store = Arc::new(Store::new(bucket, Arc::new(RetryClock::default())));
    let all =
        BackupName::list(&*store).map_err(|error| format!("cannot list the backups in {url}: {error}"))?;
    Ok((store, all))
}

/// The arguments that select a backup.
#[derive(Clone, Copy)]
pub(crate) struct BackupSelector<'a> {
    /// The name of a backup, or a cluster id.
    pub name: Option<&'a str>,
    /// The latest time of its cut.
    pub at_ms: Option<i64>,
}

/// The selected backups, newest first: at least one, and all of one cluster. `all` is sorted.
pub(crate) fn choose(
    all: &[BackupName],
    selector: BackupSelector<'_>,
    url: &str,
) -> Result<Vec<BackupName>, String> {
    let is_named = |name: &&BackupName| {
        (selector.name).is_none_or(|selector| name.cluster_id == selector || name.to_string() == selector)
    };
    let mut names: Vec<BackupName> = all.iter().rev().filter(is_named).cloned().collect();
    let Some(oldest_ms) = names.iter().map(|name| name.cut_ms).min() else {
        return Err(match selector.name {
            None => format!("{url} has no backup. Brokers make them with klamm.storage.backup=true"),
            Some(selector) => format!("{url} has no backup {selector}: --list shows them"),
        });
    };
    if let Some(at_ms) = selector.at_ms {
        if at_ms < oldest_ms {
            let (at, oldest) = (iso(at_ms), iso(oldest_ms));
            return Err(format!(
                "{url} has no backup of {at} or earlier: the oldest is of {oldest}"
            ));
        }
        names.retain(|name| name.cut_ms <= at_ms);
    }
    let newest = names.chunk_by(|one, other| one.cluster_id == other.cluster_id);
    let newest: Vec<String> = newest
        .map(|all| format!("--backup {} ({})", all[0].cluster_id, iso(all[0].cut_ms)))
        .collect();
    match newest.len() {
        1 => Ok(names),
        _ => Err(format!(
            "{url} has backups of several clusters. Choose one:\n{}",
            newest.join("\n")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn newest(name: Option<&str>, at_ms: Option<i64>) -> Result<String, String> {
        let all = ["a.1.100", "a.2.200", "b.1.300"].map(|name| name.parse().unwrap());
        choose(&all, BackupSelector { name, at_ms }, "URL").map(|names| names[0].to_string())
    }

    #[test]
    fn a_time_chooses_the_newest_backup_that_is_not_later() {
        assert_eq!(newest(None, Some(199)).unwrap(), "a.1.100");
        assert_eq!(newest(None, Some(200)).unwrap(), "a.2.200");
        assert_eq!(newest(Some("a"), Some(999)).unwrap(), "a.2.200");
        assert!(newest(None, Some(300)).unwrap_err().contains("several clusters"));
        let too_early = newest(Some("b"), Some(299)).unwrap_err();
        assert!(too_early.ends_with("the oldest is of 1970-01-01T00:00:00.300Z"));
    }
}
