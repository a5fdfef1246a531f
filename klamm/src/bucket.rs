//! Opens the bucket of `klamm.storage.url` for the broker, which knows only the trait [`Bucket`].

use std::path::Path;
use std::sync::Arc;

use klamm_broker::config::BrokerConfig;
use klamm_storage::sys::RealFs;
use klamm_storage::tier::{Bucket, DirectoryBucket};

const URL: &str = "klamm.storage.url";

fn setting<'a>(config: &'a BrokerConfig, name: &str) -> Option<&'a str> {
    config
        .values
        .find(name)
        .0
        .map(str::trim)
        .filter(|value| !value.is_empty())
}

/// `None` without the setting, and on a node that is only a controller. Nothing is sent to the store: a broker starts
/// while that is down.
///
/// # Errors
/// What is wrong with the settings.
pub fn open(config: &BrokerConfig) -> Result<Option<Arc<dyn Bucket>>, String> {
    let Some(url) = setting(config, URL).filter(|_| config.cluster.is_broker) else {
        return Ok(None);
    };
    let opened = match url.split_once("://") {
        Some(("file", path)) if path.starts_with('/') => directory(config, Path::new(path)),
        #[cfg(feature = "connect")]
        Some(("s3", place)) => s3::open(config, place),
        #[cfg(not(feature = "connect"))]
        Some(("s3", _)) => Err("s3:// needs a binary with the feature `connect`".to_owned()),
        Some((scheme @ ("gs" | "az"), _)) => Err(format!(
            "{scheme}:// is not served. A store with S3's interface is named by s3:// and klamm.storage.endpoint"
        )),
        _ => Err("s3://BUCKET, s3://BUCKET/PREFIX or file:///DIRECTORY is wanted".to_owned()),
    };
    opened.map(Some).map_err(|reason| format!("{URL}: {reason}"))
}

fn directory(config: &BrokerConfig, path: &Path) -> Result<Arc<dyn Bucket>, String> {
    let absolute = |dir| std::path::absolute(dir).ok();
    if config
        .log_dirs
        .iter()
        .filter_map(absolute)
        .any(|dir| path.starts_with(dir))
    {
        return Err(format!("{} lies in one of log.dirs", path.display()));
    }
    Ok(Arc::new(DirectoryBucket::new(Arc::new(RealFs), path.to_owned())))
}

#[cfg(feature = "connect")]
mod s3 {
    use std::ops::Range;
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use klamm_broker::config::BrokerConfig;
    use klamm_connect::store::Failure;
    use klamm_connect::store::objects::{Access, Objects};
    use klamm_storage::tier::{Bucket, LISTED_MAX, TierError};
    use tokio::runtime::Runtime;

    use crate::bucket::setting;

    /// The time limit for a write, which may carry 8 MiB, and for every other call.
    const WRITE_TIME: Duration = Duration::from_secs(60);
    const CALL_TIME: Duration = Duration::from_secs(20);

    const KEY: &str = "klamm.storage.access.key.id";
    const SECRET: &str = "klamm.storage.secret.access.key";

    struct S3 {
        objects: Objects,
        /// Empty, or with a `/` at its end.
        prefix: String,
        /// Its thread moves the bytes, so that those for clients do not. `None` while it is dropped.
        runtime: Option<Runtime>,
    }

    pub fn open(config: &BrokerConfig, place: &str) -> Result<Arc<dyn Bucket>, String> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let folders = prefix.split_terminator('/');
        let is_plain = |folder: &str| {
            folder
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
                && !["", ".", ".."].contains(&folder)
        };
        if !folders.clone().all(is_plain) {
            return Err(
                "the folders of a prefix are named with letters, digits, `-`, `_` and `.`".to_owned(),
            );
        }
        let keys = match [KEY, SECRET].map(|name| setting(config, name)) {
            [Some(key), Some(secret)] => Some((key, secret)),
            [None, None] => None,
            _ => return Err(format!("{KEY} and {SECRET} need each other")),
        };
        let role = setting(config, "klamm.storage.instance.credentials");
        let access = Access {
            bucket,
            endpoint: setting(config, "klamm.storage.endpoint"),
            region: setting(config, "klamm.storage.region").unwrap_or("us-east-1"),
            keys,
            has_role: role.is_some_and(|value| value.eq_ignore_ascii_case("true")),
            within: WRITE_TIME,
        };
        let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let objects =
            Objects::open(access, &environment).map_err(|reason| match reason.contains("access key") {
                true => {
                    format!("{reason}: set {KEY} and {SECRET}, or klamm.storage.instance.credentials=true")
                }
                false => reason,
            })?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("klamm-tier")
            .enable_all()
            .build();
        Ok(Arc::new(S3 {
            objects,
            prefix: folders.flat_map(|folder| [folder, "/"]).collect(),
            runtime: Some(runtime.map_err(|error| format!("cannot start a thread: {error}"))?),
        }))
    }

    impl S3 {
        fn wait<T>(
            &self,
            limit: Duration,
            call: impl Future<Output = Result<T, Failure>>,
        ) -> Result<T, TierError> {
            let runtime = self.runtime.as_ref().expect("it is not dropped yet");
            match runtime.block_on(async { tokio::time::timeout(limit, call).await }) {
                Ok(result) => result.map_err(|failure| TierError(failure.to_string())),
                Err(_) => Err(TierError(format!("the store does not answer within {limit:?}"))),
            }
        }

        fn name(&self, name: &str) -> String {
            format!("{}{name}", self.prefix)
        }
    }

    impl Bucket for S3 {
        fn put(&self, name: &str, content: Bytes) -> Result<(), TierError> {
            self.wait(WRITE_TIME, self.objects.put(&self.name(name), content))
        }

        fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError> {
            self.wait(CALL_TIME, self.objects.get(&self.name(name), range))
        }

        fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, TierError> {
            self.wait(
                CALL_TIME,
                self.objects.list(&self.name(folder), after, LISTED_MAX),
            )
        }

        fn delete(&self, name: &str) -> Result<(), TierError> {
            self.wait(CALL_TIME, self.objects.delete(&self.name(name)))
        }
    }

    impl Drop for S3 {
        /// A task may hold the last reference, and must not wait for threads.
        fn drop(&mut self) {
            if let Some(runtime) = self.runtime.take() {
                runtime.shutdown_background();
            }
        }
    }
}
