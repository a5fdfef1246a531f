//! The user's own certificate of the brokers' HTTP ports. Its authority is not known here, and it need not name a pod. So
//! the operator and Prometheus trust that very certificate, which is read from the Secret that the brokers mount.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use klamm_security::Secret;
use klamm_security::tls::store::read_certificates;
use serde_json::Value;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use crate::http_ports::{KEYSTORE, setting};
use crate::object::{Kind, Object, ObjectId};
use crate::plan::ObservedState;
use crate::pods::CERTIFICATES;
use crate::secret_references::SecretReferences;

const KEYSTORE_PASSWORD: &str = "klamm.http.keystore.password";

/// The certificates in the user's key store.
pub(crate) struct HttpCertificate {
    /// The server's own certificate, in PEM.
    pub own: String,
    /// That one and its issuers, with which a renewed one is valid too.
    pub chain: String,
    /// A host name for which it is valid.
    pub host: Option<String>,
}

/// The Secret and its entry that the brokers see as the key store.
pub(crate) fn source(observed: &ObservedState, kafka: &Object) -> Option<(ObjectId, String)> {
    let path = setting(kafka, KEYSTORE)?;
    if let Some(file) = below(&path, CERTIFICATES) {
        let mut own = observed.of(Kind::Secret).filter(|secret| !secret.is_foreign());
        let secret = own.find(|secret| secret.id.name.ends_with("-kafka-brokers"))?;
        return Some((secret.id.clone(), file.to_owned()));
    }
    let pools = observed
        .of(Kind::NodePool)
        .map(|pool| &pool.json["spec"]["template"]);
    let mut templates = pools.chain([&kafka.json["spec"]["kafka"]["template"]]);
    let (name, key) = templates.find_map(|template| mounted_entry(template, &path))?;
    Some((
        ObjectId::new(Kind::Secret, &kafka.id.namespace, name),
        key.to_owned(),
    ))
}

/// Reads the user's certificate; `None` if the ports have the broker's own.
///
/// # Errors
/// Why it cannot be read, with the remedy.
pub(crate) fn read(observed: &ObservedState, kafka: &Object) -> Result<Option<HttpCertificate>, String> {
    if setting(kafka, KEYSTORE).is_none() {
        return Ok(None);
    }
    let unreadable = |reason: &str| {
        format!(
            "the operator cannot verify the certificate in {KEYSTORE}: {reason}. Mount the key store from a Secret \
             in `template`, in PEM or with {KEYSTORE_PASSWORD} in `config`"
        )
    };
    let bytes = source(observed, kafka).and_then(|(id, key)| {
        BASE64
            .decode(observed.objects.get(&id)?.json["data"][key].as_str()?)
            .ok()
    });
    let bytes = bytes.ok_or_else(|| unreadable("no Secret has that file"))?;
    let password = setting(kafka, KEYSTORE_PASSWORD).map(|password| (KEYSTORE_PASSWORD.to_owned(), password));
    let mut settings = BTreeMap::from_iter(password);
    SecretReferences::of_brokers(kafka).insert_values(observed, &mut settings)?;
    let password = settings.remove(KEYSTORE_PASSWORD).map(Secret::new);
    let chain =
        read_certificates(&bytes, password.as_ref()).map_err(|error| unreadable(&error.to_string()))?;
    let own = chain.first().ok_or_else(|| unreadable("it has no certificate"))?;
    Ok(Some(HttpCertificate {
        own: pem(own),
        chain: chain.iter().map(|certificate| pem(certificate)).collect(),
        host: host(own),
    }))
}

/// The name and the entry of the Secret that a template mounts at a path.
fn mounted_entry<'a>(template: &'a Value, path: &'a str) -> Option<(&'a str, &'a str)> {
    let list = |value: &'a Value| value.as_array().into_iter().flatten();
    list(&template["kafkaContainer"]["volumeMounts"]).find_map(|mount| {
        let mount_path = mount["mountPath"].as_str()?;
        let file = match mount["subPath"].as_str() {
            Some(file) if mount_path == path => file,
            _ => below(path, mount_path)?,
        };
        let volume = list(&template["pod"]["volumes"]).find(|volume| volume["name"] == mount["name"])?;
        let renamed = list(&volume["secret"]["items"]).find(|item| item["path"] == file);
        let key = renamed.and_then(|item| item["key"].as_str()).unwrap_or(file);
        Some((volume["secret"]["secretName"].as_str()?, key))
    })
}

fn below<'a>(path: &'a str, folder: &str) -> Option<&'a str> {
    path.strip_prefix(folder.trim_end_matches('/'))?.strip_prefix('/')
}

fn pem(der: &[u8]) -> String {
    // 48 bytes make a line of 64 characters.
    let lines = Vec::from_iter(der.chunks(48).map(|line| BASE64.encode(line)));
    format!(
        "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
        lines.join("\n")
    )
}

fn host(der: &[u8]) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(host) => Some(host.replace('*', "klamm")),
        _ => None,
    })
}
