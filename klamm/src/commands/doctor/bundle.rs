//! The options of `klamm doctor --bundle`. `klamm_cli` collects the bundle.

use std::path::{Path, PathBuf};

use klamm_broker::config::Values;
use klamm_cli::{Failure, Format, write_bundle};

use super::admin_port;
use crate::settings::load::{Container, SettingsArgs, load};

/// A user of `klamm.metrics.users` gets only a part of the bundle, and so comes last.
const USERS: [&str; 3] = ["klamm.admin.users", "klamm.http.users", "klamm.metrics.users"];

#[derive(Debug, clap::Args)]
pub(super) struct BundleArgs {
    /// Instead of the checks, write a new .tar.gz file with the versions, settings, problems, metrics, metadata and latest
    /// changes of leaders of all nodes. It has no secret and no record.
    #[arg(long, value_name = "ARCHIVE")]
    pub bundle: Option<PathBuf>,

    /// For --bundle: the admin port of a node, or a comma-separated list. The other nodes are found through it. The default
    /// is the node on this machine.
    #[arg(
        long,
        value_name = "URL",
        value_delimiter = ',',
        requires = "bundle",
        conflicts_with = "file"
    )]
    admin: Vec<String>,
}

impl BundleArgs {
    pub(super) async fn write(
        &self,
        archive: &Path,
        settings: &SettingsArgs,
        format: Format,
    ) -> Result<(), Failure> {
        // The passwords of the node on this machine are not for any other cluster.
        if !self.admin.is_empty() {
            let login = admin_port::login(&Values::default(), &[]);
            return write_bundle(archive, &self.admin, login.as_ref(), format).await;
        }
        let elsewhere =
            |problem| Failure::Message(format!("{problem}\n--admin URL names the admin port of a node"));
        let loaded = load(settings, &Container::from_environment()).map_err(elsewhere)?;
        let values = &loaded.config.values;
        let url = admin_port::address(values).map_err(elsewhere)?.to_string();
        write_bundle(
            archive,
            &[url],
            admin_port::login(values, &USERS).as_ref(),
            format,
        )
        .await
    }
}
