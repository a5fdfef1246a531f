//! [`LossReader`]: reads the segments of losses as a `read_committed` consumer would, one batch at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use klamm_client::consumer::ConsumedRecord;
use klamm_protocol::Str;
use klamm_protocol::record::control::ControlRecord;
use klamm_protocol::record::{Batch, BatchHeader, INFLATE_LIMIT_BYTES};

use super::folders::LossFolder;
use crate::Failure;

/// Whether a marker commits, by its producer id and its offset.
type TransactionMarkers = BTreeMap<(i64, i64), bool>;

#[derive(Default)]
pub(crate) struct LossReader {
    /// Whether it returns the records of transactions without a marker.
    includes_open: bool,
    /// The first offsets and checksums of the batches that earlier folders of this partition have given whole.
    seen_batches: BTreeSet<(i64, u32)>,
    pub returned: u64,
    /// The records that were left out, by the state of their transactions.
    pub aborted: u64,
    pub open: u64,
    /// The first error in each segment that has one. All batches that can be found are read.
    pub damage: BTreeMap<String, String>,
}

impl LossReader {
    /// Passes each record to `visit`, once if several replicas have set it aside. The folders are of one topic, and ordered
    /// by partition.
    pub(crate) async fn read_all(
        folders: &[LossFolder],
        includes_open: bool,
        mut visit: impl AsyncFnMut(ConsumedRecord) -> Result<(), Failure>,
    ) -> Result<LossReader, Failure> {
        let mut reader = LossReader {
            includes_open,
            ..LossReader::default()
        };
        for of_partition in folders.chunk_by(|one, next| one.partition == next.partition) {
            reader.seen_batches.clear();
            for (index, folder) in of_partition.iter().enumerate() {
                let is_last = index + 1 == of_partition.len();
                reader.read_folder(folder, is_last, &mut visit).await?;
            }
        }
        Ok(reader)
    }

    async fn read_folder(
        &mut self,
        folder: &LossFolder,
        is_last: bool,
        visit: &mut impl AsyncFnMut(ConsumedRecord) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let markers = markers_in(folder);
        let topic = Str::from(&*folder.topic);
        let offsets = folder.offsets.clone().unwrap_or(0..i64::MAX);
        for segment in &folder.segments {
            for batch in batches_in(segment) {
                let Some(batch) = self.unless_damaged(segment, batch) else {
                    continue;
                };
                let header = batch.header();
                let is_lost = header.last_offset() >= offsets.start && header.base_offset < offsets.end;
                if !is_lost || !self.admit_batch(header, &markers) {
                    continue;
                }
                if !is_last
                    && offsets.contains(&header.base_offset)
                    && offsets.contains(&header.last_offset())
                {
                    self.seen_batches.insert((header.base_offset, header.crc));
                }
                let records = self.unless_damaged(segment, batch.records(INFLATE_LIMIT_BYTES));
                for record in records.into_iter().flatten() {
                    let Some(record) = self.unless_damaged(segment, record) else {
                        break;
                    };
                    let record = ConsumedRecord {
                        topic: topic.clone(),
                        partition: folder.partition,
                        offset: header.base_offset.saturating_add(record.offset_delta.into()),
                        timestamp_ms: record.timestamp_ms,
                        key: record.key,
                        value: record.value,
                        headers: record.headers,
                    };
                    if offsets.contains(&record.offset) {
                        self.returned += 1;
                        visit(record).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether the records of a batch are returned. Counts those that their transaction keeps out.
    fn admit_batch(&mut self, header: &BatchHeader, markers: &TransactionMarkers) -> bool {
        if header.is_control() || self.seen_batches.contains(&(header.base_offset, header.crc)) {
            return false;
        }
        if !header.is_transactional() {
            return true;
        }
        let later = (header.producer_id, header.base_offset)..=(header.producer_id, i64::MAX);
        let left_out = match markers.range(later).next() {
            Some((_, true)) => return true,
            Some((_, false)) => &mut self.aborted,
            None if self.includes_open => return true,
            None => &mut self.open,
        };
        *left_out += u64::try_from(header.record_count).unwrap_or(0);
        false
    }

    fn unless_damaged<T>(&mut self, segment: &Path, result: Result<T, impl ToString>) -> Option<T> {
        if let Err(error) = &result {
            let entry = self.damage.entry(segment.display().to_string());
            entry.or_insert_with(|| error.to_string());
        }
        result.ok()
    }
}

fn markers_in(folder: &LossFolder) -> TransactionMarkers {
    let mut markers = TransactionMarkers::new();
    for batch in folder.segments.iter().flat_map(|path| batches_in(path)).flatten() {
        let header = batch.header();
        if header.is_control()
            && let Ok(ControlRecord::EndTransaction { commit, .. }) = ControlRecord::of(&batch)
        {
            markers.insert((header.producer_id, header.base_offset), commit);
        }
    }
    markers
}

/// The batches of a segment. They go on after a wrong checksum, and end after a header that cannot be read.
pub(crate) fn batches_in(segment: &Path) -> impl Iterator<Item = io::Result<Batch>> {
    let mut rest = Some(File::open(segment).map(BufReader::new));
    std::iter::from_fn(move || {
        let batch = rest.take()?.and_then(|mut file| {
            if file.fill_buf()?.is_empty() {
                return Ok(None);
            }
            let mut bytes = vec![0; BatchHeader::SIZE];
            file.read_exact(&mut bytes)?;
            let header = BatchHeader::decode(&bytes).map_err(io::Error::other)?;
            let body_bytes = header.total_size().saturating_sub(BatchHeader::SIZE);
            file.by_ref().take(body_bytes as u64).read_to_end(&mut bytes)?;
            rest = Some(Ok(file));
            Batch::parse(bytes.into()).map(Some).map_err(io::Error::other)
        });
        batch.transpose()
    })
}
