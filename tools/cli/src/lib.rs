//! The commands for a running cluster, of Klamm or any other broker with Kafka's protocol.
//!
//! Each noun has a file. `klamm_client` has the protocol; these files have the arguments, and print the responses for
//! people (`--format table`) or programs (`--format json`) with `report`.

mod acl;
mod api_versions;
mod bench;
mod binary;
mod bundle;
mod cluster;
mod codec;
mod command;
mod config;
mod connector;
mod connector_file;
mod connector_resource;
mod consume;
mod elect;
mod failure;
mod group;
mod group_lag;
mod group_queue;
mod health;
mod input;
mod json_record;
mod kcat_record;
mod lost;
mod mirror;
mod moves;
mod offsets_file;
mod options;
mod outcome;
mod pattern;
mod produce;
mod profile;
mod progress;
mod quota;
mod report;
#[cfg(feature = "registry")]
mod schema;
mod scripts;
mod seed;
mod signals;
#[cfg(feature = "sql")]
mod sql;
#[cfg(feature = "sql")]
mod sql_connectors;
#[cfg(feature = "sql")]
mod sql_editor;
#[cfg(feature = "sql")]
mod sql_responses;
#[cfg(feature = "sql")]
mod sql_table;
mod standby;
mod standby_role;
mod storage;
#[cfg(feature = "tables")]
mod table;
mod tail;
mod template;
mod timestamps;
mod tls;
mod top;
mod topic;
mod transaction;
mod unseen;
mod user;
mod yaml_value;

pub use self::api_versions::ServedApi;
pub use self::bundle::write_bundle;
pub use self::command::Command;
pub use self::failure::Failure;
pub use self::lost::LostArgs;
pub(crate) use self::options::Access;
pub use self::options::{ClusterArgs, FormatArgs};
use self::options::{ExecuteArgs, assignment, connect};
pub use self::outcome::run;
use self::outcome::show_results;
pub use self::profile::{profile_variables, with_profile};
pub use self::progress::ProgressBar;
pub use self::report::Format;
use self::report::{Report, Table};
pub use self::scripts::run_script;
pub use self::seed::Seed;
pub use self::signals::StopSignals;
pub use self::standby::StandbyArgs;
pub use self::timestamps::{iso, timestamp_ms};
