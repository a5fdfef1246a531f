//! The sink's bucket: which store and whose credentials its settings lead to, and how objects get there.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::http::escaped;
use klamm_connect_runtime::login::Login;
use klamm_connect_runtime::names::{ConfigFinding, SupportLevel};
use klamm_connect_runtime::settings::{RawConfig, Settings};
use klamm_connect_runtime::tls::encrypted_over;
use klamm_object_store::{
    self as store, AssumeRoleParams, BucketLocation, CredentialSource, Endpoint, Environment, GuardedDialer,
    StoreError,
};
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredentialProvider, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{Attributes, ClientOptions, GetOptions, HeaderMap, HeaderValue, ObjectStore};

use super::origin::StoredObject;
use super::proxy::Proxy;
use super::settings::SINK;

/// The worker's variable that lets connectors use the roles of its machine, container or pod.
const ROLES: &str = "CONNECT_AWS_ROLES_ENABLE";

/// The time limit for sending an object or a part, and getting the response.
const TIMEOUT: Duration = Duration::from_secs(120);

/// S3 refuses smaller parts but the last.
const PART_BYTES_MIN: usize = 5 << 20;

/// Returns a function that turns a reason into a config error about `setting`.
fn invalid(setting: &'static str) -> impl Fn(String) -> ConnectError {
    move |reason| ConnectError::Config(format!("{setting}: {reason}"))
}

/// A client for one bucket.
pub(crate) struct Bucket {
    name: String,
    /// Begins objects, with their encryption and ACL.
    creator: AmazonS3,
    /// Sends all other requests, in which S3 takes no ACL.
    client: AmazonS3,
    part_bytes: usize,
}

impl Bucket {
    pub(crate) fn from_settings(
        settings: &Settings,
        environment: Environment,
    ) -> Result<Bucket, ConnectError> {
        let location = location(settings, environment)?;
        let builder = || match settings.flag("s3.send.digest") {
            true => location.builder().with_checksum_algorithm(Checksum::SHA256),
            false => location.builder(),
        };
        let built = |builder: AmazonS3Builder| {
            builder
                .build()
                .map_err(|error| ConnectError::Config(error.to_string()))
        };
        let options = ClientOptions::new().with_default_headers(object_headers(settings)?);
        Ok(Bucket {
            name: settings.text("s3.bucket.name").to_owned(),
            creator: built(builder().with_client_options(options))?,
            client: built(builder())?,
            part_bytes: settings.count("s3.part.size").max(PART_BYTES_MIN),
        })
    }

    /// Finds a wrong key, role, region or bucket at the start. The first object may be due only hours later.
    pub(crate) async fn check(&self) -> Result<(), ConnectError> {
        let credentials = self.client.credentials().get_credential().await;
        credentials.map_err(|error| failed("no credentials for the store", error.into()))?;
        let one = PaginatedListOptions {
            max_keys: Some(1),
            ..PaginatedListOptions::default()
        };
        match self
            .client
            .list_paginated(None, one)
            .await
            .map_err(StoreError::from)
        {
            // Only the status matters: the list may have a name that `object_store` refuses.
            Ok(_) | Err(StoreError::Other(_)) => Ok(()),
            // A key that may write objects need not have the right to list them.
            Err(StoreError::Status { code, .. }) if code == "AccessDenied" => Ok(()),
            Err(failure) => Err(failed(&format!("s3://{}", self.name), failure)),
        }
    }

    pub(crate) async fn head_object(&self, path: &Path) -> Result<StoredObject, ConnectError> {
        let head = self
            .client
            .get_opts(path, GetOptions::default().with_head(true))
            .await;
        match head.map_err(StoreError::from) {
            Ok(object) => Ok(StoredObject::Present(object.attributes)),
            Err(StoreError::Status { status: 404, .. }) => Ok(StoredObject::Absent),
            Err(failure) if failure.passes() => Err(failed(&format!("s3://{}/{path}", self.name), failure)),
            Err(_) => Ok(StoredObject::Unreadable),
        }
    }

    /// Writes or replaces an object. Readers see all of it or nothing.
    pub(crate) async fn put(&self, path: &Path, body: Bytes, attributes: Attributes) -> Result<(), PutError> {
        let sent = match body.len() > self.part_bytes {
            true => self.put_parts(path, body, attributes).await,
            false => self
                .creator
                .put_opts(path, body.into(), attributes.into())
                .await
                .map(drop),
        };
        sent.map_err(StoreError::from).map_err(|failure| PutError {
            is_too_large: match &failure {
                StoreError::Status { status, code, .. } => *status == 413 || code == "EntityTooLarge",
                _ => false,
            },
            error: failed(&format!("s3://{}/{path}", self.name), failure),
        })
    }

    async fn put_parts(&self, path: &Path, body: Bytes, attributes: Attributes) -> object_store::Result<()> {
        let id = self
            .creator
            .create_multipart_opts(path, attributes.into())
            .await?;
        let mut unfinished = UploadGuard(Some((self.client.clone(), path.clone(), id.clone())));
        let mut parts = Vec::new();
        for (at, part) in body.chunks(self.part_bytes).enumerate() {
            parts.push(
                self.client
                    .put_part(path, &id, at, body.slice_ref(part).into())
                    .await?,
            );
        }
        self.client.complete_multipart(path, &id, parts).await?;
        unfinished.0 = None;
        Ok(())
    }
}

/// Aborts an upload after an error, or when its task is stopped: a store bills for parts until then.
struct UploadGuard(Option<(AmazonS3, Path, String)>);

impl Drop for UploadGuard {
    fn drop(&mut self) {
        if let (Some((client, path, id)), Ok(runtime)) =
            (self.0.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move {
                if let Err(error) = client.abort_multipart(&path, &id).await {
                    tracing::warn!(
                        "parts of {path} may stay in the store: {}",
                        StoreError::from(error)
                    );
                }
            });
        }
    }
}

fn failed(subject: &str, failure: StoreError) -> ConnectError {
    let reason = format!("{subject}: {failure}");
    match failure {
        _ if failure.passes() => ConnectError::Unavailable(reason),
        StoreError::Status { status: 301, .. } => ConnectError::Config(format!("{reason} Check s3.region")),
        StoreError::Status { status, code, .. } if !concerns_settings(status, &code) => {
            ConnectError::Unavailable(reason)
        }
        StoreError::Status {
            status: 401 | 403, ..
        } => Login::Connector.refusal(reason),
        _ => ConnectError::Refused(reason),
    }
}

/// Whether a store has refused the keys, the bucket or an option. Some stores report a full bucket with the status 403.
fn concerns_settings(status: u16, code: &str) -> bool {
    const CODES: [&str; 7] = [
        "Access",
        "Authorization",
        "Invalid",
        "KeyTooLong",
        "KMS.",
        "NoSuchBucket",
        "Signature",
    ];
    matches!((status, code), (401 | 501 | 505, _) | (403, ""))
        || CODES.iter().any(|start| code.starts_with(start))
}

/// Why an object was not written.
#[derive(Debug)]
pub(crate) struct PutError {
    pub error: ConnectError,
    /// Whether the store has refused it for its size.
    pub is_too_large: bool,
}

fn object_headers(settings: &Settings) -> Result<HeaderMap, ConnectError> {
    let mut headers = HeaderMap::new();
    for (header, setting) in [
        ("x-amz-acl", "s3.acl.canned"),
        ("x-amz-server-side-encryption", "s3.ssea.name"),
        ("x-amz-server-side-encryption-aws-kms-key-id", "s3.sse.kms.key.id"),
    ] {
        if let Some(value) = settings.optional(setting) {
            let value = HeaderValue::from_str(value).map_err(|error| invalid(setting)(error.to_string()))?;
            headers.insert(header, value);
        }
    }
    Ok(headers)
}

fn location(settings: &Settings, environment: Environment) -> Result<BucketLocation, ConnectError> {
    let (name, region) = (settings.text("s3.bucket.name"), settings.text("s3.region"));
    store::check_region(region).map_err(invalid("s3.region"))?;
    let workers = Endpoint::own(region, environment);
    let endpoint = match settings.optional("store.url") {
        Some(url) => Endpoint::parse(url).map_err(invalid("store.url"))?,
        None => workers.clone().map_err(ConnectError::Config)?,
    };
    let is_workers = workers.is_ok_and(|own| own == endpoint);
    let (endpoint, bucket) = match settings.flag("s3.path.style.access.enabled") {
        true => (endpoint, Some(escaped(name))),
        false if is_workers && endpoint.is_short() && settings.optional("aws.access.key.id").is_none() => {
            return Err(invalid("s3.path.style.access.enabled")(format!(
                "with the worker's credentials, true is wanted: a bucket's name in front of {} may name a foreign host",
                endpoint.place()
            )));
        }
        false => (endpoint.of_bucket(name).map_err(invalid("s3.bucket.name"))?, None),
    };
    let trusted = settings.optional("s3.ssl.truststore.location");
    let trusted = trusted.map(|file| ("ssl.truststore.location".to_owned(), file.to_owned()));
    Ok(BucketLocation {
        credentials: credentials(settings, is_workers, environment).map_err(ConnectError::Config)?,
        dial: match Proxy::from_settings(settings, &endpoint)? {
            Some(proxy) => Arc::new(proxy),
            None if endpoint.is_secure() => {
                encrypted_over(Arc::new(GuardedDialer::default()), trusted, "s3.")?
            }
            None => Arc::new(GuardedDialer::default()),
        },
        endpoint,
        bucket,
        region: region.to_owned(),
        within: TIMEOUT,
    })
}

/// The worker's credentials, and all that come of them, are only for the worker's own store: a user that may create a
/// connector must not be able to send a token of the worker to a host of their choice.
fn credentials(
    settings: &Settings,
    is_workers_store: bool,
    environment: Environment,
) -> Result<AwsCredentialProvider, String> {
    const KEYS: &str = "set aws.access.key.id and aws.secret.access.key";
    let region = settings.text("s3.region");
    let class = settings
        .text("s3.credentials.provider.class")
        .to_ascii_lowercase();
    let assumes = class.contains("assumerole");
    let base = match ["aws.access.key.id", "aws.secret.access.key"].map(|name| settings.optional(name)) {
        [Some(key), Some(secret)] => store::keys(key, secret, None)?,
        [Some(_), None] => return Err(KEYS.to_owned()),
        [None, _] if !is_workers_store => {
            return Err(format!(
                "with store.url, {KEYS}, or the worker's variable AWS_ENDPOINT_URL to the same address"
            ));
        }
        [None, _] => {
            let has_roles = environment(ROLES).is_some_and(|value| value.eq_ignore_ascii_case("true"));
            let is_allowed =
                |source: &&CredentialSource| has_roles || **source == CredentialSource::Variables && !assumes;
            let mut sources = sources(&class).iter().filter(is_allowed);
            let found = sources.find_map(|source| source.find(region, environment).transpose());
            found.ok_or_else(|| match has_roles {
                true => format!("the worker has no such credentials: {KEYS}"),
                false => format!(
                    "{KEYS}, or the worker's variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. For any role \
                     without keys in the settings, the worker needs {ROLES}=true"
                ),
            })??
        }
    };
    if !assumes {
        return Ok(base);
    }
    let needed = |name| {
        settings
            .optional(name)
            .ok_or_else(|| format!("AwsAssumeRoleCredentialsProvider needs {name}"))
    };
    let role = AssumeRoleParams {
        arn: needed("s3.credentials.provider.sts.role.arn")?,
        session: needed("s3.credentials.provider.sts.role.session.name")?,
        external_id: settings.optional("s3.credentials.provider.sts.role.external.id"),
        region: settings
            .optional("s3.credentials.provider.sts.region")
            .unwrap_or(region),
    };
    store::assumed(base, role, environment)
}

/// The settings of a login that would not be read, because another one is missing or wins.
pub(crate) fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
    const CLASS: &str = "s3.credentials.provider.class";
    let value = |name: &str| raw_config.get(name).map_or("", |value| value.trim());
    let class = value(CLASS).to_ascii_lowercase();
    let may_assume = class.contains("assumerole") || class.contains("${");
    let has_keys = !value("aws.access.key.id").is_empty();
    let finding = |name: &str| {
        let (verdict, reason) = match name {
            _ if value(name).is_empty() => return None,
            "aws.secret.access.key" if !has_keys => (SupportLevel::Refused, "set aws.access.key.id too"),
            "s3.proxy.user" | "s3.proxy.password" if value("s3.proxy.url").is_empty() => {
                (SupportLevel::WithoutEffect, "it counts only with s3.proxy.url")
            }
            "s3.proxy.password" if value("s3.proxy.user").is_empty() => {
                (SupportLevel::WithoutEffect, "it counts only with s3.proxy.user")
            }
            CLASS if has_keys && sources(&class) != CredentialSource::ALL => {
                (SupportLevel::WithoutEffect, "aws.access.key.id wins")
            }
            _ if name.starts_with("s3.credentials.provider.sts.") && !may_assume => (
                SupportLevel::Refused,
                "set s3.credentials.provider.class to io.confluent.connect.s3.auth.AwsAssumeRoleCredentialsProvider",
            ),
            _ => return None,
        };
        Some(ConfigFinding::new(name, verdict, reason))
    };
    SINK.iter().filter_map(|setting| finding(setting.name)).collect()
}

/// Where a class of Amazon's libraries, in lower case, looks for credentials.
fn sources(class: &str) -> &'static [CredentialSource] {
    match class {
        _ if class.contains("environmentvariable") => &[CredentialSource::Variables],
        _ if class.contains("webidentity") => &[CredentialSource::WebIdentity],
        _ if class.contains("ec2container") => &[CredentialSource::Container, CredentialSource::Instance],
        _ if class.contains("container") => &[CredentialSource::Container],
        _ if class.contains("instanceprofile") => &[CredentialSource::Instance],
        _ => CredentialSource::ALL,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No request is made here, and every address is one of this machine.
    #[test]
    fn the_workers_credentials_are_for_its_store_alone_and_its_roles_need_its_consent() {
        let keys = "AWS_ACCESS_KEY_ID=workers AWS_SECRET_ACCESS_KEY=workers";
        let (roles, foreign) = (&*format!("{ROLES}=true"), "store.url=http://127.0.0.1:2");
        let own = &*format!("{foreign} aws.access.key.id=own aws.secret.access.key=own");
        let instance = "s3.credentials.provider.class=com.amazonaws.auth.InstanceProfileCredentialsProvider";
        let assume = "s3.credentials.provider.class=io.confluent.connect.s3.auth.AwsAssumeRoleCredentialsProvider \
                      s3.credentials.provider.sts.role.arn=a s3.credentials.provider.sts.role.session.name=s";
        let pod =
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:3/ AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=f";
        let (short, hosted) = (
            "AWS_ENDPOINT_URL_S3=http://localhost:1",
            "s3.path.style.access.enabled=false",
        );
        for (variables, more, expected) in [
            (keys, "", Ok("workers")),
            (keys, "store.url=http://127.0.0.1:1", Ok("workers")),
            (keys, own, Ok("\"own\"")),
            (keys, foreign, Err("the same address")),
            (
                keys,
                "s3.path.style.access.enabled=false s3.bucket.name=127.0.0.1:2/",
                Err("host's name"),
            ),
            (keys, "s3.proxy.url=http://127.0.0.1:2", Ok("Guarded")),
            (
                keys,
                &*format!("{own} s3.proxy.url=http://127.0.0.1:2"),
                Ok("Proxy"),
            ),
            (&*format!("{keys} {short}"), hosted, Err("foreign host")),
            (&*format!("{keys} {short}"), "", Ok("workers")),
            (
                short,
                &*format!("{hosted} aws.access.key.id=own aws.secret.access.key=own"),
                Ok("\"own\""),
            ),
            (
                &*format!("{keys} AWS_ENDPOINT_URL_S3=http://s3.localhost:1"),
                hosted,
                Ok("workers"),
            ),
            (keys, instance, Err(ROLES)),
            (keys, assume, Err(ROLES)),
            ("", "", Err(ROLES)),
            (pod, "", Err(ROLES)),
            ("", &*format!("{own} {assume}"), Ok("Assumed")),
            (roles, "", Ok("InstanceCredentialProvider")),
            (&*format!("{roles} {pod}"), "", Ok("EKSPod")),
            (
                &*format!("{roles} {keys}"),
                instance,
                Ok("InstanceCredentialProvider"),
            ),
            (
                &*format!("{roles} AWS_EC2_METADATA_DISABLED=true"),
                "",
                Err("no such credentials"),
            ),
            (roles, foreign, Err("the same address")),
            (roles, &*format!("{foreign} {assume}"), Err("the same address")),
        ] {
            let all = format!(
                "AWS_ENDPOINT_URL=http://127.0.0.1:1/ AWS_EC2_METADATA_SERVICE_ENDPOINT=http://127.0.0.1:3 {variables}"
            );
            let environment = |name: &str| {
                let mut pairs = all.split(' ').filter_map(|pair| pair.split_once('='));
                pairs.find(|pair| pair.0 == name).map(|pair| pair.1.to_owned())
            };
            let raw_config = format!(
                "s3.bucket.name=b flush.size=1 format.class=io.confluent.connect.s3.format.avro.AvroFormat {more}"
            );
            let settings = crate::sinks::settings_of(&[SINK], &raw_config);
            let found = match location(&settings, &environment) {
                Ok(location) => Ok(format!("{:?} {:?}", location.credentials, location.dial)),
                Err(error) => Err(error.to_string()),
            };
            let is_expected = match (&found, expected) {
                (Ok(text), Ok(words)) | (Err(text), Err(words)) => text.contains(words),
                _ => false,
            };
            assert!(is_expected, "{variables}, {more}: {found:?}");
        }
    }

    #[test]
    fn no_part_of_a_login_is_passed_over_in_silence() {
        use SupportLevel::{Refused, WithoutEffect};
        let (class, role) = (
            "s3.credentials.provider.class",
            "s3.credentials.provider.sts.role.arn",
        );
        let (id, secret) = (("aws.access.key.id", "a"), ("aws.secret.access.key", "b"));
        let (user, url) = (("s3.proxy.user", "a"), ("s3.proxy.url", "u"));
        for (pairs, expected) in [
            (&[(role, "a")][..], Some(Refused)),
            (
                &[(role, "a"), (class, "AwsAssumeRoleCredentialsProvider"), id],
                None,
            ),
            (&[(role, "a"), (class, "${env:CLASS}")], None),
            (&[(role, " ")], None),
            (&[secret], Some(Refused)),
            (&[secret, id], None),
            (&[user], Some(WithoutEffect)),
            (&[user, url], None),
            (&[("s3.proxy.password", "a"), url], Some(WithoutEffect)),
            (
                &[(class, "InstanceProfileCredentialsProvider"), id],
                Some(WithoutEffect),
            ),
            (&[(class, "InstanceProfileCredentialsProvider")], None),
        ] {
            let raw_config = pairs
                .iter()
                .map(|&(name, value)| (name.to_owned(), value.to_owned()));
            let found = review(&raw_config.collect())
                .into_iter()
                .map(|found| (found.name, found.verdict));
            let expected = expected.map(|verdict| (pairs[0].0.to_owned(), verdict));
            assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "{pairs:?}");
        }
    }
}
