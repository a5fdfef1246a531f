//! How a node shows another node's admin port that it belongs to the cluster, without a user's password.
//!
//! The keys are the brokers' secret incarnation ids, which all nodes have in their metadata. An eavesdropper can only repeat
//! the same request for some minutes, and learns the same list of problems that passes the network anyway.

use std::collections::BTreeMap;
use std::fmt::Write;

use klamm_broker::server::is_secret_incarnation;
use klamm_consensus::image::MetadataImage;
use klamm_security::{Secret, Token};
use klamm_support::clock::unix_ms;

/// How far the time of a signature may be from the receiver's clock.
pub(crate) const SKEW_MINUTES_MAX: u64 = 15;

/// A request is signed with several keys, since two nodes' metadata differ while a broker restarts.
const SIGNATURES_MAX: usize = 3;

/// The keys of a cluster's brokers, those of active ones first.
pub(crate) struct NodeKeys(Vec<(i32, Secret)>);

impl NodeKeys {
    pub(crate) fn of(image: &MetadataImage) -> NodeKeys {
        let secret = image
            .brokers()
            .filter(|broker| is_secret_incarnation(broker.incarnation));
        let mut brokers = Vec::from_iter(secret);
        brokers.sort_by_key(|broker| broker.fenced);
        let keys = brokers
            .iter()
            .map(|broker| (broker.id.0, Secret::new(hex(&broker.incarnation.0))));
        NodeKeys(keys.collect())
    }

    /// The query of a request for a node's problems.
    pub(crate) fn sign(&self, with_names: bool, now_seconds: u64) -> String {
        let signed = format!("names={with_names}&time={now_seconds}");
        let keys = self.0.iter().take(SIGNATURES_MAX);
        let signatures = keys.map(|(id, key)| format!("{id}.{}", signature(key, &signed).reveal()));
        format!("{signed}&signatures={}", Vec::from_iter(signatures).join(","))
    }

    /// Whether the query asks for names; `None` unless a node of the cluster has signed it recently.
    pub(crate) fn verify(&self, query: &str, now_seconds: u64) -> Option<bool> {
        let (signed, signatures) = query.split_once("&signatures=")?;
        let signatures = signatures.split(',').take(SIGNATURES_MAX);
        let signatures: BTreeMap<i32, &str> = signatures
            .filter_map(|pair| pair.split_once('.'))
            .filter_map(|(id, signature)| Some((id.parse().ok()?, signature)))
            .collect();
        let is_right = |(id, key): &(i32, Secret)| {
            let sent = signatures.get(id);
            sent.is_some_and(|sent| signature(key, signed).is(sent))
        };
        let (with_names, time) = signed.strip_prefix("names=")?.split_once("&time=")?;
        let is_recent = now_seconds.abs_diff(time.parse().ok()?) <= SKEW_MINUTES_MAX * 60;
        (is_recent && self.0.iter().any(is_right)).then_some(with_names == "true")
    }
}

fn signature(key: &Secret, signed: &str) -> Secret {
    Secret::new(hex(&Token::hmac(key, signed)))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// The time for signatures.
pub(crate) fn now_seconds() -> u64 {
    unix_ms().unsigned_abs() / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(keys: &[(i32, &str)]) -> NodeKeys {
        NodeKeys(keys.iter().map(|(id, key)| (*id, Secret::new(*key))).collect())
    }

    #[test]
    fn only_a_recent_and_unchanged_request_with_a_shared_key_is_accepted() {
        let query = keys(&[(1, "restarted"), (2, "two")]).sign(false, 5000);
        let receiver = keys(&[(1, "one"), (2, "two")]);
        assert_eq!(receiver.verify(&query, 5100), Some(false));
        assert_eq!(receiver.verify(&receiver.sign(true, 5000), 4900), Some(true));
        assert!(!query.contains("two"));
        for (query, now) in [
            (query.clone(), 6000),
            (query.replace("false", "true"), 5000),
            (query.replace("time=5000", "time=6000"), 6000),
            (keys(&[(1, "foreign")]).sign(true, 5000), 5000),
            (keys(&[]).sign(true, 5000), 5000),
        ] {
            assert_eq!(receiver.verify(&query, now), None, "{query}");
        }
    }
}
