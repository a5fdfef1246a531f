//! Writes and reads the Parquet files of a table. Each has its Iceberg schema in its footer.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use klamm_formats::data::Value;
use parquet::basic::{Compression, ZstdLevel};
use parquet::column::reader::get_column_reader;
use parquet::errors::{ParquetError, Result as Encoded};
use parquet::file::metadata::{KeyValue, ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::serialized_reader::SerializedPageReader;
use parquet::file::writer::SerializedFileWriter;

use crate::columns::{LeafColumns, declare};
use crate::file_metrics::metrics;
use crate::manifest::FileMetrics;
use crate::memory::{EncoderSlot, row_group_bytes};
use crate::schema::Column;
use crate::store::{Folder, Object};

/// A column with more distinct values is written without a dictionary.
const DICTIONARY_BYTES: usize = 128 << 10;

/// How long a string may be to be a bound.
const BOUND_BYTES_MAX: usize = 512;

/// Most footers are read with one request of this size.
const TAIL_BYTES: u64 = 256 << 10;

const SCHEMA_KEY: &str = "iceberg.schema";

/// A file that is being written, in memory.
pub(crate) struct ParquetWriter {
    schema: Column,
    pub rows: u32,
    leaves: LeafColumns,
    /// `None` until the first row group ends. Until then the schema can grow.
    file: Option<SerializedFileWriter<Vec<u8>>>,
}

impl ParquetWriter {
    pub(crate) fn new(schema: &Column) -> ParquetWriter {
        ParquetWriter {
            schema: schema.clone(),
            rows: 0,
            leaves: LeafColumns::of(schema),
            file: None,
        }
    }

    /// Goes on with a later schema of the table. Returns `false` if that needs another file.
    pub(crate) fn adopt_schema(&mut self, schema: &Column) -> bool {
        if self.schema != *schema {
            if self.file.is_some() || !schema.extends(&self.schema) {
                return false;
            }
            self.leaves.grow(&self.schema, schema);
            self.schema.clone_from(schema);
        }
        true
    }

    pub(crate) fn add(&mut self, row: &[Value]) -> Result<(), String> {
        self.leaves.add(&self.schema, row);
        self.rows += 1;
        if self.leaves.bytes >= row_group_bytes() {
            self.file = Some(self.end_group().map_err(unwritable)?);
        }
        Ok(())
    }

    /// The size of the finished row groups.
    pub(crate) fn bytes(&self) -> usize {
        self.file.as_ref().map_or(0, SerializedFileWriter::bytes_written)
    }

    /// About how much memory it takes.
    pub(crate) fn memory(&self) -> usize {
        self.bytes() + self.leaves.bytes
    }

    /// Writes the rows in memory, and returns the file.
    fn end_group(&mut self) -> Encoded<SerializedFileWriter<Vec<u8>>> {
        let mut file = self.file.take().map_or_else(|| begin_file(&self.schema), Ok)?;
        if std::mem::take(&mut self.leaves.bytes) > 0 {
            let _slot = EncoderSlot::acquire();
            let mut group = file.next_row_group()?;
            for leaf in &mut self.leaves.all {
                let mut writer = group.next_column()?.expect("each leaf is a column");
                leaf.write(writer.untyped())?;
                writer.close()?;
            }
            group.close()?;
        }
        Ok(file)
    }

    /// The file's bytes, and the metrics by which readers skip it.
    pub(crate) fn finish(mut self) -> Result<(Vec<u8>, FileMetrics), String> {
        let file = self.end_group().map_err(unwritable)?;
        let metrics = metrics(file.flushed_row_groups(), &self.schema, &self.leaves.all, true);
        Ok((file.into_inner().map_err(unwritable)?, metrics))
    }
}

fn begin_file(schema: &Column) -> Encoded<SerializedFileWriter<Vec<u8>>> {
    let own = KeyValue::new(SCHEMA_KEY.to_owned(), schema.to_json(0).to_string());
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_dictionary_page_size_limit(DICTIONARY_BYTES)
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_statistics_truncate_length(Some(BOUND_BYTES_MAX))
        .set_key_value_metadata(Some(vec![own]));
    SerializedFileWriter::new(Vec::new(), declare(schema)?, Arc::new(properties.build()))
}

fn unwritable(error: ParquetError) -> String {
    format!("a file of the table cannot be encoded: {error}")
}

/// A file in the store, whose row groups are downloaded one at a time.
pub(crate) struct ParquetReader {
    folder: Folder,
    name: String,
    schema: Column,
    footer: ParquetMetaData,
}

impl ParquetReader {
    pub(crate) fn open(folder: &Folder, file: &Object) -> Result<ParquetReader, String> {
        let damaged = |why: &str| damaged(folder, &file.name, why);
        let last = |bytes: u64| {
            let range = file.bytes.saturating_sub(bytes)..file.bytes;
            folder.store.get(&folder.path_of(&file.name), range)
        };
        let mut tail = last(TAIL_BYTES)?;
        let Some(&[a, b, c, d, b'P', b'A', b'R', b'1']) = tail.last_chunk() else {
            return Err(damaged("it is no Parquet file"));
        };
        let length = u32::from_le_bytes([a, b, c, d]) as usize + 8;
        if length > tail.len() {
            tail = last(length as u64)?;
        }
        let start = tail
            .len()
            .checked_sub(length)
            .ok_or_else(|| damaged("its footer is too long"))?;
        let footer = ParquetMetaDataReader::decode_metadata(&tail[start..tail.len() - 8]);
        let footer = footer.map_err(|error| damaged(&error.to_string()))?;
        let mut entries = footer.file_metadata().key_value_metadata().into_iter().flatten();
        let schema = entries
            .find(|entry| entry.key == SCHEMA_KEY)
            .and_then(|entry| entry.value.as_deref());
        let schema = Column::from_json(&serde_json::from_str(schema.unwrap_or_default()).unwrap_or_default());
        Ok(ParquetReader {
            folder: folder.clone(),
            name: file.name.clone(),
            schema: schema.map_err(|why| damaged(&why))?,
            footer,
        })
    }

    /// The metrics in the footer, for a file whose manifest lacks them.
    pub(crate) fn metrics(&self) -> FileMetrics {
        metrics(
            self.footer.row_groups(),
            &self.schema,
            &LeafColumns::of(&self.schema).all,
            false,
        )
    }

    /// The positions of the rows of each row group.
    pub(crate) fn groups(&self) -> Vec<Range<u32>> {
        let mut end = 0;
        let range = |group: &RowGroupMetaData| {
            let start = end;
            end += group.num_rows() as u32;
            start..end
        };
        self.footer.row_groups().iter().map(range).collect()
    }

    /// Calls `visit` with each row of a row group.
    pub(crate) fn rows(
        &self,
        group: usize,
        visit: &mut dyn FnMut(u32, Vec<Value>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut leaves = LeafColumns::of(&self.schema);
        let all = 0..leaves.all.len();
        self.fill(&mut leaves, group, all)?;
        for position in self.groups().swap_remove(group) {
            let row = leaves.take(&self.schema);
            visit(position, row.ok_or_else(|| self.damaged("a column lacks rows"))?)?;
        }
        Ok(())
    }

    /// Calls `visit` with each value of a column that has no nulls, and downloads only that.
    pub(crate) fn column(&self, id: i32, visit: &mut dyn FnMut(u32, Value)) -> Result<(), String> {
        for (group, positions) in self.groups().into_iter().enumerate() {
            let mut leaves = LeafColumns::of(&self.schema);
            let at = leaves.all.iter().position(|leaf| leaf.id == id);
            let at = at.ok_or_else(|| self.damaged("it lacks a column"))?;
            self.fill(&mut leaves, group, at..at + 1)?;
            for position in positions {
                let value = leaves.all[at].pop();
                visit(
                    position,
                    value.ok_or_else(|| self.damaged("a column lacks rows"))?,
                );
            }
        }
        Ok(())
    }

    fn fill(&self, leaves: &mut LeafColumns, group: usize, columns: Range<usize>) -> Result<(), String> {
        let group = self.footer.row_group(group);
        let chunks = group.columns().get(columns.clone());
        let chunks = chunks.ok_or_else(|| self.damaged("it lacks a column"))?;
        let (start, (last, length)) = (chunks[0].byte_range().0, chunks[chunks.len() - 1].byte_range());
        let bytes = self
            .folder
            .store
            .get(&self.folder.path_of(&self.name), start..last + length)?;
        let (bytes, rows): (Arc<Bytes>, _) = (Arc::new(bytes), group.num_rows() as usize);
        for (leaf, chunk) in leaves.all[columns].iter_mut().zip(chunks) {
            let in_download = |offset: i64| offset - start as i64;
            let moved = (chunk.clone().into_builder())
                .set_data_page_offset(in_download(chunk.data_page_offset()))
                .set_dictionary_page_offset(chunk.dictionary_page_offset().map(in_download));
            (moved.build())
                .and_then(|moved| SerializedPageReader::new(Arc::clone(&bytes), &moved, rows, None))
                .and_then(|pages| {
                    leaf.read(get_column_reader(chunk.column_descr_ptr(), Box::new(pages)), rows)
                })
                .map_err(|error| self.damaged(&error.to_string()))?;
        }
        Ok(())
    }

    fn damaged(&self, why: &str) -> String {
        damaged(&self.folder, &self.name, why)
    }
}

fn damaged(folder: &Folder, name: &str, why: &str) -> String {
    format!("{} is damaged: {why}", folder.url_of(name))
}
