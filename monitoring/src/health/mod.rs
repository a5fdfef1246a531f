//! What the nodes, the commands, the console and the operator know about health: the table of [`Problem`]s, the [`Finding`] of
//! one, and the [`Silence`]s that accept some for a time.
//!
//! Only a node judges, in `klamm/src/admin`. All others show its [`HealthList`], which they get from its admin port, or by
//! [`broker_health`].

mod finding;
#[cfg(test)]
mod generated;
mod problem;
mod silence;

use klamm_client::{Cluster, Error};

pub use self::finding::{Finding, Findings, HealthList};
pub use self::problem::{Problem, ProblemArea, ProblemDefinition, ProblemScope, Severity};
pub use self::silence::{SILENCES, Silence};
use crate::resource::{PROBLEMS_RESOURCE, read_resource};

/// The list of one broker, through Kafka's protocol. `None` if it has none for this user, as Kafka and Klamm 0.6 have not.
///
/// # Errors
/// Those of `Cluster::call`.
pub async fn broker_health(cluster: &Cluster, broker: i32) -> Result<Option<HealthList>, Error> {
    let entries = read_resource(cluster, broker, PROBLEMS_RESOURCE, broker.to_string().into()).await?;
    Ok(entries.map(|entries| HealthList::from_iter(entries.into_iter().map(|(_, finding)| finding))))
}
