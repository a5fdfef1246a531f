//! Secrets, and the source of the keys and passwords in them.

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::object::{Kind, Object};

/// A certificate and its key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The certificate.
    pub certificate: String,
    /// The key.
    pub key: String,
}

/// Generates everything random: keys, certificates and passwords.
pub trait Mint {
    /// Creates an authority that is valid for the given number of days. It gets a new key unless one is
    /// given.
    ///
    /// # Errors
    /// When the system gives no random numbers.
    fn authority(&mut self, name: &str, key: Option<&str>, now_ms: i64, days: i64) -> Result<Pair, String>;

    /// When a certificate expires, in milliseconds since 1970; `None` if the certificate is invalid.
    fn ends_ms(&self, pair: &Pair) -> Option<i64>;

    /// A certificate of an authority.
    ///
    /// # Errors
    /// If the authority is invalid, or a host is not valid in a certificate.
    fn issue(
        &mut self,
        authority: &Pair,
        name: &str,
        hosts: &[String],
        now_ms: i64,
        days: i64,
    ) -> Result<Pair, String>;

    /// A password.
    fn password(&mut self) -> String;
}

/// Milliseconds of a day.
pub const DAY_MS: i64 = 86_400_000;

/// A text as a Secret holds it.
pub(crate) fn encoded(text: &str) -> Value {
    json!(BASE64.encode(text))
}

/// A Secret with these texts.
pub(crate) fn secret(
    metadata: ObjectMeta,
    texts: impl IntoIterator<Item = (impl Into<String>, String)>,
) -> Option<Object> {
    let data: Value = texts
        .into_iter()
        .map(|(name, text)| (name, encoded(&text)))
        .collect();
    Object::new(
        Kind::Secret,
        json!({ "apiVersion": "v1", "kind": "Secret", "type": "Opaque", "metadata": metadata, "data": data }),
    )
}
