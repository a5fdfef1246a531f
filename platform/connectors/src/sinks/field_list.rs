//! [`FieldList`]: the fields that a setting names, and which of them the records have had.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use klamm_connect_runtime::settings::Settings;

#[derive(Debug)]
struct FieldEntry {
    /// `FIELD` or `TOPIC:FIELD`.
    text: String,
    has_matched: AtomicBool,
}

/// The entries of one setting.
#[derive(Debug)]
pub(crate) struct FieldList {
    setting: &'static str,
    entries: Vec<FieldEntry>,
    is_used: AtomicBool,
}

impl FieldList {
    pub(crate) fn from_settings(settings: &Settings, setting: &'static str) -> FieldList {
        let entry = |text: &str| FieldEntry {
            text: text.to_owned(),
            has_matched: AtomicBool::new(false),
        };
        FieldList {
            setting,
            entries: settings.list(setting).into_iter().map(entry).collect(),
            is_used: AtomicBool::new(false),
        }
    }

    /// Whether a list of the fields to keep has this one. An empty list keeps all.
    pub(crate) fn includes(&self, topic: &str, field: &str) -> bool {
        self.entries.is_empty() || self.names(topic, field)
    }

    /// Whether an entry names a field of a topic's record.
    pub(crate) fn names(&self, topic: &str, field: &str) -> bool {
        self.is_used.store(true, Relaxed);
        let mut is_named = false;
        for entry in &self.entries {
            let in_topic = entry
                .text
                .strip_prefix(topic)
                .and_then(|rest| rest.strip_prefix(':'));
            if entry.text == field || in_topic == Some(field) {
                entry.has_matched.store(true, Relaxed);
                is_named = true;
            }
        }
        is_named
    }

    /// The warning about the entries of these lists that no record has matched.
    pub(crate) fn warning(lists: &[&FieldList]) -> Option<String> {
        let mut unmatched = Vec::new();
        for list in lists.iter().filter(|list| list.is_used.load(Relaxed)) {
            let entries = list
                .entries
                .iter()
                .filter(|entry| !entry.has_matched.load(Relaxed));
            unmatched.extend(entries.map(|entry| format!("{} in {}", entry.text, list.setting)));
        }
        (!unmatched.is_empty()).then(|| {
            format!(
                "these entries match no field of the records so far: {}",
                unmatched.join(", ")
            )
        })
    }
}
