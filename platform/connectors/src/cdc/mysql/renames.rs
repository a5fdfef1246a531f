//! [`RenameHistory`]: finds the name that a table has at the end of the binlog. A table that was only renamed still has
//! its columns, so the server can show them. Pure.

use super::event::BinlogCoordinates;
use super::statement::{Statement, database};
use crate::jdbc::TableId;

/// How many steps are remembered. The older half makes room for more.
const STEPS_MAX: usize = 50_000;

/// What a statement has done to one table or database.
struct DdlStep {
    at: BinlogCoordinates,
    table: TableId,
    /// `None` if the statement has changed or dropped it.
    new_name: Option<TableId>,
}

/// Where the renames of a table lead.
#[derive(Debug, PartialEq)]
pub(crate) struct RenamedTable {
    pub name: TableId,
    /// Tells a table that has kept a name from one that has returned to it.
    rename_count: usize,
}

/// The DDL statements of a part of the binlog, in order.
#[derive(Default)]
pub(crate) struct RenameHistory {
    steps: Vec<DdlStep>,
    /// The position of the last step that is forgotten.
    forgotten: Option<BinlogCoordinates>,
}

impl RenameHistory {
    /// Records the renames of a statement that does nothing else. Any other statement ends the trail of each
    /// table that it redefines.
    pub(crate) fn add(&mut self, at: &BinlogCoordinates, statement: &Statement) {
        let step = |table: &TableId, new_name: Option<&TableId>| DdlStep {
            at: at.clone(),
            table: table.clone(),
            new_name: new_name.cloned(),
        };
        let only_renames = match statement {
            Statement::Rename(_) => true,
            Statement::Alter {
                alterations: Some(alterations),
                ..
            } => alterations.is_empty(),
            _ => false,
        };
        if only_renames {
            self.steps.extend(
                statement
                    .renames()
                    .into_iter()
                    .map(|(from, to)| step(from, Some(to))),
            );
        } else {
            self.steps
                .extend(statement.redefines().iter().map(|table| step(table, None)));
        }
        if self.steps.len() > STEPS_MAX {
            self.forgotten = self.steps.drain(..STEPS_MAX / 2).next_back().map(|step| step.at);
        }
    }

    /// Follows the table that has this name at `from`. `None` if a later statement may have changed its definition.
    ///
    /// Also `None` if steps since `from` are forgotten.
    pub(crate) fn follow(&self, table: &TableId, from: &BinlogCoordinates) -> Option<RenamedTable> {
        if self.forgotten.as_ref().is_some_and(|forgotten| forgotten >= from) {
            return None;
        }
        let mut name = table;
        let mut rename_count = 0;
        for step in self.steps.iter().skip_while(|step| step.at < *from) {
            // A step without a new name has changed or dropped the table or its database.
            if step.table == *name || step.table == database(&name.schema) {
                name = step.new_name.as_ref()?;
                rename_count += 1;
            }
        }
        Some(RenamedTable {
            name: name.clone(),
            rename_count,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::sql::Dialect;
    use super::*;

    #[test]
    fn a_table_is_followed_until_a_statement_changes_it() {
        let at = |pos| BinlogCoordinates {
            file: "log.1".into(),
            pos,
        };
        let table = TableId {
            schema: "d".into(),
            name: "t".into(),
        };
        for (statements, expected) in [
            (
                "DROP TABLE IF EXISTS x;RENAME TABLE t TO x, u TO t, x TO u",
                Some("d.u"),
            ),
            (
                "ALTER TABLE t RENAME TO e.u;CREATE TABLE t (a int);DROP DATABASE d",
                Some("e.u"),
            ),
            ("RENAME TABLE t TO u;ALTER TABLE u ADD a int", None),
            ("ALTER TABLE t RENAME TO u, DROP a", None),
            ("RENAME TABLE t TO e.u;DROP DATABASE e", None),
        ] {
            let mut history = RenameHistory::default();
            for (pos, sql) in (0..).zip(format!("ALTER TABLE t ADD earlier int;{statements}").split(';')) {
                history.add(&at(pos), &Statement::parse(sql, "d", Dialect::default()));
            }
            let name = history.follow(&table, &at(1)).map(|found| found.name.plain());
            assert_eq!(name.as_deref(), expected, "{statements}");
        }
    }
}
