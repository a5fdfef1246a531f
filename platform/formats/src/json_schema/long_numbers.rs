//! [`LongNumbers`]: the digits of the numbers that `serde_json` has rounded. The validating library takes only its trees.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::json::number::is_rounded;
use crate::json::raw;

/// A longer number stays rounded, since exact arithmetic takes quadratic time.
const DIGITS_MAX: usize = 400;

/// A shorter number comes back from its double unchanged.
const DIGITS_MIN: usize = 16;

/// The texts of numbers, by their addresses in trees. The trees must not move.
#[derive(Clone, Debug, Default)]
pub(crate) struct LongNumbers(BTreeMap<usize, String>);

impl LongNumbers {
    /// Adds those of a tree that was parsed from this text.
    pub(crate) fn add(&mut self, tree: &Value, text: &str) {
        let mut runs = text.as_bytes().split(|byte| !matches!(byte, b'0'..=b'9' | b'.'));
        if runs.any(|run| run.len() >= DIGITS_MIN) {
            self.walk(tree, text.trim_ascii());
        }
    }

    fn walk(&mut self, value: &Value, text: &str) {
        match value {
            // An exponent far below a double's range would make as many digits.
            Value::Number(number)
                if text.len() <= DIGITS_MAX && number.as_f64() != Some(0.0) && is_rounded(number, text) =>
            {
                self.0.insert(std::ptr::from_ref(value).addr(), text.to_owned());
            }
            Value::Array(items) => {
                for (item, text) in items.iter().zip(raw::elements(text).unwrap_or_default()) {
                    self.walk(item, text);
                }
            }
            Value::Object(members) => {
                let mut texts = BTreeMap::new();
                // The last member of a name counts.
                texts.extend(raw::members(text).unwrap_or_default());
                for (name, text) in texts {
                    if let Some(member) = members.get(&*name) {
                        self.walk(member, text);
                    }
                }
            }
            _ => {}
        }
    }

    pub(crate) fn has(&self, value: &Value) -> bool {
        self.0.contains_key(&std::ptr::from_ref(value).addr())
    }

    /// The digits of a number in one of the trees; `None` for other values.
    pub(crate) fn digits(&self, value: &Value) -> Option<String> {
        // A double prints as the shortest decimal that stands for it, which is what its sender wrote.
        let written = self.0.get(&std::ptr::from_ref(value).addr()).cloned();
        written.or_else(|| Some(value.as_number()?.to_string()))
    }
}
