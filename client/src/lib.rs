//! A small Kafka client, used by the command line and by every platform service.
//!
//! Start with [`Cluster`]: it has the metadata of the brokers, and one [`Connection`] to each of them. [`Admin`]
//! manages the cluster, [`Producer`] writes, [`TransactionalProducer`] writes atomically, [`Consumer`] reads, with
//! assigned partitions or as a member of a group; a [`Membership`](group::Membership) assigns other kinds of work. This
//! crate does not depend on the broker: it works with any Kafka from 2.4 on. The state machines (matching responses,
//! choice of versions, batching, partitioning, assignment) have no sockets or clocks. Many clients of one user can
//! share a [`ConnectionPool`].
//!
//! [`Dial`](klamm_support::Dial) opens the streams: TCP by default; [`SecureDialer`] adds TLS and a login. [`topic_log`] reads state that
//! is kept in a topic.
//!
//! Not here: the group protocol of KIP-848.

pub mod admin;
mod call;
mod cluster;
pub mod connection;
pub mod consumer;
mod controller_contact;
mod error;
pub mod group;
mod internal;
pub mod key_generations;
mod metadata;
mod msk;
mod pool;
pub mod producer;
pub mod record_times;
mod secured;
mod step;
mod topic_ids;
pub mod topic_log;
mod topic_name;
pub mod transactions;

pub use admin::Admin;
pub use call::Call;
pub use cluster::{Cluster, Options};
pub use connection::Connection;
pub use consumer::Consumer;
pub use error::Error;
pub use internal::{is_internal_group, is_internal_topic};
pub use metadata::{BrokerAddress, Metadata, PartitionMetadata, TopicMetadata};
pub use msk::{MskSigner, MskSignerFactory};
pub use pool::ConnectionPool;
pub use producer::Producer;
pub use secured::{LoginRefused, SecureDialer};
pub use step::CallFuture;
pub use topic_ids::TopicIds;
pub use topic_name::check_topic_name;
pub use transactions::TransactionalProducer;
