//! The settings of traces.

use super::values::Values;

/// Which requests are traced, and where their spans go.
#[derive(Clone, Debug)]
pub struct TraceConfig {
    /// The address of the collector; `None` if traces are off.
    pub endpoint: Option<String>,
    /// The share of all requests that is traced, in `[0, 1]`.
    pub ratio: f64,
    /// A request that takes this long is traced in any case.
    pub slow_ms: Option<u64>,
}

impl TraceConfig {
    pub(super) fn read(values: &Values) -> TraceConfig {
        let text = |name| values.text(name).filter(|text| !text.is_empty());
        let ratio = text("klamm.traces.ratio").and_then(|ratio| ratio.parse().ok());
        TraceConfig {
            endpoint: text("klamm.traces.endpoint").map(str::to_owned),
            ratio: ratio.unwrap_or(0.0),
            slow_ms: u64::try_from(values.long("klamm.traces.slow.ms")).ok(),
        }
    }
}
