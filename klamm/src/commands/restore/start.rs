//! A restore as the first step of a node's start, for containers in which no command can run before the broker.

use clap::Parser;
use klamm_broker::config::BrokerConfig;
use klamm_restore::{RestoreError, UnfinishedRestore};
use klamm_storage::sys::RealFs;

use super::arguments::Restore;
use super::required_settings::{URL, own_url};
use super::{backups, node};

/// The environment variable with the options of `klamm restore`.
const VARIABLE: &str = "KLAMM_RESTORE";

/// The allowed options. The others would change settings, which the author of a Secret in Kubernetes must not do.
const OPTIONS: [&str; 6] = [
    "--ticket",
    "--brokers",
    "--download",
    "--skip-damaged",
    "--run-connectors",
    "--keep-expired",
];

#[derive(Parser)]
struct RestoreCli {
    #[command(flatten)]
    restore: Restore,
}

/// Restores empty directories if the environment requests that. Call it before a node opens them.
///
/// # Errors
/// If that fails, or if the directories hold a part of a restore.
pub(crate) fn before_start(config: &BrokerConfig) -> Result<(), String> {
    let words = std::env::var(VARIABLE).unwrap_or_default();
    if !words.trim().is_empty() {
        restore(&words, config).map_err(|reason| format!("{VARIABLE}: {reason}"))?;
    }
    let dir = &config.metadata_log_dir;
    match UnfinishedRestore::find(&RealFs, dir).map_err(|error| error.to_string())? {
        None => Ok(()),
        Some(unfinished) => Err(format!(
            "the restore of backup {} into {} is not finished: run `klamm restore` again, and it goes on",
            unfinished.backup,
            dir.display()
        )),
    }
}

fn restore(words: &str, config: &BrokerConfig) -> Result<(), String> {
    if let Err(RestoreError::NotEmpty(dir)) = node::of(config).unfinished(&RealFs) {
        tracing::warn!(
            "{VARIABLE} is ignored, as {} has data: remove the variable",
            dir.display()
        );
        return Ok(());
    }
    let arguments = parse(words)?;
    // The new cluster's backups are the only sign that it has run, for a node that has lost its disk.
    let url = own_url(config).filter(|_| config.tier.backs_up || !config.cluster.is_broker);
    let url = url.ok_or_else(|| format!("it needs {URL} and klamm.storage.backup=true"))?;
    let (store, all) = backups::list(config.clone(), url)?;
    node::restore(&arguments, config, (&store, url), &all)
}

fn parse(words: &str) -> Result<Restore, String> {
    let wrong = || {
        format!(
            "`--ticket TICKET` is wanted, with a ticket from `klamm restore --new-ticket`, and any of {}",
            OPTIONS[1..].join(" ")
        )
    };
    let is_allowed = |word: &str| {
        let option = word.split('=').next().unwrap_or_default();
        !word.starts_with('-') || OPTIONS.contains(&option)
    };
    let requested = RestoreCli::try_parse_from([VARIABLE].into_iter().chain(words.split_whitespace()));
    let mut restore = requested.map_err(|_| wrong())?.restore;
    if !words.split_whitespace().all(is_allowed)
        || restore.ticket.is_none()
        || restore.settings.file.is_some()
    {
        return Err(wrong());
    }
    restore.is_at_start = true;
    Ok(restore)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_needs_a_ticket_and_changes_no_setting() {
        let requested = parse(" --ticket=a.1.2:ff  --brokers 0,1,2 --download\n").unwrap();
        assert!(requested.download && requested.brokers == [0, 1, 2]);
        for words in [
            "--download",
            "a.1.2:ff",
            "--ticket t --override a=b",
            "--ticket t FILE",
            "--help",
        ] {
            assert!(parse(words).unwrap_err().contains("is wanted"), "{words}");
        }
    }
}
