//! ksqlDB's names for the topics and the group of a query.

use aws_lc_rs::digest::{SHA256, digest};
use klamm_protocol::Str;

/// The default prefix of ksqlDB's internal topics.
const SERVICE: &str = "_confluent-ksql-default_";

/// A longer name is cut, and gets its hash. No topic's name may have more than 249 characters.
const COPY_NAME_CHARS: usize = 200;

pub(crate) fn internal_prefix(query: &str) -> String {
    format!("{SERVICE}query_{query}-")
}

pub(crate) fn repartition_topic(query: &str, suffix: &str) -> Str {
    (internal_prefix(query) + suffix).into()
}

pub(crate) fn offsets_topic(query: &str) -> Str {
    (internal_prefix(query) + "offsets").into()
}

/// The name of a topic's compacted copy, and of the transactions that write it. It has the prefix of the queries' topics, to
/// which a separate server has rights. No query's id is in lower case. Brokers reserve the prefix, so that an ACL for
/// all topics does not open a copy.
pub(crate) fn copy_topic(topic: &str) -> Str {
    let mut name = format!("{}{topic:.COPY_NAME_CHARS$}", internal_prefix("copy"));
    if topic.len() >= COPY_NAME_CHARS {
        name += &hex::encode(&digest(&SHA256, topic.as_bytes()).as_ref()[..6]);
    }
    name.into()
}

pub(crate) fn is_copy_topic(topic: &str) -> bool {
    topic.starts_with(&internal_prefix("copy"))
}

/// Returns the query among `ids` that owns this internal topic. A prefix match is not enough, because the topics of
/// query `A-B` also begin with the prefix of query `A`.
pub(crate) fn owner_of<'a>(topic: &str, ids: impl Iterator<Item = &'a String>) -> Option<&'a String> {
    if !topic.starts_with(SERVICE) {
        return None;
    }
    ids.filter(|id| topic.starts_with(&internal_prefix(id)))
        .max_by_key(|id| id.len())
}

pub(crate) fn group_id(query: &str) -> Str {
    format!("{SERVICE}query_{query}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_does_not_own_the_topics_of_one_whose_id_begins_with_its_own() {
        let ids = ["A", "A-B"].map(String::from);
        for id in &ids {
            let topic = internal_prefix(id) + "changelog";
            assert_eq!(owner_of(&topic, ids.iter()), Some(id));
        }
        assert_eq!(owner_of("A-changelog", ids.iter()), None);
    }
}
