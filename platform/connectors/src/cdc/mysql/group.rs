//! Gathers events into groups: a transaction, or a statement that stands alone. Pure.
//!
//! Only a group's end tells whether its rows count: an XA transaction may merely be prepared, and the log keeps rows
//! that were rolled back if the transaction has also changed a table that cannot roll back. So a group is read to its end
//! before any record is made. A small one is kept in memory, and a large one is read from the server again.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use super::byte_reader::{ByteReader, ParseResult, text};
use super::event::{BinlogCoordinates, Event, QueryEvent, kind};
use super::gtid::Gtid;
use super::table_map::name_of;

/// The maximum memory for the events of one group.
const HELD_BYTES_MAX: usize = 4 << 20;

/// How many savepoints and rollbacks of one group are remembered.
const SAVEPOINTS_MAX: usize = 100_000;

/// Whether a group's changes are committed, prepared or rolled back. XA transactions are named as in the log:
/// `X'61',X'',1`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum GroupOutcome {
    #[default]
    Commit,
    /// XA PREPARE: a later group commits or rolls back the changes.
    Prepare(String),
    CommitPrepared(String),
    RollBackPrepared(String),
    /// MariaDB announces an ALTER TABLE, or takes that back.
    Void,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct EventGroup {
    pub start: BinlogCoordinates,
    pub end: BinlogCoordinates,
    pub gtid: Option<Gtid>,
    /// MySQL with GTIDs: when it was committed on its first server, in microseconds since 1970.
    pub committed_us: Option<i64>,
    /// MySQL: the session that made it.
    pub thread: Option<u32>,
    /// The index and the position of the event that Debezium's offsets count from.
    pub begin: (u64, u64),
    pub outcome: GroupOutcome,
    /// The number of events.
    pub length: u64,
    /// The indexes of the events that were rolled back, in order.
    pub rolled_back: Vec<Range<u64>>,
    /// Whether further events may have been rolled back.
    pub is_uncertain: bool,
    /// The events; `None` if they are too large to keep in memory.
    pub events: Option<Vec<Event>>,
    pub held_bytes: usize,
    /// Without `events`: the tables that it has rows of, as [`name_of`] gives them.
    pub tables: BTreeSet<Vec<u8>>,
    /// Whether it has a statement, or an event of an unknown kind.
    pub has_statements: bool,
}

impl EventGroup {
    /// Its name in Debezium's records about transactions.
    pub(crate) fn id(&self) -> String {
        match &self.gtid {
            Some(gtid) => gtid.to_string(),
            None => format!("file={},pos={}", self.start.file, self.begin.1),
        }
    }

    pub(crate) fn is_rolled_back(&self, index: u64) -> bool {
        let after = self.rolled_back.partition_point(|range| range.end <= index);
        self.rolled_back
            .get(after)
            .is_some_and(|range| range.contains(&index))
    }

    /// Drops the events from memory.
    pub(crate) fn release(&mut self) {
        for event in self.events.take().unwrap_or_default() {
            self.hold(event);
        }
        self.held_bytes = 0;
    }

    fn hold(&mut self, event: Event) {
        let Some(events) = &mut self.events else {
            if event.kind == kind::TABLE_MAP
                && let name = name_of(&event.body).unwrap_or_default()
                && !self.tables.contains(name)
            {
                self.tables.insert(name.to_vec());
            }
            return;
        };
        self.held_bytes += size_of::<Event>() + event.body.len();
        events.push(event);
        if self.held_bytes > HELD_BYTES_MAX {
            self.release();
        }
    }

    fn undo(&mut self, from: u64) {
        let kept = self.rolled_back.partition_point(|range| range.start < from);
        self.rolled_back.truncate(kept);
        match self.rolled_back.len() < SAVEPOINTS_MAX {
            true => self.rolled_back.push(from..self.length),
            false => self.is_uncertain = true,
        }
    }
}

/// A statement that only begins or ends a transaction, or a part of it.
pub(crate) enum TransactionBoundary<'a> {
    Begin,
    Commit,
    RollBack,
    Savepoint(&'a [u8]),
    RollBackTo(&'a [u8]),
    EndXa,
    CommitXa(&'a [u8]),
    RollBackXa(&'a [u8]),
}

impl TransactionBoundary<'_> {
    /// The server writes these statements itself, always in the same way.
    pub(crate) fn parse(sql: &[u8]) -> Option<TransactionBoundary<'_>> {
        let after = |start: &str| sql.strip_prefix(start.as_bytes());
        match sql {
            b"BEGIN" => Some(TransactionBoundary::Begin),
            b"COMMIT" => Some(TransactionBoundary::Commit),
            b"ROLLBACK" => Some(TransactionBoundary::RollBack),
            _ => (after("SAVEPOINT ").map(TransactionBoundary::Savepoint))
                .or_else(|| after("ROLLBACK TO ").map(TransactionBoundary::RollBackTo))
                .or_else(|| after("XA START ").map(|_| TransactionBoundary::Begin))
                .or_else(|| after("XA END ").map(|_| TransactionBoundary::EndXa))
                .or_else(|| after("XA COMMIT ").map(TransactionBoundary::CommitXa))
                .or_else(|| after("XA ROLLBACK ").map(TransactionBoundary::RollBackXa)),
        }
    }
}

#[derive(Default)]
pub(crate) struct EventGrouper {
    open: Option<EventGroup>,
    /// Whether the open group goes on after a statement.
    is_transaction: bool,
    savepoints: VecDeque<(String, u64)>,
}

impl EventGrouper {
    pub(crate) fn is_between(&self) -> bool {
        self.open.is_none()
    }

    /// Adds an event, given the coordinates after it. Returns the group that it completes.
    pub(crate) fn push(
        &mut self,
        event: Event,
        behind: &BinlogCoordinates,
    ) -> ParseResult<Option<EventGroup>> {
        let is_first = matches!(
            event.kind,
            kind::GTID | kind::ANONYMOUS | kind::TAGGED_GTID | kind::MARIADB_GTID
        );
        let mut group = match self.open.take() {
            Some(open) if is_first => return Err(format!("the transaction at {} has no end", open.start)),
            Some(open) => open,
            None if event.kind == kind::PREVIOUS_GTIDS || event.is_ignorable() => return Ok(None),
            None => {
                self.is_transaction = false;
                self.savepoints.clear();
                EventGroup {
                    start: BinlogCoordinates {
                        file: behind.file.clone(),
                        pos: event.pos,
                    },
                    begin: (0, event.pos),
                    events: Some(Vec::with_capacity(8)),
                    ..EventGroup::default()
                }
            }
        };
        let ends = self.note(&mut group, &event)?;
        group.length += 1;
        group.hold(event);
        if ends {
            group.end = behind.clone();
            return Ok(Some(group));
        }
        self.open = Some(group);
        Ok(None)
    }

    /// Returns whether the event ends its group.
    fn note(&mut self, group: &mut EventGroup, event: &Event) -> ParseResult<bool> {
        let mut input = ByteReader(&event.body);
        match event.kind {
            kind::GTID => plain_gtid(group, input)?,
            kind::TAGGED_GTID => tagged_gtid(group, input)?,
            kind::MARIADB_GTID => self.is_transaction = mariadb_gtid(group, event)?,
            kind::XID => return Ok(true),
            kind::XA_PREPARE => {
                let (is_one_phase, format) = (input.byte()? != 0, input.uint_le(4)?);
                let (first, second) = (input.uint_le(4)? as usize, input.uint_le(4)? as usize);
                let (first, second) = (hex::encode(input.take(first)?), hex::encode(input.take(second)?));
                if !is_one_phase {
                    group.outcome = GroupOutcome::Prepare(format!("X'{first}',X'{second}',{format}"));
                }
                return Ok(true);
            }
            statement if kind::is_statement(statement) => return self.statement(group, event),
            kind::ANONYMOUS | kind::TABLE_MAP | kind::ROWS_QUERY | kind::ANNOTATION => {}
            other if kind::has_rows(other) || kind::is_context(other) || event.is_ignorable() => {}
            _ => {
                group.has_statements = true;
                return Ok(!self.is_transaction);
            }
        }
        Ok(false)
    }

    fn statement(&mut self, group: &mut EventGroup, event: &Event) -> ParseResult<bool> {
        let query = QueryEvent::parse(event)?;
        // The quotes depend on the session's settings.
        let savepoint = |name: &[u8]| text(name).replace(['`', '"'], "").to_lowercase();
        match TransactionBoundary::parse(&query.sql) {
            Some(TransactionBoundary::Begin) => {
                self.is_transaction = true;
                (group.thread, group.begin) = (Some(query.thread), (group.length, event.pos));
                return Ok(false);
            }
            Some(TransactionBoundary::EndXa) => return Ok(false),
            Some(TransactionBoundary::Savepoint(name)) => {
                if self.savepoints.len() >= SAVEPOINTS_MAX {
                    self.savepoints.pop_front();
                }
                self.savepoints.push_back((savepoint(name), group.length));
                return Ok(false);
            }
            Some(TransactionBoundary::RollBackTo(name)) => {
                let name = savepoint(name);
                match self.savepoints.iter().rfind(|(known, _)| *known == name) {
                    Some((_, index)) => group.undo(*index),
                    None => group.is_uncertain = true,
                }
                return Ok(false);
            }
            Some(TransactionBoundary::Commit) => {}
            Some(TransactionBoundary::RollBack) => group.undo(0),
            Some(TransactionBoundary::CommitXa(name)) => {
                group.outcome = GroupOutcome::CommitPrepared(text(name))
            }
            Some(TransactionBoundary::RollBackXa(name)) => {
                group.outcome = GroupOutcome::RollBackPrepared(text(name))
            }
            None => {
                group.has_statements = true;
                return Ok(!self.is_transaction);
            }
        }
        Ok(true)
    }
}

/// `flags 1 · UUID 16 · number 8 · clock 17 · time here 7 · if its highest bit is set: time on the first server 7`
fn plain_gtid(group: &mut EventGroup, mut input: ByteReader<'_>) -> ParseResult<()> {
    let mut id = [0; 16];
    id.copy_from_slice(&input.take(17)?[1..]);
    group.gtid = Some(Gtid::MySql {
        source: (id, String::new()),
        number: input.uint_le(8)?,
    });
    group.committed_us = match input.take(17).and_then(|_| input.uint_le(7)) {
        Ok(us) if us >> 55 == 1 => Some(input.uint_le(7)? as i64),
        Ok(us) => Some(us as i64),
        // Before MySQL 8.
        Err(_) => None,
    };
    Ok(())
}

/// Three numbers, and then fields, each behind its number. All are [`ByteReader::variable`], even the bytes of the UUID.
fn tagged_gtid(group: &mut EventGroup, mut input: ByteReader<'_>) -> ParseResult<()> {
    let (mut id, mut tag, mut number) = ([0; 16], String::new(), 0);
    for _ in 0..3 {
        input.variable()?;
    }
    loop {
        match input.variable()? {
            1 => {
                for byte in &mut id {
                    *byte = input.variable()? as u8;
                }
            }
            // The lowest bit is the sign.
            2 => number = input.variable()? >> 1,
            3 => {
                let length = input.variable()?;
                tag = text(input.take(length as usize)?);
            }
            0 | 4 | 5 => drop(input.variable()?),
            6 | 7 => group.committed_us = Some(input.variable()? as i64),
            _ => break,
        }
    }
    group.gtid = Some(Gtid::MySql {
        source: (id, tag),
        number,
    });
    Ok(())
}

/// `sequence 8 · domain 4 · flags 1 · commit id 0 or 8 · XA's name · more flags 0 or 1`. Returns whether it begins a
/// transaction.
fn mariadb_gtid(group: &mut EventGroup, event: &Event) -> ParseResult<bool> {
    let [stands_alone, has_commit_id, is_xa, starts_or_undoes_alter] = [1, 2, 64 | 128, 2 | 8];
    let mut input = ByteReader(&event.body);
    let (sequence, domain, flags) = (input.uint_le(8)?, input.uint_le(4)? as u32, input.byte()?);
    group.gtid = Some(Gtid::MariaDb {
        domain,
        server: event.server_id,
        sequence,
    });
    input.take(if flags & has_commit_id != 0 { 8 } else { 0 })?;
    if flags & is_xa == 0 && input.byte().is_ok_and(|more| more & starts_or_undoes_alter != 0) {
        group.outcome = GroupOutcome::Void;
    }
    Ok(flags & stands_alone == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An event with a statement in the database `d`.
    fn query(sql: &str) -> Event {
        Event {
            kind: kind::QUERY,
            body: [
                &[0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, b'd', 0][..],
                sql.as_bytes(),
            ]
            .concat()
            .into(),
            ..Event::default()
        }
    }

    fn group(events: &str) -> EventGroup {
        let mut grouper = EventGrouper::default();
        let mut groups = events.split(';').filter_map(|event| {
            let event = match event {
                "rows" => Event {
                    kind: 30,
                    body: vec![0; 1 << 20].into(),
                    ..Event::default()
                },
                sql => query(sql),
            };
            grouper.push(event, &BinlogCoordinates::default()).unwrap()
        });
        groups.next().unwrap()
    }

    #[test]
    fn rows_that_were_rolled_back_are_known_before_any_is_used() {
        let nested =
            "BEGIN;rows;SAVEPOINT `a`;rows;SAVEPOINT `b`;rows;ROLLBACK TO `b`;ROLLBACK TO `A`;rows;COMMIT";
        let rolled_back = |events: &str| {
            let group = group(events);
            let rows = (0..).zip(events.split(';')).filter(|(_, event)| *event == "rows");
            rows.map(|(index, _)| group.is_rolled_back(index))
                .collect::<Vec<_>>()
        };
        assert_eq!(rolled_back(nested), [false, true, true, false]);
        assert_eq!(rolled_back("BEGIN;rows;ROLLBACK"), [true]);
        assert!(group("BEGIN;rows;ROLLBACK TO `x`;COMMIT").is_uncertain);
    }

    #[test]
    fn only_a_small_group_stays_in_memory() {
        assert_eq!(group("BEGIN;rows;COMMIT").events.unwrap().len(), 3);
        let large = group("BEGIN;rows;rows;rows;rows;rows;COMMIT");
        assert!(large.events.is_none() && large.length == 7);
    }
}
