//! Klamm's own fields in a Fetch response.

use klamm_protocol_derive::Struct;

/// What a replica tells another one about its log, beyond Kafka's fields. A replica skips the tags that it does not
/// know.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct PartitionExtension {
    /// In a compacted log, the end of what every replica has; -1 when unknown.
    #[field(tag = 0, tagged = "0+", default = "-1")]
    pub replicated_end: i64,
    /// Whether compaction may have removed tombstones that the fetching replica still needs.
    #[field(tag = 1, tagged = "0+")]
    pub lacks_expirable: bool,
    /// If the log lacks its oldest segments, the end of the records that no replica has; otherwise -1.
    #[field(tag = 2, tagged = "0+", default = "-1")]
    pub lost_end: i64,
}
