//! [`MirrorProgress`]: how far a link or `klamm mirror` is, as status, metrics and health show it.

use serde::{Deserialize, Serialize};

/// The accepted age of a standby's last complete cut.
pub const CUT_SECONDS_MAX: f64 = klamm_monitoring::health::Problem::StandbyCutOld.limit_ms() as f64 / 1_000.0;

/// The name of the phase from the request for a drill until its writes are discarded.
pub(crate) const DRILL_PHASE: &str = "drill";

/// The beginning of a link's problem about [mirrors that are copied again](crate::AbsentTopic::is_copied_again). It sorts before
/// most other problems, so a shortened report keeps it.
pub(crate) const COPIED_AGAIN: &str =
    "a failover would leave these topics empty or incomplete, as they are being copied again";

/// The last report of a link or of `klamm mirror`. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorProgress {
    /// The id of the cluster that it follows.
    pub source_id: String,
    /// The [phase](crate::LinkPhase::name) of a link; `None` for `klamm mirror`.
    pub phase: Option<String>,
    /// When it has reported.
    pub at_ms: i64,
    /// When the source has last responded.
    pub contact_ms: i64,
    /// How many offsets the mirrors lacked then.
    pub lag_records: i64,
    /// The mirrors have all records that the source had at this time.
    pub caught_up_ms: i64,
    /// The time of the last complete cut.
    pub cut_ms: Option<i64>,
    /// The topics that are furthest behind, each with its lag in offsets.
    pub topics: Vec<(String, i64)>,
    /// What keeps it from copying, or from finishing its phase.
    pub problems: Vec<String>,
    /// What it leaves out, without being held up.
    pub warnings: Vec<String>,
}

fn seconds(since_ms: i64, now_ms: i64) -> f64 {
    now_ms.saturating_sub(since_ms).max(0) as f64 / 1000.0
}

impl MirrorProgress {
    /// The progress of a copy that begins now.
    pub fn beginning_at(source_id: &str, now_ms: i64) -> MirrorProgress {
        MirrorProgress {
            source_id: source_id.to_owned(),
            contact_ms: now_ms,
            caught_up_ms: now_ms,
            ..MirrorProgress::default()
        }
    }

    /// Whether a drill keeps the link from copying.
    pub fn is_drill(&self) -> bool {
        self.phase.as_deref() == Some(DRILL_PHASE)
    }

    /// The problem that names the topics which the standby lacks while it copies them again.
    pub fn copied_again(&self) -> Option<&str> {
        (self.problems.iter().map(String::as_str)).find(|line| line.starts_with(COPIED_AGAIN))
    }

    /// Whether it should be copying. The link of a primary is not.
    pub fn follows(&self) -> bool {
        !matches!(self.phase.as_deref(), Some("primary" | "announcing"))
    }

    /// The age of the oldest record that the mirrors may lack. It grows while there is no report.
    pub fn lag_seconds(&self, now_ms: i64) -> f64 {
        seconds(self.caught_up_ms, now_ms)
    }

    /// The time since the source has last responded.
    pub fn contact_seconds(&self, now_ms: i64) -> f64 {
        seconds(self.contact_ms, now_ms)
    }

    /// The age of the last complete cut.
    pub fn cut_seconds(&self, now_ms: i64) -> Option<f64> {
        self.cut_ms.map(|cut_ms| seconds(cut_ms, now_ms))
    }

    /// The time since it has reported.
    pub fn report_seconds(&self, now_ms: i64) -> f64 {
        seconds(self.at_ms, now_ms)
    }
}
