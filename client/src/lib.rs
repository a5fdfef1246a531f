//! A small Kafka client, used by the command line and by every platform service.
//!
//! Start with [`Cluster`]: it has the metadata of the brokers, and one [`Connection`] to each of them. [`Admin`]
//! manages the cluster, [`Producer`] writes, [`TransactionalProducer`] writes atomically, [`Consumer`] reads, with
//! assigned partitions or as a member of a group; a [`Membership`](group::Membership) assigns other kinds of work. This
//! crate does not depend on the broker: it works with any Kafka from 2.4 on. The state machines (matching responses,
//! choice of versions, batching, partitioning, assignment) have no sockets or clocks. Many clients of one user can
//! share a [`ConnectionPool`].
//!
//! [`Dial`] opens the streams: TCP by default; [`SecureDialer`] adds TLS and a login, with tokens from [`oauth`].
//! [`text`] and [`properties`] read users' files for the whole platform, [`time`] their times, and [`memory`] has its memory budget.
//! [`account`] counts what its parts do with their records.
//!
//! Not here: the group protocol of KIP-848.

pub mod account;
pub mod admin;
mod advice;
mod call;
pub mod clock;
mod cluster;
pub mod connection;
pub mod consumer;
mod dial;
mod error;
mod file;
pub mod group;
mod group_progress;
mod internal;
pub mod key_generations;
pub mod key_watcher;
pub mod lag;
pub mod memory;
mod metadata;
mod msk;
pub mod oauth;
pub mod outbound;
mod pool;
pub mod producer;
pub mod properties;
pub mod providers;
mod record_times;
mod reloadable;
mod secured;
mod security_settings;
pub mod socket;
mod step;
pub mod sync;
pub mod text;
pub mod time;
mod topic_ids;
mod topic_name;
pub mod transactions;
pub mod web;

pub use admin::Admin;
pub use advice::Advice;
pub use call::Call;
pub use cluster::{Cluster, Options};
pub use connection::Connection;
pub use consumer::Consumer;
pub use dial::{Dial, DialFuture, LoginStream, Stream, Tcp, WebLogin, WebToken};
pub use error::Error;
pub use file::{FILE_BYTES_MAX, read_setting_file, read_setting_text};
pub use internal::{is_internal_group, is_internal_topic};
pub use metadata::{BrokerAddress, Metadata, PartitionMetadata, TopicMetadata};
pub use msk::{MskSigner, MskSignerFactory};
pub use pool::ConnectionPool;
pub use producer::Producer;
pub use reloadable::{FileStates, Reloadable};
pub use secured::{LoginRefused, SecureDialer};
pub use security_settings::SettingError;
pub use step::CallFuture;
pub use topic_ids::TopicIds;
pub use topic_name::check_topic_name;
pub use transactions::TransactionalProducer;
