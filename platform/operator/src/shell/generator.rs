//! Generates real random keys, certificates and passwords.

use klamm_security::Secret;
use klamm_security::tls::CertificateInfo;
use klamm_security::tls::authority::{Authority, IssuedCertificate, Validity};
use klamm_security::tls::store::{key_of_pem, read_certificates};
use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, LocalKeyId, PrivateKey, PrivateKeyChain};
use rcgen::string::PrintableString;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};
use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::ParsedExtension;
use x509_parser::parse_x509_certificate;

use crate::secrets::{CertificateAndKey, SecretGenerator};

/// The rounds that derive the key of a store from its password. That is random, and lies in the same Secret.
const STORE_ROUNDS: u32 = 2048;

/// Generates keys, certificates and passwords from the system's random numbers.
pub(crate) struct RandomGenerator;

impl SecretGenerator for RandomGenerator {
    fn authority(
        &mut self,
        name: &str,
        key: Option<&str>,
        now_ms: i64,
        days: i64,
    ) -> Result<CertificateAndKey, String> {
        let validity = Validity { now_ms, days };
        let made = match key {
            Some(key) => Authority::renewed(name, &Secret::new(key.to_owned()), validity),
            None => Authority::new(name, validity),
        };
        made.map(|made| pair(&made.own))
            .map_err(|error| error.to_string())
    }

    fn renew(
        &mut self,
        _: &str,
        authority: &CertificateAndKey,
        now_ms: i64,
        days: i64,
    ) -> Result<CertificateAndKey, String> {
        let mut params = identity_params(authority).ok_or("the subject of the authority cannot be read")?;
        let now = OffsetDateTime::UNIX_EPOCH.saturating_add(Duration::milliseconds(now_ms));
        // Clocks differ.
        params.not_before = now.saturating_sub(Duration::hours(1));
        params.not_after = now.saturating_add(Duration::days(days));
        // Two certificates of one issuer must have different numbers.
        params.serial_number = Some(now_ms.unsigned_abs().into());
        let signed = params.self_signed(&key_of(authority)?);
        Ok(CertificateAndKey {
            certificate: signed.map_err(|error| error.to_string())?.pem(),
            key: authority.key.clone(),
        })
    }

    fn store(
        &mut self,
        alias: &str,
        certificates: &str,
        key: Option<&str>,
        password: &str,
    ) -> Option<Vec<u8>> {
        let read = read_certificates(certificates.as_bytes(), None).ok()?;
        let read = read.iter().map(|each| Certificate::from_der(each).ok());
        let read: Vec<Certificate> = read.collect::<Option<_>>()?;
        let mut store = KeyStore::new();
        if let Some(key) = key {
            let key =
                PrivateKey::from_der(key_of_pem(key, certificates, None).ok()?.key.secret_der()).ok()?;
            let chain = PrivateKeyChain::new(LocalKeyId(alias.into()), key, read);
            store.add_entry(alias, KeyStoreEntry::PrivateKeyChain(chain));
        } else {
            for (at, certificate) in read.into_iter().enumerate() {
                let alias = if at == 0 {
                    alias.to_owned()
                } else {
                    format!("{alias}.{at}")
                };
                store.add_entry(&alias, KeyStoreEntry::Certificate(certificate));
            }
        }
        let writer = store.writer(password).encryption_iterations(STORE_ROUNDS);
        writer.mac_iterations(STORE_ROUNDS).write().ok()
    }

    fn ends_ms(&self, pair: &CertificateAndKey) -> Option<i64> {
        let read = key_of_pem(&pair.key, &pair.certificate, None).ok()?;
        Some(CertificateInfo::of(read.chain.first()?)?.ends_ms)
    }

    fn issue(
        &mut self,
        authority: &CertificateAndKey,
        name: &str,
        hosts: &[String],
        now_ms: i64,
        days: i64,
    ) -> Result<CertificateAndKey, String> {
        key_of(authority)?;
        let own = IssuedCertificate {
            certificate: authority.certificate.clone(),
            key: Secret::new(authority.key.clone()),
        };
        let issue = || Authority::read(own)?.issue(name, hosts, Validity { now_ms, days });
        issue().map(|made| pair(&made)).map_err(|error| error.to_string())
    }

    fn password(&mut self) -> String {
        const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
        let mut chance = [0; 32];
        // A system without random numbers has no TLS either.
        aws_lc_rs::rand::fill(&mut chance).expect("the operating system gives random numbers");
        chance
            .iter()
            .map(|byte| char::from(LETTERS[usize::from(byte % 32)]))
            .collect()
    }
}

/// The key of an authority. Users change their own in two Secrets, one after the other: in between, it would sign
/// certificates that no peer accepts.
fn key_of(authority: &CertificateAndKey) -> Result<KeyPair, String> {
    let key = KeyPair::from_pem(&authority.key).map_err(|error| format!("ca.key: {error}"))?;
    let chain = read_certificates(authority.certificate.as_bytes(), None).unwrap_or_default();
    let first = chain.first().and_then(|first| parse_x509_certificate(first).ok());
    match first.is_some_and(|(_, first)| *first.public_key().subject_public_key.data == *key.public_key_raw())
    {
        true => Ok(key),
        false => Err("ca.key is not the key of the first certificate in ca.crt".to_owned()),
    }
}

/// The fields that a renewed certificate of an authority has to keep, so that each of the two verifies all that the key
/// has signed: the subject and the key's identifier. Strimzi generates both differently from this operator.
fn identity_params(authority: &CertificateAndKey) -> Option<CertificateParams> {
    let chain = read_certificates(authority.certificate.as_bytes(), None).ok()?;
    let (_, old) = parse_x509_certificate(chain.first()?).ok()?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for part in old.subject().iter_attributes() {
        let kind: Vec<u64> = part.attr_type().iter()?.collect();
        let text = part.as_str().ok()?;
        let value = match part.attr_value().tag() {
            Tag::PrintableString => DnValue::PrintableString(PrintableString::try_from(text).ok()?),
            _ => DnValue::Utf8String(text.to_owned()),
        };
        params.distinguished_name.push(DnType::from_oid(&kind), value);
    }
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    for extension in old.iter_extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => {
                params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
            }
            ParsedExtension::BasicConstraints(limit) if limit.path_len_constraint == Some(0) => {
                params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            }
            _ => {}
        }
    }
    Some(params)
}

fn pair(issued: &IssuedCertificate) -> CertificateAndKey {
    CertificateAndKey {
        certificate: issued.certificate.clone(),
        key: issued.key.reveal().to_owned(),
    }
}
