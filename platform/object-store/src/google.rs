//! A bucket of Google Cloud Storage, through its XML interface.

use std::sync::Arc;

use object_store::gcp::{GcpCredentialProvider, GoogleCloudStorageBuilder};

use super::credentials::TIMEOUT;
use super::objects::{BucketAccess, ClientFactory, clients};
use super::transport::{Transport, once, url};
use super::{Endpoint, Environment};

const KEY_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

/// `None` if there are no credentials.
pub(crate) fn open(
    access: BucketAccess<'_>,
    environment: Environment,
) -> Result<Option<ClientFactory>, String> {
    let endpoint = Endpoint::parse(access.endpoint.unwrap_or("https://storage.googleapis.com"))
        .map_err(|reason| format!("the endpoint: {reason}"))?;
    let Some(credentials) = credentials(access, environment)? else {
        return Ok(None);
    };
    let builder = GoogleCloudStorageBuilder::new()
        .with_retry(once())
        .with_http_connector(Transport::new(Some(endpoint.dial()?), access.within))
        .with_base_url(&endpoint.origin())
        .with_bucket_name(access.bucket)
        // A bulk deletion, even of one object, needs the JSON API. All other requests use the XML API.
        .with_disable_bulk_delete(true)
        .with_credentials(credentials);
    Ok(Some(clients(move || builder.clone().build())))
}

fn credentials(
    access: BucketAccess<'_>,
    environment: Environment,
) -> Result<Option<GcpCredentialProvider>, String> {
    // The crate gives its providers only as part of a client.
    let builder = GoogleCloudStorageBuilder::new()
        .with_retry(once())
        .with_http_connector(Transport::new(None, TIMEOUT))
        .with_bucket_name("");
    let (source, builder) = match (access.secret, environment(KEY_FILE)) {
        (Some(key), _) if key.starts_with('{') => ("the key", builder.with_service_account_key(key)),
        // An error must not repeat the secret, which may be no path at all.
        (Some(path), _) if !std::path::Path::new(path).is_file() => {
            return Err("the key is neither the JSON of a service account nor the path of a file".to_owned());
        }
        (Some(path), _) => ("the key", builder.with_application_credentials(path)),
        (None, Some(path)) => (KEY_FILE, builder.with_application_credentials(path)),
        // Without any of these, the crate takes the login of `gcloud`, or else asks the metadata service.
        (None, None) if access.has_role => {
            check_metadata_hosts()?;
            ("the login of gcloud", builder)
        }
        (None, None) => return Ok(None),
    };
    let client = builder.build().map_err(|error| match error.to_string() {
        // These errors quote the value, which may be the whole key as one string of JSON.
        text if text.contains("invalid type") || text.contains("invalid value") => {
            format!("{source} is not the JSON of a service account")
        }
        text => format!("{source}: {text}"),
    })?;
    Ok(Some(Arc::clone(client.credentials())))
}

/// The crate reads these variables itself, also empty ones, and panics at one that makes no address.
fn check_metadata_hosts() -> Result<(), String> {
    let is_invalid =
        |name: &&str| std::env::var(name).is_ok_and(|host| url(&format!("http://{host}/")).is_none());
    match ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"]
        .into_iter()
        .find(is_invalid)
    {
        Some(name) => Err(format!("{name}: HOST or HOST:PORT is wanted")),
        None => Ok(()),
    }
}
