//! `klamm restore`: prepares the directories of a `node` from a backup, or brings a `topic` into a running cluster.
//!
//! `klamm_restore` does the work; this module has the arguments, the settings and the messages.

mod arguments;
mod backups;
mod expiry;
mod node;
mod progress;
mod report;
mod required_settings;
mod schema_ids;
mod start;
mod tables;
mod topic;

use klamm_cli::iso;

pub(crate) use self::arguments::Restore;
use self::backups::BackupSelector;
pub(crate) use self::required_settings::{RequiredSettings, warn_of_missing_settings};
use self::required_settings::{URL, own_url};
pub(crate) use self::start::before_start;
use crate::settings::load::{Container, load};

/// Carries out `klamm restore`.
///
/// # Errors
/// Why nothing was restored.
pub(crate) fn run(mut arguments: Restore) -> Result<(), String> {
    let container = Container::from_environment();
    arguments.settings.is_for_restore = true;
    let config = load(&arguments.settings, &container)?.config;
    let url = arguments.from.as_deref().or(own_url(&config));
    let url = url.ok_or("name the bucket with --from URL")?.to_owned();
    arguments.settings.set(URL, &url);
    let (store, all) = backups::list(load(&arguments.settings, &container)?.config, &url)?;
    if arguments.list {
        all.iter()
            .for_each(|name| println!("{name}  {}", iso(name.cut_ms)));
        return Ok(());
    }
    if arguments.new_ticket {
        let selector = BackupSelector {
            name: arguments.backup.as_deref(),
            at_ms: arguments.at_ms,
        };
        println!(
            "{}",
            node::ticket(&backups::choose(&all, selector, &url)?[0], node::nonce())
        );
        return Ok(());
    }
    match arguments.topic.is_empty() {
        true => node::restore(&arguments, &config, (&store, &url), &all),
        false => topic::restore(&arguments, (&store, &url), &all).map_err(|failure| failure.in_words()),
    }
}
