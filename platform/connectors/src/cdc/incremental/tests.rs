//! Chunks of a table with the keys 1 to 5, read from a session that understands their queries.

use std::collections::VecDeque;

use klamm_connect_runtime::connector::Source;
use klamm_connect_runtime::settings::Settings;

use super::*;
use crate::cdc::postgres::PostgresSource;

#[derive(Default)]
struct Numbers {
    result: VecDeque<u32>,
    /// How many further queries for chunks meet a locked row.
    locked: u32,
    /// How many further ones fail with an unknown error.
    failing: u32,
}

impl Session for Numbers {
    async fn query(&mut self, sql: &str) -> Result<Vec<String>, QueryError> {
        let number = |word: &str| sql.split_once(word)?.1.split(' ').next()?.parse::<u32>().ok();
        self.result = match number("<= ") {
            None => sql.contains("DESC").then_some(5).into_iter().collect(),
            Some(_) if self.locked > 0 => {
                self.locked -= 1;
                return Err(QueryError::Locked);
            }
            Some(_) if self.failing > 0 => {
                self.failing -= 1;
                return Err(QueryError::Refused(ConnectError::Unavailable(
                    "unknown".to_owned(),
                )));
            }
            Some(until) => (number("> ").unwrap_or(0) + 1..=until)
                .take(number("LIMIT ").unwrap() as usize)
                .collect(),
        };
        Ok(Vec::new())
    }

    async fn row(&mut self) -> Result<Option<TextRow>, QueryError> {
        Ok(self
            .result
            .pop_front()
            .map(|key| vec![Some(key.to_string().into()); 2]))
    }

    async fn has_table(&mut self, _: &TableId) -> Result<bool, ConnectError> {
        Ok(true)
    }
}

/// The place of its chunks, and the digest of its key.
#[derive(Clone, Copy)]
struct Table(ChunkPlacement, u32);

fn named(topic: &str) -> Record {
    Record {
        topic: topic.into(),
        ..Record::default()
    }
}

impl ChunkView for Table {
    fn chunk_query(&self) -> ChunkQuery {
        ChunkQuery {
            from: "t".into(),
            row_filter: None,
            columns: "id".into(),
            key: vec![KeyColumn {
                name: "id".into(),
                bound: "id".into(),
            }],
            key_digest: self.1,
            locks: "",
            placement: self.0,
        }
    }

    fn bound_condition(&self, bound: &[String], is_upper: bool) -> String {
        format!("id {} {}", if is_upper { "<=" } else { ">" }, bound[0])
    }

    fn record(&self, values: &[Option<Bytes>]) -> Result<(Record, Option<String>), ConnectError> {
        let key = bound(self, &values.to_vec(), 1).remove(0);
        Ok((named(&key), Some(key)))
    }

    fn truncation(&self) -> Record {
        named("t")
    }
}

/// A task with one table to copy, in chunks of two rows.
#[derive(Default)]
struct Task {
    incremental: IncrementalSnapshot,
    session: Numbers,
    progress: IncrementalProgress,
    records: Vec<Record>,
}

impl Task {
    fn new(replaces: bool) -> Task {
        let mut task = Task::default();
        task.progress
            .require_snapshot(&TableSnapshot::default().table(), replaces);
        task
    }

    async fn read(&mut self, table: Table) {
        let given = "database.hostname=h database.user=u database.dbname=d topic.prefix=p \
                     incremental.snapshot.chunk.size=2 skipped.operations=none";
        let pairs = given.split(' ').filter_map(|pair| pair.split_once('='));
        let given = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let settings = Settings::check(&[PostgresSource::SETTINGS], &given.collect()).unwrap();
        let common = CommonOptions::from_settings(&settings, "schema").unwrap();
        let (session, view) = (&mut self.session, Ok(Some(table)));
        let read = self
            .incremental
            .read(&common, session, view, &mut self.progress, &mut self.records);
        read.await.unwrap();
    }

    /// Releases the window, and returns all records so far.
    fn release(&mut self) -> String {
        self.incremental.release(&mut self.progress, &mut self.records);
        self.records.iter().map(|record| &*record.topic).collect()
    }

    async fn finish(&mut self, table: Table) -> String {
        while self
            .incremental
            .next_due(&self.progress, Instant::now())
            .is_some()
        {
            self.read(table).await;
            self.release();
        }
        self.release()
    }
}

#[tokio::test]
async fn each_row_comes_once_behind_one_truncation_and_the_bounds_are_stored() {
    for (placement, replaces) in [(ChunkPlacement::Exact, true), (ChunkPlacement::AtLogEnd, false)] {
        let mut task = Task::new(true);
        task.read(Table(placement, 7)).await;
        assert_eq!(
            task.records.len(),
            usize::from(placement == ChunkPlacement::AtLogEnd)
        );
        assert_eq!(task.release(), "t12");
        let stored = &task.progress.tables[0];
        assert_eq!(stored.after, ["2"]);
        assert_eq!(stored.until, ["5"]);
        assert_eq!(stored.replaces, replaces);
        task.incremental = IncrementalSnapshot::default();
        assert_eq!(task.finish(Table(placement, 7)).await, "t12345");
    }
}

#[tokio::test]
async fn a_changed_row_leaves_the_window_and_a_spoilt_window_is_read_again() {
    let (mut task, table) = (Task::new(false), Table(ChunkPlacement::AtLogEnd, 7));
    task.read(table).await;
    task.incremental.deduplicate("2");
    assert_eq!(task.release(), "1");
    task.read(table).await;
    task.incremental.deduplicate("3");
    task.incremental.invalidate(&TableSnapshot::default().table());
    assert_eq!(task.release(), "1");
    assert_eq!(task.finish(table).await, "1345");
}

#[tokio::test]
async fn a_copy_begins_again_when_its_key_changes() {
    for placement in [ChunkPlacement::Exact, ChunkPlacement::AtLogEnd] {
        let mut task = Task::new(false);
        task.read(Table(placement, 7)).await;
        task.release();
        task.read(Table(placement, 8)).await;
        // After a restart, only the offsets know.
        task.incremental = IncrementalSnapshot::default();
        assert_eq!(task.finish(Table(placement, 8)).await, "1212345");
    }
}

#[tokio::test]
async fn a_copy_without_a_stored_digest_goes_on() {
    let (mut task, table) = (Task::new(false), Table(ChunkPlacement::Exact, 7));
    let stored = r#"{"schema":"","name":"","filter":null,"after":["2"],"until":["5"]}"#;
    task.progress.tables[0] = serde_json::from_str(stored).unwrap();
    assert_eq!(task.finish(table).await, "345");
}

#[tokio::test]
async fn a_locked_row_halves_the_next_chunk() {
    let (mut task, table) = (Task::new(false), Table(ChunkPlacement::AtLogEnd, 7));
    task.session.locked = 1;
    for expected in ["", "1", "123"] {
        task.read(table).await;
        assert_eq!(task.release(), expected);
    }
}

#[tokio::test]
async fn a_table_is_given_up_only_if_an_unknown_error_lasts() {
    for (failing, expected) in [(UNKNOWN_ERROR_RETRIES, "12345"), (UNKNOWN_ERROR_RETRIES + 1, "")] {
        let mut task = Task::new(false);
        task.progress.tables[0].is_mandatory = false;
        task.session.failing = failing;
        assert_eq!(task.finish(Table(ChunkPlacement::Exact, 7)).await, expected);
    }
}
