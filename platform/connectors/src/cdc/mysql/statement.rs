//! [`Statement`]: what a statement in the log does to tables. Pure.

use std::collections::BTreeSet;

use super::columns::{AlterationParser, charset, literal};
use super::definition::{Alteration, KeyKind};
use super::sql::{Cursor, Dialect, Token, tokens};
use crate::jdbc::TableId;

/// The options of ALTER TABLE that are known to keep a table's rows, and the engines that do.
const HARMLESS_OPTIONS: &str = "ALGORITHM|LOCK|FORCE|COMMENT|AUTO_INCREMENT|ENGINE|DEFAULT|CHARACTER SET|CHAR SET|CHARSET|\
    COLLATE|ROW_FORMAT|KEY_BLOCK_SIZE|COMPRESSION|PAGE_COMPRESSED|PAGE_COMPRESSION_LEVEL|PAGE_CHECKSUM|CHECKSUM|ENCRYPTION|\
    ENCRYPTED|ENCRYPTION_KEY_ID|TABLESPACE|AUTOEXTEND_SIZE|STATS_AUTO_RECALC|STATS_PERSISTENT|STATS_SAMPLE_PAGES|MAX_ROWS|\
    MIN_ROWS|AVG_ROW_LENGTH|PACK_KEYS|DELAY_KEY_WRITE|TRANSACTIONAL|ENABLE KEYS|DISABLE KEYS|WITH VALIDATION|\
    WITHOUT VALIDATION|PARTITION BY|REMOVE PARTITIONING|SECONDARY_ENGINE|SECONDARY_LOAD|SECONDARY_UNLOAD";
const STORING_ENGINES: [&str; 6] = ["InnoDB", "MyISAM", "Aria", "RocksDB", "MEMORY", "ARCHIVE"];

/// The parts of ALTER TABLE that keep all rows, and end with a list that has commas.
const HARMLESS_LISTS: &str = "ORDER BY|ADD PARTITION|REORGANIZE PARTITION|COALESCE PARTITION|REBUILD PARTITION|\
    OPTIMIZE PARTITION|ANALYZE PARTITION|CHECK PARTITION";

/// The columns of a new table.
#[derive(Debug, PartialEq)]
pub(crate) enum TableContent {
    Parts(Vec<Alteration>),
    Like(TableId),
    /// They are not understood.
    Unknown,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Statement {
    /// `charset` is empty for the server's.
    CreateDatabase {
        name: String,
        if_absent: bool,
        replaces: bool,
        charset: String,
    },
    AlterDatabase {
        name: String,
        charset: Option<String>,
    },
    DropDatabase(String),
    /// If it `is_filled`, a query gives it rows that are not in the log.
    Create {
        table: TableId,
        if_absent: bool,
        content: TableContent,
        is_filled: bool,
    },
    /// `alterations` is `None` if they are not understood. With IGNORE, MariaDB `drops_rows` that break a constraint.
    Alter {
        table: TableId,
        alterations: Option<Vec<Alteration>>,
        renamed: Option<TableId>,
        drops_rows: bool,
    },
    /// The table gets rows from a file, or trades them with `other`.
    Exchange {
        table: TableId,
        other: Option<TableId>,
    },
    /// Partitions lose their rows.
    Prune(TableId),
    Rename(Vec<(TableId, TableId)>),
    Drop(Vec<TableId>),
    Truncate(TableId),
    /// It changes rows, which are not in the log: those of some of `targets`, and whatever the functions that it `calls`
    /// change.
    Write {
        targets: Vec<TableId>,
        calls: BTreeSet<String>,
    },
    /// DELETE without a condition. Its rows are not in the log.
    DeleteAll(TableId),
    /// A session logs this, and other statements about its temporary tables, only if its `binlog_format` is not ROW.
    CreateTemporary,
    /// It changes no table.
    Harmless,
    /// It may change anything.
    Unknown,
}

/// How a database is named among tables.
pub(crate) fn database(name: &str) -> TableId {
    TableId {
        schema: name.to_owned(),
        name: String::new(),
    }
}

/// The tables that the option UNION of CREATE TABLE or ALTER TABLE makes a MERGE table of.
pub(crate) fn merged_tables(sql: &str, database: &str, dialect: Dialect) -> Vec<TableId> {
    let (tokens, _) = tokens(sql, dialect);
    let mut cursor = Cursor(&tokens);
    cursor.until("UNION");
    cursor.next();
    cursor.sign('=');
    let parser = Parser { database, dialect };
    let member = |mut item: Cursor<'_>| parser.table(&mut item).filter(|_| item.0.is_empty());
    let items = cursor.parenthesized().map(Cursor::items).unwrap_or_default();
    items.into_iter().filter_map(member).collect()
}

impl Statement {
    /// `database` is the session's.
    pub(crate) fn parse(sql: &str, database: &str, dialect: Dialect) -> Statement {
        let (tokens, is_whole) = tokens(sql, dialect);
        let mut cursor = Cursor(tokens.strip_suffix(&[Token::Sign(';')]).unwrap_or(&tokens));
        if cursor.eat("SET STATEMENT") {
            cursor.until("FOR");
            cursor.next();
        }
        let parsed = Parser { database, dialect }.statement(cursor);
        parsed
            .filter(|parsed| is_whole || matches!(parsed, Statement::Harmless | Statement::CreateTemporary))
            .unwrap_or(Statement::Unknown)
    }

    /// The old and the new name of each table that it renames.
    pub(crate) fn renames(&self) -> Vec<(&TableId, &TableId)> {
        match self {
            Statement::Rename(pairs) => pairs.iter().map(|(from, to)| (from, to)).collect(),
            Statement::Alter {
                table,
                renamed: Some(to),
                ..
            } if to != table => vec![(table, to)],
            _ => Vec::new(),
        }
    }

    /// The tables that it changes, and that have their names before and after it.
    pub(crate) fn changes_in_place(&self) -> impl Iterator<Item = &TableId> {
        let tables = match self {
            Statement::Alter { table, .. } if self.renames().is_empty() => [Some(table), None],
            Statement::Exchange { table, other } => [Some(table), other.as_ref()],
            _ => [None, None],
        };
        tables.into_iter().flatten()
    }

    /// The table or database of CREATE ... IF NOT EXISTS.
    pub(crate) fn creates_if_absent(&self) -> Option<TableId> {
        match self {
            Statement::CreateDatabase {
                name,
                if_absent: true,
                ..
            } => Some(database(name)),
            Statement::Create {
                table,
                if_absent: true,
                ..
            } => Some(table.clone()),
            _ => None,
        }
    }

    /// The existing tables and databases whose definition it may change in a way that shows in records.
    pub(crate) fn redefines(&self) -> Vec<TableId> {
        match self {
            Statement::CreateDatabase { if_absent: true, .. } | Statement::Create { if_absent: true, .. } => {
                Vec::new()
            }
            Statement::CreateDatabase { name, .. }
            | Statement::AlterDatabase { name, .. }
            | Statement::DropDatabase(name) => {
                vec![database(name)]
            }
            Statement::Create { table, .. } => vec![table.clone()],
            Statement::Alter {
                table,
                alterations,
                renamed,
                ..
            } => {
                let is_unseen = |alteration: &Alteration| {
                    matches!(alteration, Alteration::AddKey(key) if matches!(key.purpose, KeyKind::Plain | KeyKind::Cascading))
                        || matches!(alteration, Alteration::DropForeignKey(_))
                };
                match renamed.is_none() && alterations.as_ref().is_some_and(|all| all.iter().all(is_unseen)) {
                    true => Vec::new(),
                    false => std::iter::once(table).chain(renamed).cloned().collect(),
                }
            }
            Statement::Rename(pairs) => pairs
                .iter()
                .flat_map(|(from, to)| [from.clone(), to.clone()])
                .collect(),
            Statement::Drop(tables) => tables.clone(),
            _ => Vec::new(),
        }
    }
}

struct Parser<'a> {
    database: &'a str,
    dialect: Dialect,
}

impl Parser<'_> {
    fn statement(&self, mut cursor: Cursor<'_>) -> Option<Statement> {
        if cursor.eat("CREATE") {
            self.create(cursor)
        } else if cursor.eat("ALTER") {
            let drops_rows = cursor.peek_any("IGNORE|ONLINE IGNORE");
            while cursor.eat_any("ONLINE|IGNORE") {}
            if cursor.eat("TABLE") {
                return self.alter(cursor, drops_rows);
            }
            if !cursor.eat_any("DATABASE|SCHEMA") {
                return Some(Statement::Harmless);
            }
            let is_own =
                cursor.peek_any("DEFAULT|CHARACTER SET|CHAR SET|CHARSET|COLLATE|ENCRYPTION|READ ONLY");
            let name = if is_own { self.database } else { cursor.name()? };
            Some(Statement::AlterDatabase {
                name: self.dialect.folded(name),
                charset: charset(cursor),
            })
        } else if cursor.eat("DROP") {
            self.drop(cursor)
        } else if cursor.eat_any("RENAME TABLE|RENAME TABLES") {
            cursor.eat("IF EXISTS");
            let pair = |mut pair: Cursor<'_>| {
                let from = self.table(&mut pair)?;
                pair.eat("TO").then_some((from, self.table(&mut pair)?))
            };
            Some(Statement::Rename(
                cursor.items().into_iter().map(pair).collect::<Option<_>>()?,
            ))
        } else if cursor.eat_any("TRUNCATE TABLE|TRUNCATE") {
            Some(Statement::Truncate(self.table(&mut cursor)?))
        } else if cursor
            .peek_any("ANALYZE FORMAT|ANALYZE UPDATE|ANALYZE DELETE|ANALYZE INSERT|ANALYZE REPLACE")
        {
            // MariaDB runs the statement that it analyzes.
            cursor.until("UPDATE|DELETE|INSERT|REPLACE");
            self.write(cursor)
        } else if cursor.0.is_empty()
            || cursor.peek_any("GRANT|REVOKE|RENAME USER|SET|FLUSH|ANALYZE|OPTIMIZE|REPAIR|INSTALL|UNINSTALL")
        {
            Some(Statement::Harmless)
        } else {
            self.write(cursor)
        }
    }

    /// `[DATABASE.]NAME`, and MariaDB's limit on waiting for it.
    fn table(&self, cursor: &mut Cursor<'_>) -> Option<TableId> {
        cursor.sign('.');
        let first = cursor.name()?;
        let (schema, name) = if cursor.sign('.') {
            (first, cursor.name()?)
        } else {
            (self.database, first)
        };
        if !cursor.eat("NOWAIT") && cursor.eat("WAIT") {
            cursor.next();
        }
        Some(TableId {
            schema: self.dialect.folded(schema),
            name: self.dialect.folded(name),
        })
    }

    fn parts(&self) -> AlterationParser {
        AlterationParser {
            dialect: self.dialect,
            alterations: Vec::new(),
        }
    }

    fn create(&self, mut cursor: Cursor<'_>) -> Option<Statement> {
        let replaces = cursor.eat("OR REPLACE");
        if cursor.eat("TEMPORARY") {
            return Some(Statement::CreateTemporary);
        }
        let mut parts = self.parts();
        if cursor.eat_any("DATABASE|SCHEMA") {
            let if_absent = cursor.eat("IF NOT EXISTS");
            let name = self.dialect.folded(cursor.name()?);
            return Some(Statement::CreateDatabase {
                name,
                if_absent,
                replaces,
                charset: charset(cursor).unwrap_or_default(),
            });
        }
        let purpose = if cursor.eat("UNIQUE") {
            KeyKind::Unique
        } else {
            KeyKind::Plain
        };
        if cursor.eat_any("INDEX|FULLTEXT INDEX|SPATIAL INDEX|VECTOR INDEX") {
            cursor.eat("IF NOT EXISTS");
            let name = cursor.name()?;
            cursor.until("ON");
            cursor.next();
            let table = self.table(&mut cursor)?;
            let alterations = parts.index(name, purpose, cursor).map(|()| parts.alterations);
            return Some(Statement::Alter {
                table,
                alterations,
                renamed: None,
                drops_rows: false,
            });
        }
        let is_sequence = cursor.eat("SEQUENCE");
        if !is_sequence && !cursor.eat("TABLE") {
            return Some(Statement::Harmless);
        }
        let (if_absent, table) = (cursor.eat("IF NOT EXISTS"), self.table(&mut cursor)?);
        let mut elements = cursor.parenthesized().unwrap_or(Cursor(&[]));
        let is_query =
            |token: &Token| matches!(token, Token::Word(word) if word.eq_ignore_ascii_case("SELECT"));
        let is_filled = elements.0.iter().chain(cursor.0).any(is_query)
            || (elements.0.is_empty() && !is_sequence && !cursor.peek_any("LIKE"));
        let content = if is_sequence {
            TableContent::Parts(vec![Alteration::Sequence])
        } else if is_filled {
            TableContent::Unknown
        } else if cursor.eat("LIKE") {
            TableContent::Like(self.table(&mut cursor)?)
        } else if elements.eat("LIKE") {
            TableContent::Like(self.table(&mut elements)?)
        } else {
            parts.alterations.push(Alteration::Charset(String::new()));
            parts.options(cursor.until("PARTITION BY"));
            match elements
                .items()
                .into_iter()
                .try_for_each(|element| parts.element(element))
            {
                Some(()) => TableContent::Parts(parts.alterations),
                None => TableContent::Unknown,
            }
        };
        Some(Statement::Create {
            table,
            if_absent,
            content,
            is_filled,
        })
    }

    fn drop(&self, mut cursor: Cursor<'_>) -> Option<Statement> {
        if cursor.eat_any("DATABASE|SCHEMA") {
            cursor.eat("IF EXISTS");
            Some(Statement::DropDatabase(self.dialect.folded(cursor.name()?)))
        } else if cursor.eat_any("TABLE|TABLES|SEQUENCE") {
            cursor.eat("IF EXISTS");
            let tables = cursor.items().into_iter().map(|mut item| self.table(&mut item));
            Some(Statement::Drop(tables.collect::<Option<_>>()?))
        } else if cursor.eat("INDEX") {
            cursor.eat("IF EXISTS");
            let alterations = Some(vec![Alteration::DropKey(cursor.name()?.to_owned())]);
            cursor.eat("ON");
            Some(Statement::Alter {
                table: self.table(&mut cursor)?,
                alterations,
                renamed: None,
                drops_rows: false,
            })
        } else {
            Some(Statement::Harmless)
        }
    }

    fn alter(&self, mut cursor: Cursor<'_>, drops_rows: bool) -> Option<Statement> {
        cursor.eat("IF EXISTS");
        let table = self.table(&mut cursor)?;
        let (mut parts, mut renamed, mut is_understood) = (self.parts(), None, true);
        for mut item in cursor.items() {
            if item.peek_any("DROP PARTITION|TRUNCATE PARTITION|DISCARD") {
                return Some(Statement::Prune(table));
            } else if item.peek_any("EXCHANGE PARTITION|CONVERT PARTITION|CONVERT TABLE|IMPORT") {
                item.until("TABLE");
                let other = if item.eat("TABLE") {
                    Some(self.table(&mut item)?)
                } else {
                    None
                };
                return Some(Statement::Exchange { table, other });
            } else if item.peek_any(HARMLESS_LISTS) {
                break;
            } else if !item.peek_any("RENAME COLUMN|RENAME INDEX|RENAME KEY") && item.eat("RENAME") {
                let _ = item.eat_any("TO|AS") || item.sign('=');
                renamed = Some(self.table(&mut item)?);
            } else {
                is_understood &= alteration(&mut parts, item).is_some();
            }
        }
        Some(Statement::Alter {
            table,
            alterations: is_understood.then_some(parts.alterations),
            renamed,
            drops_rows,
        })
    }

    /// INSERT, REPLACE, LOAD, UPDATE and DELETE. Where the last two join tables, any name may be a target.
    fn write(&self, mut cursor: Cursor<'_>) -> Option<Statement> {
        let call = |pair: &[Token]| match pair {
            [Token::Word(name) | Token::Name(name), Token::Sign('(')] => Some(name.to_lowercase()),
            _ => None,
        };
        let calls = cursor.0.windows(2).filter_map(call).collect();
        let (mut targets, mut whole) = (Vec::new(), cursor);
        if whole.eat("DELETE FROM")
            && let Some(table) = self.table(&mut whole)
            && whole.0.is_empty()
        {
            return Some(Statement::DeleteAll(table));
        }
        if cursor.eat_any("INSERT|REPLACE") {
            while cursor.eat_any("LOW_PRIORITY|DELAYED|HIGH_PRIORITY|IGNORE|INTO") {}
            targets.push(self.table(&mut cursor)?);
        } else if cursor.eat("LOAD") {
            cursor.until("INTO TABLE");
            cursor.eat("INTO TABLE");
            targets.push(self.table(&mut cursor)?);
        } else if cursor.eat_any("UPDATE|DELETE") {
            while cursor.eat_any("LOW_PRIORITY|QUICK|IGNORE|FROM") {}
            let mut tables = cursor.until("SET|WHERE");
            while !tables.0.is_empty() {
                match self.table(&mut tables) {
                    Some(table) => targets.push(table),
                    None => drop(tables.next()),
                }
            }
        } else {
            return None;
        }
        Some(Statement::Write { targets, calls })
    }
}

/// One part of ALTER TABLE.
fn alteration(parts: &mut AlterationParser, mut item: Cursor<'_>) -> Option<()> {
    let name = |item: &mut Cursor<'_>| {
        item.eat("IF EXISTS");
        item.column_name().map(str::to_owned)
    };
    let pair = |item: &mut Cursor<'_>| Some((name(item)?, item.eat("TO").then(|| name(item))??));
    let alteration = if item.eat("ADD") {
        return parts.element(item);
    } else if let is_renamed = item.peek_any("CHANGE")
        && item.eat_any("CHANGE|MODIFY")
    {
        item.eat("COLUMN");
        let is_optional = item.eat("IF EXISTS");
        let old = if is_renamed {
            item.column_name()?
        } else {
            Cursor(item.0).column_name()?
        };
        return parts.column(item, Some(old), is_optional);
    } else if item.eat("DROP PRIMARY KEY") {
        Alteration::DropKey("PRIMARY".to_owned())
    } else if item.eat_any("DROP INDEX|DROP KEY|DROP CONSTRAINT") {
        Alteration::DropKey(name(&mut item)?)
    } else if item.eat("DROP FOREIGN KEY") {
        Alteration::DropForeignKey(name(&mut item)?)
    } else if item.eat("DROP SYSTEM VERSIONING") {
        Alteration::Versioned(false)
    } else if item.peek_any(
        "DROP CHECK|DROP PERIOD FOR|DROP PERIOD IF|ALTER INDEX|ALTER KEY|ALTER CHECK|ALTER CONSTRAINT",
    ) {
        return Some(());
    } else if item.eat_any("DROP COLUMN|DROP") {
        Alteration::Drop {
            is_optional: item.eat("IF EXISTS"),
            name: name(&mut item)?,
        }
    } else if item.eat_any("ALTER COLUMN|ALTER") {
        let name = name(&mut item)?;
        let default = if item.eat("SET DEFAULT") {
            literal(&mut item)
        } else if item.eat("DROP DEFAULT") {
            None
        } else {
            return item.peek_any("SET VISIBLE|SET INVISIBLE").then_some(());
        };
        Alteration::Default { name, default }
    } else if item.eat("RENAME COLUMN") {
        pair(&mut item).map(|(old, new)| Alteration::Rename { old, new })?
    } else if item.eat_any("RENAME INDEX|RENAME KEY") {
        pair(&mut item).map(|(old, new)| Alteration::RenameKey { old, new })?
    } else if item.eat("CONVERT TO") {
        Alteration::Convert(charset(item)?)
    } else {
        let is_harmless = are_harmless_options(item);
        parts.options(item.until("PARTITION BY"));
        if is_harmless {
            return Some(());
        }
        Alteration::Unrecognized
    };
    parts.alterations.push(alteration);
    Some(())
}

fn are_harmless_options(mut item: Cursor<'_>) -> bool {
    if !item.peek_any(HARMLESS_OPTIONS) {
        return false;
    }
    item.until("ENGINE|PARTITION BY");
    if !item.eat("ENGINE") {
        return true;
    }
    item.sign('=');
    let is_storing = |engine: &str| {
        STORING_ENGINES
            .iter()
            .any(|known| known.eq_ignore_ascii_case(engine))
    };
    item.name().is_some_and(is_storing)
}
