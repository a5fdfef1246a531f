//! Opens the bucket of `klamm.storage.url` for the broker, which knows only the trait [`Bucket`].

#[cfg(feature = "cloud")]
mod remote;
mod timeout;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use klamm_broker::config::BrokerConfig;
use klamm_storage::sys::RealFs;
use klamm_storage::tier::{Bucket, DirectoryBucket, TierError};

use self::timeout::TimeoutBucket;

const URL: &str = "klamm.storage.url";

/// The time limit for a write, which may carry 8 MiB, and for every other call.
const WRITE_TIME: Duration = Duration::from_secs(60);
const CALL_TIME: Duration = Duration::from_secs(20);

/// The value of a setting, unless it is blank.
pub(crate) fn setting<'a>(config: &'a BrokerConfig, name: &str) -> Option<&'a str> {
    config.values.find(name).0.filter(|value| !value.is_empty())
}

/// Opens the configured bucket. Returns `None` without the setting, and on a node that is only a controller. Nothing is
/// sent to the store: a broker starts while that is down.
///
/// # Errors
/// What is wrong with the settings.
pub(crate) fn open(config: &BrokerConfig) -> Result<Option<Arc<dyn Bucket>>, String> {
    let Some(url) = setting(config, URL).filter(|_| config.cluster.is_broker) else {
        return Ok(None);
    };
    at(config, url)
        .map(Some)
        .map_err(|reason| format!("{URL}: {reason}"))
}

/// Opens the bucket at a URL, with the endpoint and the keys of `klamm.storage.*`.
///
/// # Errors
/// What is wrong with the address or the settings.
pub(crate) fn at(config: &BrokerConfig, url: &str) -> Result<Arc<dyn Bucket>, String> {
    match url.split_once("://") {
        Some(("file", path)) if path.starts_with('/') => directory(config, Path::new(path)),
        #[cfg(feature = "cloud")]
        Some((scheme @ ("s3" | "gs" | "az"), place)) => remote::open(config, scheme, place),
        #[cfg(not(feature = "cloud"))]
        Some((scheme @ ("s3" | "gs" | "az"), _)) => Err(format!("{scheme}:// needs a binary with the feature `cloud`")),
        _ => Err("s3://BUCKET, gs://BUCKET or az://CONTAINER, with an optional /PREFIX, or file:///DIRECTORY is expected".to_owned()),
    }
}

fn directory(config: &BrokerConfig, path: &Path) -> Result<Arc<dyn Bucket>, String> {
    let absolute = |dir| std::path::absolute(dir).ok();
    if config
        .log_dirs
        .iter()
        .filter_map(absolute)
        .any(|dir| path.starts_with(dir))
    {
        return Err(format!("{} is inside one of log.dirs", path.display()));
    }
    Ok(in_directory(path))
}

/// A directory as a bucket.
pub(crate) fn in_directory(path: &Path) -> Arc<dyn Bucket> {
    let bucket = DirectoryBucket::new(Arc::new(RealFs), path.to_owned());
    Arc::new(TimeoutBucket::new(Arc::new(bucket), WRITE_TIME, CALL_TIME))
}

fn timeout_error(limit: Duration) -> TierError {
    TierError::Other(format!("the store does not answer within {limit:?}"))
}
