//! `klamm api-versions`: the API versions of this binary, or of a running broker.

use klamm_client::Admin;
use klamm_protocol::messages;
use serde_json::json;

use super::{Access, Failure, FormatArgs, Table, connect};

/// Arguments of `klamm api-versions`.
#[derive(Debug, clap::Args)]
pub struct ApiVersions {
    /// HOST:PORT of a running broker; without it, shows the versions of this binary.
    #[arg(long, visible_alias = "bootstrap-server", value_name = "HOST:PORT")]
    bootstrap: Option<String>,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    output: FormatArgs,
}

/// The versions of one API that a broker serves.
#[derive(Debug, Clone, Copy)]
pub struct ServedApi {
    /// The API's key.
    pub key: i16,
    /// The oldest version.
    pub min: i16,
    /// The newest version.
    pub max: i16,
}

/// Runs `klamm api-versions`.
///
/// # Errors
/// If the broker does not respond.
pub(crate) async fn run(arguments: ApiVersions, served: &[ServedApi]) -> Result<(), Failure> {
    let mut table = Table::new(&["key", "api", "min", "max"]);
    let mut row = |key: i16, min: i16, max: i16| {
        let name = messages::api(key).map(|known| known.name);
        table.row([json!(key), json!(name), json!(min), json!(max)]);
    };
    match arguments.bootstrap {
        None => served.iter().for_each(|api| row(api.key, api.min, api.max)),
        Some(bootstrap) => {
            let response = Admin::new(connect(&bootstrap, &arguments.access).await?)
                .api_versions()
                .await?;
            for api in response.api_keys {
                row(api.api_key, api.min_version, api.max_version);
            }
        }
    }
    Ok(table.show(arguments.output.format)?)
}
