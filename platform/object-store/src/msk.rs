//! Signs the IAM login to Amazon MSK. A token is a presigned URL (SigV4) in base64, and lasts 15 minutes, so each
//! connection gets a new one.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use klamm_client::MskSigner;
use klamm_support::clock::unix_ms;
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::sync::OnceCell;

use super::credentials::{AssumeRoleParams, CredentialSource, assumed, keys};
use super::profiles::ProfileFiles;
use super::region::{Environment, check_region};

const SERVICE: &str = "kafka-cluster";
const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The characters that SigV4 escapes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// The JAAS options of Amazon's Java library that choose the credentials.
const OPTIONS: [&str; 8] = [
    "awsProfileName",
    "awsRoleArn",
    "awsRoleSessionName",
    "awsRoleExternalId",
    "awsRoleAccessKeyId",
    "awsRoleSecretAccessKey",
    "awsRoleSessionToken",
    "awsStsRegion",
];

/// Its options about logging, retries, and falling back to other credentials than the chosen ones.
const OPTIONS_WITHOUT_EFFECT: [&str; 4] = [
    "awsDebugCreds",
    "awsMaxRetries",
    "awsMaxBackOffTimeMs",
    "awsAddDefaultProviders",
];

/// A signer with the credentials of this process, for the options in `sasl.jaas.config`.
///
/// # Errors
/// If an option is not supported.
pub fn msk_signer(options: &BTreeMap<String, String>) -> Result<Arc<dyn MskSigner>, String> {
    let is_known = |name: &str, value: &str| {
        OPTIONS.contains(&name)
            || OPTIONS_WITHOUT_EFFECT.contains(&name)
            || name == "awsShouldUseFips" && value != "true"
    };
    if let Some((name, _)) = options.iter().find(|(name, value)| !is_known(name, value)) {
        return Err(format!(
            "the option {name} is not supported. An IAM login has {}",
            OPTIONS.join(", ")
        ));
    }
    Ok(Arc::new(ProcessSigner {
        options: options.clone(),
        identity: OnceCell::new(),
    }))
}

struct ProcessSigner {
    options: BTreeMap<String, String>,
    /// Found at the first connection, as the region is in the broker's name.
    identity: OnceCell<SigningIdentity>,
}

struct SigningIdentity {
    region: String,
    credentials: AwsCredentialProvider,
}

impl MskSigner for ProcessSigner {
    fn token<'a>(&'a self, host: &'a str) -> Pin<Box<dyn Future<Output = io::Result<String>> + Send + 'a>> {
        Box::pin(async move {
            let find = || async {
                let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
                SigningIdentity::find(&self.options, host, &environment)
            };
            let identity = self.identity.get_or_try_init(find).await;
            let identity =
                identity.map_err(|problem| io::Error::new(io::ErrorKind::PermissionDenied, problem))?;
            let credential = identity.credentials.get_credential().await;
            let credential =
                credential.map_err(|error| io::Error::other(format!("no AWS credentials: {error}")))?;
            let url = presigned_url(&credential, &identity.region, unix_ms());
            let version = env!("CARGO_PKG_VERSION");
            Ok(BASE64_URL_SAFE_NO_PAD.encode(format!("{url}&User-Agent=klamm%2F{version}")))
        })
    }
}

impl SigningIdentity {
    /// Chooses as Amazon's Java library does: a named profile, or else a role, or else the default credentials.
    fn find(
        options: &BTreeMap<String, String>,
        host: &str,
        environment: Environment,
    ) -> Result<SigningIdentity, String> {
        let option = |name: &str| options.get(name).map(String::as_str);
        let files = ProfileFiles::find(environment);
        let named_profile = option("awsProfileName")
            .map(str::to_owned)
            .or_else(|| environment("AWS_PROFILE"));
        let profile = named_profile.as_deref().unwrap_or("default");
        let region = region_in(host).map(str::to_owned);
        let region = match region
            .or_else(|| environment("AWS_REGION"))
            .or_else(|| environment("AWS_DEFAULT_REGION"))
        {
            Some(region) => region,
            None => (files.read(profile)?.remove("region"))
                .ok_or_else(|| format!("the name {host} has no AWS region: set the variable AWS_REGION"))?,
        };
        check_region(&region).map_err(|problem| format!("the AWS region: {problem}"))?;
        let of_profile = || match files.credentials(profile, &region, environment)? {
            None if named_profile.is_some() => {
                Err(format!("there is no AWS profile {profile} with keys or a role"))
            }
            found => Ok(found),
        };
        let default = || {
            let of = |source: CredentialSource| source.find(&region, environment).transpose();
            let found = (of(CredentialSource::Variables).or_else(|| of(CredentialSource::WebIdentity)))
                .or_else(|| of_profile().transpose())
                .or_else(|| of(CredentialSource::Container))
                .or_else(|| of(CredentialSource::Instance));
            found.transpose()
        };
        let credentials = match (option("awsProfileName"), option("awsRoleArn")) {
            (Some(_), _) => of_profile()?,
            (None, Some(arn)) => {
                let base = match option("awsRoleAccessKeyId").zip(option("awsRoleSecretAccessKey")) {
                    Some((key, secret)) => Some(keys(key, secret, option("awsRoleSessionToken"))?),
                    None => default()?,
                };
                let role = AssumeRoleParams {
                    arn,
                    // Policies may name the session, so it has the default of Java's.
                    session: option("awsRoleSessionName").unwrap_or("aws-msk-iam-auth"),
                    external_id: option("awsRoleExternalId"),
                    region: option("awsStsRegion")
                        .filter(|name| *name != "aws-global")
                        .unwrap_or(&region),
                };
                base.map(|base| assumed(base, role, environment)).transpose()?
            }
            (None, None) => default()?,
        };
        let missing = "no AWS credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE";
        Ok(SigningIdentity {
            credentials: credentials.ok_or(missing)?,
            region,
        })
    }
}

/// The region in a name such as `b-1.shop.a1b2c3.c4.kafka.eu-west-1.amazonaws.com`.
fn region_in(host: &str) -> Option<&str> {
    host.rsplit('.')
        .find(|label| match label.split('-').collect::<Vec<_>>()[..] {
            [area, .., direction, number] => {
                let directions = ["north", "south", "east", "west", "central"];
                (2..=4).contains(&area.len())
                    && directions.iter().any(|known| direction.starts_with(known))
                    && number.parse::<u8>().is_ok()
            }
            _ => false,
        })
}

fn presigned_url(credential: &AwsCredential, region: &str, now_ms: i64) -> String {
    let now = chrono::DateTime::from_timestamp_millis(now_ms).unwrap_or_default();
    let time = now.format("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/{region}/{SERVICE}/aws4_request", now.format("%Y%m%d"));
    let key_and_scope = format!("{}/{scope}", credential.key_id);
    // SigV4 wants them sorted by name.
    let parameters = [
        ("Action", Some("kafka-cluster:Connect")),
        ("X-Amz-Algorithm", Some(ALGORITHM)),
        ("X-Amz-Credential", Some(&key_and_scope)),
        ("X-Amz-Date", Some(&time)),
        ("X-Amz-Expires", Some("900")),
        ("X-Amz-Security-Token", credential.token.as_deref()),
        ("X-Amz-SignedHeaders", Some("host")),
    ];
    let parameters = parameters
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", utf8_percent_encode(value?, ESCAPED))));
    let query = Vec::from_iter(parameters).join("&");
    let host = format!("kafka.{region}.amazonaws.com");
    let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", sha256(""));
    let signed = format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256(&request));
    // The parts of the scope derive the key, which then signs the text.
    let mut signature = format!("AWS4{}", credential.secret_key).into_bytes();
    for part in scope.split('/').chain([signed.as_str()]) {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &signature);
        signature = hmac::sign(&key, part.as_bytes()).as_ref().to_vec();
    }
    format!("https://{host}/?{query}&X-Amz-Signature={}", hex(&signature))
}

fn sha256(text: &str) -> String {
    hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_is_in_the_name_of_a_broker() {
        for (host, region) in [
            (
                "b-1.shop.a1b2c3.c4.kafka.eu-west-1.amazonaws.com",
                Some("eu-west-1"),
            ),
            (
                "b-2-public.shop.a1.c4.kafka.us-gov-east-1.amazonaws.com",
                Some("us-gov-east-1"),
            ),
            (
                "boot-a1.c2.kafka-serverless.ap-southeast-2.amazonaws.com",
                Some("ap-southeast-2"),
            ),
            (
                "b-1.shop.a1.c4.kafka.cn-northwest-1.amazonaws.com.cn",
                Some("cn-northwest-1"),
            ),
            ("my-kafka-1.example.org", None),
            ("127.0.0.1", None),
        ] {
            assert_eq!(region_in(host), region, "{host}");
        }
    }
}
