//! Small types that any module may use. They know no request, partition or setting.

pub mod deadlines;
pub mod ids;
pub mod leaf_mutex;
pub mod limits;
pub mod random;
pub mod small_list;
pub mod work_budget;
pub mod write_pacing;
