//! The records that a restore cannot bring back.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use klamm_protocol::Str;

use crate::store::Store;

/// Offsets of a partition whose object is missing or damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The topic.
    pub topic: Str,
    /// The partition.
    pub partition: i32,
    /// The lost offsets; never empty.
    pub offsets: Range<i64>,
    /// The object, and what is wrong with it.
    pub reason: String,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, last) = (self.offsets.start, self.offsets.end - 1);
        let (topic, partition, reason) = (&self.topic, self.partition, &self.reason);
        write!(f, "{topic}-{partition}, offsets {first} to {last}: {reason}")
    }
}

/// The losses of one backup. A log that is read twice has each of them once.
pub(crate) struct Losses {
    store: Arc<Store>,
    found: Mutex<BTreeMap<(Str, i32, i64), Loss>>,
}

impl Losses {
    pub(crate) fn new(store: Arc<Store>) -> Losses {
        Losses {
            store,
            found: Mutex::default(),
        }
    }

    /// Whether a failed read means that the object is lost, and not that the store is down.
    pub(crate) fn is_object_lost(&self) -> bool {
        !self.store.has_given_up()
    }

    pub(crate) fn note(&self, loss: Loss) {
        let key = (loss.topic.clone(), loss.partition, loss.offsets.start);
        let mut found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        found.insert(key, loss);
    }

    /// By topic, partition and offset. Neighbouring blocks of an object are one loss.
    pub(crate) fn all(&self) -> Vec<Loss> {
        let found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        let mut all: Vec<Loss> = found.values().cloned().collect();
        let fault = |loss: &Loss| loss.reason.split(" at position ").next().map(str::to_owned);
        all.dedup_by(|later, earlier| {
            let topic_partition = (&later.topic, later.partition, later.offsets.start);
            let joins = topic_partition == (&earlier.topic, earlier.partition, earlier.offsets.end)
                && fault(later) == fault(earlier);
            if joins {
                earlier.offsets.end = later.offsets.end;
            }
            joins
        });
        all
    }
}
