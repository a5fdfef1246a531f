//! The operator: keeps clusters on Kubernetes as custom resources declare them, those of Strimzi and of Hikube.
//!
//! `reconcile` decides: it is given everything that is known of one cluster and answers with what is to be done. It calls one module for
//! each kind of object: `brokers` with their `layout`, `addresses`, `authorities`, `certificates` and `policies`;
//! `topics`, `users`, `connect`, `connectors`, the `placement` of partitions; and `hikube`, which stands for the others.
//! `declared` reads what users write, `status` says how it went. `shell` watches, asks and does; nothing else here waits.
//!
//! It does not keep anything: what it has to know again lies in the objects.

mod addresses;
mod authorities;
mod brokers;
mod certificates;
mod connect;
mod connectors;
pub mod declared;
mod hikube;
mod layout;
pub mod object;
mod placement;
pub mod plan;
mod pods;
mod policies;
mod reconcile;
pub mod secrets;
mod shell;
mod status;
mod topics;
mod users;

pub use reconcile::reconcile;
pub use shell::{Options, run};
