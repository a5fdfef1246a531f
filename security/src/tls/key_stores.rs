//! [`KeyStores`]: the key and the trusted authorities that a port or an outgoing connection uses, and the rules for
//! replacing them.
//!
//! The two are replaced independently. Otherwise an authority that was removed would stay trusted for as long as the key
//! store has a fault.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::config::{certified, check_issuer, provider, roots};
use super::store::KeyAndChain;

/// A certificate that was just issued may begin this far in the future, as clocks differ.
const CLOCK_SKEW_MS: i64 = 60_000;

/// The state of a port's keys, for health and metrics. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyStatus {
    /// The name of the listener, or of the HTTP service.
    pub listener: String,
    /// When the certificate in use expires.
    pub ends_ms: Option<i64>,
    /// For how long that certificate was issued.
    pub lifetime_ms: i64,
    /// When the first of the authorities that the port depends on expires.
    pub authority_ends_ms: Option<i64>,
    /// For how long that authority's certificate was issued.
    pub authority_lifetime_ms: i64,
    /// Why the port does not use what its settings and files have now.
    pub refusals: Vec<String>,
}

impl KeyStatus {
    /// The status of a port that never had a usable key.
    pub fn unusable(listener: &str, reason: String) -> KeyStatus {
        KeyStatus {
            listener: listener.to_owned(),
            refusals: vec![reason],
            ..KeyStatus::default()
        }
    }
}

/// The last key and the last trust store that were accepted.
#[derive(Clone, Debug)]
pub struct KeyStores {
    key: Option<Arc<KeyAndChain>>,
    trusted: Arc<[CertificateDer<'static>]>,
    pub(super) refusals: Vec<String>,
}

impl KeyStores {
    /// The stores at a start. Nothing could stay in use in their place, so they are not checked.
    pub fn new(key: Option<KeyAndChain>, trusted: Vec<CertificateDer<'static>>) -> KeyStores {
        KeyStores {
            key: key.map(Arc::new),
            trusted: trusted.into(),
            refusals: Vec::new(),
        }
    }

    /// A copy of the key.
    pub fn key(&self) -> Option<KeyAndChain> {
        self.key.as_deref().map(copy_key)
    }

    /// The key's certificates; empty without a key.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        self.key.as_ref().map_or(&[], |key| &key.chain)
    }

    /// The trusted authorities; empty without a trust store.
    pub fn trusted(&self) -> &[CertificateDer<'static>] {
        &self.trusted
    }

    /// What the latest renewal has refused, and why.
    pub fn refusals(&self) -> &[String] {
        &self.refusals
    }

    /// Whether both have the same certificates. A certificate determines its key.
    pub fn is_same(&self, other: &KeyStores) -> bool {
        self.chain() == other.chain() && self.trusted == other.trusted
    }

    /// The status of the port with this name.
    pub fn status(&self, listener: &str) -> KeyStatus {
        let own = self.chain().first().and_then(parse).as_ref().map(Expiry::of);
        let authority = authority_expiry(self.chain(), &self.trusted);
        KeyStatus {
            listener: listener.to_owned(),
            ends_ms: own.map(|own| own.ends_ms),
            lifetime_ms: own.map_or(0, |own| own.lifetime_ms),
            authority_ends_ms: authority.map(|authority| authority.ends_ms),
            authority_lifetime_ms: authority.map_or(0, |authority| authority.lifetime_ms),
            refusals: self.refusals.clone(),
        }
    }

    /// Checks that a key works, and that the other side would not refuse its certificate for its dates.
    ///
    /// # Errors
    /// Why the key must not replace the one in use.
    pub fn check_key(&self, key: &KeyAndChain, now_ms: i64) -> Result<(), String> {
        certified(&provider(), copy_key(key)).map_err(|error| error.to_string())?;
        match self.key.as_ref().map(|in_use| check_dates(in_use, now_ms)) {
            // The other side refuses the one in use too.
            Some(Err(_)) => Ok(()),
            Some(Ok(())) | None => check_dates(key, now_ms),
        }
    }

    /// The stores after a renewal. One that is an error, or a trust store without a usable authority, stays as it is, and
    /// has one of the [refusals](KeyStores::refusals). The caller has [checked](KeyStores::check_key) the key.
    #[must_use]
    pub fn renewed(
        &self,
        key: Result<Option<KeyAndChain>, String>,
        trusted: Result<Vec<CertificateDer<'static>>, String>,
    ) -> KeyStores {
        let mut after = KeyStores {
            refusals: Vec::new(),
            ..self.clone()
        };
        match key {
            Ok(key) => after.key = key.map(Arc::new),
            Err(refusal) => after.refusals.push(refusal),
        }
        let trusted = trusted.and_then(|trusted| match roots(&trusted) {
            Err(error) if !trusted.is_empty() => Err(error.to_string()),
            _ => Ok(trusted),
        });
        match trusted {
            Ok(trusted) => after.trusted = trusted.into(),
            Err(refusal) => after.refusals.push(refusal),
        }
        after
    }

    /// Takes back the part of a renewal after which a node would not trust its own certificate, and so not those of
    /// other nodes either. `before` has the stores in use.
    #[must_use]
    pub fn between_nodes(mut self, before: &KeyStores, now_ms: i64) -> KeyStores {
        let check = |truster: &KeyStores, owner: &KeyStores| {
            check_issuer(&truster.trusted, owner.chain(), now_ms + CLOCK_SKEW_MS)
        };
        // If the check fails for the stores in use, they say nothing about those of other nodes.
        let (Ok(()), Err(reason)) = (check(before, before), check(&self, &self)) else {
            return self;
        };
        if check(&self, before).is_err() {
            self.trusted = Arc::clone(&before.trusted);
            (self.refusals).push(format!(
                "the new trust store would refuse the certificates of nodes: {reason}"
            ));
        }
        if let Err(reason) = check(&self, &self) {
            self.key.clone_from(&before.key);
            (self.refusals).push(format!("other nodes would refuse the new certificate: {reason}"));
        }
        self
    }
}

pub(super) fn copy_key(key: &KeyAndChain) -> KeyAndChain {
    KeyAndChain {
        key: key.key.clone_key(),
        chain: key.chain.clone(),
    }
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(certificate)
        .ok()
        .map(|(_, parsed)| parsed)
}

fn ends_ms(certificate: &X509Certificate<'_>) -> i64 {
    certificate.validity().not_after.timestamp().saturating_mul(1000)
}

/// The end of a certificate's validity. Earlier ends sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Expiry {
    ends_ms: i64,
    lifetime_ms: i64,
}

impl Expiry {
    fn of(certificate: &X509Certificate<'_>) -> Expiry {
        let begins_ms = certificate.validity().not_before.timestamp().saturating_mul(1000);
        let ends_ms = ends_ms(certificate);
        Expiry {
            ends_ms,
            lifetime_ms: ends_ms.saturating_sub(begins_ms),
        }
    }
}

fn check_dates(key: &KeyAndChain, now_ms: i64) -> Result<(), String> {
    let certificate = key.chain.first().and_then(parse);
    let certificate = certificate.ok_or("the new certificate is damaged")?;
    let (begins, ends) = (
        certificate.validity().not_before,
        certificate.validity().not_after,
    );
    if ends_ms(&certificate) < now_ms {
        Err(format!("the new certificate has expired on {ends}"))
    } else if begins.timestamp().saturating_mul(1000) > now_ms + CLOCK_SKEW_MS {
        Err(format!("the new certificate is not valid before {begins}"))
    } else {
        Ok(())
    }
}

/// The first expiry among the intermediates of the port's chain, the trusted authority that has issued that chain, and the
/// trust store as a whole. An old authority that is left in the trust store beside its successor does not count.
fn authority_expiry(
    chain: &[CertificateDer<'static>],
    trusted: &[CertificateDer<'static>],
) -> Option<Expiry> {
    let is_self_issued = |one: &X509Certificate<'_>| one.subject().as_raw() == one.issuer().as_raw();
    let others = trusted.iter().filter(|one| Some(*one) != chain.first());
    let chain = Vec::from_iter(chain.iter().filter_map(parse));
    let trusted = Vec::from_iter(others.filter_map(parse));
    let intermediates = chain.iter().skip(1).filter(|one| !is_self_issued(one));
    let root = chain.last().map(|last| last.issuer().as_raw());
    let issuers = trusted.iter().filter(|one| Some(one.subject().as_raw()) == root);
    let ends = intermediates.map(Expiry::of).chain(issuers.map(Expiry::of).max());
    ends.chain(trusted.iter().map(Expiry::of).max()).min()
}
