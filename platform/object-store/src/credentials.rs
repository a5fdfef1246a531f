//! The credentials for a store: keys that are given, those of the process, and those of a role that they assume.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hyper::http::{Request, header};
use object_store::aws::{AmazonS3ConfigKey as Key, AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, StaticCredentialProvider};
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::form_urlencoded::Serializer;

use super::region::{Environment, aws_endpoint, check_region};
use super::transport::{self, StoreError, Transport, element};

/// The time limit for a response with credentials.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// An assumed role lasts an hour. It is renewed early enough for the longest request.
const RENEWAL: Duration = Duration::from_secs(50 * 60);

/// Credentials that never change.
///
/// # Errors
/// If they do not fit into a header.
pub fn keys(key_id: &str, secret_key: &str, token: Option<&str>) -> Result<AwsCredentialProvider, String> {
    Ok(Arc::new(StaticCredentialProvider::new(credential(
        key_id, secret_key, token,
    )?)))
}

pub(crate) fn credential(
    key_id: &str,
    secret_key: &str,
    token: Option<&str>,
) -> Result<AwsCredential, String> {
    if [key_id, token.unwrap_or_default()]
        .iter()
        .any(|text| text.contains(char::is_control))
    {
        return Err("an access key or its token has a control character".to_owned());
    }
    Ok(AwsCredential {
        key_id: key_id.to_owned(),
        secret_key: secret_key.to_owned(),
        token: token.map(str::to_owned),
    })
}

/// Where a process has credentials of its own. The variables are those of Amazon's libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialSource {
    /// Keys in variables.
    Variables,
    /// The role for a token in a file, as Kubernetes gives it.
    WebIdentity,
    /// The role of a task in ECS or of a pod in EKS, from a metadata address.
    Container,
    /// The role of the machine, from a metadata address. Nothing tells beforehand whether it has one.
    Instance,
}

impl CredentialSource {
    /// In the order in which Amazon's libraries try them.
    pub const ALL: &[CredentialSource] = &[
        CredentialSource::Variables,
        CredentialSource::WebIdentity,
        CredentialSource::Container,
        CredentialSource::Instance,
    ];

    /// Its credentials; `None` if the variables say that there are none. Nothing is asked before their first use.
    ///
    /// # Errors
    /// If a variable is invalid.
    pub fn find(
        self,
        region: &str,
        environment: Environment,
    ) -> Result<Option<AwsCredentialProvider>, String> {
        let all = |names: [&str; 2]| environment(names[0]).zip(environment(names[1]));
        let options = match self {
            CredentialSource::Variables => {
                let token = environment("AWS_SESSION_TOKEN");
                let found = all(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]);
                return found
                    .map(|(key, secret)| keys(&key, &secret, token.as_deref()))
                    .transpose();
            }
            CredentialSource::WebIdentity => {
                let Some((file, role)) = all(["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"]) else {
                    return Ok(None);
                };
                let session = environment("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "klamm".to_owned());
                vec![
                    (Key::WebIdentityTokenFile, file),
                    (Key::RoleArn, role),
                    (Key::RoleSessionName, session),
                    (Key::StsEndpoint, token_service(region, environment)?),
                ]
            }
            CredentialSource::Container => {
                const RELATIVE: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
                const FULL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
                const TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
                match (
                    environment(RELATIVE),
                    address(FULL, environment)?,
                    environment(TOKEN),
                ) {
                    (Some(path), ..)
                        if path.starts_with('/')
                            && transport::url(&format!("http://host{path}")).is_some() =>
                    {
                        vec![(Key::ContainerCredentialsRelativeUri, path)]
                    }
                    (Some(_), ..) => return Err(format!("{RELATIVE}: a path is wanted")),
                    (None, Some(url), Some(file)) => vec![
                        (Key::ContainerCredentialsFullUri, url),
                        (Key::ContainerAuthorizationTokenFile, file),
                    ],
                    (None, Some(_), None) => return Err(format!("{FULL} needs {TOKEN}")),
                    (None, None, _) => return Ok(None),
                }
            }
            CredentialSource::Instance => {
                if environment("AWS_EC2_METADATA_DISABLED")
                    .is_some_and(|value| value.eq_ignore_ascii_case("true"))
                {
                    return Ok(None);
                }
                let url = address("AWS_EC2_METADATA_SERVICE_ENDPOINT", environment)?;
                Vec::from_iter(url.map(|url| (Key::MetadataEndpoint, url.trim_end_matches('/').to_owned())))
            }
        };
        // The crate gives its providers only as part of a client.
        let builder = Transport::new(None, TIMEOUT).builder().with_bucket_name("");
        let builder = options
            .into_iter()
            .fold(builder, |builder, (key, value)| builder.with_config(key, value));
        let client = builder.build().map_err(|error| error.to_string())?;
        Ok(Some(Arc::clone(client.credentials())))
    }
}

/// A variable with a URL.
pub(crate) fn address(name: &str, environment: Environment) -> Result<Option<String>, String> {
    let parsed =
        |text: String| transport::url(&text).ok_or_else(|| format!("{name}: an address of HTTP is wanted"));
    Ok(environment(name).map(parsed).transpose()?.map(String::from))
}

/// The address of STS. Only the process's variables can name another one than Amazon's.
fn token_service(region: &str, environment: Environment) -> Result<String, String> {
    for name in ["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"] {
        if let Some(url) = address(name, environment)? {
            return Ok(url);
        }
    }
    let url = transport::url(&aws_endpoint("sts", region)?);
    url.map(String::from)
        .ok_or_else(|| format!("{region} is no region"))
}

/// The parameters of STS's `AssumeRole`.
#[derive(Clone, Copy, Debug)]
pub struct AssumeRoleParams<'a> {
    /// The role.
    pub arn: &'a str,
    /// The name under which its use is logged.
    pub session: &'a str,
    /// What the role's owner may ask for.
    pub external_id: Option<&'a str>,
    /// The region of STS.
    pub region: &'a str,
}

/// The credentials of a role that `base` may assume.
///
/// # Errors
/// If the address of STS is invalid.
pub fn assumed(
    base: AwsCredentialProvider,
    role: AssumeRoleParams<'_>,
    environment: Environment,
) -> Result<AwsCredentialProvider, String> {
    check_region(role.region)?;
    let mut form = Serializer::new(String::new());
    form.extend_pairs([
        ("Action", "AssumeRole"),
        ("Version", "2011-06-15"),
        ("DurationSeconds", "3600"),
        ("RoleArn", role.arn),
        ("RoleSessionName", role.session),
    ]);
    form.extend_pairs(role.external_id.map(|id| ("ExternalId", id)));
    Ok(Arc::new(AssumedRoleProvider {
        base,
        url: token_service(role.region, environment)?,
        region: role.region.to_owned(),
        form: form.finish(),
        held: Mutex::default(),
    }))
}

/// Provides credentials through STS `AssumeRole`. `object_store` itself assumes roles only by a web identity.
#[derive(Debug)]
struct AssumedRoleProvider {
    base: AwsCredentialProvider,
    url: String,
    region: String,
    form: String,
    /// The cached credentials, with the time at which they were requested.
    held: Mutex<Option<(Instant, Arc<AwsCredential>)>>,
}

impl AssumedRoleProvider {
    async fn request_credentials(&self) -> Result<AwsCredential, StoreError> {
        let request =
            Request::post(&self.url).header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut request = request
            .body(self.form.clone().into())
            .map_err(|error| StoreError::Other(error.to_string()))?;
        let base = self.base.get_credential().await?;
        AwsAuthorizer::new(&base, "sts", &self.region).try_authorize(&mut request, None)?;
        let response = Transport::new(None, TIMEOUT).send(request).await?;
        let response = String::from_utf8_lossy(response.body());
        match ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|name| element(&response, name)) {
            [Some(key), Some(secret), token @ Some(_)] => {
                credential(key, secret, token).map_err(StoreError::Other)
            }
            _ => Err(StoreError::Other(format!(
                "{} answers without credentials",
                self.url
            ))),
        }
    }
}

#[async_trait]
impl CredentialProvider for AssumedRoleProvider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut held = self.held.lock().await;
        if let Some((_, credential)) = held
            .as_ref()
            .filter(|(requested_at, _)| requested_at.elapsed() < RENEWAL)
        {
            return Ok(Arc::clone(credential));
        }
        let requested_at = Instant::now();
        let credential =
            self.request_credentials()
                .await
                .map_err(|failure| object_store::Error::Generic {
                    store: "STS",
                    source: Box::new(failure),
                })?;
        Ok(Arc::clone(&held.insert((requested_at, Arc::new(credential))).1))
    }
}
