//! Decides which columns are known to keep their values in a migration. The log has no rows for one, so every other
//! column counts as rewritten. Pure.
//!
//! In a strict `sql_mode`, the server fails a migration rather than cut a value or replace NULL. It rounds in any mode.

use super::definition::{Alteration, Column, KeyKind, TableDefinition, Type, is_same};
use super::sql::Dialect;
use crate::cdc::types::{DecimalMode, TimePrecisionMode, TypeMapping};

/// How many names of former columns a table remembers. They are part of its offset.
const FORMER_COLUMNS_MAX: usize = 200;

/// One table before and after a migration. `alterations` is empty if a copy has replaced the table.
pub(crate) struct Migration<'a> {
    pub before: &'a TableDefinition,
    pub after: &'a TableDefinition,
    pub alterations: &'a [Alteration],
    pub dialect: Dialect,
}

/// What the rows from before a migration have in a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldValues {
    /// What their records have under the column's name, or NULL if those lack the column.
    Kept,
    /// Another value than NULL, where their records lack the column.
    Filled,
    Unknown,
}

/// Where a column comes from.
struct ColumnOrigin<'a> {
    /// The column before the migration, unless it was added.
    old: Option<&'a Column>,
    /// Whether the statement defines it, and whether it says NULL there.
    is_defined: bool,
    says_null: bool,
}

impl Migration<'_> {
    /// What existing rows have in a column of `after`.
    pub(crate) fn old_values(&self, at: usize) -> OldValues {
        let new = &self.after.columns[at];
        let origin = self.origin(&new.name);
        // Without `explicit_defaults_for_timestamp`, the server replaces NULL in such a column by the present time.
        let is_required =
            new.required || (new.kind == Type::Timestamp && origin.is_defined && !origin.says_null);
        let Some(old) = origin.old else {
            return self.added_values(new, is_required);
        };
        let is_strict = self.dialect.is_strict();
        let keeps_null = old.required || !is_required || (is_strict && new.kind != Type::Timestamp);
        let keeps_numbers =
            old.increments || !new.increments || (old.required && !self.dialect.increments_zero());
        let keeps_expression =
            !new.generated || (old.generated && !origin.is_defined && !self.changes_a_type());
        let is_kept = old.name == new.name
            && keeps_null
            && keeps_numbers
            && keeps_expression
            && keeps_representation(old, new, self.dialect)
            && (holds_all_values(old, new) || (is_strict && !shortens_text(old, new)));
        if is_kept {
            OldValues::Kept
        } else {
            OldValues::Unknown
        }
    }

    fn added_values(&self, new: &Column, is_required: bool) -> OldValues {
        let has_had_name = self.before.find(&new.name).is_some()
            || self
                .before
                .former_columns
                .iter()
                .any(|name| is_same(name, &new.name));
        // A migration's copy does not tell a renamed column from a dropped and an added one.
        let may_be_renamed = self.alterations.is_empty() && self.lost_names().next().is_some();
        match &new.default {
            _ if has_had_name || may_be_renamed => OldValues::Unknown,
            None if !is_required && !new.generated && !new.increments => OldValues::Kept,
            _ => OldValues::Filled,
        }
    }

    /// `after`, with what the next migration has to know about this one.
    pub(crate) fn remembered(&self) -> TableDefinition {
        let mut definition = self.after.clone();
        let former = self.before.former_columns.iter().chain(self.lost_names());
        let mut former = Vec::from_iter(former.filter(|name| self.after.find(name).is_none()).cloned());
        former.drain(..former.len().saturating_sub(FORMER_COLUMNS_MAX));
        definition.former_columns = former;
        definition
    }

    /// The names of the columns that only `before` has.
    fn lost_names(&self) -> impl Iterator<Item = &String> {
        let names = self.before.columns.iter().map(|column| &column.name);
        names.filter(|name| self.after.find(name).is_none())
    }

    /// Whether any column has another type than before. A generated column may be computed from it.
    fn changes_a_type(&self) -> bool {
        self.after.columns.iter().any(|new| {
            self.origin(&new.name).old.is_some_and(|old| {
                let is_text = old.kind.is_string() && new.kind == old.kind;
                old.kind != new.kind
                    || old.scale != new.scale
                    || old.charset != new.charset
                    || (old.length != new.length && !is_text && new.kind.width().is_none())
            })
        })
    }

    /// Whether the same value of a column looks different in records from now on, so that it is another key.
    pub(crate) fn changes_form(&self, at: usize, mapping: TypeMapping) -> bool {
        let new = &self.after.columns[at];
        self.origin(&new.name).old.is_some_and(|old| {
            changes_kind(old, new)
                || match new.kind {
                    Type::Decimal => old.scale != new.scale && mapping.decimals != DecimalMode::Double,
                    // Times with over three digits are in microseconds.
                    Type::DateTime if mapping.times != TimePrecisionMode::Connect => {
                        (old.length > Some(3)) != (new.length > Some(3))
                    }
                    Type::Timestamp => old.length.unwrap_or(0) != new.length.unwrap_or(0),
                    _ => false,
                }
        })
    }

    fn origin(&self, name: &str) -> ColumnOrigin<'_> {
        let find = |name: &str| self.before.find(name).map(|at| &self.before.columns[at]);
        let undefined = |old: &str| ColumnOrigin {
            old: find(old),
            is_defined: false,
            says_null: false,
        };
        for alteration in self.alterations {
            match alteration {
                Alteration::Rename { old, new } if is_same(new, name) => return undefined(old),
                Alteration::Column {
                    old,
                    column,
                    is_optional,
                    says_null,
                    ..
                } if is_same(&column.name, name) => {
                    // IF EXISTS or IF NOT EXISTS may have left the table as it was.
                    let exists = find(old.as_deref().unwrap_or(name)).is_some();
                    if !is_optional || exists == old.is_some() {
                        return ColumnOrigin {
                            old: old.as_deref().and_then(find),
                            is_defined: true,
                            says_null: *says_null,
                        };
                    }
                }
                _ => {}
            }
        }
        undefined(name)
    }
}

/// Whether a migration is known to keep the rows of a table whose columns are not known.
pub(crate) fn keeps_rows_of_any_table(alterations: &[Alteration]) -> bool {
    alterations.iter().all(|alteration| match alteration {
        Alteration::Column {
            old: None,
            column,
            says_null,
            ..
        } => {
            let is_nullable = !column.required && (*says_null || column.kind != Type::Timestamp);
            is_nullable && column.default.is_none() && !column.generated
        }
        Alteration::AddKey(key) => key.purpose != KeyKind::Primary,
        Alteration::DropKey(name) => !is_same(name, "PRIMARY"),
        Alteration::Drop { .. }
        | Alteration::Default { .. }
        | Alteration::DropForeignKey(_)
        | Alteration::RenameKey { .. }
        | Alteration::Charset(_) => true,
        _ => false,
    })
}

/// Whether the type has changed to another family. All integers are one family, and so is all text.
fn changes_kind(old: &Column, new: &Column) -> bool {
    let family = |column: &Column| match column.kind {
        kind if kind.width().is_some() => Type::Int,
        kind if kind.is_string() || kind.has_labels() => Type::Text,
        kind => kind,
    };
    family(old) != family(new) || old.is_binary() != new.is_binary()
}

/// Whether a value that fits the new type is known to stay as it is: it is not rounded, padded or read in another way.
fn keeps_representation(old: &Column, new: &Column, dialect: Dialect) -> bool {
    let (old_length, new_length) = (old.length.unwrap_or(0), new.length.unwrap_or(0));
    match (old.kind, new.kind) {
        _ if changes_kind(old, new) => false,
        (from, _) if from.width().is_some() => true,
        // CHAR drops spaces at the end, and BINARY adds zeros.
        (Type::Char, Type::Char) => !new.is_binary() || old_length == new_length,
        (Type::Char, Type::VarChar | Type::Text) => !dialect.pads_chars(),
        (Type::VarChar | Type::Text, Type::VarChar | Type::Text) => true,
        (Type::Enum | Type::Set, Type::Char | Type::VarChar | Type::Text) => true,
        (Type::Decimal, Type::Decimal) => new.scale >= old.scale,
        (Type::Float | Type::Double, _) => new
            .scale
            .is_none_or(|scale| old.scale.is_some_and(|old| scale >= old)),
        (Type::Time | Type::DateTime | Type::Timestamp, _) => new_length >= old_length,
        (Type::Bit, _) => {
            old_length.div_ceil(8) == new_length.div_ceil(8) && (old_length == 1) == (new_length == 1)
        }
        // The text of a SET has its labels in the column's order.
        (Type::Set, Type::Set) => new.labels.starts_with(&old.labels),
        // A value takes the spelling of the label that its collation finds equal.
        (Type::Enum, Type::Enum) => {
            old.labels.iter().all(|label| new.labels.contains(label))
                || new.labels.iter().all(|label| old.labels.contains(label))
        }
        (Type::Year | Type::Date | Type::Json | Type::Point | Type::Geometry | Type::Vector, _) => true,
        (Type::Uuid | Type::Inet4 | Type::Inet6, _) => true,
        _ => false,
    }
}

/// Whether the new type is known to hold all values of the old one, which is of the same family.
fn holds_all_values(old: &Column, new: &Column) -> bool {
    let whole_digits = |column: &Column| Some(column.length?.saturating_sub(column.scale?));
    let has_all_characters = ["utf8mb4", "utf16", "utf16le", "utf32"].contains(&new.charset.as_str());
    let keeps_characters = old.charset == new.charset || has_all_characters;
    let keeps_sign = old.unsigned || !new.unsigned;
    match (old.kind.width(), new.kind.width(), new.kind) {
        (Some(from), Some(to), _) => {
            keeps_sign && (to > from || (to == from && old.unsigned == new.unsigned))
        }
        (.., Type::Decimal | Type::Float | Type::Double) => {
            keeps_sign && whole_digits(new).is_none_or(|to| whole_digits(old).is_some_and(|from| to >= from))
        }
        (.., Type::Char | Type::VarChar | Type::Text) => keeps_characters && capacity(new) >= capacity(old),
        (.., Type::Enum | Type::Set) => {
            keeps_characters && old.labels.iter().all(|label| new.labels.contains(label))
        }
        (.., Type::Time | Type::DateTime | Type::Timestamp) => true,
        _ => new.length >= old.length,
    }
}

/// Even a strict mode may cut off the spaces at the end of a text.
fn shortens_text(old: &Column, new: &Column) -> bool {
    matches!(old.kind, Type::VarChar | Type::Text) && capacity(new) < capacity(old)
}

/// About how many characters a column of text can hold.
fn capacity(column: &Column) -> usize {
    let labels = column.labels.iter().map(|label| label.chars().count());
    match (column.kind, column.variant.as_str()) {
        (Type::Enum, _) => labels.max().unwrap_or(0),
        (Type::Set, _) => labels.map(|length| length + 1).sum(),
        (Type::Text, "TINYTEXT" | "TINYBLOB") => 0xff,
        (Type::Text, "MEDIUMTEXT" | "MEDIUMBLOB" | "LONG") => 0xff_ffff,
        (Type::Text, "LONGTEXT" | "LONGBLOB") => usize::MAX,
        (Type::Text, _) => 0xffff,
        _ => column.length.unwrap_or(0) as usize,
    }
}

#[cfg(test)]
mod tests {
    use super::super::statement::{Statement, TableContent};
    use super::*;

    fn parse(sql: &str) -> Vec<Alteration> {
        match Statement::parse(sql, "d", Dialect::default()) {
            Statement::Create {
                content: TableContent::Parts(parts),
                ..
            }
            | Statement::Alter {
                alterations: Some(parts),
                ..
            } => parts,
            other => panic!("{sql} is {other:?}"),
        }
    }

    /// What the old rows have in the column `a` after the last of some statements, in a strict and in a lenient session.
    fn old_values(column: &str, statements: &str, is_key: bool) -> [OldValues; 2] {
        [1 << 21, 0].map(|sql_mode| {
            let created = parse(&format!("CREATE TABLE t (id int, {column})"));
            let mut before = TableDefinition::default().altered(&created, "utf8mb4").unwrap();
            let mut found = None;
            for parts in statements.split(';') {
                let alterations = parse(&format!("ALTER TABLE t {parts}"));
                assert!(!alterations.contains(&Alteration::Unrecognized), "{parts}");
                let after = before.altered(&alterations, "utf8mb4").unwrap();
                let migration = Migration {
                    before: &before,
                    after: &after,
                    alterations: &alterations,
                    dialect: Dialect {
                        sql_mode,
                        ..Dialect::default()
                    },
                };
                found = after.find("a").map(|at| {
                    match is_key && migration.changes_form(at, TypeMapping::default()) {
                        true => OldValues::Unknown,
                        false => migration.old_values(at),
                    }
                });
                // As after a restart.
                let stored = serde_json::to_string(&migration.remembered());
                before = serde_json::from_str(&stored.unwrap()).unwrap();
            }
            found.unwrap()
        })
    }

    #[test]
    fn an_ordinary_migration_rewrites_nothing() {
        for (column, parts) in [
            ("a int unsigned", "MODIFY a bigint"),
            (
                "a int NOT NULL AUTO_INCREMENT",
                "MODIFY a bigint AUTO_INCREMENT FIRST",
            ),
            ("a varchar(9) NOT NULL", "CHANGE a a text"),
            ("a varchar(9) CHARSET latin1", "CONVERT TO CHARACTER SET utf8mb4"),
            ("a decimal(5,2)", "MODIFY a decimal(9,4)"),
            ("a datetime", "MODIFY a datetime(6) DEFAULT NOW(6)"),
            ("a enum('x','y')", "MODIFY a enum('z','y','x')"),
            ("a enum('x','y')", "MODIFY a varchar(9)"),
            ("a set('x')", "MODIFY a set('x','y')"),
            (
                "a int AS (id + 1)",
                "ADD b json, ALGORITHM = INPLACE, LOCK = NONE",
            ),
            ("a datetime", "ADD IF NOT EXISTS a datetime DEFAULT NOW()"),
            (
                "a int DEFAULT 1",
                "ALTER COLUMN `a` SET DEFAULT 3;ALTER COLUMN `a` DROP DEFAULT",
            ),
            ("b int", "add `a` timestamp null after `b`"),
            // As Django, Rails and Prisma write them.
            ("b int", "ADD COLUMN `a` integer UNSIGNED NULL CHECK (`a` >= 0)"),
            (
                "a int NOT NULL",
                "MODIFY `a` integer NULL;ALTER COLUMN `a` SET DEFAULT NULL",
            ),
            (
                "a int NOT NULL",
                "ADD CONSTRAINT `t_a_pk` PRIMARY KEY (`a`);DROP PRIMARY KEY",
            ),
            (
                "a varchar(9)",
                "CHANGE `a` `a` varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin DEFAULT NULL COMMENT 'x' AFTER `id`",
            ),
            (
                "a int",
                "ADD UNIQUE INDEX `i` USING btree (`a`) COMMENT 'x', ALGORITHM = INPLACE;DROP CHECK `c`",
            ),
            (
                "a int, b int, KEY i (a)",
                "DROP COLUMN `b`,\n    MODIFY `a` BIGINT NULL DEFAULT 0;RENAME INDEX `i` TO `j`",
            ),
            (
                "b int",
                "ADD COLUMN `a` bigint NULL , ADD CONSTRAINT `f` FOREIGN KEY (`a`) REFERENCES `u`(`id`)",
            ),
            (
                "a int",
                "COMMENT 'x' ENGINE=InnoDB;REORGANIZE PARTITION p, q INTO (PARTITION r VALUES IN (1))",
            ),
        ] {
            assert_eq!(old_values(column, parts, false), [OldValues::Kept; 2], "{parts}");
        }
        assert_eq!(old_values("a int", "MODIFY a bigint", true), [OldValues::Kept; 2]);
    }

    #[test]
    fn an_added_column_is_filled_unless_it_is_null() {
        for parts in [
            "ADD `a` tinyint(1) DEFAULT FALSE NOT NULL",
            "ADD COLUMN `a` DATETIME(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3)",
            "ADD `a` int AS (id + 1) STORED",
            "ADD COLUMN `a` INTEGER NOT NULL",
            "ADD COLUMN `a` longtext DEFAULT ('') NOT NULL",
            "ADD a timestamp",
        ] {
            assert_eq!(
                old_values("b int", parts, false),
                [OldValues::Filled; 2],
                "{parts}"
            );
        }
    }

    #[test]
    fn only_a_lenient_session_cuts_values_or_replaces_null() {
        for (column, parts) in [
            ("a int", "MODIFY a int NOT NULL"),
            ("a int", "ADD PRIMARY KEY (a)"),
            ("a int", "MODIFY a bigint unsigned"),
            ("a int unsigned", "MODIFY a int"),
            ("a decimal(9,2)", "MODIFY a decimal(9,4)"),
            ("a varchar(9)", "CONVERT TO CHARACTER SET latin1"),
            ("a enum('x','y')", "MODIFY a enum('x')"),
        ] {
            let expected = [OldValues::Kept, OldValues::Unknown];
            assert_eq!(old_values(column, parts, false), expected, "{parts}");
        }
    }

    #[test]
    fn any_session_rounds_converts_computes_and_moves_values() {
        for (column, parts, is_key) in [
            ("a decimal(9,2)", "MODIFY a decimal(9,1)", false),
            ("a datetime(3)", "MODIFY a datetime", false),
            ("a datetime", "MODIFY a date", false),
            ("a varchar(9)", "MODIFY a int", false),
            ("a varchar(9)", "MODIFY a char(9)", false),
            ("a mediumtext", "MODIFY a text", false),
            ("a blob", "MODIFY a text", false),
            ("a enum('e')", "MODIFY a enum('é')", false),
            ("a set('x','y')", "MODIFY a set('y','x')", false),
            ("a int AS (id + 1)", "MODIFY a int AS (id + 2)", false),
            (
                "b decimal(5,2), a text AS (CONCAT(b))",
                "MODIFY b decimal(9,4)",
                false,
            ),
            ("a int", "MODIFY a int AUTO_INCREMENT", false),
            (
                "a int",
                "DROP COLUMN `a`,\n    ADD COLUMN `a` INTEGER NULL",
                false,
            ),
            ("b int NOT NULL", "CHANGE `b` `a` integer NOT NULL", false),
            ("a int", "DROP a;ADD b int;ADD a int", false),
            ("a int", "RENAME COLUMN a TO b;ADD a int", false),
            ("b int", "RENAME COLUMN b TO a", false),
            ("a int, b int", "CHANGE a b int, CHANGE b a int", false),
            ("a decimal(5,2)", "MODIFY a decimal(9,4)", true),
            ("a datetime", "MODIFY a datetime(6)", true),
        ] {
            assert_eq!(
                old_values(column, parts, is_key),
                [OldValues::Unknown; 2],
                "{parts}"
            );
        }
    }

    #[test]
    fn only_listed_parts_keep_the_rows_of_a_table_with_unknown_columns() {
        for (parts, expected) in [
            ("ADD a int, ADD KEY (a), DROP b, AUTO_INCREMENT = 7", true),
            ("ADD a int DEFAULT 3", false),
            ("RENAME COLUMN a TO b", false),
            ("DROP PRIMARY KEY", false),
            ("COMMENT = 'x' ENGINE = BLACKHOLE", false),
            ("NOVELTY = 1", false),
        ] {
            let alterations = parse(&format!("ALTER TABLE t {parts}"));
            assert_eq!(keeps_rows_of_any_table(&alterations), expected, "{parts}");
        }
    }
}
