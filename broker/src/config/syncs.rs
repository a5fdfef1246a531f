//! The settings of the syncs that no topic asks for.

use super::Values;

#[derive(Clone, Copy, Debug)]
pub(crate) struct SyncConfig {
    /// Without it, only `flush.messages` and `flush.ms` decide, as in Kafka.
    pub is_enabled: bool,
    /// Most background syncs a second in one log directory.
    pub background_rate: u64,
    /// Whether a user has set that rate. It then holds however long the syncs take.
    pub is_rate_set: bool,
}

impl SyncConfig {
    pub(crate) fn read(values: &Values) -> SyncConfig {
        SyncConfig {
            is_enabled: values.boolean("klamm.sync.enable"),
            background_rate: values.span("klamm.sync.rate"),
            is_rate_set: values.set("klamm.sync.rate").is_some(),
        }
    }
}
