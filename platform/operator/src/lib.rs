//! The operator: keeps clusters on Kubernetes as the custom resources of Strimzi and Hikube declare them.
//!
//! `reconcile` decides: it takes the observed state of one cluster and returns the steps to take. It calls one module
//! for each kind of object: `brokers` with their `layout`, `disks`, `racks`, `restarts`, `evictions`, `addresses`, `routes`,
//! `authorities`, `certificates`, `storage` and `policies`; `topics`, `users`, `connect`, `connectors` with their `grants`, the `placement` of
//! partitions, also for `new_brokers`; and `hikube`, which expands to the others. `handover` and `mirror` bring a cluster over from Strimzi.
//! `declared`, `templates`, `volumes`, `http_ports`, `oauth`, `custom_listeners`, `client_settings` and `sign_on` parse
//! the users' objects, `fields` and `names` find what is not supported,
//! `refusals` and `accepted` keep the last good state running, and `health` and `status` report the outcome. `shell` watches, queries and executes the steps; no other module does I/O.
//!
//! The operator stores no state of its own: everything that must survive a restart is in the objects, such as their `ownership`.

mod accepted;
mod addresses;
mod authorities;
mod bridge;
mod brokers;
mod certificates;
mod client_settings;
mod cluster_problems;
mod connect;
mod connector_secrets;
mod connectors;
mod custom_listeners;
mod declared;
mod disks;
mod evictions;
pub mod fields;
mod grants;
mod handover;
mod health;
mod hikube;
mod http_certificate;
mod http_ports;
mod layout;
mod login;
mod mirror;
mod names;
mod new_brokers;
mod oauth;
pub mod object;
mod ownership;
mod placement;
pub mod plan;
mod pods;
mod policies;
mod racks;
mod reconcile;
mod refusals;
mod restarts;
mod routes;
mod secret_references;
pub mod secrets;
mod shell;
mod sign_on;
mod status;
mod storage;
mod templates;
mod topics;
mod upgrade;
mod users;
mod volumes;

pub use new_brokers::preferred_elections;
pub use reconcile::reconcile;
pub use shell::{Options, await_file, keep_restarting, run};
