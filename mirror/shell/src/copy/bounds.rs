//! [`MirrorBounds`]: the start and the retention that the user of `klamm mirror` has chosen.

use std::collections::BTreeSet;

use klamm_protocol::Str;

use super::reader::Offsets;

/// How the mirrors' records differ from those of their sources by the user's choice.
#[derive(Debug, Default)]
pub struct MirrorBounds {
    /// The records before these offsets are not copied.
    pub starts: Offsets,
    /// These mirrors keep the records that their sources delete.
    pub own_retention: BTreeSet<Str>,
}
