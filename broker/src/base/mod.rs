//! Small types that any module may use. They know no request, partition or setting.

pub(crate) mod deadlines;
pub(crate) mod ids;
pub(crate) mod leaf_mutex;
pub(crate) mod limits;
pub(crate) mod random;
pub(crate) mod retention_clock;
pub(crate) mod small_list;
pub(crate) mod work_budget;
pub(crate) mod write_pacing;
