//! A bucket of a store with S3's interface: requests with AWS Signature Version 4, and their errors.

use std::collections::BTreeMap;
use std::time::Duration;

use aws_lc_rs::{digest, hmac};
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use md5::{Digest, Md5};

use crate::ConnectError;
use crate::clock::unix_ms;
use crate::http::{Client, escaped};
use crate::settings::Settings;
use crate::tls::encrypted;

/// The time limit for sending an object and getting the answer.
const WITHIN: Duration = Duration::from_secs(120);

/// Headers by their names in lower case. The signature needs them sorted.
type Headers = BTreeMap<&'static str, String>;

/// Reads a variable of the worker's environment.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The codes of errors that a retry may mend, besides those with the statuses for it: a request was damaged or slow,
/// met another one, or was throttled by the service for keys.
const PASSING: &str = "RequestTimeout RequestTimeTooSkewed IncompleteBody BadDigest XAmzContentSHA256Mismatch \
    OperationAborted ConditionalRequestConflict InternalError SlowDown ServiceUnavailable KMS.ThrottlingException \
    ThrottlingException";

/// Reads the address of a store: whether it is encrypted, and its host with or without a port.
///
/// # Errors
/// [`ConnectError::Config`].
pub fn endpoint(setting: &str, url: &str) -> Result<(bool, String), ConnectError> {
    match url
        .trim()
        .trim_end_matches('/')
        .to_ascii_lowercase()
        .split_once("://")
    {
        Some((scheme @ ("http" | "https"), host)) if !host.contains(['/', '@']) => {
            Ok((scheme == "https", host.to_owned()))
        }
        _ => Err(ConnectError::Config(format!(
            "{setting}: http://HOST:PORT or https://HOST:PORT is wanted"
        ))),
    }
}

/// A client for one bucket.
pub struct Bucket {
    name: String,
    client: Client,
    host: String,
    /// `/BUCKET`; empty if the host's name includes the bucket.
    path: String,
    signer: Signer,
    /// Encryption and ACL of each object.
    object_headers: Headers,
}

impl Bucket {
    pub fn of(settings: &Settings, environment: Environment) -> Result<Bucket, ConnectError> {
        let (name, region) = (
            settings.text("s3.bucket.name").to_owned(),
            settings.text("s3.region"),
        );
        // Both can be part of the name of the host that gets the worker's keys.
        let is_made_of = |text: &str, more: &[u8]| {
            text.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || more.contains(&byte))
        };
        if !is_made_of(region, b"-_") {
            return Err(ConnectError::Config(
                "s3.region: a name such as eu-central-1 is wanted".to_owned(),
            ));
        }
        if !settings.flag("s3.path.style.access.enabled") && !is_made_of(&name, b"-.") {
            return Err(ConnectError::Config(
                "s3.bucket.name: it cannot be part of a host's name".to_owned(),
            ));
        }
        let variable = |name| Some((name, environment(name).filter(|url| !url.is_empty())?));
        let workers = match variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")) {
            Some((name, url)) => endpoint(name, &url),
            None if region.starts_with("cn-") => Ok((true, format!("s3.{region}.amazonaws.com.cn"))),
            None => Ok((true, format!("s3.{region}.amazonaws.com"))),
        };
        let store = match settings.optional("store.url") {
            Some(url) => endpoint("store.url", url)?,
            None => workers.clone()?,
        };
        let signer = Signer::of(
            settings,
            workers.is_ok_and(|own| own == store).then_some(environment),
        )?;
        let (is_secure, host) = store;
        let (host, path) = match settings.flag("s3.path.style.access.enabled") {
            true => (host, format!("/{}", escaped(&name))),
            false => (format!("{name}.{host}"), String::new()),
        };
        let place = match host.rsplit_once(':') {
            Some((_, port)) if port.parse::<u16>().is_ok() => host.clone(),
            _ => format!("{host}:{}", if is_secure { 443 } else { 80 }),
        };
        let mut client = Client::new(place, None, WITHIN);
        if is_secure {
            let file = settings.optional("s3.ssl.truststore.location");
            let trusted = file.map(|file| ("ssl.truststore.location".to_owned(), file.to_owned()));
            client = client.over(encrypted(trusted, "s3.")?);
        }
        let headers = [
            ("x-amz-acl", "s3.acl.canned"),
            ("x-amz-server-side-encryption", "s3.ssea.name"),
            ("x-amz-server-side-encryption-aws-kms-key-id", "s3.sse.kms.key.id"),
        ];
        let given = |(header, setting)| Some((header, settings.optional(setting)?.to_owned()));
        let object_headers = headers.into_iter().filter_map(given).collect();
        Ok(Bucket {
            name,
            client,
            host,
            path,
            signer,
            object_headers,
        })
    }

    /// Finds a wrong key, region or bucket at the start. The first object may be due only hours later.
    pub async fn check(&mut self) -> Result<(), ConnectError> {
        let (status, answer) = self
            .ask("GET", "", "max-keys=1", Headers::new(), Bytes::new())
            .await?;
        // A key that may write objects need not have the right to list them.
        if element(&answer, "Code") == Some("AccessDenied") {
            return Ok(());
        }
        outcome(&self.name, status, &answer)
    }

    /// Writes or replaces an object.
    pub async fn put(&mut self, name: &str, body: Bytes) -> Result<(), ConnectError> {
        let mut headers = self.object_headers.clone();
        // A bucket with Object Lock refuses an object without a checksum.
        headers.insert("content-md5", BASE64.encode(Md5::digest(&body)));
        let (status, answer) = self.ask("PUT", name, "", headers, body).await?;
        outcome(&format!("{}/{name}", self.name), status, &answer)
    }

    async fn ask(
        &mut self,
        method: &str,
        name: &str,
        query: &str,
        mut headers: Headers,
        body: Bytes,
    ) -> Result<(u16, String), ConnectError> {
        let path = format!("{}/{}", self.path, escaped(name).replace("%2F", "/"));
        headers.insert("host", self.host.clone());
        self.signer.sign(
            &format!("{method}\n{path}\n{query}"),
            &mut headers,
            &body,
            unix_ms() / 1000,
        );
        let uri = if query.is_empty() {
            path
        } else {
            format!("{path}?{query}")
        };
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        self.client.ask(request, body).await
    }
}

/// The text of an element in an error's XML.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

fn outcome(place: &str, status: u16, answer: &str) -> Result<(), ConnectError> {
    let [code, message] = ["Code", "Message"].map(|name| element(answer, name).unwrap_or_default());
    let reason = format!("the store answers for s3://{place}: {status} {code:.100} {message:.500}");
    match (status, code) {
        // A store that has sent its status can only put an error into the body.
        (200..=299, "") => Ok(()),
        (501 | 505, _) => Err(ConnectError::Refused(reason)),
        (307 | 408 | 429 | 500.., _) => Err(ConnectError::Unavailable(reason)),
        _ if PASSING.split(' ').any(|passing| passing == code) => Err(ConnectError::Unavailable(reason)),
        (301, _) => Err(ConnectError::Config(format!("{reason} Check s3.region"))),
        _ => Err(ConnectError::Refused(reason)),
    }
}

struct Signer {
    key: String,
    secret: String,
    token: Option<String>,
    region: String,
}

impl Signer {
    /// `environment` is given only for the worker's own store. A user that may create a connector must not be able to
    /// send the worker's token to a host of their choice.
    fn of(settings: &Settings, environment: Option<Environment>) -> Result<Signer, ConnectError> {
        let own = |name| settings.optional(name).map(str::to_owned);
        let found = match (own("aws.access.key.id"), environment) {
            (Some(key), _) => [Some(key), own("aws.secret.access.key"), None],
            (None, Some(variable)) => {
                ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].map(variable)
            }
            (None, None) => {
                let wanted = "with store.url, set aws.access.key.id and aws.secret.access.key, or the worker's variable \
                              AWS_ENDPOINT_URL to the same address";
                return Err(ConnectError::Config(wanted.to_owned()));
            }
        };
        let [Some(key), Some(secret), token] = found else {
            return Err(ConnectError::Config(
                "set aws.access.key.id and aws.secret.access.key, or the worker's variables AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY"
                    .to_owned(),
            ));
        };
        let region = settings.text("s3.region").to_owned();
        Ok(Signer {
            key,
            secret,
            token,
            region,
        })
    }

    /// Adds the signature to the headers. `target` has method, path and query, each on a line.
    fn sign(&self, target: &str, headers: &mut Headers, body: &[u8], now_seconds: i64) {
        let ((year, month, day), rest) = (
            klamm_formats::time::civil(now_seconds / 86_400),
            now_seconds % 86_400,
        );
        let date = format!("{year:04}{month:02}{day:02}");
        let time = format!("{date}T{:02}{:02}{:02}Z", rest / 3600, rest / 60 % 60, rest % 60);
        let content = sha256(body);
        headers.extend([
            ("x-amz-date", time.clone()),
            ("x-amz-content-sha256", content.clone()),
        ]);
        headers.extend(self.token.clone().map(|token| ("x-amz-security-token", token)));
        let lines: String = headers
            .iter()
            .map(|(name, value)| format!("{name}:{value}\n"))
            .collect();
        let names = headers.keys().copied().collect::<Vec<_>>().join(";");
        let request = sha256(format!("{target}\n{lines}\n{names}\n{content}").as_bytes());
        let scope = format!("{date}/{}/s3/aws4_request", self.region);
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{request}");
        let mut signature = format!("AWS4{}", self.secret).into_bytes();
        for part in scope.split('/').chain([signed.as_str()]) {
            let key = hmac::Key::new(hmac::HMAC_SHA256, &signature);
            signature = hmac::sign(&key, part.as_bytes()).as_ref().to_vec();
        }
        let (key, signature) = (&self.key, hex::encode(&signature));
        let value = format!(
            "AWS4-HMAC-SHA256 Credential={key}/{scope}, SignedHeaders={names}, Signature={signature}"
        );
        headers.insert("authorization", value);
    }
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_equals_that_of_amazons_example() {
        let signer = Signer {
            key: "example".into(),
            secret: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".into(),
            token: None,
            region: "us-east-1".into(),
        };
        let mut headers = Headers::from([("host", "examplebucket.s3.amazonaws.com".into())]);
        signer.sign("GET\n/\nlifecycle=", &mut headers, b"", 1_369_353_600);
        let expected = "Signature=fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543";
        assert!(headers["authorization"].ends_with(expected), "{headers:?}");
    }

    #[test]
    fn the_workers_keys_are_for_the_workers_store_alone() {
        let environment = |name: &str| match name {
            "AWS_ENDPOINT_URL" => Some("http://127.0.0.1:1/".to_owned()),
            "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some("workers".to_owned()),
            _ => None,
        };
        let own = "store.url=http://127.0.0.1:2 aws.access.key.id=own aws.secret.access.key=own";
        for (more, expected) in [
            ("", Some("workers 127.0.0.1:1")),
            ("store.url=http://127.0.0.1:1", Some("workers 127.0.0.1:1")),
            ("store.url=http://127.0.0.1:2", None),
            (
                "s3.path.style.access.enabled=false s3.bucket.name=127.0.0.1:2/",
                None,
            ),
            (own, Some("own 127.0.0.1:2")),
        ] {
            let given = format!(
                "s3.bucket.name=b flush.size=1 format.class=io.confluent.connect.s3.format.avro.AvroFormat {more}"
            );
            let settings = crate::sinks::settings_of(&[crate::sinks::s3::settings::SINK], &given);
            let found = Bucket::of(&settings, &environment)
                .map(|bucket| format!("{} {}", bucket.signer.key, bucket.host));
            assert_eq!(found.ok().as_deref(), expected, "{more}");
        }
    }

    #[test]
    fn only_errors_that_pass_are_retried() {
        for (status, code, passes) in [
            (503, "SlowDown", true),
            (400, "RequestTimeout", true),
            (200, "InternalError", true),
            (400, "BadDigest", true),
            (501, "NotImplemented", false),
            (403, "AccessDenied", false),
            (404, "NoSuchBucket", false),
        ] {
            let error = outcome("b", status, &format!("<Error><Code>{code}</Code></Error>")).unwrap_err();
            assert!(
                error.to_string().contains(code) && error.is_passing() == passes,
                "{error}"
            );
        }
    }
}
