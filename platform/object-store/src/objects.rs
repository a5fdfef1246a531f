//! Plain calls to a bucket, for the broker's tier.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use klamm_support::sync::lock;
use object_store::aws::Checksum;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

use super::transport::CrcConfirmed;
use super::{
    BucketLocation, CredentialSource, Endpoint, Environment, StoreError, azure, check_region, google,
    is_made_of, keys,
};

/// The cloud whose API a store implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cloud {
    /// S3.
    Amazon,
    /// Cloud Storage.
    Google,
    /// Blob Storage.
    Azure,
}

/// The location of a bucket in any cloud, and the credentials for it.
#[derive(Clone, Copy)]
pub struct BucketAccess<'a> {
    /// The kind of store.
    pub cloud: Cloud,
    /// Its name.
    pub bucket: &'a str,
    /// The store; `None` for the cloud's own. With S3, the process's variables may name another.
    pub endpoint: Option<&'a str>,
    /// Its region, for S3.
    pub region: &'a str,
    /// S3's access key, or Azure's storage account.
    pub key: Option<&'a str>,
    /// The secret of either, or the key of a service account of Google: its JSON or its file. `None` for the credentials
    /// in the process's variables.
    pub secret: Option<&'a str>,
    /// Whether a process without keys may ask for those of its role.
    pub has_role: bool,
    /// The time limit for one request with its response.
    pub within: Duration,
}

/// The options that only S3 has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AmazonOptions<'a> {
    /// Whether the bucket is named in the host, and not in the path.
    pub is_virtual_host: bool,
    /// The KMS key that encrypts objects in the store.
    pub kms_key: Option<&'a str>,
}

pub(super) trait Client: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Client for T {}

/// Makes clients of one bucket, which share their credentials.
pub(super) type ClientFactory = Box<dyn Fn() -> object_store::Result<Box<dyn Client>> + Send + Sync>;

pub(super) fn clients<T: Client>(
    make: impl Fn() -> object_store::Result<T> + Send + Sync + 'static,
) -> ClientFactory {
    Box::new(move || Ok(Box::new(make()?)))
}

/// Clients without a call. Each keeps its connection.
struct ClientPool {
    make: ClientFactory,
    idle: Mutex<Vec<Box<dyn Client>>>,
}

impl ClientPool {
    fn new(make: ClientFactory) -> ClientPool {
        ClientPool {
            make,
            idle: Mutex::default(),
        }
    }

    async fn call<T>(
        &self,
        call: impl AsyncFnOnce(&dyn Client) -> object_store::Result<T>,
    ) -> Result<T, StoreError> {
        let kept = lock(&self.idle).pop();
        let client = kept.map_or_else(&self.make, Ok)?;
        let result = call(&*client).await;
        lock(&self.idle).push(client);
        Ok(result?)
    }
}

/// `None` if there are no credentials.
fn amazon(
    access: BucketAccess<'_>,
    options: AmazonOptions<'_>,
    environment: Environment,
) -> Result<Option<ObjectBucket>, String> {
    let region = access.region;
    check_region(region).map_err(|reason| format!("the region: {reason}"))?;
    let endpoint = match access.endpoint {
        Some(url) => Endpoint::parse(url).map_err(|reason| format!("the endpoint: {reason}"))?,
        None => Endpoint::own(region, environment)?,
    };
    let endpoint = match options.is_virtual_host {
        true if endpoint.is_short() => {
            return Err("a bucket in front of a host without a dot may name anybody's host".to_owned());
        }
        true => endpoint
            .of_bucket(access.bucket)
            .map_err(|reason| format!("the bucket's name: {reason}"))?,
        false => endpoint,
    };
    let kms_key = options.kms_key.map(str::to_owned);
    if kms_key.as_ref().is_some_and(|key| !is_made_of(key, b"-_:/.")) {
        return Err("the KMS key: its id, its ARN or alias/NAME is wanted".to_owned());
    }
    let credentials = match access.key.zip(access.secret) {
        Some((key, secret)) => Some(keys(key, secret, None)),
        None => CredentialSource::ALL
            .iter()
            .filter(|source| access.has_role || **source == CredentialSource::Variables)
            .find_map(|source| source.find(region, environment).transpose()),
    };
    let Some(credentials) = credentials.transpose()? else {
        return Ok(None);
    };
    let is_secure = endpoint.is_secure();
    let address = BucketLocation {
        dial: endpoint.dial()?,
        endpoint,
        bucket: (!options.is_virtual_host).then(|| access.bucket.to_owned()),
        region: region.to_owned(),
        credentials,
        within: access.within,
    };
    let mut builder = address.builder().with_disable_bulk_delete(true);
    if let Some(key) = kms_key {
        builder = builder.with_sse_kms_encryption(key);
    }
    let with_crc = builder
        .clone()
        .with_unsigned_payload(true)
        .with_checksum_algorithm(Checksum::CRC64NVME);
    let needs_checksum = Arc::new(AtomicBool::new(false));
    Ok(Some(ObjectBucket {
        needs_checksum: Some(Arc::clone(&needs_checksum)),
        clients: ClientPool::new(clients(move || match needs_checksum.load(Ordering::Relaxed) {
            true => builder.clone().with_checksum_algorithm(Checksum::SHA256).build(),
            false => builder.clone().build(),
        })),
        // Without TLS, only a signature protects the content.
        crc_clients: Mutex::new(
            is_secure.then(|| Arc::new(ClientPool::new(clients(move || with_crc.clone().build())))),
        ),
    }))
}

/// A bucket. Its calls may run at the same time. They wait for a few seconds while the store throttles them.
pub struct ObjectBucket {
    clients: ClientPool,
    /// For S3 over TLS: clients that send a CRC of the content, which costs a fraction of signing it. `None` once the store
    /// has refused or ignored that.
    crc_clients: Mutex<Option<Arc<ClientPool>>>,
    /// For S3: whether the store has refused a write without a checksum. A bucket with Object Lock does, and some compatible
    /// stores refuse one with it.
    needs_checksum: Option<Arc<AtomicBool>>,
}

impl ObjectBucket {
    /// Sends nothing yet. `None` if neither `access` nor the variables have credentials.
    ///
    /// # Errors
    /// What is wrong with either, or that another cloud gets options for S3.
    pub fn open(
        access: BucketAccess<'_>,
        options: AmazonOptions<'_>,
        environment: Environment,
    ) -> Result<Option<ObjectBucket>, String> {
        let (bucket, is_amazon) = (access.bucket, access.cloud == Cloud::Amazon);
        if !is_amazon && options != AmazonOptions::default() {
            return Err("a KMS key and virtual-hosted addresses are only for s3://".to_owned());
        }
        if bucket.trim_matches('.').is_empty() || !is_made_of(bucket, b"-._") {
            return Err(format!("{bucket:?} is no name of a bucket"));
        }
        let clients = match access.cloud {
            Cloud::Amazon => return amazon(access, options, environment),
            Cloud::Google => google::open(access, environment)?,
            Cloud::Azure => azure::open(access, environment)?,
        };
        Ok(clients.map(|clients| ObjectBucket {
            clients: ClientPool::new(clients),
            crc_clients: Mutex::default(),
            needs_checksum: None,
        }))
    }

    /// Stores an object. S3 gets a CRC of its content, or else a signature that covers it, and refuses one that was
    /// damaged on its way. The others rely on TLS.
    ///
    /// # Errors
    /// [`StoreError`], as for every call.
    pub async fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        let path = Path::from(name);
        let crc_clients = lock(&self.crc_clients).clone();
        if let Some(crc_clients) = crc_clients {
            let put = crc_clients.call(async |client| client.put(&path, content.clone().into()).await);
            match put.await {
                Ok(stored) if stored.extensions.get::<CrcConfirmed>().is_some() => return Ok(()),
                Err(failure) if failure.passes() => return Err(failure),
                // An object whose CRC the store has ignored is written again.
                _ => {}
            }
        }
        self.put_as(&path, content, PutMode::Overwrite).await?;
        *lock(&self.crc_clients) = None;
        Ok(())
    }

    /// Stores a small object if it still has the content `expected`, or with `None` if it does not exist. Returns whether
    /// it did. With a store that has no conditional writes, another write may come between the comparison and this one.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn put_if(
        &self,
        name: &str,
        expected: Option<&[u8]>,
        content: Bytes,
    ) -> Result<bool, StoreError> {
        let path = Path::from(name);
        for is_conditional in [true, false] {
            let Some(condition) = self.condition(&path, expected).await? else {
                break;
            };
            let mode = if is_conditional {
                condition
            } else {
                PutMode::Overwrite
            };
            match self.put_as(&path, content.clone(), mode).await {
                Ok(()) => return Ok(true),
                Err(StoreError::Status { status: 409, .. }) if is_conditional => break,
                // The next comparison tells a write that came first from a store that does not understand the condition.
                Err(
                    StoreError::Status {
                        status: 304 | 400 | 412 | 501,
                        ..
                    }
                    | StoreError::Other(_),
                ) if is_conditional => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(false)
    }

    /// The condition that the object stays as it is; `None` if it is not as expected.
    async fn condition(&self, path: &Path, expected: Option<&[u8]>) -> Result<Option<PutMode>, StoreError> {
        let options = GetOptions::new().with_range(Some(0..expected.map_or(1, <[u8]>::len) as u64));
        let found = self.clients.call(async |client| {
            let found = client.get_opts(path, options).await?;
            let (e_tag, version) = (found.meta.e_tag.clone(), found.meta.version.clone());
            Ok((found.bytes().await?, UpdateVersion { e_tag, version }))
        });
        match found.await {
            Ok((content, version)) => Ok((Some(&*content) == expected).then_some(PutMode::Update(version))),
            Err(StoreError::Status { status: 404, .. }) => Ok(expected.is_none().then_some(PutMode::Create)),
            Err(failure) => Err(failure),
        }
    }

    async fn put_as(&self, path: &Path, content: Bytes, mode: PutMode) -> Result<(), StoreError> {
        let put = self.clients.call(async |client| {
            client
                .put_opts(path, content.clone().into(), mode.clone().into())
                .await
        });
        match (put.await, &self.needs_checksum) {
            (
                Err(StoreError::Status {
                    status: 400, code, ..
                }),
                Some(needs_checksum),
            ) if ["InvalidRequest", "MissingContentMD5"].contains(&&*code) => {
                needs_checksum.store(true, Ordering::Relaxed);
                let client = (self.clients.make)()?;
                let result = client.put_opts(path, content.into(), mode.clone().into()).await;
                needs_checksum.store(result.is_ok(), Ordering::Relaxed);
                // The idle clients send no checksum.
                lock(&self.clients.idle).clear();
                Ok(result.map(drop)?)
            }
            (result, _) => result.map(drop),
        }
    }

    /// Reads a part of an object.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        /// Less than the HTTP client takes in one response.
        const CHUNK_BYTES: u32 = 3 << 20;
        let (path, mut chunks) = (Path::from(name), Vec::new());
        for start in range.clone().step_by(CHUNK_BYTES as usize) {
            let chunk = start..range.end.min(start + u64::from(CHUNK_BYTES));
            chunks.push(
                self.clients
                    .call(async |client| client.get_range(&path, chunk).await)
                    .await?,
            );
        }
        Ok(match &chunks[..] {
            [only] => only.clone(),
            _ => chunks.concat().into(),
        })
    }

    /// The first names in a folder after `after`, without the folder; none only if there are no more.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn list(&self, folder: &str, after: &str, most: usize) -> Result<Vec<String>, StoreError> {
        let (prefix, mut page_token) = (format!("{folder}/"), None);
        loop {
            let options = PaginatedListOptions {
                offset: (!after.is_empty()).then(|| format!("{prefix}{after}")),
                max_keys: Some(most),
                page_token,
                ..PaginatedListOptions::default()
            };
            let page = self
                .clients
                .call(async |client| client.list_paginated(Some(&prefix), options).await)
                .await?;
            let names = page.result.objects.iter();
            let names = names.filter_map(|object| object.location.as_ref().strip_prefix(&prefix));
            let names: Vec<String> = names.filter(|name| *name > after).map(str::to_owned).collect();
            page_token = page.page_token;
            if !names.is_empty() || page_token.is_none() {
                return Ok(names);
            }
        }
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn delete(&self, name: &str) -> Result<(), StoreError> {
        match self
            .clients
            .call(async |client| client.delete(&Path::from(name)).await)
            .await
        {
            Err(StoreError::Status { code, .. }) if ["NoSuchKey", "BlobNotFound"].contains(&&*code) => Ok(()),
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const CLOUDS: [Cloud; 3] = [Cloud::Amazon, Cloud::Google, Cloud::Azure];
    const SECRETS: [&str; 3] = [
        "secret",
        r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#,
        "c2VjcmV0",
    ];

    fn access<'a>(cloud: Cloud, endpoint: &'a str, secret: Option<&'a str>) -> BucketAccess<'a> {
        BucketAccess {
            cloud,
            bucket: "lake",
            endpoint: Some(endpoint),
            region: "us-east-1",
            key: Some("account"),
            secret,
            has_role: false,
            within: Duration::from_millis(20),
        }
    }

    /// No request is made here.
    #[test]
    fn without_keys_there_is_no_client_unless_a_role_is_allowed() {
        let roles = [
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token"),
            ("AWS_ROLE_ARN", "role"),
            ("AZURE_FEDERATED_TOKEN_FILE", "/token"),
            ("AZURE_CLIENT_ID", "client"),
            ("AZURE_TENANT_ID", "tenant"),
        ];
        let of_a_pod = |name: &str| Some(roles.iter().find(|(known, _)| *known == name)?.1.to_owned());
        for cloud in CLOUDS {
            let access = access(cloud, "http://127.0.0.1:1", None);
            assert!(
                ObjectBucket::open(access, AmazonOptions::default(), &|_| None)
                    .unwrap()
                    .is_none(),
                "{cloud:?}"
            );
            assert!(
                ObjectBucket::open(access, AmazonOptions::default(), &of_a_pod)
                    .unwrap()
                    .is_none(),
                "{cloud:?}"
            );
        }
    }

    #[tokio::test]
    async fn an_upload_that_gets_no_response_fails() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", silent.local_addr().unwrap());
        for (cloud, secret) in CLOUDS.into_iter().zip(SECRETS) {
            let objects = ObjectBucket::open(
                access(cloud, &endpoint, Some(secret)),
                AmazonOptions::default(),
                &|_| None,
            );
            let failure = objects
                .unwrap()
                .unwrap()
                .put("a", Bytes::new())
                .await
                .unwrap_err();
            assert!(
                failure.to_string().contains("no answer within"),
                "{cloud:?}: {failure}"
            );
        }
    }

    /// A bucket whose store gives these statuses to requests without a body, and then ends.
    async fn scripted(cloud: Cloud, secret: &str, statuses: &'static [u16]) -> ObjectBucket {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            for status in statuses {
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                let response = format!("HTTP/1.1 {status} -\r\nContent-Length: 0\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let access = BucketAccess {
            within: Duration::from_secs(60),
            ..access(cloud, &endpoint, Some(secret))
        };
        ObjectBucket::open(access, AmazonOptions::default(), &|_| None)
            .unwrap()
            .unwrap()
    }

    #[tokio::test]
    async fn a_throttled_request_is_repeated_and_a_denied_one_is_not() {
        for (cloud, secret) in CLOUDS.into_iter().zip(SECRETS) {
            let bucket = scripted(cloud, secret, &[503, 429, 200, 403]).await;
            bucket.put("a", Bytes::new()).await.unwrap();
            let denied = bucket.put("a", Bytes::new()).await;
            assert!(
                matches!(denied, Err(StoreError::Status { status: 403, .. })),
                "{cloud:?}: {denied:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_conditional_write_that_may_have_met_its_own_first_attempt_has_no_result() {
        let bucket = scripted(Cloud::Amazon, "secret", &[404, 500, 412, 404, 429, 409]).await;
        let unknown = bucket.put_if("a", None, Bytes::new()).await;
        assert!(
            matches!(unknown, Err(StoreError::Status { status: 500, .. })),
            "{unknown:?}"
        );
        assert!(!bucket.put_if("a", None, Bytes::new()).await.unwrap());
    }
}
