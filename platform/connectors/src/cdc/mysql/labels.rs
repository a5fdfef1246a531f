//! Finds the true labels of ENUM and SET. SHOW CREATE TABLE has a question mark for each character of four bytes, such as
//! an emoji, and the binlog has only a label's number.

use super::charset::width;
use super::definition::{Column, Literal, TableDefinition, Type};
use super::server::table_name;
use crate::jdbc::TableId;
use crate::mysql::{Connection, MySqlError, quoted};

/// Whether a question mark in a column's labels may stand for another character.
pub(crate) fn is_doubtful(column: &Column) -> bool {
    width(&column.charset) == 4 && column.labels.iter().any(|label| label.contains('?'))
}

/// Corrects the labels in a definition that the server has shown. Returns false if the server cannot tell them, as MySQL
/// 5.7 cannot.
pub(crate) async fn correct(
    connection: &mut Connection,
    table: &TableId,
    definition: &mut TableDefinition,
) -> Result<bool, MySqlError> {
    for column in definition.columns.iter_mut().filter(|column| is_doubtful(column)) {
        let rows = match connection.rows(&query(table, column)).await {
            Err(error) if error.code().is_some() && !error.is_passing() => return Ok(false),
            rows => rows?,
        };
        if !replace(column, rows.iter().map(|row| row.text(0)).collect()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A recursive query has the column types of its first part. So the server turns each number of the second part into its
/// label, and reads no row of the table.
fn query(table: &TableId, column: &Column) -> String {
    let number = if column.kind == Type::Set {
        "1 << n"
    } else {
        "n + 1"
    };
    format!(
        "WITH RECURSIVE labels (label, n) AS (SELECT t.{}, 0 FROM (SELECT 1) AS one LEFT JOIN {} AS t ON FALSE \
         UNION ALL SELECT {number}, n + 1 FROM labels WHERE n < {}) SELECT label FROM labels WHERE n > 0 ORDER BY n",
        quoted(&column.name),
        table_name(table),
        column.labels.len()
    )
}

/// Replaces a column's labels, also in its default, if they are those that the server has shown.
fn replace(column: &mut Column, labels: Vec<String>) -> bool {
    let shown = |label: &String| label.replace(|letter: char| letter.len_utf8() == 4, "?");
    if !labels.iter().map(shown).eq(column.labels.iter().map(shown)) {
        return false;
    }
    if let Some(Literal::Text(default)) = &mut column.default {
        let true_label = |member: &str| {
            let found = labels.iter().find(|label| shown(label) == member);
            found.map_or(member.to_owned(), String::clone)
        };
        *default = match column.kind {
            Type::Set => Vec::from_iter(default.split(',').map(true_label)).join(","),
            _ => true_label(default),
        };
    }
    column.labels = labels;
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_labels_that_the_server_would_show_so_replace_the_shown_ones() {
        let labels = |text: &str| Vec::from_iter(text.split(',').map(str::to_owned));
        let mut column = Column {
            kind: Type::Set,
            labels: labels("a?,why?"),
            default: Some(Literal::Text("a?,why?".to_owned())),
            ..Column::default()
        };
        assert!(!replace(&mut column, labels("1,2")));
        assert!(replace(&mut column, labels("a😀,why?")));
        assert_eq!(column.labels, labels("a😀,why?"));
        assert_eq!(column.default, Some(Literal::Text("a😀,why?".to_owned())));
    }
}
