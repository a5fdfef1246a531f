//! What the tests share: a store in memory that can lose writes and responses, a cluster, and a reader of tables.

mod column_moves;
mod commits;
mod contradictions;
mod maintenance;
mod plain_json;
mod readers;
mod rollbacks;
mod schemas;
mod source_changes;
mod upserts;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use klamm_client::consumer::ConsumedRecord;
use klamm_formats::data::Value;
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::{Codec, SchemaType};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::data_file::ParquetReader;
use crate::error::TableError;
use crate::head::{OwnerEpoch, TableEnv, TableHead};
use crate::iceberg::IcebergTable;
use crate::rows::{Mode, Registry, SchemaAccess};
use crate::state::TableState;
use crate::store::{Folder, Store};
use crate::table::{Options, Table};

const RETENTION_MS: i64 = 20_000;

#[derive(Default)]
struct Memory {
    objects: Mutex<BTreeMap<String, Bytes>>,
    /// With it, one write in 40 fails, and half of those take effect.
    faults: Mutex<Option<StdRng>>,
}

impl Memory {
    fn change(&self, name: &str, content: Option<Bytes>) -> Result<(), String> {
        let luck = self
            .faults
            .lock()
            .unwrap()
            .as_mut()
            .map_or(2, |random| random.random_range(0..80));
        let mut objects = self.objects.lock().unwrap();
        match content {
            _ if luck == 0 => None,
            Some(content) => objects.insert(name.to_owned(), content),
            None => objects.remove(name),
        };
        if luck < 2 { Err("lost".to_owned()) } else { Ok(()) }
    }
}

impl Store for Memory {
    fn put(&self, name: &str, content: Bytes) -> Result<(), String> {
        self.change(name, Some(content))
    }

    fn put_if(&self, name: &str, expected: Option<&[u8]>, content: Bytes) -> Result<bool, String> {
        let holds = self.objects.lock().unwrap().get(name).map(|found| &found[..]) == expected;
        Ok(holds && self.put(name, content).map(|()| true)?)
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, String> {
        let objects = self.objects.lock().unwrap();
        let found = objects.get(name).ok_or_else(|| format!("there is no {name}"))?;
        Ok(found.slice(range.start as usize..range.end as usize))
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, String> {
        let (objects, prefix) = (self.objects.lock().unwrap(), format!("{folder}/"));
        let names = objects.keys().filter_map(|name| name.strip_prefix(&prefix));
        Ok(names
            .filter(|name| *name > after)
            .take(20)
            .map(str::to_owned)
            .collect())
    }

    fn delete(&self, name: &str) -> Result<(), String> {
        self.change(name, None)
    }
}

fn memory_folder() -> (Arc<Memory>, Folder) {
    let memory = Arc::new(Memory::default());
    let (store, path, url) = (memory.clone(), "t".to_owned(), "mem://t".to_owned());
    (memory, Folder { store, path, url })
}

/// A cluster with its clock and its registry.
#[derive(Default)]
struct TestEnv {
    now_ms: i64,
    change_count: Vec<OwnerEpoch>,
    /// Happens during the next pause.
    meanwhile: Option<Box<dyn FnOnce()>>,
    schemas: Vec<Arc<Codec>>,
    lacks_subjects: bool,
    infers_columns: bool,
    /// The schemas from this id on are under another topic's subject.
    foreign_from: Option<i32>,
    has_acls: bool,
}

impl TableEnv for TestEnv {
    fn now_ms(&self) -> i64 {
        self.now_ms
    }

    fn pause(&mut self, ms: u64) -> Result<(), String> {
        self.now_ms += ms as i64;
        self.meanwhile.take().into_iter().for_each(|happen| happen());
        Ok(())
    }

    fn has_stored(&mut self, owner_epoch: OwnerEpoch) -> Result<bool, String> {
        Ok(self.change_count.iter().any(|change_count| {
            change_count.writer == owner_epoch.writer && change_count.version >= owner_epoch.version
        }))
    }

    fn note(&mut self, owner_epoch: OwnerEpoch, _: OwnerEpoch) -> Result<(), String> {
        self.change_count.push(owner_epoch);
        Ok(())
    }
}

impl Registry for TestEnv {
    fn codec(&mut self, schema: SchemaKey) -> Result<Option<Arc<Codec>>, String> {
        let SchemaKey::Id(id) = schema else {
            return Ok(None);
        };
        Ok(self.schemas.get(id as usize).cloned())
    }

    fn has_subject(&mut self, _: bool) -> Result<bool, String> {
        Ok(!self.schemas.is_empty() && !self.lacks_subjects)
    }

    fn access(&mut self, schema: SchemaKey) -> Result<SchemaAccess, String> {
        let is_foreign = self
            .foreign_from
            .is_some_and(|first| schema >= SchemaKey::Id(first));
        Ok(match (is_foreign, self.has_acls) {
            (false, _) => SchemaAccess::Granted,
            (true, false) => SchemaAccess::Unchecked(vec!["other-value".to_owned()]),
            (true, true) => SchemaAccess::Denied(vec!["other-value".to_owned()]),
        })
    }

    fn json_schema(&mut self) -> Result<Option<SchemaKey>, String> {
        let latest = self
            .schemas
            .last()
            .filter(|codec| codec.language() == SchemaType::Json);
        Ok(latest.map(|_| SchemaKey::Id(self.schemas.len() as i32 - 1)))
    }
}

impl TestEnv {
    /// Registers a record of Avro, and returns its id.
    fn register(&mut self, fields: &str) -> usize {
        self.register_text(
            SchemaType::Avro,
            &format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#),
        )
    }

    fn register_text(&mut self, language: SchemaType, text: &str) -> usize {
        self.schemas.push(Arc::new(
            Codec::parse(language, text, &[], Default::default()).unwrap(),
        ));
        self.schemas.len() - 1
    }

    fn encode(&self, id: usize, json: &str) -> Option<Bytes> {
        let mut bytes = frame::prefix(id as i32);
        self.schemas[id].encode_json(json, &mut bytes).unwrap();
        Some(bytes.into())
    }

    fn open(&mut self, folder: &Folder, mode: Mode, writer: u64) -> Result<Table, TableError> {
        let options = Options {
            mode,
            writer,
            watch_ms: 100,
            retention_ms: RETENTION_MS,
            scratch: None,
            infers_columns: self.infers_columns,
            first_state: TableState::default(),
        };
        let mut table = Table::open(folder, options, self)?;
        if table.progress.offsets.is_empty() {
            table.begin_at(vec![0]);
        }
        Ok(table)
    }

    /// Applies the records that follow the table's offset.
    fn feed(&mut self, table: &mut Table, log: &[(Option<Bytes>, Option<Bytes>)]) -> Result<(), String> {
        let unread = (0..).zip(log).skip(table.progress.offsets[0] as usize);
        let records = Vec::from_iter(unread.map(|(offset, pair)| record(offset, pair.clone())));
        table.translator.prepare(&records);
        for record in records {
            table.apply(&record, self)?;
            table.progress.offsets[0] = record.offset + 1;
        }
        Ok(())
    }

    /// Has a new writer commit the rest of a log.
    fn write(&mut self, folder: &Folder, mode: Mode, log: &[(Option<Bytes>, Option<Bytes>)]) -> Table {
        let mut table = self.open(folder, mode, 1).unwrap();
        self.feed(&mut table, log).unwrap();
        self.commit(&mut table).unwrap();
        table
    }

    /// What a writer does when its interval has passed.
    fn commit(&mut self, table: &mut Table) -> Result<(), String> {
        self.now_ms += 1_000;
        table.commit(self)?;
        table.merge(self)?;
        table.sweep(self)
    }
}

fn record(offset: i64, (key, value): (Option<Bytes>, Option<Bytes>)) -> ConsumedRecord {
    ConsumedRecord {
        topic: "t".into(),
        partition: 0,
        offset,
        timestamp_ms: offset,
        key,
        value,
        headers: Vec::new(),
    }
}

fn offsets(folder: &Folder) -> Vec<i64> {
    read(folder, false).into_keys().collect()
}

/// The rows that a reader gets from the committed table, by their offsets.
fn read(folder: &Folder, wants_rejects: bool) -> BTreeMap<i64, Vec<Value>> {
    let head = TableHead::read(folder).unwrap();
    match wants_rejects {
        true => head
            .rejects
            .map(|at| rows_of(&IcebergTable::load(folder.child("rejects"), &at).unwrap()))
            .unwrap_or_default(),
        false => rows_of(&IcebergTable::load(folder.child("rows"), &head.rows).unwrap()),
    }
}

fn rows_of(table: &IcebergTable) -> BTreeMap<i64, Vec<Value>> {
    let (mut all, mut deleted) = (BTreeMap::new(), BTreeSet::new());
    for file in table.files() {
        let reader = ParquetReader::open(&table.folder, &file.object).unwrap();
        let mut visit = |position: u32, row: Vec<Value>| {
            match &row[..] {
                [Value::String(url), Value::Int(position)] => {
                    assert!(deleted.insert((url.to_string(), *position)))
                }
                _ => drop(all.insert((table.folder.url_of(&file.object.name), i64::from(position)), row)),
            }
            Ok(())
        };
        (0..reader.groups().len()).for_each(|group| reader.rows(group, &mut visit).unwrap());
    }
    deleted
        .iter()
        .for_each(|position| assert!(all.remove(position).is_some(), "a delete has outlived its file"));
    let mut rows = BTreeMap::new();
    for mut row in all.into_values() {
        let Value::Struct(kafka) = row.remove(0) else {
            panic!("no _kafka")
        };
        let Value::Int(offset) = kafka[1] else {
            panic!("no offset")
        };
        while row.last() == Some(&Value::Null) {
            row.pop();
        }
        assert!(
            rows.insert(offset, row).is_none(),
            "offset {offset} is there twice"
        );
    }
    assert_eq!(table.rows(), rows.len() as i64);
    rows
}

fn raw(key: u32, value: &str) -> (Option<Bytes>, Option<Bytes>) {
    (Some(format!("k{key}").into()), Some(value.to_owned().into()))
}

fn names(table: &Table) -> String {
    let columns = table.rows.schema.children[1..].iter();
    Vec::from_iter(columns.map(|column| format!("{} {}", column.name, column.kind.name()))).join(", ")
}
