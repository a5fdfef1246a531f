//! [`ObjectOrigin`]: the log that an object is from. A topic that is created again repeats offsets, and so does one after a
//! failover. The objects with those offsets may be the only copy of their records. Pure.

use std::borrow::Cow;

use klamm_protocol::Uuid;
use object_store::{Attribute, Attributes};

const TOPIC_ID: Attribute = Attribute::Metadata(Cow::Borrowed("topic-id"));
const GENERATION: Attribute = Attribute::Metadata(Cow::Borrowed("generation"));
const BATCH: Attribute = Attribute::Metadata(Cow::Borrowed("batch"));

/// What a HEAD request has found under a name.
pub(crate) enum StoredObject {
    Absent,
    /// The key may only write.
    Unreadable,
    Present(Attributes),
}

pub(crate) struct ObjectOrigin {
    pub topic_id: Uuid,
    pub generation: u64,
    pub batch_id: String,
}

impl ObjectOrigin {
    /// The object's metadata.
    pub(crate) fn to_attributes(&self) -> Attributes {
        Attributes::from_iter([
            (TOPIC_ID, self.topic_id.to_string()),
            (GENERATION, self.generation.to_string()),
            (BATCH, self.batch_id.clone()),
        ])
    }

    /// Whether the object may take its usual name. One without metadata is of this topic, from before any failover.
    pub(crate) fn may_replace(&self, stored: &StoredObject) -> bool {
        let attributes = match stored {
            StoredObject::Absent => return true,
            StoredObject::Unreadable => return self.generation == 0,
            StoredObject::Present(attributes) => attributes,
        };
        let value = |name| attributes.get(&name).map(|value| &**value);
        if value(GENERATION).unwrap_or("0").parse() == Ok(self.generation) {
            value(TOPIC_ID).is_none_or(|id| *id == *self.topic_id.to_string())
        } else {
            // The cut has the announcement of this batch, and so its records.
            value(BATCH) == Some(&*self.batch_id)
        }
    }

    /// What its other name has before the extension.
    pub(crate) fn name_suffix(&self) -> String {
        match self.generation {
            0 => format!(".{}", self.topic_id),
            generation => format!(".{}.{generation}", self.topic_id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin_of(topic: &str, generation: u64, batch: &str) -> ObjectOrigin {
        ObjectOrigin {
            topic_id: format!("{topic:A<22}").parse().unwrap(),
            generation,
            batch_id: batch.to_owned(),
        }
    }

    #[test]
    fn an_object_of_another_generation_is_replaced_only_by_its_own_batch() {
        let stored = StoredObject::Present(origin_of("a", 0, "first").to_attributes());
        for (topic, generation, batch, expected) in [
            ("a", 0, "second", true),
            ("b", 0, "first", false),
            ("b", 1, "first", true),
            ("b", 1, "second", false),
            ("a", 2, "second", false),
        ] {
            let origin = origin_of(topic, generation, batch);
            assert_eq!(
                origin.may_replace(&stored),
                expected,
                "{topic} {generation} {batch}"
            );
            for unknown in [StoredObject::Unreadable, StoredObject::Present(Attributes::new())] {
                assert_eq!(origin.may_replace(&unknown), generation == 0);
            }
        }
        assert_ne!(
            origin_of("a", 2, "").name_suffix(),
            origin_of("a", 4, "").name_suffix()
        );
    }
}
