//! Decides when a write suspends the foreign keys between the tables of one sink. Pure.
//!
//! Topics have no order among each other, and a snapshot has none within a table. No order of writes need exist in which
//! captured changes satisfy a foreign key:
//!
//! 1. The source inserts a parent and its child, and then deletes both.
//! 2. The sink reads the parent's topic to its end.
//! 3. The child's insertion finds no parent, and never will.
//!
//! The source has checked its keys, so the sink skips the checks, as a replica does. Other records wait for the other topics.

use crate::jdbc::TableName;
use crate::sinks::record_origin::RecordOrigin;

/// A foreign key from or to a table.
#[derive(Clone, Debug)]
pub(crate) struct ForeignKey {
    /// The table at the other end, without its schema. `None` if the table refers to itself.
    pub other_table: Option<String>,
    /// Whether it refers to this table.
    pub is_incoming: bool,
    /// Whether the deletion of a parent deletes or changes its children.
    pub has_delete_action: bool,
}

/// The foreign keys of the tables of one write.
#[derive(Debug)]
pub(crate) struct TableRelations {
    pub keys: Vec<ForeignKey>,
    /// The tables that the connector writes, in lower case and without their schemas.
    pub copied_tables: Vec<String>,
}

impl TableRelations {
    fn is_copied(&self, table: &str) -> bool {
        self.copied_tables.contains(&table.to_lowercase())
    }

    /// Whether the records of another topic may end a violation.
    pub(crate) fn involve_another_topic(&self) -> bool {
        let mut others = self.keys.iter().filter_map(|key| key.other_table.as_deref());
        others.any(|table| self.is_copied(table))
    }

    /// Whether a deletion changes other rows.
    pub(crate) fn cascade(&self) -> bool {
        self.keys
            .iter()
            .any(|key| key.is_incoming && key.has_delete_action)
    }

    /// A table whose rows the deletions in this one change, although the connector writes it too.
    pub(crate) fn cascade_target(&self) -> Option<&str> {
        let cascades = self
            .keys
            .iter()
            .filter(|key| key.is_incoming && key.has_delete_action);
        cascades
            .filter_map(|key| key.other_table.as_deref())
            .find(|table| self.is_copied(table))
    }

    /// Whether the tables end up equal to their sources if a write ignores the keys. Databases suspend all keys or none.
    pub(crate) fn may_be_suspended(&self, origin: RecordOrigin, deletes_rows: bool) -> bool {
        let mut others = self.keys.iter().filter_map(|key| key.other_table.as_deref());
        let is_sufficient = match origin {
            RecordOrigin::Application => false,
            RecordOrigin::Capture => !(deletes_rows && self.cascade()),
            RecordOrigin::PostgresCapture => true,
        };
        is_sufficient && !self.keys.is_empty() && others.all(|table| self.is_copied(table))
    }
}

/// The table that a format gives the rows of a topic, in lower case and without its schema. A topic of change events has the
/// name PREFIX.SCHEMA.TABLE.
pub(crate) fn table_of_topic(
    format: &str,
    topic: &str,
    replaces_dots: bool,
    catalog: Option<&str>,
) -> String {
    let mut parts = topic.rsplit('.');
    let table = parts.next().unwrap_or_default();
    let schema = parts.next().unwrap_or_default();
    let name = format
        .replace(
            "${topic}",
            &topic.replace('.', if replaces_dots { "_" } else { "." }),
        )
        .replace("${source.table}", table)
        .replace("${source.schema}", schema)
        .replace("${source.db}", schema);
    TableName::parse(&name, catalog).name.to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_between_captured_tables_are_suspended() {
        use RecordOrigin::{Application, Capture, PostgresCapture};
        for (child, origin, deletes_rows, expected) in [
            (Some("Items"), Capture, false, true),
            (None, Capture, false, true),
            (Some("items"), Application, false, false),
            (Some("local"), PostgresCapture, false, false),
            // Only the cascade deletes the children.
            (Some("items"), Capture, true, false),
            (Some("items"), PostgresCapture, true, true),
        ] {
            let relations = TableRelations {
                keys: vec![ForeignKey {
                    other_table: child.map(str::to_owned),
                    is_incoming: true,
                    has_delete_action: true,
                }],
                copied_tables: vec![table_of_topic(
                    "copy.${source.table}",
                    "shop.public.items",
                    true,
                    None,
                )],
            };
            assert_eq!(
                relations.may_be_suspended(origin, deletes_rows),
                expected,
                "{child:?} {origin:?}"
            );
        }
    }
}
