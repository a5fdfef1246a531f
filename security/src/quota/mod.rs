//! Quotas of users, client ids and addresses, by Kafka's rules (KIP-13, KIP-55, KIP-124, KIP-599,
//! KIP-612).
//!
//! [`QuotaTable`] has the limits, and the clients that share each. [`Ledger`] measures the clients' use, and returns
//! how long a client must wait (KIP-219).

mod filter;
mod key;
mod ledger;
mod meter;
mod table;

pub use filter::{EntityFilter, PartFilter};
pub use key::QuotaKey;
pub use ledger::Ledger;
pub use meter::Meter;
pub use table::{Bucket, Entity, Limit, Part, QuotaError, QuotaTable};
