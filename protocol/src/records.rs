//! [`Records`]: the bytes of records, which are passed on without parsing.

use std::ops::Range;

use bytes::Bytes;

use crate::record::Batch;

/// The bytes of record batches (or of an old message set), in one or more shared parts.
///
/// [`crate::record`] parses them. Parts are never merged by copying, so a Fetch response shares the bytes that a log
/// has mapped or received.
#[derive(Clone, Debug, Default)]
pub struct Records {
    parts: Parts,
}

// A single part is the common case, and needs no allocation.
#[derive(Clone, Debug)]
enum Parts {
    One([Bytes; 1]),
    Many(Vec<Bytes>),
    /// The parts of these batches.
    Parsed(Box<(Vec<Bytes>, Vec<Batch>)>),
}

impl Default for Parts {
    fn default() -> Parts {
        Parts::Many(Vec::new())
    }
}

impl Records {
    /// Makes records from these parts, in order.
    pub fn from_parts(parts: Vec<Bytes>) -> Records {
        Records {
            parts: Parts::Many(parts),
        }
    }

    /// Makes records that remember their batches, so that [`Records::into_batches`] need not verify the CRCs again.
    pub fn from_batches(batches: Vec<Batch>) -> Records {
        let parts = batches.iter().flat_map(Batch::parts).collect();
        Records {
            parts: Parts::Parsed(Box::new((parts, batches))),
        }
    }

    /// The batches that [`Records::from_batches`] was given.
    ///
    /// # Errors
    /// The records themselves, if they were made from bytes.
    #[inline]
    pub fn into_batches(self) -> Result<Vec<Batch>, Records> {
        match self.parts {
            Parts::Parsed(parsed) => Ok(parsed.1),
            _ => Err(self),
        }
    }

    /// The parts in order; empty without records.
    #[inline]
    pub fn parts(&self) -> &[Bytes] {
        match &self.parts {
            Parts::One(part) => part,
            Parts::Many(parts) => parts,
            Parts::Parsed(parsed) => &parsed.0,
        }
    }

    /// The total size of all parts.
    #[inline]
    pub fn len(&self) -> usize {
        self.parts().iter().map(Bytes::len).sum()
    }

    /// Whether there are no bytes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.parts().iter().all(Bytes::is_empty)
    }

    /// Some of the bytes, without a copy.
    pub fn slice(&self, range: Range<usize>) -> Records {
        let mut parts = Vec::new();
        let mut at = 0;
        for part in self.parts() {
            let (begin, end) = (range.start.max(at), range.end.min(at + part.len()));
            if begin < end {
                parts.push(part.slice(begin - at..end - at));
            }
            at += part.len();
        }
        Records::from_parts(parts)
    }

    /// All bytes in one buffer; copies only if there are several parts.
    #[inline]
    pub fn to_bytes(&self) -> Bytes {
        match self.parts() {
            [] => Bytes::new(),
            [one] => one.clone(),
            parts => parts.concat().into(),
        }
    }
}

impl From<Bytes> for Records {
    fn from(bytes: Bytes) -> Records {
        Records {
            parts: Parts::One([bytes]),
        }
    }
}

// Compares the bytes, however they are divided into parts.
impl PartialEq for Records {
    fn eq(&self, other: &Records) -> bool {
        self.len() == other.len() && self.to_bytes() == other.to_bytes()
    }
}

impl Eq for Records {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equality_does_not_see_where_parts_are_cut() {
        let cut = Records::from_parts(vec![Bytes::from_static(b"ab"), Bytes::from_static(b"c")]);
        assert_eq!(cut, Records::from(Bytes::from_static(b"abc")));
        assert_ne!(cut, Records::from(Bytes::from_static(b"abd")));
        assert_eq!(cut.len(), 3);
        assert!(Records::default().is_empty());
    }

    #[test]
    fn a_slice_goes_over_the_parts() {
        let cut = Records::from_parts(vec![Bytes::from_static(b"abc"), Bytes::from_static(b"def")]);
        assert_eq!(cut.slice(1..5), Records::from(Bytes::from_static(b"bcde")));
        assert_eq!(cut.slice(3..9), Records::from(Bytes::from_static(b"def")));
        assert!(cut.slice(6..9).is_empty());
    }
}
