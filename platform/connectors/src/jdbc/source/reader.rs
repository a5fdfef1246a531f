//! Reads the new rows of one table or query.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{PollResult, poll_bytes, within_memory};
use klamm_connect_runtime::data::{Data, Record, Schema, SourceNotice, Value};
use klamm_connect_runtime::invalid_text::{ReplacementCounter, replaced};
use klamm_formats::time::Zone;
use serde_json::Value as Json;
use tokio::time::Instant;

use super::backend_watch::BackendWatch;
use super::clock::{ClockLimit, LocalClock};
use super::column::{Column, Parser};
use super::criteria::{ConvertedColumns, TableOffset, TableQuery, whole};
use super::database::{Database, WaitState};
use super::mapping::TypeMapping;
use super::position::{EXTRA_TYPES, PositionOrigin, TimeKey};
use super::watermark::WARN_AFTER;
use crate::jdbc::dialect::Dialect;
use crate::postgres::text_parser::TextParser;

/// The schema of the rows. Kept while the columns do not change, so that all records share it.
#[derive(Debug)]
pub(crate) struct RowSchema {
    columns: Vec<Column>,
    schema: Arc<Schema>,
    /// The index of the column with an increasing number.
    incrementing: Option<usize>,
    time_key: Option<TimeKey>,
}

/// Whether records have the columns whose types the Java connector leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExtraTypes {
    Included,
    /// By the settings, or because no offset tells whether the table was read without them.
    Excluded,
    /// The table was read without them before, and its consumers may not expect more fields.
    ExcludedAsBefore,
}

/// One table, or query.
#[derive(Debug)]
pub(crate) struct TableReader {
    pub selection: TableQuery,
    pub mapping: TypeMapping,
    pub extra_types: ExtraTypes,
    pub checks_null: bool,
    pub has_keys_in_values: bool,
    /// Its name in offsets.
    pub partition: Json,
    /// `None` once the first position is adapted to the timestamp columns.
    pub origin: Option<PositionOrigin>,
    pub clock: LocalClock,
    /// The position after which the current query began.
    pub query_start: TableOffset,
    /// The timestamp before the last row's. When reading only by timestamp, more rows with the last row's timestamp may
    /// follow, so this one is committed until they are read.
    pub previous_us: Option<i64>,
    pub fields: Option<RowSchema>,
    pub waiting: WaitState,
    /// The age of the oldest open transaction at the last poll by time.
    pub held_back_us: i64,
    pub due: Instant,
}

impl TableReader {
    /// Starts the query for new rows, or returns a pause if open transactions have to end first.
    pub(crate) async fn begin(&mut self, database: &mut Database) -> Result<Option<Duration>, ConnectError> {
        let columns = database.describe(&self.selection, self.mapping).await?;
        if let Some(name) = &mut self.selection.criteria.incrementing
            && name.is_empty()
            && let Some(counted) = columns.iter().find(|column| column.is_auto_increment)
        {
            name.clone_from(&counted.name);
        }
        if self.extra_types == ExtraTypes::ExcludedAsBefore && !columns.iter().any(|column| column.is_extra) {
            self.extra_types = ExtraTypes::Included;
        }
        if self
            .fields
            .as_ref()
            .is_none_or(|fields| fields.columns != columns)
        {
            let fields = self.map(columns)?;
            self.selection.criteria.converted = self.converted_columns(&fields)?;
            self.fields = Some(fields);
        }
        let until_us = self.settled_time_us(database).await?;
        self.query_start = self.selection.position;
        self.previous_us = self.selection.position.timestamp_us;
        let columns = self.fields.as_ref().map_or(&[][..], |fields| &fields.columns);
        database
            .begin(&self.selection, columns, until_us, &mut self.waiting)
            .await
    }

    /// The time before which rows are read; `None` without timestamp columns. The first call also adapts the position.
    async fn settled_time_us(&mut self, database: &mut Database) -> Result<Option<i64>, ConnectError> {
        let Some(key) = self.fields.as_ref().and_then(|fields| fields.time_key.as_ref()) else {
            return Ok(None);
        };
        let server = database.clock().await?;
        // A transaction that begins after the clock was read has a later time.
        let oldest_us = database.oldest_transaction_us().await?;
        self.held_back_us = oldest_us.map_or(0, |oldest_us| server.now_us.saturating_sub(oldest_us).max(0));
        if let Some((origin, us)) = self.origin.take().zip(self.selection.position.timestamp_us) {
            let candidates = key.candidates_us(us, origin, server);
            self.selection.position = position_among(database, &self.selection, &candidates).await?;
        }
        let criteria = &self.selection.criteria;
        let mut now_us = server.now_us;
        if key.is_local() && criteria.delay_us < 0 {
            // Users of the Java connector state a zone east of UTC this way.
            now_us = now_us.saturating_sub(criteria.delay_us);
        } else if key.is_local() {
            let has_row = match self.clock.range_ahead(server) {
                Some(range) => database.has_row(&self.selection, &criteria.within(range)).await?,
                None => false,
            };
            self.clock.on_search(server, has_row);
            now_us = self.clock.settled_us(server);
        } else if criteria.dialect == Dialect::MySql && key.has_local_columns() {
            // MySQL compares such a DATETIME as UTC, although the server fills it in its own zone.
            now_us = LocalClock::new(None, ClockLimit::Server).settled_us(server);
        }
        Ok(Some(
            key.floor_us(
                now_us
                    .saturating_sub(criteria.delay_us.max(self.held_back_us))
                    .max(0),
            ),
        ))
    }

    /// Reads up to a number of rows; returns whether these were all.
    pub(crate) async fn read(
        &mut self,
        database: &mut Database,
        watch: &BackendWatch,
        rows_max: usize,
        replacements: &ReplacementCounter,
    ) -> Result<(PollResult, bool), ConnectError> {
        let fields = self
            .fields
            .as_ref()
            .ok_or_else(|| ConnectError::Refused("not begun".to_owned()))?;
        let mut polled = PollResult::default();
        let mut finished = false;
        let mut bytes = 0;
        let mut row = Vec::new();
        let bytes_max = poll_bytes();
        while polled.records.len() < rows_max && bytes < bytes_max {
            if !watch.guard(database.next(&mut row)).await? {
                finished = true;
                break;
            }
            let at = fields.position_of(&row)?;
            self.check_order(at)?;
            if at.timestamp_us != self.selection.position.timestamp_us {
                self.previous_us = self.selection.position.timestamp_us;
            }
            self.selection.position = at;
            let (values, value_bytes) =
                within_memory(|| self.row_name(), || self.values(fields, &row, replacements))?;
            bytes += value_bytes + row.iter().flatten().map(Bytes::len).sum::<usize>();
            let topic = self.selection.topic.clone();
            polled.records.push(match values {
                Ok(values) => Record {
                    topic,
                    value: Data::new(Arc::clone(&fields.schema), Value::Struct(values)),
                    ..Record::default()
                },
                Err(reason) => {
                    SourceNotice::BadRow(format!("{}: {reason}", self.row_name())).for_topic(topic)
                }
            });
        }
        let mut position = self.selection.position;
        let criteria = &self.selection.criteria;
        // The last rows may have filled the read before this one, whose offset did not pass their time.
        let is_due = !polled.records.is_empty()
            || criteria.incrementing.is_none() && position.timestamp_us != self.previous_us;
        if is_due && !criteria.is_bulk() {
            if !finished && criteria.incrementing.is_none() {
                position.timestamp_us = self.previous_us;
            }
            polled
                .positions
                .set(self.partition.clone(), self.offset(fields, position));
        }
        Ok((polled, finished))
    }

    /// Invariant: a position only rises, or each poll would repeat rows. A time in a column of text may break that.
    fn check_order(&self, at: TableOffset) -> Result<(), ConnectError> {
        let start = self.query_start;
        let is_new = at.timestamp_us > start.timestamp_us || at.incrementing > start.incrementing;
        if at.timestamp_us.is_none() || is_new && at.timestamp_us >= self.selection.position.timestamp_us {
            return Ok(());
        }
        Err(ConnectError::Config(format!(
            "the database does not order {} as times; cast them to timestamps in a view or query",
            self.selection.criteria.timestamps.join(", ")
        )))
    }

    /// The warnings about rows that are late, and columns that are left out.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> + use<> {
        let late = self.clock.has_waiting_rows.then(|| {
            format!(
                "rows for {} are late, because their {} is in the future. If the column has another time zone, set db.timezone",
                self.selection.topic,
                self.selection.criteria.timestamps.join(" or ")
            )
        });
        let is_held_back = Duration::from_micros(self.held_back_us.unsigned_abs()) >= WARN_AFTER;
        let held_back = is_held_back.then(|| {
            format!(
                "new rows for {} wait for an open transaction, which may still write rows with the time of its BEGIN. It has \
                 the oldest xact_start in pg_stat_activity",
                self.selection.topic
            )
        });
        [late, held_back, self.waiting.warning(), self.column_warning()]
            .into_iter()
            .flatten()
    }

    fn column_warning(&self) -> Option<String> {
        let columns = self
            .fields
            .as_ref()?
            .columns
            .iter()
            .filter(|column| !self.includes(column));
        let names: Vec<&str> = columns.map(|column| column.name.as_str()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "the records of {} leave out the columns {}, as the Java connector does for their types. \
                 klamm.extra.types=true adds them",
                self.selection.topic,
                names.join(", ")
            )
        })
    }

    fn includes(&self, column: &Column) -> bool {
        !column.is_extra || self.extra_types == ExtraTypes::Included
    }

    /// Names the row that was read last.
    fn row_name(&self) -> String {
        let selection = &self.selection;
        let table = selection
            .table
            .as_ref()
            .map_or("the query".to_owned(), |table| table.plain());
        match selection
            .criteria
            .incrementing
            .as_ref()
            .zip(selection.position.incrementing)
        {
            Some((column, number)) => format!("the row of {table} with {column} = {number}"),
            None => format!("a row of {table}"),
        }
    }

    fn values(
        &self,
        fields: &RowSchema,
        row: &[Option<Bytes>],
        replacements: &ReplacementCounter,
    ) -> Result<Vec<Value>, String> {
        let mut values = Vec::with_capacity(fields.schema.fields().len());
        for (value, column) in row
            .iter()
            .zip(&fields.columns)
            .filter(|(_, column)| self.includes(column))
        {
            let Some(value) = value else {
                values.push(Value::Null);
                continue;
            };
            values.push(match column.parser.read(value) {
                Ok(value) => value,
                Err(_) if column.parser == Parser::Plain(TextParser::Text) => {
                    let topic = &self.selection.topic;
                    replacements.add(format!("the column {} for the topic {topic}", column.name));
                    Value::String(replaced(value, self.has_keys_in_values).into())
                }
                Err(error) => return Err(format!("column {}: {error}{}", column.name, column.advice)),
            });
        }
        Ok(values)
    }

    fn offset(&self, fields: &RowSchema, position: TableOffset) -> Json {
        let mut offset = match &fields.time_key {
            Some(key) => key.stored(position),
            None => position.to_json(),
        };
        if fields
            .columns
            .iter()
            .any(|column| column.is_extra && self.includes(column))
        {
            offset[EXTRA_TYPES] = true.into();
        }
        offset
    }

    fn converted_columns(&self, fields: &RowSchema) -> Result<Option<ConvertedColumns>, ConnectError> {
        let names = fields
            .time_key
            .as_ref()
            .map(TimeKey::converted_columns)
            .unwrap_or_default();
        let zone = self.clock.zone();
        match self.selection.criteria.dialect {
            _ if names.is_empty() => Ok(None),
            Dialect::Postgres => Ok(Some(ConvertedColumns { names, zone })),
            Dialect::MySql if zone == Zone::UTC => Ok(None),
            // CONVERT_TZ knows zones only if the server's tables of them are filled.
            Dialect::MySql => Err(ConnectError::Config(
                "with db.timezone, the timestamp columns have to be all DATETIME or all TIMESTAMP".to_owned(),
            )),
        }
    }

    fn map(&self, columns: Vec<Column>) -> Result<RowSchema, ConnectError> {
        let position = |name: &String| {
            let found = columns
                .iter()
                .position(|column| self.selection.criteria.matches_column(name, &column.name));
            found.ok_or_else(|| {
                let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
                ConnectError::Config(match name.as_str() {
                    "" => "incrementing.column.name is not set, and no column is counted up by the database"
                        .to_owned(),
                    name => format!("there is no column {name}; there are {}", names.join(", ")),
                })
            })
        };
        let incrementing = self
            .selection
            .criteria
            .incrementing
            .as_ref()
            .map(position)
            .transpose()?;
        let timestamps: Vec<usize> = self
            .selection
            .criteria
            .timestamps
            .iter()
            .map(position)
            .collect::<Result<_, _>>()?;
        if self.checks_null {
            if let Some(column) = incrementing
                .map(|at| &columns[at])
                .filter(|column| !column.required)
            {
                return Err(ConnectError::Config(format!(
                    "column {} may be null, and such rows would never be found: make it NOT NULL, or set \
                     validate.non.null=false",
                    column.name
                )));
            }
            if !timestamps.is_empty() && timestamps.iter().all(|&at| !columns[at].required) {
                return Err(ConnectError::Config(format!(
                    "the columns {} may all be null, and such rows would never be found: make one of them NOT NULL, or \
                     set validate.non.null=false",
                    self.selection.criteria.timestamps.join(", ")
                )));
            }
        }
        let included = columns.iter().filter(|column| self.includes(column));
        let schema =
            Schema::of_fields(included.map(|column| (column.name.clone(), Arc::new(column.schema.clone()))));
        let schema = match &self.selection.table {
            Some(table) => schema.named(&table.name),
            None => schema,
        };
        Ok(RowSchema {
            schema: Arc::new(schema),
            time_key: TimeKey::new(&columns, &timestamps, self.clock.zone()),
            columns,
            incrementing,
        })
    }
}

impl RowSchema {
    /// The position at a row.
    fn position_of(&self, row: &[Option<Bytes>]) -> Result<TableOffset, ConnectError> {
        let number = |at: usize| {
            let value = row.get(at).and_then(Option::as_deref);
            whole(
                &self.columns[at].name,
                value.and_then(|value| std::str::from_utf8(value).ok()),
            )
        };
        let time = |key: &TimeKey| key.of_row(row);
        Ok(TableOffset {
            incrementing: self.incrementing.map(number).transpose()?,
            timestamp_us: self.time_key.as_ref().map(time).transpose()?,
        })
    }
}

/// Chooses among the times that a stored position may mean. The row from which it was taken tells, unless it has changed
/// since. Then the earliest time counts, which may repeat rows but misses none.
async fn position_among(
    database: &mut Database,
    selection: &TableQuery,
    times_us: &[i64],
) -> Result<TableOffset, ConnectError> {
    let at = |us: &i64| TableOffset {
        timestamp_us: Some(*us),
        ..selection.position
    };
    if times_us.len() > 1 {
        for position in times_us.iter().map(at) {
            if database
                .has_row(selection, &selection.criteria.at(position))
                .await?
            {
                return Ok(position);
            }
        }
    }
    Ok(times_us.first().map_or(selection.position, at))
}
