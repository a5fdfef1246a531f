//! A bucket of Amazon's, Google's or Microsoft's store, or of another with one of their interfaces.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_broker::config::{BrokerConfig, Source};
use klamm_object_store::StoreError;
use klamm_object_store::objects::{AmazonOptions, BucketAccess, Cloud, ObjectBucket};
use klamm_storage::tier::{Bucket, LISTED_MAX, TierError};
use tokio::runtime::Runtime;

use super::{CALL_TIME, WRITE_TIME, setting, timeout_error};

const KEY: &str = "klamm.storage.access.key.id";
const SECRET: &str = "klamm.storage.secret.access.key";
const ROLE: &str = "klamm.storage.instance.credentials";
const REGION: &str = "klamm.storage.region";

struct RemoteBucket {
    objects: ObjectBucket,
    /// Empty, or with a `/` at its end.
    prefix: String,
    /// The runtime whose thread transfers the bytes, so that the threads for clients do not. `None` during the drop.
    runtime: Option<Runtime>,
}

/// Opens a bucket. `scheme` is `s3`, `gs` or `az`, and `location` is the rest of the URL.
pub(crate) fn open(config: &BrokerConfig, scheme: &str, location: &str) -> Result<Arc<dyn Bucket>, String> {
    // Errors below quote the bucket's name, and a query may be a signature.
    if location.contains(['?', '@']) {
        return Err(
            "it takes no query and no login. A shared access signature belongs in AZURE_STORAGE_SAS_TOKEN"
                .to_owned(),
        );
    }
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let folders = prefix.split_terminator('/');
    let is_plain = |folder: &str| {
        folder
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
            && !["", ".", ".."].contains(&folder)
    };
    if !folders.clone().all(is_plain) {
        return Err("the folders of a prefix are named with letters, digits, `-`, `_` and `.`".to_owned());
    }
    let [key, secret] = [KEY, SECRET].map(|name| setting(config, name));
    let (cloud, wanted) = match scheme {
        "gs" if key.is_some() => {
            return Err(format!(
                "gs:// takes no {KEY}. An HMAC key needs s3:// and klamm.storage.endpoint=https://storage.googleapis.com"
            ));
        }
        "gs" => (
            Cloud::Google,
            format!("{SECRET} to the key of a service account,"),
        ),
        "az" => (
            Cloud::Azure,
            format!("{KEY} to the storage account, and {SECRET} to its key"),
        ),
        _ if key.is_some() != secret.is_some() => {
            return Err(format!("{KEY} and {SECRET} must be set together"));
        }
        _ => (Cloud::Amazon, format!("{KEY} and {SECRET},")),
    };
    let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let of_process = || environment("AWS_REGION").or_else(|| environment("AWS_DEFAULT_REGION"));
    let region = setting(config, REGION).filter(|_| config.values.find(REGION).1 != Source::Default);
    let region = region.map(str::to_owned).or_else(of_process);
    let options = AmazonOptions {
        is_virtual_host: setting(config, "klamm.storage.path.style.access")
            .is_some_and(|value| value.eq_ignore_ascii_case("false")),
        kms_key: setting(config, "klamm.storage.kms.key.id"),
    };
    let access = BucketAccess {
        cloud,
        bucket,
        endpoint: setting(config, "klamm.storage.endpoint"),
        region: region.as_deref().unwrap_or("us-east-1"),
        key,
        secret,
        has_role: setting(config, ROLE).is_some_and(|value| value.eq_ignore_ascii_case("true")),
        within: WRITE_TIME,
    };
    let objects = ObjectBucket::open(access, options, &environment)?
        .ok_or_else(|| format!("there is no access key: set {wanted} or {ROLE}=true"))?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("klamm-tier")
        .enable_all()
        .build();
    Ok(Arc::new(RemoteBucket {
        objects,
        prefix: folders.flat_map(|folder| [folder, "/"]).collect(),
        runtime: Some(runtime.map_err(|error| format!("cannot start a thread: {error}"))?),
    }))
}

impl RemoteBucket {
    fn wait<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, TierError> {
        let runtime = self.runtime.as_ref().expect("it is not dropped yet");
        match runtime.block_on(async { tokio::time::timeout(limit, call).await }) {
            Ok(result) => result.map_err(tier_error),
            Err(_) => Err(timeout_error(limit)),
        }
    }

    fn name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// Classifies a failure by its HTTP status, for callers that retry.
fn tier_error(failure: StoreError) -> TierError {
    let message = failure.to_string();
    match failure {
        StoreError::Status {
            status: 429 | 503, ..
        } => TierError::Throttled(message),
        StoreError::Status { status: 416, .. } => TierError::BeyondEnd(message),
        _ => TierError::Other(message),
    }
}

impl Bucket for RemoteBucket {
    fn put(&self, name: &str, content: Bytes) -> Result<(), TierError> {
        self.wait(WRITE_TIME, self.objects.put(&self.name(name), content))
    }

    fn put_if(&self, name: &str, expected: Option<&[u8]>, content: Bytes) -> Result<bool, TierError> {
        self.wait(
            CALL_TIME,
            self.objects.put_if(&self.name(name), expected, content),
        )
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

impl Drop for RemoteBucket {
    /// A task may hold the last reference, and must not wait for threads.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
