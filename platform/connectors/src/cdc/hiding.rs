//! [`HidingRules`]: which columns the settings hide, and how. Pure.
//!
//! Settings find a column by its name, which a migration can change. So each connector stores a [`HiddenAs`] for every
//! hidden column, and follows the column through renames. That is looked up in the present settings each time, so a user
//! who removes a pattern reveals its column.

use std::cmp::Reverse;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::pattern::NameList;
use klamm_connect_runtime::settings::{Settings, items};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::filters::{NameFilter, digest};
use super::masks::Mask;

/// Why a column is hidden. Offsets store it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum HiddenAs {
    /// A mask or `column.exclude.list` matches this `SCHEMA.TABLE.COLUMN`, which the column has or had.
    Name(String),
    /// The `column.include.list` with this digest has left it out.
    Unlisted(u32),
    /// The database computes it from a column that is hidden under this name.
    Computed { from: String },
}

impl HiddenAs {
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            HiddenAs::Name(name) => Some(name),
            HiddenAs::Unlisted(_) | HiddenAs::Computed { .. } => None,
        }
    }

    /// The reason to hide a column that is computed from this one. An include list has chosen each column by itself.
    pub(crate) fn derived(&self) -> Option<HiddenAs> {
        match self {
            HiddenAs::Name(from) | HiddenAs::Computed { from } => {
                Some(HiddenAs::Computed { from: from.clone() })
            }
            HiddenAs::Unlisted(_) => None,
        }
    }
}

/// What records have in place of a column's values.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Hiding {
    Excluded,
    Masked(Mask),
}

/// `column.include.list`, `column.exclude.list`, and the masks.
#[derive(Debug)]
pub(crate) struct HidingRules {
    pub included: NameList,
    included_digest: u32,
    excluded: NameList,
    /// Sorted by the names of their settings, so that a mask wins over a truncation.
    masks: Vec<(NameList, Mask)>,
}

impl HidingRules {
    /// # Errors
    /// [`ConnectError::Config`] for an invalid mask or pattern.
    pub(crate) fn from_settings(settings: &Settings) -> Result<HidingRules, ConnectError> {
        let mut masks = Vec::new();
        for (name, columns) in settings.given() {
            let Some(mask) = Mask::parse(name) else { continue };
            // Messages name the setting, and must not show its salt.
            let setting = name.split(".with.salt.").next().unwrap_or_default();
            let mask = mask.map_err(|reason| ConnectError::Config(format!("{setting}: {reason}")))?;
            masks.push((column_list(setting, columns)?, mask));
        }
        Ok(HidingRules {
            included: NameFilter::from_settings(settings, "column")?.included,
            included_digest: digest(settings.text("column.include.list")),
            excluded: column_list("column.exclude.list", settings.text("column.exclude.list"))?,
            masks,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.included.is_empty() && self.lists().all(NameList::is_empty)
    }

    /// The lists that name columns to hide.
    pub(crate) fn lists(&self) -> impl Iterator<Item = &NameList> {
        std::iter::once(&self.excluded).chain(self.masks.iter().map(|(list, _)| list))
    }

    /// How the settings hide a column for this reason; `None` if they no longer do.
    pub(crate) fn hiding(&self, reason: &HiddenAs) -> Option<Hiding> {
        match reason {
            HiddenAs::Name(name) => self.of_name(name),
            HiddenAs::Unlisted(list) => (*list == self.included_digest).then_some(Hiding::Excluded),
            HiddenAs::Computed { from } => self.of_name(from).map(|hiding| match hiding {
                Hiding::Excluded => Hiding::Excluded,
                Hiding::Masked(_) => Hiding::Masked(Mask::Null),
            }),
        }
    }

    fn of_name(&self, name: &str) -> Option<Hiding> {
        if self.excluded.is_match(name) {
            return Some(Hiding::Excluded);
        }
        let found = self.masks.iter().find(|(list, _)| list.is_match(name));
        found.map(|(_, mask)| Hiding::Masked(mask.clone()))
    }

    /// The reason that hides most of a column, among its names in these `tables` and the `earlier` reasons. Of equal
    /// ones, an earlier one stays.
    pub(crate) fn resolve(
        &self,
        tables: &[String],
        column: &str,
        earlier: impl IntoIterator<Item = HiddenAs>,
    ) -> Option<HiddenAs> {
        let names = Vec::from_iter(tables.iter().map(|table| format!("{table}.{column}")));
        let is_unlisted = !self.included.is_empty() && !names.iter().any(|name| self.included.is_match(name));
        let own = names.into_iter().map(HiddenAs::Name);
        let unlisted = is_unlisted.then_some(HiddenAs::Unlisted(self.included_digest));
        let reasons = earlier.into_iter().chain(own).chain(unlisted);
        let ranked = reasons.filter_map(|reason| Some((self.shown_rank(&reason)?, reason)));
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, reason)| reason)
    }

    /// The lowest rank shows least. A user's own mask for a computed column comes before the one that it inherits.
    fn shown_rank(&self, reason: &HiddenAs) -> Option<(Reverse<u8>, usize)> {
        Some(match self.hiding(reason)? {
            _ if matches!(reason, HiddenAs::Computed { .. }) => (Reverse(0), 0),
            Hiding::Masked(Mask::Truncate(length)) => (Reverse(1), length),
            Hiding::Masked(Mask::Hash { .. }) => (Reverse(2), 0),
            Hiding::Masked(Mask::Fixed(_) | Mask::Null) => (Reverse(3), 0),
            Hiding::Excluded => (Reverse(4), 0),
        })
    }
}

/// Whether `column.include.list` has none of a table's columns. Such a table is not remembered: the list says nothing
/// about it, and may name it after a rename.
pub(crate) fn is_unlisted_table<'a>(mut columns: impl Iterator<Item = Option<&'a HiddenAs>>) -> bool {
    columns.all(|reason| matches!(reason, Some(HiddenAs::Unlisted(_))))
}

/// The partition of offsets that has the hidden columns. It outlasts a gap, which ends the position.
pub(crate) fn partition(prefix: &str) -> Json {
    json!({"server": prefix, "hidden": "columns"})
}

/// Makes two entries of `TABLE.(a|b)`, so that a misspelt name is found beside a correct one.
fn column_list(setting: &str, text: &str) -> Result<NameList, ConnectError> {
    let is_choice = |names: &str| {
        names
            .chars()
            .all(|letter| letter.is_alphanumeric() || "_|".contains(letter))
    };
    let mut entries = Vec::new();
    for entry in items(text) {
        match entry.strip_suffix(')').and_then(|rest| rest.rsplit_once(".(")) {
            Some((table, names)) if is_choice(names) => {
                entries.extend(names.split('|').map(|name| format!("{table}.{name}")));
            }
            _ => entries.push(entry.to_owned()),
        }
    }
    NameList::new(setting, &entries)
}
