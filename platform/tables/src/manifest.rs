//! Iceberg's manifests and manifest lists, for a table without partitions. They are Avro's container files, with one
//! block and no compression. The readers here understand only what the writers here have written.
//!
//! ```text
//! file   "Obj" 1, a map of texts, a marker of 16 bytes, the number of values, their length, the values, the marker
//! ```
//!
//! The readers of earlier releases ignore a file's schema too, so the layout of an entry is fixed. The counts follow
//! `file_format`, and in front of it stands the length of both, as `block_size_in_bytes`, which Iceberg has retired and its
//! readers ignore. The manifests of 0.2.0 have neither that field nor counts.

use serde_json::{Value as Json, json};

use crate::store::{Folder, Object};

/// The id of a column, and its lowest and highest value.
pub(crate) type Bounds = (i32, Vec<u8>, Vec<u8>);

/// The field that the manifests of 0.2.0 lack.
const SKIPPED_LENGTH: &str = "block_size_in_bytes";

/// The status of an entry for a file that its snapshot removes.
const DELETED: i64 = 2;

const MARKER: &[u8; 16] = b"klamm.iceberg.v2";

/// A Parquet file of a table.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct File {
    pub object: Object,
    pub rows: u32,
    /// Whether it has position deletes, and not rows.
    pub is_deletes: bool,
    /// The sequence number of the commit that added it, which is also the id of that snapshot.
    pub sequence: i64,
    pub metrics: FileMetrics,
}

/// What readers use to skip a file.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct FileMetrics {
    pub bounds: Vec<Bounds>,
    /// Empty in a manifest of 0.2.0.
    pub counts: Vec<ColumnCounts>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ColumnCounts {
    pub id: i32,
    /// With nulls and NaN.
    pub values: u64,
    pub nulls: u64,
    pub nans: Option<u64>,
}

/// A list of files of one kind.
#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    pub object: Object,
    pub is_deletes: bool,
    /// The sequence number of the commit that wrote it.
    pub sequence: i64,
    pub files: Vec<File>,
    /// How many removed files it names, and their rows.
    removed: (i64, i64),
}

impl Manifest {
    /// Stores a manifest for files of one kind. With `are_removed`, it says that the commit removes them.
    pub(crate) fn write(
        folder: &Folder,
        schema: &Json,
        sequence: i64,
        mut files: Vec<File>,
        are_removed: bool,
    ) -> Result<Manifest, String> {
        let is_deletes = files.iter().any(|file| file.is_deletes);
        let mut out = AvroWriter::default();
        for file in &files {
            // Bounds are values of rows, which may have been removed to erase them.
            let none = FileMetrics::default();
            let (status, snapshot, metrics) = match are_removed {
                true => (DELETED, sequence, &none),
                false => (i64::from(file.sequence == sequence), file.sequence, &file.metrics),
            };
            // Each 1 is the branch of a union. The last two values are the sequence numbers of the data and of the file.
            out.longs(&[status, 1, snapshot, 1, file.sequence, 1, file.sequence]);
            out.longs(&[is_deletes.into()]);
            out.bytes(folder.url_of(&file.object.name).as_bytes());
            let mut skipped = AvroWriter::default();
            skipped.bytes(b"PARQUET");
            skipped.counts(&metrics.counts, |counts| Some(counts.values));
            skipped.counts(&metrics.counts, |counts| Some(counts.nulls));
            skipped.counts(&metrics.counts, |counts| counts.nans);
            out.bytes(&skipped.0);
            out.longs(&[file.rows.into(), file.object.bytes as i64]);
            for is_upper in [false, true] {
                out.longs(&[1, metrics.bounds.len() as i64]);
                for (id, lower, upper) in &metrics.bounds {
                    out.longs(&[(*id).into()]);
                    out.bytes(if is_upper { upper } else { lower });
                }
                out.0.extend((!metrics.bounds.is_empty()).then_some(0));
            }
        }
        let header = [
            ("avro.schema", &*entry_schema().to_string()),
            ("schema", &*schema.to_string()),
            ("schema-id", &*schema["schema-id"].to_string()),
            ("partition-spec", "[]"),
            ("partition-spec-id", "0"),
            ("content", if is_deletes { "deletes" } else { "data" }),
        ];
        let object = folder.add("metadata", sequence, "avro", out.container(&header, files.len()))?;
        let removed = files.extract_if(.., |_| are_removed);
        let removed = removed.fold((0, 0), |(count, rows), file| {
            (count + 1, rows + i64::from(file.rows))
        });
        Ok(Manifest {
            object,
            is_deletes,
            sequence,
            files,
            removed,
        })
    }

    /// Stores a manifest list.
    pub(crate) fn write_list(
        folder: &Folder,
        sequence: i64,
        manifests: &[Manifest],
    ) -> Result<Object, String> {
        let mut out = AvroWriter::default();
        for manifest in manifests {
            let count = |is_added: bool, of: fn(&File) -> i64| {
                let files = manifest.files.iter();
                files
                    .filter(|file| (file.sequence == manifest.sequence) == is_added)
                    .map(of)
                    .sum()
            };
            let oldest = manifest
                .files
                .iter()
                .map(|file| file.sequence)
                .fold(manifest.sequence, i64::min);
            out.bytes(folder.url_of(&manifest.object.name).as_bytes());
            out.longs(&[manifest.object.bytes as i64, 0, manifest.is_deletes.into()]);
            out.longs(&[manifest.sequence, oldest, manifest.sequence]);
            out.longs(&[count(true, |_| 1), count(false, |_| 1), manifest.removed.0]);
            let rows = |file: &File| file.rows.into();
            // The last two are an empty list of partitions.
            out.longs(&[count(true, rows), count(false, rows), manifest.removed.1, 1, 0]);
        }
        let header = [
            ("avro.schema", &*list_schema().to_string()),
            ("snapshot-id", &*sequence.to_string()),
            ("sequence-number", &*sequence.to_string()),
        ];
        folder.add(
            "metadata",
            sequence,
            "list.avro",
            out.container(&header, manifests.len()),
        )
    }

    /// Reads a manifest list, and the files that its manifests do not remove.
    pub(crate) fn read_list(folder: &Folder, list: &Object) -> Result<Vec<Manifest>, String> {
        let damaged = |object: &Object| format!("{} is damaged", folder.url_of(&object.name));
        let listed = AvroReader::values(&folder.read(list)?, &mut |from, _| from.manifest(folder));
        let mut manifests = listed.ok_or_else(|| damaged(list))?;
        for manifest in &mut manifests {
            let content = folder.read(&manifest.object)?;
            let entries =
                AvroReader::values(&content, &mut |from, has_counts| from.entry(folder, has_counts));
            let entries = entries.ok_or_else(|| damaged(&manifest.object))?.into_iter();
            manifest.files = entries
                .filter_map(|(status, file)| (status != DELETED).then_some(file))
                .collect();
        }
        Ok(manifests)
    }
}

#[derive(Default)]
struct AvroWriter(Vec<u8>);

impl AvroWriter {
    fn longs(&mut self, numbers: &[i64]) {
        for number in numbers {
            let mut rest = ((number << 1) ^ (number >> 63)) as u64;
            while rest >= 0x80 {
                self.0.push(rest as u8 | 0x80);
                rest >>= 7;
            }
            self.0.push(rest as u8);
        }
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.longs(&[bytes.len() as i64]);
        self.0.extend_from_slice(bytes);
    }

    /// An optional map from the ids of columns to one of their counts.
    fn counts(&mut self, all: &[ColumnCounts], count: fn(&ColumnCounts) -> Option<u64>) {
        let pairs = Vec::from_iter(
            all.iter()
                .filter_map(|one| Some([i64::from(one.id), count(one)? as i64])),
        );
        self.longs(&[1, pairs.len() as i64]);
        self.longs(pairs.as_flattened());
        self.0.extend((!pairs.is_empty()).then_some(0));
    }

    /// The file with these values.
    fn container(self, header: &[(&str, &str)], count: usize) -> Vec<u8> {
        let mut file = AvroWriter(b"Obj\x01".to_vec());
        file.longs(&[header.len() as i64 + 2]);
        for (name, text) in header
            .iter()
            .chain(&[("avro.codec", "null"), ("format-version", "2")])
        {
            file.bytes(name.as_bytes());
            file.bytes(text.as_bytes());
        }
        file.longs(&[0]);
        file.0.extend(MARKER);
        if count > 0 {
            file.longs(&[count as i64]);
            file.bytes(&self.0);
            file.0.extend(MARKER);
        }
        file.0
    }
}

struct AvroReader<'a>(&'a [u8]);

impl<'a> AvroReader<'a> {
    /// `value` is also told whether the file's schema has counts.
    fn values<T>(
        file: &'a [u8],
        value: &mut dyn FnMut(&mut AvroReader<'a>, bool) -> Option<T>,
    ) -> Option<Vec<T>> {
        let (mut from, mut has_counts) = (AvroReader(file.strip_prefix(b"Obj\x01")?), false);
        for _ in 0..from.long()? {
            let (name, text) = (from.bytes()?, from.bytes()?);
            has_counts |= name == b"avro.schema" && std::str::from_utf8(text).ok()?.contains(SKIPPED_LENGTH);
        }
        from.0 = from.0.strip_prefix(&[0])?.strip_prefix(MARKER)?;
        if from.0.is_empty() {
            return Some(Vec::new());
        }
        let (count, mut block) = (from.long()?, AvroReader(from.bytes()?));
        let values = (0..count).map(|_| value(&mut block, has_counts)).collect();
        (block.0.is_empty() && from.0 == MARKER).then_some(values)?
    }

    fn manifest(&mut self, folder: &Folder) -> Option<Manifest> {
        let name = self.name(folder)?;
        let [bytes, _, content, sequence, ..] = self.longs::<14>()?;
        Some(Manifest {
            object: Object {
                name,
                bytes: bytes.try_into().ok()?,
            },
            is_deletes: content == 1,
            sequence,
            files: Vec::new(),
            removed: (0, 0),
        })
    }

    /// The status of an entry, and its file.
    fn entry(&mut self, folder: &Folder, has_counts: bool) -> Option<(i64, File)> {
        let [status, .., sequence, content] = self.longs::<8>()?;
        let (name, skipped, [rows, bytes]) = (self.name(folder)?, self.bytes()?, self.longs()?);
        let counts = if has_counts {
            AvroReader(skipped).counts()?
        } else {
            Vec::new()
        };
        let (lower, upper) = (self.bounds()?, self.bounds()?);
        let bounds = lower
            .into_iter()
            .zip(upper)
            .map(|((id, lower), (_, upper))| (id, lower, upper));
        let file = File {
            object: Object {
                name,
                bytes: bytes.try_into().ok()?,
            },
            rows: rows.try_into().ok()?,
            is_deletes: content == 1,
            sequence,
            metrics: FileMetrics {
                bounds: bounds.collect(),
                counts,
            },
        };
        Some((status, file))
    }

    /// Reads `file_format` and the three maps of counts.
    fn counts(&mut self) -> Option<Vec<ColumnCounts>> {
        self.bytes()?;
        let mut map = || {
            let [_branch, count] = self.longs()?;
            let pairs: Vec<[i64; 2]> = (0..count).map(|_| self.longs()).collect::<Option<_>>()?;
            (count == 0 || self.long()? == 0).then_some(pairs)
        };
        let (values, nulls, mut nans) = (map()?, map()?, map()?.into_iter().peekable());
        let counts = values.into_iter().zip(nulls).map(|([id, values], [_, nulls])| {
            Some(ColumnCounts {
                id: id.try_into().ok()?,
                values: values as u64,
                nulls: nulls as u64,
                nans: nans
                    .next_if(|[other, _]| *other == id)
                    .map(|[_, nans]| nans as u64),
            })
        });
        counts.collect()
    }

    fn bounds(&mut self) -> Option<Vec<(i32, Vec<u8>)>> {
        let [_branch, count] = self.longs()?;
        let bounds = (0..count).map(|_| Some((self.long()?.try_into().ok()?, self.bytes()?.to_vec())));
        let bounds = bounds.collect();
        (count == 0 || self.long()? == 0).then_some(bounds)?
    }

    fn name(&mut self, folder: &Folder) -> Option<String> {
        let url = std::str::from_utf8(self.bytes()?).ok()?;
        folder.name_of(url).ok().map(str::to_owned)
    }

    fn longs<const N: usize>(&mut self) -> Option<[i64; N]> {
        let mut numbers = [0; N];
        for number in &mut numbers {
            *number = self.long()?;
        }
        Some(numbers)
    }

    fn long(&mut self) -> Option<i64> {
        let mut bits = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.0.split_off_first()?;
            bits |= u64::from(byte & 0x7f) << shift;
            if *byte < 0x80 {
                return Some((bits >> 1) as i64 ^ -((bits & 1) as i64));
            }
        }
        None
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length: usize = self.long()?.try_into().ok()?;
        self.0.split_off(..length)
    }
}

/// A record of Avro whose fields have Iceberg's ids. A union is optional.
fn record(name: &str, fields: &[(&str, i32, Json)]) -> Json {
    let field = |(name, id, kind): &(&str, i32, Json)| {
        let mut field = json!({"name": name, "field-id": id, "type": kind});
        if kind.is_array() {
            field["default"] = Json::Null;
        }
        field
    };
    json!({"type": "record", "name": name, "fields": Vec::from_iter(fields.iter().map(field))})
}

fn entry_schema() -> Json {
    let map = |key: i32, values: &str| {
        let pair = [("key", key, "int".into()), ("value", key + 1, values.into())];
        let items = record(&format!("k{key}_v{}", key + 1), &pair);
        json!(["null", {"type": "array", "logicalType": "map", "items": items}])
    };
    let file = [
        ("content", 134, "int".into()),
        ("file_path", 100, "string".into()),
        (SKIPPED_LENGTH, 105, "long".into()),
        ("file_format", 101, "string".into()),
        ("value_counts", 109, map(119, "long")),
        ("null_value_counts", 110, map(121, "long")),
        ("nan_value_counts", 137, map(138, "long")),
        ("partition", 102, record("r102", &[])),
        ("record_count", 103, "long".into()),
        ("file_size_in_bytes", 104, "long".into()),
        ("lower_bounds", 125, map(126, "bytes")),
        ("upper_bounds", 128, map(129, "bytes")),
    ];
    let optional = json!(["null", "long"]);
    let entry = [
        ("status", 0, "int".into()),
        ("snapshot_id", 1, optional.clone()),
        ("sequence_number", 3, optional.clone()),
        ("file_sequence_number", 4, optional),
        ("data_file", 2, record("r2", &file)),
    ];
    record("manifest_entry", &entry)
}

fn list_schema() -> Json {
    let plain = [
        ("manifest_path", 500, "string"),
        ("manifest_length", 501, "long"),
        ("partition_spec_id", 502, "int"),
        ("content", 517, "int"),
        ("sequence_number", 515, "long"),
        ("min_sequence_number", 516, "long"),
        ("added_snapshot_id", 503, "long"),
        ("added_files_count", 504, "int"),
        ("existing_files_count", 505, "int"),
        ("deleted_files_count", 506, "int"),
        ("added_rows_count", 512, "long"),
        ("existing_rows_count", 513, "long"),
        ("deleted_rows_count", 514, "long"),
    ];
    let summary = [
        ("contains_null", 509, "boolean".into()),
        ("contains_nan", 518, json!(["null", "boolean"])),
        ("lower_bound", 510, json!(["null", "bytes"])),
        ("upper_bound", 511, json!(["null", "bytes"])),
    ];
    let partitions = json!(["null", {"type": "array", "element-id": 508, "items": record("r508", &summary)}]);
    let mut fields = plain.map(|(name, id, kind)| (name, id, kind.into())).to_vec();
    fields.push(("partitions", 507, partitions));
    record("manifest_file", &fields)
}
