//! Secrets, and the source of the keys and passwords in them.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use klamm_protocol::CollectMap;
use serde_json::{Value, json};

use crate::object::{Kind, Object};

/// A certificate and its key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateAndKey {
    /// The certificate.
    pub certificate: String,
    /// The key.
    pub key: String,
}

/// Generates everything random: keys, certificates and passwords.
pub trait SecretGenerator {
    /// Creates an authority that is valid for the given number of days. It gets a new key unless one is
    /// given.
    ///
    /// # Errors
    /// When the system gives no random numbers.
    fn authority(
        &mut self,
        name: &str,
        key: Option<&str>,
        now_ms: i64,
        days: i64,
    ) -> Result<CertificateAndKey, String>;

    /// A new certificate for an authority, with the same key and subject. `name` is that of the operator's own
    /// authorities.
    ///
    /// # Errors
    /// If the authority is invalid.
    fn renew(
        &mut self,
        name: &str,
        authority: &CertificateAndKey,
        now_ms: i64,
        days: i64,
    ) -> Result<CertificateAndKey, String> {
        self.authority(name, Some(&authority.key), now_ms, days)
    }

    /// A PKCS#12 store with this key and its certificates, or without a key, with trusted certificates. `None` if
    /// none can be made of them.
    fn store(
        &mut self,
        _alias: &str,
        _certificates: &str,
        _key: Option<&str>,
        _password: &str,
    ) -> Option<Vec<u8>> {
        None
    }

    /// When a certificate expires, in milliseconds since 1970; `None` if the certificate is invalid.
    fn ends_ms(&self, pair: &CertificateAndKey) -> Option<i64>;

    /// A certificate of an authority.
    ///
    /// # Errors
    /// If the authority is invalid, or a host is not valid in a certificate.
    fn issue(
        &mut self,
        authority: &CertificateAndKey,
        name: &str,
        hosts: &[String],
        now_ms: i64,
        days: i64,
    ) -> Result<CertificateAndKey, String>;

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
    let data = texts
        .into_iter()
        .map(|(name, text)| (name.into(), ByteString(text.into_bytes())));
    let secret = Secret {
        metadata,
        type_: Some("Opaque".to_owned()),
        data: Some(data.collect_map()),
        ..Secret::default()
    };
    Object::of(Kind::Secret, &secret)
}

/// The texts of a Secret whose names match a pattern with at most one `*`, on lines of their own.
pub(crate) fn matching_texts(secret: &Object, pattern: &str) -> Option<String> {
    let Some((start, end)) = pattern.split_once('*') else {
        return secret.secret(pattern);
    };
    let names = secret.json["data"].as_object()?.keys();
    let names = names.filter(|name| name.starts_with(start) && name.ends_with(end));
    let texts: Vec<String> = names.filter_map(|name| secret.secret(name)).collect();
    (!texts.is_empty()).then(|| texts.join("\n"))
}

/// The entries `NAME.p12` and `NAME.password` of a Secret, for Java's clients. They keep the password of the
/// Secret that is `existing`, and also its trust store if it has these certificates in `NAME.crt`.
pub(crate) fn store(
    generator: &mut dyn SecretGenerator,
    existing: Option<&Object>,
    (name, alias): (&str, &str),
    certificates: &str,
    key: Option<&str>,
) -> BTreeMap<String, Value> {
    let [store, password, source] = ["p12", "password", "crt"].map(|suffix| format!("{name}.{suffix}"));
    let old = existing.and_then(|existing| existing.secret(&password));
    let same = existing
        .filter(|existing| old.is_some() && existing.secret(&source).as_deref() == Some(certificates));
    let same = same.filter(|_| key.is_none());
    let word = old.unwrap_or_else(|| generator.password());
    let bytes = same
        .and_then(|existing| existing.json["data"].get(&store).cloned())
        .or_else(|| {
            Some(json!(BASE64.encode(generator.store(
                alias,
                certificates,
                key,
                &word
            )?)))
        });
    bytes.map_or_else(BTreeMap::new, |bytes| {
        [(store, bytes), (password, encoded(&word))].into()
    })
}
