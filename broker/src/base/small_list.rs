//! Lists on the path of a request, which should need no allocation.

/// A list that holds one element without an allocation: most requests name one partition.
pub(crate) type SmallList<T> = smallvec::SmallVec<T, 1>;

/// A list of effects or jobs is kept for the next event if its capacity is at most this.
pub(crate) const REUSED_ITEMS_MAX: usize = 64;
