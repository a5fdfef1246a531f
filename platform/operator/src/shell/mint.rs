//! Generates real random keys, certificates and passwords.

use klamm_security::Secret;
use klamm_security::tls::CertificateFacts;
use klamm_security::tls::authority::{Authority, Issued, Validity};
use klamm_security::tls::store::key_of_pem;

use crate::secrets::{Mint, Pair};

/// Makes it.
pub struct Real;

impl Mint for Real {
    fn authority(&mut self, name: &str, key: Option<&str>, now_ms: i64, days: i64) -> Result<Pair, String> {
        let validity = Validity { now_ms, days };
        let made = match key {
            Some(key) => Authority::renewed(name, &Secret::new(key.to_owned()), validity),
            None => Authority::new(name, validity),
        };
        made.map(|made| pair(&made.own))
            .map_err(|error| error.to_string())
    }

    fn ends_ms(&self, pair: &Pair) -> Option<i64> {
        let read = key_of_pem(&pair.key, &pair.certificate, None).ok()?;
        Some(CertificateFacts::of(read.chain.first()?)?.ends_ms)
    }

    fn issue(
        &mut self,
        authority: &Pair,
        name: &str,
        hosts: &[String],
        now_ms: i64,
        days: i64,
    ) -> Result<Pair, String> {
        let own = Issued {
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

fn pair(issued: &Issued) -> Pair {
    Pair {
        certificate: issued.certificate.clone(),
        key: issued.key.reveal().to_owned(),
    }
}
