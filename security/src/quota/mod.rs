//! Quotas of users, client ids and addresses, by Kafka's rules (KIP-13, KIP-55, KIP-124, KIP-599,
//! KIP-612).
//!
//! [`QuotaTable`] has the limits, and the clients that share each. [`QuotaLedger`] measures the clients' use, and returns
//! how long a client must wait (KIP-219).

mod filter;
mod key;
mod ledger;
mod meter;
mod table;

pub use filter::{EntityFilter, PartFilter};
pub use key::QuotaKey;
pub use ledger::QuotaLedger;
pub use meter::RateMeter;
pub use table::{EntityName, QuotaBucket, QuotaEntity, QuotaError, QuotaLimit, QuotaTable};
