//! Opens a bucket of an object store, on the crate `object_store`.
//!
//! That crate signs requests and renews the credentials of roles. `credentials` (for S3), `google` and `azure` decide whose
//! credentials it gets, so that it looks for a machine's only when asked to. `transport` sends its requests with the
//! platform's HTTP client, and so through the proxy. Nothing here knows connectors or logs, and `retry` repeats only
//! requests that a busy store has refused. [`StoreError::passes`] tells the caller when to try again.
//! `metadata` keeps requests for a store away from a cloud's metadata
//! service. `objects` is the bucket of the broker's tier, in any of the three clouds; [`BucketLocation`] is for S3 alone.
//! `msk` signs logins to Amazon MSK with the same credentials, or with those of `profiles`.

mod azure;
mod credentials;
mod google;
mod metadata;
mod msk;
pub mod objects;
mod profiles;
mod region;
mod retry;
mod tcp;
mod transport;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::SecureDialer;
use klamm_support::Dial;
use object_store::aws::{AmazonS3Builder, AwsCredentialProvider};
use url::Url;

pub use self::credentials::{AssumeRoleParams, CredentialSource, assumed, keys};
pub use self::metadata::GuardedDialer;
pub use self::msk::msk_signer;
pub use self::region::{Environment, check_region};
use self::region::{aws_endpoint, is_made_of};
pub use self::tcp::TcpDialer;
pub use self::transport::StoreError;
use self::transport::Transport;

/// The scheme, host and port of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint(Url);

impl Endpoint {
    /// # Errors
    /// If it is no address of a store.
    pub fn parse(text: &str) -> Result<Endpoint, String> {
        let url = transport::url(text.trim().trim_end_matches('/')).filter(|url| {
            let has_login = !url.username().is_empty() || url.password().is_some();
            url.path() == "/" && url.query().is_none() && url.fragment().is_none() && !has_login
        });
        match url {
            None => Err("http://HOST:PORT or https://HOST:PORT is wanted".to_owned()),
            Some(url) if metadata::is_named_by(&url) => Err("a metadata address is no store".to_owned()),
            Some(url) => Ok(Endpoint(url)),
        }
    }

    /// The store that the process's variables name, or else Amazon's.
    ///
    /// # Errors
    /// If a variable or the region is invalid.
    pub fn own(region: &str, environment: Environment) -> Result<Endpoint, String> {
        let variable = |name| Some((name, environment(name)?));
        match variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")) {
            Some((name, url)) => Endpoint::parse(&url).map_err(|reason| format!("{name}: {reason}")),
            None => Endpoint::parse(&aws_endpoint("s3", region)?),
        }
    }

    /// Whether it is reached with TLS.
    pub fn is_secure(&self) -> bool {
        self.0.scheme() == "https"
    }

    /// Whether its host has no dot. A subdomain of such a host may belong to a third party: `a.store` is a public
    /// domain, and `a.minio` a service in another namespace of Kubernetes.
    pub fn is_short(&self) -> bool {
        !self
            .0
            .host_str()
            .unwrap_or_default()
            .trim_end_matches('.')
            .contains('.')
    }

    /// `HOST:PORT`.
    pub fn place(&self) -> String {
        format!(
            "{}:{}",
            self.0.host_str().unwrap_or_default(),
            self.0.port_or_known_default().unwrap_or_default()
        )
    }

    fn origin(&self) -> String {
        self.0.origin().ascii_serialization()
    }

    /// Opens streams to it, with the process's own authorities for TLS.
    fn dial(&self) -> Result<Arc<dyn Dial>, String> {
        let guarded = Arc::new(GuardedDialer::default());
        if !self.is_secure() {
            return Ok(guarded);
        }
        let settings = BTreeMap::from([("security.protocol".to_owned(), "SSL".to_owned())]);
        let secured = SecureDialer::from_settings(&settings).map_err(|error| error.to_string())?;
        Ok(Arc::new(secured.over(guarded)))
    }

    /// The endpoint with a bucket in the name of its host.
    ///
    /// # Errors
    /// If the name is unfit for that.
    pub fn of_bucket(&self, name: &str) -> Result<Endpoint, String> {
        let url = format!("{}://{name}.{}", self.0.scheme(), self.0.authority());
        let endpoint = Endpoint::parse(&url).ok().filter(|_| is_made_of(name, b"-."));
        endpoint.ok_or_else(|| "it cannot be part of a host's name".to_owned())
    }
}

/// The location of an S3 bucket, and the credentials for it.
pub struct BucketLocation {
    /// The store, or the result of [`Endpoint::of_bucket`].
    pub endpoint: Endpoint,
    /// The bucket's name, escaped for a path; `None` if the endpoint includes it.
    pub bucket: Option<String>,
    /// Checked by [`check_region`].
    pub region: String,
    /// From [`keys`], [`CredentialSource::find`] or [`assumed`].
    pub credentials: AwsCredentialProvider,
    /// Opens streams to the endpoint, with TLS if it is secure.
    pub dial: Arc<dyn Dial>,
    /// The time limit for one request with its response.
    pub within: Duration,
}

impl BucketLocation {
    /// A builder for clients of the bucket, to which the caller may add options for its objects.
    pub fn builder(&self) -> AmazonS3Builder {
        Transport::new(Some(Arc::clone(&self.dial)), self.within)
            .builder()
            .with_endpoint(self.endpoint.origin())
            .with_virtual_hosted_style_request(self.bucket.is_none())
            .with_bucket_name(self.bucket.clone().unwrap_or_default())
            .with_region(&self.region)
            .with_credentials(Arc::clone(&self.credentials))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_host_and_nothing_else() {
        assert_eq!(
            Endpoint::parse(" HTTPS://Store:443/ "),
            Endpoint::parse("https://store")
        );
        for bad in [
            "store:9000",
            "ftp://store",
            "http://a@store",
            "http://store/b",
            "http://store?b",
            "http://store:99999",
            "http://1.2.3.4.5",
        ] {
            assert!(Endpoint::parse(bad).unwrap_err().contains("is wanted"), "{bad}");
        }
        for metadata in [
            "http://169.254.1.1",
            "http://2851995905",
            "http://100.100.100.200",
            "http://[fd00:ec2::1]",
            "http://Metadata.Google.Internal.",
            "http://[::ffff:169.254.1.1]",
        ] {
            assert!(
                Endpoint::parse(metadata).unwrap_err().contains("metadata"),
                "{metadata}"
            );
        }
        let own = |region| Endpoint::own(region, &|_| None);
        assert_eq!(
            own("cn-north-1"),
            Endpoint::parse("https://s3.cn-north-1.amazonaws.com.cn")
        );
        assert!(own("x.example.org/").is_err());
        assert!(own("eu-west-1").unwrap().of_bucket("example.org#").is_err());
    }
}
