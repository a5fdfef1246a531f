//! The data that consumers exchange through JoinGroup and SyncGroup. Each begins with an int16 version.
//!
//! A reader that knows fewer versions reads the fields it knows and leaves the rest. (Kafka: `ConsumerProtocol`.)

use bytes::Bytes;

use crate::Str;
use crate::derive::{Message, Struct};

/// A consumer's subscription.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0-3")]
pub struct ConsumerProtocolSubscription {
    /// The topics.
    pub topics: Vec<Str>,
    /// Data of the assignor.
    #[field(nullable = "0+", default = "null")]
    pub user_data: Option<Bytes>,
    /// The partitions that the consumer currently owns (KIP-429).
    #[field(versions = "1+", ignorable)]
    pub owned_partitions: Vec<TopicPartition>,
    /// The generation in which it got them, -1 when unknown (KIP-792).
    #[field(versions = "2+", default = "-1", ignorable)]
    pub generation_id: i32,
    /// Its rack (KIP-881).
    #[field(versions = "3+", nullable = "3+", default = "null", ignorable)]
    pub rack_id: Option<Str>,
}

/// A consumer's assignment.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0-3")]
pub struct ConsumerProtocolAssignment {
    /// The partitions.
    pub assigned_partitions: Vec<TopicPartition>,
    /// Data of the assignor.
    #[field(nullable = "0+", default = "null")]
    pub user_data: Option<Bytes>,
}

/// Partitions of a topic.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct TopicPartition {
    /// The topic.
    pub topic: Str,
    /// The partitions.
    pub partitions: Vec<i32>,
}
