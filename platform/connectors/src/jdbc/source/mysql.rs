//! Polling in MySQL and MariaDB: tables, types, and the wait for open transactions.
//!
//! These servers do not tell which transactions write to a table, but they show uncommitted rows. So the reader
//!
//! 1. notes the end: the highest committed number, or the current second;
//! 2. waits for the running statements that may write, since one may have its number or time and no row yet. It sees
//!    those of other users only with the right PROCESS;
//! 3. reads checksums of the rows up to the end, first with uncommitted rows and then without, until they agree.
//!
//! It takes no locks. The checksums are for buckets of rows, and a bucket counts once it has agreed, so changes of
//! other rows cannot keep the reader waiting. A row's bucket depends only on its time and number: an open transaction
//! may change the rest again, and must not move the row into a bucket that has agreed.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::{Kind, Schema, logical};
use klamm_connect_runtime::settings::Settings;
use mysql_common::constants::{ColumnFlags, ColumnType as Sql};
use tokio::time::Instant;

use super::clock::SECOND_US;
use super::column::{Column, Parser, TimeType};
use super::criteria::{TableId, TableOffset, TableQuery, whole};
use super::mapping::TypeMapping;
use super::watermark::{Watermark, WatermarkResult};
use crate::mysql::zone::earliest_local_time;
use crate::mysql::{self, Address, Connection, Row, ZeroDates, literal, quoted};
use crate::postgres::text_parser::TextParser;

const BUCKETS: u32 = 1 << 16;

/// The query for [`ServerClock::from_times`](super::clock::ServerClock::from_times).
pub(crate) const CLOCK: &str = "SELECT UTC_TIMESTAMP(6), \
    CONVERT_TZ(UTC_TIMESTAMP(6) - INTERVAL 1 HOUR, '+00:00', @@global.time_zone), \
    CONVERT_TZ(UTC_TIMESTAMP(6), '+00:00', @@global.time_zone), \
    CONVERT_TZ(UTC_TIMESTAMP(6) + INTERVAL 1 HOUR, '+00:00', @@global.time_zone)";

/// The error for a missing global right.
const ACCESS_DENIED: u16 = 1227;

/// A connection.
#[derive(Debug)]
pub(crate) struct Session {
    pub connection: Connection,
    address: Address,
    /// The columns of the selection that was described last.
    columns: Arc<[mysql::Column]>,
    /// Whether that selection is read in the server's time zone.
    is_local: bool,
}

/// The state of the wait for one table or query.
#[derive(Debug, Default)]
pub(crate) struct WaitState {
    /// The noted end, and a time after it was noted.
    end: Option<(TableOffset, Instant)>,
    have_statements_ended: bool,
    pub horizon: Watermark,
}

impl Session {
    pub(crate) async fn open(address: &Address) -> Result<Session, ConnectError> {
        let mut connection = Connection::open(address).await?;
        connection
            .run("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
            .await?;
        Ok(Session {
            connection,
            address: address.clone(),
            columns: Arc::new([]),
            is_local: false,
        })
    }

    pub(crate) async fn warnings(&mut self) -> Result<Vec<String>, ConnectError> {
        // This table needs the same right as the list of statements, which is silently shorter without it.
        match self
            .connection
            .run("SELECT COUNT(*) FROM information_schema.INNODB_TRX")
            .await
        {
            Err(error) if error.code() == Some(ACCESS_DENIED) => Ok(vec![format!(
                "the user {} cannot see running statements, so a row is missed if its statement waits for a lock \
                 while later rows are read. Run GRANT PROCESS ON *.* TO this user, and restart the task",
                self.address.user
            )]),
            Err(error) if error.is_passing() => Err(error.into()),
            _ => Ok(Vec::new()),
        }
    }

    /// The tables of the databases in `catalog.pattern`. Without it, those of the URL's database, and those that the
    /// settings name with their database.
    pub(crate) async fn into_tables(mut self, settings: &Settings) -> Result<Vec<TableId>, ConnectError> {
        let mut kinds = vec!["NULL"];
        for kind in settings.list("table.types") {
            kinds.push(match kind.to_ascii_uppercase().as_str() {
                "TABLE" => "'BASE TABLE', 'SYSTEM VERSIONED'",
                "VIEW" => "'VIEW'",
                _ => {
                    return Err(ConnectError::Config(format!(
                        "table.types: there is no {kind} in MySQL"
                    )));
                }
            });
        }
        let pattern = settings.optional("catalog.pattern");
        let databases = match pattern {
            Some(pattern) => format!("LIKE {}", literal(pattern)),
            None => "NOT IN ('mysql', 'sys', 'performance_schema', 'information_schema') OR TABLE_SCHEMA = DATABASE()".to_owned(),
        };
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, COALESCE(TABLE_SCHEMA = DATABASE(), 1) FROM information_schema.TABLES \
             WHERE TABLE_TYPE IN ({}) AND (TABLE_SCHEMA {databases}) ORDER BY 1, 2",
            kinds.join(",")
        );
        let rows = self.connection.rows(&sql).await?;
        self.connection.close().await;
        let takes_all = pattern.is_some() || settings.optional("table.include.list").is_some();
        let named = settings.list("table.whitelist");
        let table = |row: &Row| {
            let table = TableId {
                schema: row.text(0),
                name: row.text(1),
            };
            (takes_all || row.text(2) == "1" || named.iter().any(|name| table.has_full_name(name, None)))
                .then_some(table)
        };
        Ok(rows.iter().filter_map(table).collect())
    }

    pub(crate) async fn describe(
        &mut self,
        selection: &TableQuery,
        mapping: TypeMapping,
    ) -> Result<Vec<Column>, ConnectError> {
        let sql = format!("SELECT * FROM {} LIMIT 0", source(selection));
        self.columns = self.connection.start(&sql).await?;
        self.choose_zone(selection).await?;
        let is_time = |column: &&mysql::Column| {
            matches!(column.kind, Sql::MYSQL_TYPE_DATETIME | Sql::MYSQL_TYPE_TIMESTAMP)
        };
        if let Some(column) = self.times(selection).find(|column| !is_time(column)) {
            let name = &column.name;
            return Err(ConnectError::Config(format!(
                "column {name} is to have the time of a change, and is neither DATETIME nor TIMESTAMP"
            )));
        }
        // The server would compare text as numbers, and sort it as text.
        let criteria = &selection.criteria;
        if let Some(name) = &criteria.incrementing
            && let Some(column) = self
                .columns
                .iter()
                .find(|column| criteria.matches_column(name, &column.name))
            && !column.kind.is_numeric_type()
        {
            return Err(ConnectError::Config(format!(
                "column {name} is to grow from row to row, and is no number; cast it in a view or query"
            )));
        }
        let is_computed = !criteria.timestamps.is_empty() && !self.is_plain_table(selection).await?;
        Ok(self
            .columns
            .iter()
            .map(|column| mapped(column, mapping, &self.address, is_computed))
            .collect())
    }

    /// The columns with the time of the last change.
    fn times(&self, selection: &TableQuery) -> impl Iterator<Item = &mysql::Column> {
        let criteria = &selection.criteria;
        self.columns.iter().filter(move |column| {
            criteria
                .timestamps
                .iter()
                .any(|name| criteria.matches_column(name, &column.name))
        })
    }

    /// Takes the next steps of the wait.
    pub(crate) async fn advance_watermark(
        &mut self,
        selection: &TableQuery,
        until_us: Option<i64>,
        waiting: &mut WaitState,
    ) -> Result<WatermarkResult, ConnectError> {
        let (end, since) = match waiting.end {
            Some(noted) => noted,
            None => (self.end(selection, until_us).await?, Instant::now()),
        };
        if end == TableOffset::default() {
            return Ok(Ok(end));
        }
        waiting.end = Some((end, since));
        let topic = &selection.topic;
        if !waiting.have_statements_ended {
            let writers = self
                .statements(since.elapsed().as_secs(), until_us.is_some())
                .await?;
            if let Err(pause) =
                waiting
                    .horizon
                    .advance_watermark(end, &writers, topic, Instant::now(), "in SHOW PROCESSLIST")
            {
                return Ok(Err(pause));
            }
            waiting.have_statements_ended = true;
        }
        let buckets = self.differing_buckets(selection, end).await?;
        let hint = "are groups of uncommitted rows; information_schema.INNODB_TRX has the transactions";
        let settled = waiting
            .horizon
            .advance_watermark(end, &buckets, topic, Instant::now(), hint);
        if settled.is_ok() {
            *waiting = WaitState::default();
        }
        Ok(settled)
    }

    async fn end(
        &mut self,
        selection: &TableQuery,
        until_us: Option<i64>,
    ) -> Result<TableOffset, ConnectError> {
        let criteria = &selection.criteria;
        if let Some(name) = criteria
            .incrementing
            .as_ref()
            .filter(|_| criteria.timestamps.is_empty())
        {
            let (id, after) = (quoted(name), selection.position.incrementing.unwrap_or(-1));
            let sql = format!("SELECT MAX({id}) FROM {} WHERE {id} > {after}", source(selection));
            let highest = self
                .connection
                .rows(&sql)
                .await?
                .first()
                .and_then(|row| row.optional(0));
            return Ok(TableOffset {
                incrementing: highest.map(|highest| whole(name, Some(&highest))).transpose()?,
                timestamp_us: None,
            });
        }
        Ok(TableOffset {
            incrementing: None,
            timestamp_us: until_us,
        })
    }

    /// The sessions with a writing statement of at least this age. It may be for any table: triggers and procedures
    /// write to tables that a statement does not name. A stored function writes with the time at which its caller began, so
    /// `is_by_time` adds the statements that may call one.
    async fn statements(&mut self, seconds: u64, is_by_time: bool) -> Result<String, ConnectError> {
        let sql = format!(
            "SELECT ID, LEFT(INFO, 4000) FROM information_schema.PROCESSLIST \
             WHERE INFO IS NOT NULL AND ID <> CONNECTION_ID() AND TIME >= {seconds}"
        );
        let rows = self.connection.rows(&sql).await?;
        let is_writer = |sql: &str| may_write(sql) || is_by_time && may_call_function(sql);
        let writers = rows.iter().filter(|row| is_writer(&row.text(1)));
        Ok(writers.map(|row| row.text(0) + " ").collect())
    }

    /// The buckets in which uncommitted rows differ from committed ones.
    async fn differing_buckets(
        &mut self,
        selection: &TableQuery,
        end: TableOffset,
    ) -> Result<String, ConnectError> {
        let criteria = &selection.criteria;
        // An update within the second of the one before changes no time. Other columns of a view or query may be
        // different each time, like NOW().
        let takes_all = !criteria.timestamps.is_empty() && self.is_plain_table(selection).await?;
        let is_criterion = |column: &str| {
            criteria
                .incrementing
                .iter()
                .chain(&criteria.timestamps)
                .any(|name| criteria.matches_column(name, column))
        };
        let columns = self
            .columns
            .iter()
            .filter(|column| takes_all || is_criterion(&column.name));
        let sums: Vec<String> = columns
            .map(|column| format!("COALESCE(CRC32(CAST({} AS BINARY)), -1)", quoted(&column.name)))
            .collect();
        let sum = format!("CRC32(CONCAT_WS(',', {}))", sums.join(","));
        let (condition, order) = criteria.range(None, selection.position, end);
        let sql = format!(
            "SELECT CRC32(CONCAT_WS(',', {order})) % {BUCKETS}, SUM({sum} + 1) FROM {} WHERE {condition} GROUP BY 1",
            self.source_with_utc_times(selection)
                .unwrap_or_else(|| source(selection))
        );
        self.connection
            .run("SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
            .await?;
        // The comment keeps the two results apart in MariaDB's query cache.
        let written = self.sums(&format!("{sql} /* uncommitted */")).await?;
        if written.is_empty() {
            return Ok(String::new());
        }
        let committed = self.sums(&sql).await?;
        Ok(written
            .difference(&committed)
            .map(|(bucket, _)| format!("{bucket} "))
            .collect())
    }

    async fn sums(&mut self, sql: &str) -> Result<BTreeSet<(String, String)>, ConnectError> {
        let rows = self.connection.rows(sql).await?;
        Ok(rows.iter().map(|row| (row.text(0), row.text(1))).collect())
    }

    async fn is_plain_table(&mut self, selection: &TableQuery) -> Result<bool, ConnectError> {
        let Some(table) = &selection.table else {
            return Ok(false);
        };
        let sql = format!(
            "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {} AND TABLE_TYPE <> 'VIEW'",
            literal(&table.schema),
            literal(&table.name)
        );
        Ok(!self.connection.rows(&sql).await?.is_empty())
    }

    /// Puts the session into the server's time zone if the selection may compute values: it is a query or a view, or has a
    /// virtual column.
    async fn choose_zone(&mut self, selection: &TableQuery) -> Result<(), ConnectError> {
        if !self.connection.has_local_zone() {
            return Ok(());
        }
        self.is_local = match &selection.table {
            Some(table) if self.is_plain_table(selection).await? => {
                let sql = format!(
                    "SHOW COLUMNS FROM {} WHERE Extra LIKE '%VIRTUAL%'",
                    table.quoted_in(selection.criteria.dialect)
                );
                !self.connection.rows(&sql).await?.is_empty()
            }
            _ => true,
        };
        if !self.is_local {
            return Ok(self.connection.use_utc().await?);
        }
        self.connection.use_local_zone().await?;
        if self.source_with_utc_times(selection).is_some() {
            let allow_zero_dates = "SET sql_mode = REPLACE(REPLACE(REPLACE(@@sql_mode, 'TRADITIONAL', 'STRICT_ALL_TABLES'), \
                'NO_ZERO_DATE', 'STRICT_ALL_TABLES'), 'NO_ZERO_IN_DATE', 'STRICT_ALL_TABLES')";
            self.connection.run(allow_zero_dates).await?;
        }
        Ok(())
    }

    /// The selection's rows from its position on, for FROM, with each TIMESTAMP in UTC. `None` if [`source`] has them so.
    fn source_with_utc_times(&self, selection: &TableQuery) -> Option<String> {
        let (criteria, position) = (&selection.criteria, selection.position);
        let names = Vec::from_iter(criteria.timestamps.iter().map(|name| quoted(name)));
        let after = criteria.dialect.instant(position.timestamp_us.unwrap_or(0));
        let has_timestamp = self
            .times(selection)
            .any(|column| column.kind == Sql::MYSQL_TYPE_TIMESTAMP);
        // The exact condition follows outside, where it cannot use an index.
        let condition = match (&names[..], &criteria.incrementing) {
            ([], None) => "TRUE".to_owned(),
            ([], Some(id)) => format!("{} > {}", quoted(id), position.incrementing.unwrap_or(-1)),
            ([time], _) if has_timestamp => format!("{time} >= {}", earliest_local_time(&after)),
            ([time], _) => format!("{time} >= {after}"),
            (several, _) => format!("COALESCE({}) >= {after} - INTERVAL 1 DAY", several.join(",")),
        };
        let query = self
            .connection
            .query_with_utc_times(&source(selection), &self.columns, &condition);
        let alias = quoted(selection.table.as_ref().map_or("polled", |table| &table.name));
        query
            .filter(|_| self.is_local)
            .map(|query| format!("({query}) AS {alias}"))
    }

    /// Starts the query for the rows up to a position.
    pub(crate) async fn start(
        &mut self,
        selection: &TableQuery,
        until: TableOffset,
    ) -> Result<(), ConnectError> {
        // The text of a FLOAT has only six digits. A stored BIT comes as bytes, and a computed one as digits.
        let zero = |column: &mysql::Column| match column.kind {
            Sql::MYSQL_TYPE_FLOAT => Some("0e0"),
            Sql::MYSQL_TYPE_BIT => Some("0"),
            _ => None,
        };
        let exact = |column: &mysql::Column| match zero(column) {
            Some(zero) => format!("{name} + {zero} AS {name}", name = quoted(&column.name)),
            None => quoted(&column.name),
        };
        let converts = self.columns.iter().any(|column| zero(column).is_some());
        // The condition for new rows names the query's results, which may be aliases.
        let with_utc_times = self.source_with_utc_times(selection);
        let table = selection.table.as_ref().filter(|_| with_utc_times.is_none());
        let select = match converts || !selection.criteria.is_bulk() || with_utc_times.is_some() {
            true => format!(
                "SELECT {} FROM {}",
                Vec::from_iter(self.columns.iter().map(exact)).join(","),
                with_utc_times.unwrap_or_else(|| source(selection))
            ),
            false => selection.select.clone(),
        };
        let query = selection
            .criteria
            .query(&select, table, selection.position, until, &selection.suffix);
        let columns = self.connection.start(&query).await?;
        if !columns
            .iter()
            .map(|column| &column.name)
            .eq(self.columns.iter().map(|column| &column.name))
        {
            return Err(ConnectError::Unavailable(format!(
                "the columns for {} have just changed",
                selection.topic
            )));
        }
        Ok(())
    }
}

/// The table or query, for FROM. The line break ends a comment in the query.
fn source(selection: &TableQuery) -> String {
    match &selection.table {
        Some(table) => table.quoted_in(selection.criteria.dialect),
        None => format!("({}\n) AS polled", selection.select),
    }
}

/// Whether a statement may write rows. While a trigger runs, the server shows its statement in place of the writing
/// one, and a trigger's SELECT always has INTO.
fn may_write(sql: &str) -> bool {
    let sql = sql.to_ascii_lowercase();
    let words: Vec<&str> = sql
        .trim_start()
        .split(|letter: char| !letter.is_alphanumeric() && letter != '_')
        .collect();
    let has = |any: &[&str]| any.iter().any(|word| words.contains(word));
    match words.first().copied() {
        Some("select") => has(&["into"]) && !has(&["outfile", "dumpfile"]),
        Some("set") => true,
        Some("show" | "alter" | "create" | "explain") => false,
        _ => has(&["insert", "update", "replace", "delete", "load", "call", "into"]),
    }
}

/// Whether a statement that only seems to read has a name right before a parenthesis.
fn may_call_function(sql: &str) -> bool {
    let sql = sql.trim_start().to_ascii_lowercase();
    let is_definition = ["show", "alter", "create", "explain"]
        .iter()
        .any(|word| sql.starts_with(word));
    let ends_name = |letter: char| letter.is_alphanumeric() || "_$`".contains(letter);
    !is_definition
        && sql
            .match_indices('(')
            .any(|(at, _)| sql[..at].ends_with(ends_name))
}

/// Gives a column the schema of the Java connector.
fn mapped(column: &mysql::Column, mapping: TypeMapping, address: &Address, is_computed: bool) -> Column {
    let is_unsigned = column.flags.contains(ColumnFlags::UNSIGNED_FLAG);
    let plain = |kind, reading| (Schema::new(kind), Parser::Plain(reading));
    let int = |signed, unsigned| plain(if is_unsigned { unsigned } else { signed }, TextParser::Int);
    let (date, zeros) = (|| Schema::logical(Kind::Int32, logical::DATE), address.zero_dates);
    let (schema, parser) = match column.kind {
        Sql::MYSQL_TYPE_TINY => int(Kind::Int8, Kind::Int16),
        Sql::MYSQL_TYPE_SHORT => int(Kind::Int16, Kind::Int32),
        Sql::MYSQL_TYPE_INT24 | Sql::MYSQL_TYPE_LONG => int(Kind::Int32, Kind::Int64),
        Sql::MYSQL_TYPE_LONGLONG => plain(Kind::Int64, TextParser::Int),
        Sql::MYSQL_TYPE_BIT if column.length < 8 => plain(Kind::Int8, TextParser::Int),
        Sql::MYSQL_TYPE_BIT => plain(Kind::Int64, TextParser::Int),
        Sql::MYSQL_TYPE_FLOAT => (Schema::new(Kind::Float32), Parser::Single),
        Sql::MYSQL_TYPE_DOUBLE => plain(Kind::Float64, TextParser::Float),
        Sql::MYSQL_TYPE_DECIMAL | Sql::MYSQL_TYPE_NEWDECIMAL => {
            // The length counts the sign and the point.
            let digits = column
                .length
                .saturating_sub(u32::from(!is_unsigned) + u32::from(column.decimals > 0));
            let (schema, reading) = mapping.numeric(Some((digits.cast_signed(), column.decimals.into())));
            (schema, Parser::Plain(reading))
        }
        Sql::MYSQL_TYPE_YEAR if address.year_is_date => (date(), Parser::Year(zeros)),
        Sql::MYSQL_TYPE_YEAR => plain(Kind::Int16, TextParser::Int),
        Sql::MYSQL_TYPE_DATE | Sql::MYSQL_TYPE_NEWDATE => (date(), Parser::Dated(TextParser::Days, zeros)),
        Sql::MYSQL_TYPE_TIME => (Schema::logical(Kind::Int32, logical::TIME), Parser::Clock),
        Sql::MYSQL_TYPE_DATETIME | Sql::MYSQL_TYPE_TIMESTAMP => {
            let (schema, reading) = mapping.timestamp();
            (schema, Parser::Dated(reading, zeros))
        }
        Sql::MYSQL_TYPE_JSON | Sql::MYSQL_TYPE_NULL => plain(Kind::String, TextParser::Text),
        _ if column.is_binary => plain(Kind::Bytes, TextParser::TextBytes),
        _ => plain(Kind::String, TextParser::Text),
    };
    let has_zeros = matches!(parser, Parser::Year(_) | Parser::Dated(..));
    let required = column.flags.contains(ColumnFlags::NOT_NULL_FLAG);
    let is_optional = !required || has_zeros && zeros == ZeroDates::Null;
    Column {
        name: column.name.clone(),
        required,
        is_auto_increment: column.flags.contains(ColumnFlags::AUTO_INCREMENT_FLAG),
        schema: schema.optional(is_optional),
        parser: match column.kind {
            Sql::MYSQL_TYPE_DATETIME => mapping.local_timestamps(parser),
            Sql::MYSQL_TYPE_TIME => Parser::LocalTime(parser.into(), mapping.zone),
            _ => parser,
        },
        is_extra: false,
        cast: "",
        time: TimeType {
            is_local: column.kind == Sql::MYSQL_TYPE_DATETIME,
            is_computed,
            // CURRENT_TIMESTAMP has whole seconds, whatever the column's precision is.
            unit_us: SECOND_US,
        },
        advice: match has_zeros && zeros == ZeroDates::Refused {
            true => "; zeroDateTimeBehavior=CONVERT_TO_NULL in connection.url makes dates of zeros null",
            false => "; read it through a view or query that casts it to CHAR or DECIMAL",
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_statements_that_may_write_are_waited_for() {
        for sql in [
            "/* app */ INSERT INTO t VALUES (1)",
            "with a as (select 1) update t set n = 1",
            "CALL p()",
            "SELECT n INTO stock FROM t",
            "SET @n = (SELECT n FROM t)",
        ] {
            assert!(may_write(sql), "{sql}");
        }
        for sql in [
            " SELECT * FROM t FOR UPDATE",
            "ALTER TABLE t ADD at TIMESTAMP ON UPDATE NOW()",
            "DO last_update",
            "SELECT * FROM t INTO OUTFILE 'f'",
        ] {
            assert!(!may_write(sql) && !may_call_function(sql), "{sql}");
        }
        assert!(may_call_function("SELECT place_order(1)") && may_call_function("DO SLEEP(1)"));
        assert!(!may_call_function("SELECT * FROM (SELECT 1) t WHERE (a OR b)"));
    }
}
