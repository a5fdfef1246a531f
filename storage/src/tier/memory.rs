//! A bucket in memory whose calls can fail, for tests and the simulator.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::owner::OWNERS;
use super::{Bucket, LISTED_MAX, TierError};

/// A fault that is injected into a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketFault {
    /// It succeeds.
    Nothing,
    /// It fails without an effect.
    Refused,
    /// It takes effect, and its response is lost.
    Unanswered,
    /// It fails, and takes effect at [`MemoryBucket::land`].
    Late,
    /// It succeeds, and takes effect again at [`MemoryBucket::land`].
    Twice,
    /// A read returns a wrong bit.
    Flipped,
}

/// The state of a [`MemoryBucket`], for tests to look at and to change.
#[derive(Default)]
pub struct BucketContents {
    /// By name.
    pub objects: BTreeMap<String, Bytes>,
    /// What happens to the next calls.
    pub mishaps: VecDeque<BucketFault>,
    /// The owners' marks, and what happens to the next calls for them. Brokers read their mark all the time, so it counts
    /// neither among the objects nor among the calls.
    pub marks: BTreeMap<String, Bytes>,
    /// See [`BucketContents::marks`].
    pub mark_mishaps: VecDeque<BucketFault>,
    /// Whether deletions are refused.
    pub is_locked: bool,
    /// Whether new objects are refused. An owner's mark can still be replaced.
    pub is_full: bool,
    /// Whether all calls fail.
    pub is_down: bool,
    /// The calls so far.
    pub calls: u64,
    /// Those of them that write or delete.
    pub writes: u64,
    /// Writes that are on their way.
    late: Vec<PendingWrite>,
}

#[derive(Clone)]
struct PendingWrite {
    name: String,
    /// `None` deletes.
    content: Option<Bytes>,
    /// For [`Bucket::put_if`]: what it expects.
    condition: Option<Option<Bytes>>,
}

/// A bucket in memory whose calls can be made to fail.
#[derive(Default)]
pub struct MemoryBucket(Mutex<BucketContents>);

impl BucketContents {
    fn map_of(&mut self, name: &str) -> &mut BTreeMap<String, Bytes> {
        match name.starts_with(OWNERS) {
            true => &mut self.marks,
            false => &mut self.objects,
        }
    }

    /// Returns whether its condition holds.
    fn apply(&mut self, write: PendingWrite) -> bool {
        let map = self.map_of(&write.name);
        if write
            .condition
            .is_some_and(|expected| map.get(&write.name) != expected.as_ref())
        {
            return false;
        }
        match write.content {
            Some(content) => map.insert(write.name, content),
            None => map.remove(&write.name),
        };
        true
    }

    fn begin_call(&mut self, name: &str) -> BucketFault {
        let is_mark = name.starts_with(OWNERS);
        self.calls += u64::from(!is_mark);
        match self.is_down {
            true => BucketFault::Refused,
            false if is_mark => self.mark_mishaps.pop_front().unwrap_or(BucketFault::Nothing),
            false => self.mishaps.pop_front().unwrap_or(BucketFault::Nothing),
        }
    }
}

fn result_of(fault: BucketFault) -> Result<(), TierError> {
    match fault {
        BucketFault::Nothing | BucketFault::Twice | BucketFault::Flipped => Ok(()),
        BucketFault::Refused | BucketFault::Unanswered | BucketFault::Late => {
            Err(TierError::Other("the store fails".to_owned()))
        }
    }
}

impl MemoryBucket {
    /// Its state.
    pub fn contents(&self) -> MutexGuard<'_, BucketContents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The writes that are on their way take effect.
    pub fn land(&self) {
        let mut contents = self.contents();
        for write in std::mem::take(&mut contents.late) {
            contents.apply(write);
        }
    }

    fn write(
        &self,
        name: &str,
        content: Option<Bytes>,
        condition: Option<Option<Bytes>>,
    ) -> Result<bool, TierError> {
        let mut contents = self.contents();
        let fault = contents.begin_call(name);
        contents.writes += u64::from(!name.starts_with(OWNERS));
        if contents.is_locked && content.is_none() {
            return Err(TierError::Other("deletions are denied".to_owned()));
        }
        if contents.is_full && content.is_some() && !name.starts_with(OWNERS) {
            return Err(TierError::Other("the quota is exceeded".to_owned()));
        }
        let name = name.to_owned();
        let write = PendingWrite {
            name,
            content,
            condition,
        };
        if matches!(fault, BucketFault::Late | BucketFault::Twice) {
            contents.late.push(write.clone());
        }
        let is_applied = !matches!(fault, BucketFault::Late | BucketFault::Refused) && contents.apply(write);
        result_of(fault).map(|()| is_applied)
    }
}

impl Bucket for MemoryBucket {
    fn put(&self, name: &str, content: Bytes) -> Result<(), TierError> {
        self.write(name, Some(content), None).map(drop)
    }

    fn put_if(&self, name: &str, expected: Option<&[u8]>, content: Bytes) -> Result<bool, TierError> {
        self.write(name, Some(content), Some(expected.map(Bytes::copy_from_slice)))
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        let mut contents = self.contents();
        let fault = contents.begin_call(name);
        result_of(fault)?;
        let [start, end] = [range.start, range.end].map(|at| usize::try_from(at).unwrap_or(usize::MAX));
        let found = contents
            .map_of(name)
            .get(name)
            .and_then(|object| object.get(start..end));
        let mut bytes = found
            .ok_or_else(|| TierError::Other(format!("there is no {name}")))?
            .to_vec();
        if let Some(last) = bytes.last_mut().filter(|_| fault == BucketFault::Flipped) {
            *last ^= 1;
        }
        Ok(bytes.into())
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, TierError> {
        let mut contents = self.contents();
        result_of(contents.begin_call(folder))?;
        let inside = contents.map_of(folder).keys();
        let inside = inside.filter_map(|name| name.strip_prefix(folder)?.strip_prefix('/'));
        let later = inside.filter(|name| *name > after).take(LISTED_MAX);
        Ok(later.map(str::to_owned).collect())
    }

    fn delete(&self, name: &str) -> Result<(), TierError> {
        self.write(name, None, None).map(drop)
    }
}
