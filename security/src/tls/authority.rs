//! A certificate authority, for trying TLS out and for tests.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

use super::store::{KeyAndChain, StoreError, key_of_pem};
use crate::secret::Secret;

/// Certificates are valid from an hour before they are made, as clocks differ.
const GRACE: Duration = Duration::hours(1);

/// A certificate and its private key, in PEM.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// The certificate.
    pub certificate: String,
    /// The key in PKCS#8, which Kafka's clients accept too.
    pub key: Secret,
}

impl IssuedCertificate {
    /// Both in the form that TLS needs.
    ///
    /// # Errors
    /// Never for certificates made here.
    pub fn key_and_chain(&self) -> Result<KeyAndChain, StoreError> {
        key_of_pem(self.key.reveal(), &self.certificate, None)
    }
}

/// Signs certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Its own certificate, which must be trusted.
    pub own: IssuedCertificate,
}

/// How long a certificate is valid.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    /// The present time, in milliseconds since 1970.
    pub now_ms: i64,
    /// Number of days.
    pub days: i64,
}

impl Validity {
    fn range(self) -> (OffsetDateTime, OffsetDateTime) {
        let now = OffsetDateTime::UNIX_EPOCH.saturating_add(Duration::milliseconds(self.now_ms));
        (
            now.saturating_sub(GRACE),
            now.saturating_add(Duration::days(self.days)),
        )
    }
}

impl Authority {
    /// A new authority.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn new(name: &str, validity: Validity) -> Result<Authority, rcgen::Error> {
        Authority::signed(params(name, validity), KeyPair::generate()?)
    }

    /// An authority of this name and key with a new certificate. The old certificate and the new one each verify
    /// everything that the key has signed.
    ///
    /// # Errors
    /// If the text is no key.
    pub fn renewed(name: &str, key: &Secret, validity: Validity) -> Result<Authority, rcgen::Error> {
        let mut params = params(name, validity);
        // The default serial number derives from the key, but two certificates of one issuer must have
        // different ones.
        params.serial_number = Some(validity.now_ms.unsigned_abs().into());
        Authority::signed(params, KeyPair::from_pem(key.reveal())?)
    }

    fn signed(mut params: CertificateParams, key: KeyPair) -> Result<Authority, rcgen::Error> {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let own = IssuedCertificate {
            certificate: params.self_signed(&key)?.pem(),
            key: Secret::new(key.serialize_pem()),
        };
        Ok(Authority {
            issuer: Issuer::new(params, key),
            own,
        })
    }

    /// Loads an authority.
    ///
    /// # Errors
    /// If the texts are no certificate and key.
    pub fn read(own: IssuedCertificate) -> Result<Authority, rcgen::Error> {
        let key = KeyPair::from_pem(own.key.reveal())?;
        Ok(Authority {
            issuer: Issuer::from_ca_cert_pem(&own.certificate, key)?,
            own,
        })
    }

    /// Makes a certificate for a server or client. `hosts` are the server's names and addresses; a client needs none.
    ///
    /// # Errors
    /// If a host is not valid in a certificate.
    pub fn issue(
        &self,
        name: &str,
        hosts: &[String],
        validity: Validity,
    ) -> Result<IssuedCertificate, rcgen::Error> {
        let mut params = params(name, validity);
        params.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Brokers are clients of each other.
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Ok(IssuedCertificate {
            certificate: params.signed_by(&key, &self.issuer)?.pem(),
            key: Secret::new(key.serialize_pem()),
        })
    }
}

fn params(name: &str, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = validity.range();
    params
}
